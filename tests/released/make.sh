#!/usr/bin/env bash
# Makes tests/released/VERSION with the binary of a released version: what its users have on their disks.
#   tests/released/make.sh target/debug/muster 0.1
# Every later version has to open the directory and to show what this one showed (tests/cluster/released.rs).
set -euo pipefail
muster=$(realpath "$1")
cd "$(dirname "$0")/$2"
data=$(mktemp -d)
trap '"$muster" --data-dir "$data/data" down >/dev/null 2>&1 || true; rm -rf "$data"' EXIT
run() { "$muster" --data-dir "$data/data" "$@"; }
run up -d
run apply -f manifests.yaml
run wait pytorchjob/done --for=condition=Succeeded --timeout 60s
run wait pytorchjob/failed --for=condition=Failed --timeout 60s
mkdir -p objects
for kind in jobs pods events; do
    run get "$kind" -A -o json >"objects/$kind.json"
done
run down
rm -f "$data"/data/coordinator/log/wal/spare-*
tar -C "$data" --sort=name --owner=0 --group=0 --numeric-owner -cf - data | gzip -9n >data.tar.gz
