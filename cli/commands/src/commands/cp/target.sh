# Sets `to` to the destination of an upload: $1, or $1/$2 if $1 is a directory. `folder` holds it.
set -eu
to=$1
case $to in
"~" | "~/"*) to=$HOME${to#"~"} ;;
/*) ;;
*) to=./$to ;;
esac
if [ -d "$to" ]; then
    folder=$to/
    to=$to/$2
else
    folder=${to%/*}/
fi
