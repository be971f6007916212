# Describes the regular files among those that standard input names in the destination, or the
# destination itself if it is a file. What cannot be described is sent again.
describe='find "$@" -prune -type f -exec stat -c "stat %a %s %Y %n" {} + -exec sha256sum {} +'
echo "umask $(umask)"
if [ -d "$to" ] && cd "$to"; then
    xargs -0 -r sh -c "$describe" sh || :
else
    sh -c "$describe" sh "$to" || :
fi 2>/dev/null
cat >/dev/null
