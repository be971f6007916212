#!/bin/sh
# usage: unpack.sh SUITE FOLDER
#
# Unpacks the Slurm of a Debian suite, with the libraries that it needs, for `site.sh --slurm FOLDER`.
# It installs nothing.
set -eu
umask 022
apt=$(mktemp -d)
trap 'rm -rf "$apt"' EXIT
chmod 755 "$apt"
mkdir -p "$apt/lists/partial" "$apt/archives/partial" "$2"
: >"$apt/status"
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg target=Packages] $mirror $1 main" >"$apt/sources.list"

get() {
    apt-get -qq -o Dir::Etc::SourceList="$apt/sources.list" -o Dir::Etc::SourceParts=/dev/null \
        -o Dir::State::Lists="$apt/lists" -o Dir::State::Status="$apt/status" -o Dir::Cache="$apt" "$@"
}
get update --error-on=any
get install --download-only --no-install-recommends slurmctld slurmd slurm-client

# The machine keeps its other programs.
for package in "$apt"/archives/lib*.deb "$apt"/archives/slurm*.deb "$apt"/archives/zlib*.deb; do
    dpkg-deb --extract "$package" "$2"
done
