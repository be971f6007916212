# Unpacks the entry `data` of the tar archive on standard input to the destination. Nothing is
# replaced unless the last entry, `complete`, has arrived.
fail() {
    echo "$*" >&2
    exit 1
}

[ -d "$folder" ] || fail "the directory $folder does not exist; a relative path starts at $PWD"

# A copy that was killed with its replica could not clean up.
find "$folder" -maxdepth 1 -name '.muster-cp-*' -mtime +0 -exec rm -rf {} + 2>/dev/null || :
staging=$(mktemp -d "$folder.muster-cp-XXXXXX")
# When the client is gone, a hangup and closed pipes arrive together. None may stop the clean-up.
clean_up() {
    trap '' HUP INT TERM
    rm -rf "$staging"
}
trap '' PIPE
trap clean_up EXIT
trap 'clean_up; exit 130' HUP INT TERM
tar -xof - -C "$staging"
[ -e "$staging/complete" ] || fail "the transfer ended early"
cat >/dev/null

is_directory() {
    [ -d "$1" ] && [ ! -L "$1" ]
}
exists() {
    [ -e "$1" ] || [ -L "$1" ]
}

# Fails unless $1 can take the place of $2, or be merged with it. It follows no link.
check() {
    if is_directory "$1" && is_directory "$2"; then
        for child in "$1"/* "$1"/.[!.]* "$1"/..?*; do
            if exists "$child"; then check "$child" "$2/${child##*/}"; fi
        done
    elif is_directory "$2"; then
        fail "$2 is a directory, which a file cannot replace"
    elif is_directory "$1" && exists "$2"; then
        fail "$2 is a file or a link, which a directory cannot replace"
    fi
}

# Moves the entries of the directory $1 into the directory $2, many with each call of mv.
merge() {
    for child in "$1"/* "$1"/.[!.]* "$1"/..?*; do
        if is_directory "$child" && is_directory "$2/${child##*/}"; then
            merge "$child" "$2/${child##*/}"
        fi
    done

    from=$1
    into=$2
    set --
    for child in "$from"/* "$from"/.[!.]* "$from"/..?*; do
        target=$into/${child##*/}
        if ! exists "$child" || is_directory "$target"; then continue; fi
        if [ -L "$target" ]; then rm -f "$target"; fi
        set -- "$@" "$child"
        if [ $# -eq 200 ]; then
            mv -f "$@" "$into/"
            set --
        fi
    done
    if [ $# -gt 0 ]; then mv -f "$@" "$into/"; fi
}

# The archive has no `data` if that is a file which the destination has already.
exists "$staging/data" || exit 0
check "$staging/data" "$to"
if is_directory "$to"; then
    merge "$staging/data" "$to"
else
    if [ -L "$to" ]; then rm -f "$to"; fi
    mv -f "$staging/data" "$to"
fi
