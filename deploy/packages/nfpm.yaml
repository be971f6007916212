# The .deb and the .rpm; `cargo xtask dist` sets the variables.
name: muster
version: ${VERSION}
arch: ${ARCH}
section: admin
maintainer: The Muster maintainers
description: Runs training jobs, searches, pipelines, model servers and notebooks.
license: Apache-2.0
contents:
  - {src: "${BINARY}", dst: /usr/bin/muster, expand: true, file_info: {mode: 0755}}
  - {src: deploy/systemd/muster-coordinator.service, dst: /usr/lib/systemd/system/}
  - {src: deploy/systemd/muster-agent.service, dst: /usr/lib/systemd/system/}
  - {src: deploy/systemd/shared-account.conf, dst: /usr/lib/muster/}
  - {src: deploy/systemd/muster.service, dst: /usr/lib/systemd/user/}
  - {src: deploy/systemd/users.conf, dst: /usr/lib/sysusers.d/muster.conf}
  # Not in /etc/apparmor.d: it relaxes a restriction for all users, which is the admin's decision.
  - {src: deploy/apparmor/muster, dst: /usr/share/muster/apparmor/muster}
  - {src: LICENSE, dst: /usr/share/doc/muster/copyright}
  - {dst: /etc/muster, type: dir}
scripts:
  postinstall: deploy/packages/installed.sh
  preremove: deploy/packages/removing.sh
overrides:
  deb:
    depends: ["libc6 (>= ${GLIBC})"]
    recommends: [python3-venv]
  rpm:
    depends: ["glibc >= ${GLIBC}"]
    recommends: [python3]
