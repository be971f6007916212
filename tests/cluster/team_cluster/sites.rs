//! Firewalls, host names and shared homes.

use muster_tests::{Net, TeamCluster, until};

use super::run;

#[test]
#[ignore = "long: needs root"]
fn explain_names_the_nodes_behind_firewalls() {
    let Some(cluster) = TeamCluster::up() else { return };
    for (node, verdict) in TeamCluster::NODES.into_iter().zip(["drop", "reject"]) {
        let rules = format!(
            "nft 'table ip site {{ chain input {{ type filter hook input priority 0; \
             iif lo accept; tcp flags & (syn | ack) == syn {verdict}; }}; }}'"
        );
        cluster.shell_on(node, &rules).ok();
    }

    run(&cluster, "run -d --name train --nodes 2 --image busybox -- sleep 600");
    for (name, machine) in ["node-1", "node-2"].into_iter().zip(TeamCluster::NODES) {
        let cause = format!("cannot connect to {name} at {}:", Net::address(machine));
        until(&cause, || run(&cluster, "explain train").stdout.contains(&cause).then_some(()));
    }
}

#[test]
#[ignore = "verify: needs root"]
fn the_host_name_has_only_the_address_of_the_node() {
    let Some(cluster) = TeamCluster::up() else { return };
    let script =
        "import socket; print({a[4][0] for a in socket.getaddrinfo(socket.gethostname(), 0)})";
    cluster.write("names.py", script);
    let command = "run --nodes 2 --image python --env RESOLV_MULTI=on -- python names.py";
    let output = run(&cluster, command).stdout;
    for node in TeamCluster::NODES {
        assert!(output.contains(&format!("{{'{}'}}", Net::address(node))), "{output}");
    }
}

#[test]
#[ignore = "long: installs JAX"]
fn jax_reduces_across_nodes_whose_names_resolve_to_loopback() {
    let Some(cluster) = TeamCluster::up_with_packages("jax", &[]) else { return };
    let script = r#"
import os, jax
from jax.experimental.multihost_utils import process_allgather
rank = int(os.environ["RANK"])
jax.distributed.initialize(os.environ["MASTER_ADDR"] + ":6666", 2, rank)
print("sum", process_allgather(rank + 1).sum())
"#;
    cluster.write("sum.py", script);
    let output = run(&cluster, "run --nodes 2 --image python --packages jax -- python sum.py");
    assert_eq!(output.stdout.matches("sum 3").count(), 2, "{}", output.stdout);
}

#[test]
#[ignore = "verify: needs root"]
fn machines_with_one_home_leave_each_other_alone() {
    let Some(cluster) = TeamCluster::up() else { return };
    let [first, second] = TeamCluster::NODES;
    let create = "truncate -s 1G /disk; mkfs.ext4 -q /disk; mount -o loop /disk /home
        mkdir -p /home/me/project; findmnt -no SOURCE /home";
    let device = cluster.shell_on(first, create).ok().stdout;
    cluster.shell_on(second, &format!("mount {} /home", device.trim())).ok();
    let on = |machine, script: &str| {
        cluster.shell_on(machine, &format!("export HOME=/home/me; cd ~/project; {script}"))
    };
    let start = |name| format!("muster run -d --name {name} --no-install -- sleep 600");

    on(first, &start("one")).ok();
    until("the job runs", || (on(first, "muster exec one -- true").code == 0).then_some(()));
    assert!(on(second, "muster down").ok().stderr.contains("nothing is running"));
    for command in ["get", "down", "up", "run -- true"] {
        let refused = on(second, &format!("muster --data-dir ~/.local/share/muster {command}"));
        assert!(refused.stderr.contains("on the machine node-1 use"), "{}", refused.stderr);
    }

    // The ranks alone keep the directory for their machine.
    on(first, "muster down").ok();
    on(second, &start("two")).ok();
    on(first, "muster up -d").ok();
    for (machine, name) in [(first, "one"), (second, "two")] {
        let jobs = on(machine, "muster get -o name").ok().stdout;
        assert!(jobs.lines().count() == 1 && jobs.contains(name), "{jobs}");
        on(machine, &format!("muster delete {name}; muster down")).ok();
    }

    // The second machine joins the first, as in the quick start.
    let address = format!("{}:7450", Net::address(first));
    on(first, &format!("rm -r ~/.local; muster up -d --listen {address}")).ok();
    let join = format!(
        "umask 077; muster token create --role agent >~/token
        muster --server https://{address} agent --run-as root --join-token-file ~/token >~/log 2>&1 &"
    );
    on(second, &join).ok();
    on(second, "muster run --nodes 2 --no-install -- true").ok();
}
