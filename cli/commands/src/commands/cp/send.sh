# Writes the file or directory $1 to standard output, as a tar archive with one entry at the top.
set -eu
from=$1
case $from in
"~" | "~/"*) from=$HOME${from#"~"} ;;
/*) ;;
*) from=./$from ;;
esac
if [ ! -e "$from" ]; then
    echo "$1 does not exist; a relative path starts at $PWD" >&2
    exit 1
fi

from=$(readlink -f "$from")
cd "${from%/*}/"
exec tar -cf - "./${from##*/}"
