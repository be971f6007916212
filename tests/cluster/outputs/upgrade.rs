//! A job that the last release has started keeps its files through an upgrade.

use std::path::Path;

use muster_tests::{Machines, Outcome, muster_binary, released_binary, until};

use super::histories::Setting as _;

const PROGRAM: &str = "mkdir -p out; echo $RANK >>out/shard-$RANK; exec sleep 600";

/// Copies all outputs with `client`, and prints the number of lines of each shard. Older agents
/// also send outdated versions, so the latest one may be in the folder of its rank.
fn copy_outputs(machines: &Machines, client: &Path) -> Outcome {
    machines.shell(&format!(
        "rm -rf ../got; {client:?} cp job://train ../got >&2 && for rank in 0 1; do \
         find ../got -name shard-$rank -exec grep -c . {{}} ';' | sort -n | tail -n 1; done"
    ))
}

/// Waits until a copy of all outputs has both shards with `starts` lines.
fn check_outputs(machines: &Machines, client: &Path, starts: usize) {
    until("both shards are there", || {
        (copy_outputs(machines, client).stdout == format!("{starts}\n{starts}\n")).then_some(())
    });
}

/// Moves the job, which then has had `starts` starts.
fn drain_first_node(machines: &Machines, client: &Path, starts: usize) {
    let summary = machines.muster(&["explain", "train", "-o", "json"]).ok().json();
    let node = summary["replicas"][0]["node"].as_str().unwrap();
    machines.muster(&["nodes", "drain", node]).ok();
    check_outputs(machines, client, starts);
    machines.muster(&["nodes", "uncordon", node]).ok();
}

fn upgrade(machines: &mut Machines, machine: usize) {
    machines.binary.clone_from(muster_binary());
    machines.kill(machine);
    machines.launch(machine);
    machines.wait_for_ready_nodes();
}

#[test]
#[ignore = "long: needs root and the binary of the last release"]
fn outputs_can_be_fetched_before_and_after_an_upgrade() {
    let Some(earlier) = released_binary() else { return };
    let Some(mut machines) = Machines::start_with_binary(&earlier, 1, &[], 4, &[]) else { return };
    let options = "--name train --nodes 2 --no-install --workspace private --restart-args again";
    machines.shell(&format!("muster run -d {options} -- sh -c '{PROGRAM}'")).ok();
    check_outputs(&machines, &earlier, 1);
    drain_first_node(&machines, &earlier, 2);

    // The releases encode files differently, so a copy may be refused. One that succeeds is whole.
    for machine in machines.coordinators().chain(machines.agents()) {
        upgrade(&mut machines, machine);
        // A copy also fails until the agents have connected again.
        until("the copy succeeds or asks for an upgrade", || {
            let copied = copy_outputs(&machines, muster_binary());
            assert!(copied.code != 0 || copied.stdout == "2\n2\n", "{copied:#?}");
            (copied.code == 0 || copied.stderr.contains("upgrade")).then_some(())
        });
    }
    check_outputs(&machines, muster_binary(), 2);
    drain_first_node(&machines, muster_binary(), 3);
    let whole = machines.shell("muster cp train:out ../whole; cat ../whole/*").ok();
    assert_eq!(whole.stdout, "0\n0\n0\n1\n1\n1\n");

    // The client of the last release cannot read what the new agents send.
    let refused = copy_outputs(&machines, &earlier);
    assert_ne!(refused.code, 0, "{refused:#?}");
    machines.muster(&["delete", "train"]).ok();
}
