//! A job that the last release has started keeps its files through an upgrade.

use muster_tests::{Job, Machines, muster_binary, released_binary, until};
use serde_json::json;

use super::histories::Setting as _;

const PROGRAM: &str = "mkdir -p out; echo $RANK >>out/shard-$RANK; exec sleep 600";

/// Waits until a copy of all outputs has both shards with `starts` lines. Older agents also send
/// outdated versions, so the latest one may be in the folder of its rank.
fn check_outputs(machines: &Machines, starts: usize) {
    let script = "rm -rf ../got; muster cp job://train ../got >&2 && for rank in 0 1; do \
                  find ../got -name shard-$rank -exec grep -c . {} ';' | sort -n | tail -n 1; done";
    until("both shards are there", || {
        (machines.shell(script).stdout == format!("{starts}\n{starts}\n")).then_some(())
    });
}

/// Moves the job, which then has had `starts` starts.
fn drain_first_node(machines: &Machines, starts: usize) {
    let summary = machines.muster(&["explain", "train", "-o", "json"]).ok().json();
    let node = summary["replicas"][0]["node"].as_str().unwrap();
    machines.muster(&["nodes", "drain", node]).ok();
    check_outputs(machines, starts);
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
fn outputs_can_be_fetched_before_during_and_after_an_upgrade() {
    let Some(earlier) = released_binary() else { return };
    let Some(mut machines) = Machines::start_with_binary(&earlier, 1, &[], 4, &[]) else { return };
    let options = "--name train --nodes 2 --no-install --workspace private --restart-args again";
    machines.shell(&format!("muster run -d {options} -- sh -c '{PROGRAM}'")).ok();
    check_outputs(&machines, 1);
    drain_first_node(&machines, 2);

    for machine in machines.coordinators().chain(machines.agents()) {
        upgrade(&mut machines, machine);
        check_outputs(&machines, 2);
    }
    drain_first_node(&machines, 3);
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
