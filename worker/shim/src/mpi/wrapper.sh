#!/bin/sh
# Stands in for the program of the same name further on in PATH; see `muster rsh`.
muster_name=${0##*/}
muster_path=$PATH:/nonexistent
muster_program=$(PATH=${muster_path##*"${0%/*}":} && command -v "$muster_name")
[ -n "$MUSTER_LAUNCHER" ] || exec "${muster_program:-/usr/bin/$muster_name}" "$@"
exec "$MUSTER_BINARY" rsh --as "$muster_name" "$muster_program" "$@"
