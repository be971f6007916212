set -eu
export PATH="/opt/muster:$PATH"

if [ "$(id -u)" = 0 ]; then
    # Some provisioners let everybody write here, so a job could replace the data directory.
    chmod 755 /var/lib/muster
    chmod 1777 /dev/shm

    # These mounts show only the container's own control groups, so jobs stay within its limits.
    while read -r _ point kind _; do
        case $kind in
            cgroup | cgroup2) mount -o remount,bind,rw "$point" ;;
        esac
    done </proc/self/mounts
else
    # The kubelet lets the pod's group read the Secret, and Muster refuses such a file.
    mkdir -p "$HOME"
    install -m 600 /etc/muster/join/token /tmp/join-token
fi

exec muster agent "$@"
