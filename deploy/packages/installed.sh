#!/bin/sh
set -e
# Containers have no systemd.
if command -v systemd-sysusers >/dev/null; then
    systemd-sysusers muster.conf
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    # After an upgrade. Running jobs continue.
    systemctl try-restart muster-coordinator.service
    # Before version 254, systemd cannot start a unit again while processes run in its subgroups.
    group=/sys/fs/cgroup/system.slice/muster-agent.service/muster
    if grep -qs 'populated 1' $group/cgroup.events && [ "$(systemctl --version | awk 'NR == 1 { print $2 }')" -lt 254 ]; then
        echo "muster-agent still runs the old version; drain this node, and run: systemctl restart muster-agent" >&2
    else
        systemctl try-restart muster-agent.service
    fi
fi
