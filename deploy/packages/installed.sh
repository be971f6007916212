#!/bin/sh
set -e
# Containers have no systemd.
if command -v systemd-sysusers >/dev/null; then
    systemd-sysusers muster.conf
fi
# An agent that has run all jobs as muster-jobs keeps doing so, until its owner removes this file.
overrides=/etc/systemd/system/muster-agent.service.d
if [ "$(stat -L -c %U /var/lib/muster-agent 2>/dev/null)" = muster-jobs ] && [ ! -e $overrides/shared-account.conf ]; then
    mkdir -p $overrides
    cp /usr/lib/muster/shared-account.conf $overrides/
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    # After an upgrade. Running jobs continue.
    systemctl try-restart muster-coordinator.service muster-agent.service
fi
