# Describes a machine for `muster nodes add`, and changes nothing. $1 is "sudo" if that may be used.
# Login scripts may print too, so each line has a prefix.
fact() { printf '\nmuster:%s=%s\n' "$1" "$2"; }

fact platform "$(uname -s) $(uname -m)"
fact libc "$(getconf GNU_LIBC_VERSION 2>/dev/null)"

program=$HOME/.local/share/muster-nodes/$(uname -n)/muster
if [ "$(id -u)" = 0 ]; then
    rights=root
elif [ "$1" = sudo ] && [ ! -e "$program" ] && sudo -n sh -c : </dev/null 2>/dev/null; then
    rights=sudo
else
    rights=user
fi
fact rights $rights

if [ $rights = user ]; then
    [ ! -e /etc/muster/agent.env ] || fact system-agent yes
elif [ -e /usr/lib/systemd/system/muster-agent.service ]; then
    program=/usr/bin/muster
    fact package "$($program --version </dev/null)"
else
    program=/usr/local/bin/muster
fi
fact program "$program"
fact digest "$(sha256sum 2>/dev/null <"$program" | cut -d ' ' -f 1)"
