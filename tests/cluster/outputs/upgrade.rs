//! A job that the last release has started keeps its files through an upgrade.

use muster_tests::{Job, Machines, muster_binary, released_binary, until};
use serde_json::json;

use super::histories::Setting as _;

const PROGRAM: &str = "mkdir -p out; echo $RANK >>out/shard-$RANK; exec sleep 600";

/// Waits until both ranks have written `starts` lines, and checks a copy of all outputs.
fn check_outputs(machines: &Machines, starts: usize) {
    let expected = "0\n".repeat(starts) + &"1\n".repeat(starts);
    until("both shards are there", || {
        let read = machines.shell("rm -rf ../got; muster cp job://train ../got; cat ../got/out/*");
        (read.stdout == expected).then_some(())
    });
}

fn drain_first_node(machines: &Machines) {
    let summary = machines.muster(&["explain", "train", "-o", "json"]).ok().json();
    let node = summary["replicas"][0]["node"].as_str().unwrap();
    machines.muster(&["nodes", "drain", node]).ok();
}

fn upgrade(machines: &mut Machines, machine: usize) {
    machines.binary.clone_from(muster_binary());
    machines.kill(machine);
    machines.launch(machine);
    machines.wait_for_ready_nodes();
}

#[test]
#[ignore = "long: needs root and the binary of the last release"]
fn outputs_can_be_fetched_before_during_and_after_an_upgrade() {
    let Some(earlier) = released_binary() else { return };
    let Some(mut machines) = Machines::start_with_binary(&earlier, 1, &[], 4, &[]) else { return };
    let options = "--name train --nodes 2 --no-install --workspace private --restart-args again";
    machines.shell(&format!("muster run -d {options} -- sh -c '{PROGRAM}'")).ok();
    check_outputs(&machines, 1);
    drain_first_node(&machines);
    check_outputs(&machines, 2);

    for machine in machines.coordinators().chain(machines.agents()) {
        upgrade(&mut machines, machine);
        check_outputs(&machines, 2);
    }
    drain_first_node(&machines);
    check_outputs(&machines, 3);
    let whole = machines.shell("muster cp train:out ../whole; cat ../whole/*").ok();
    assert_eq!(whole.stdout, "0\n0\n0\n1\n1\n1\n");
    machines.muster(&["delete", "train"]).ok();

    // The client of the last release reads archives from the new agents.
    let job = Job::new("old", 1, &["sh", "-c", "echo $RANK >shard-$RANK"])
        .with("/metadata/annotations/muster.dev~1folder", json!("send"));
    let file = job.write(&machines.shared().join("project"));
    let fetch = format!("{earlier:?} run --fetch ../old {file:?} >&2; cat ../old/shard-*");
    assert_eq!(machines.shell(&fetch).ok().stdout, "0\n1\n");
}
