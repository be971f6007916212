//! Container probes and their effects.

use std::fs;

use muster_agent::runtime::{EventKind, Update};
use muster_model::{Check, ExitStatus, Millis, Probe, Probes};

use crate::lab::{Lab, key};
use crate::replica::{replica, script, wait_for_signal};

/// Returns a frequent exec probe with this command and failure threshold.
fn probe(command: &str, failure_threshold: u32) -> Option<Probe> {
    Some(Probe {
        check: Check::Exec { command: ["sh", "-c", command].map(str::to_owned).to_vec() },
        initial_delay: Millis(0),
        period: Millis(20),
        timeout: Millis(60_000),
        success_threshold: 1,
        failure_threshold,
        termination_grace: None,
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_is_ready_for_others_while_its_probe_says_so() {
    let lab = Lab::new();
    let mut node = lab.open().await;
    let gate = lab.path("gate");
    let mut main = script("main", "sleep 1000");
    main.probes = Probes {
        readiness: probe(&format!("test -e {} && test $MUSTER_RANK = 1", gate.display()), 1),
        ..Probes::default()
    };

    let spec = replica(&lab.job, main);
    node.start(&spec).await;
    for (ready, change) in [(true, "make"), (false, "take away")] {
        if ready {
            fs::write(&gate, "").unwrap()
        } else {
            fs::remove_file(&gate).unwrap()
        }
        let is_expected =
            |event: &EventKind| (*event == EventKind::Update(Update::Serving(ready))).then_some(());
        node.until(key(&spec), change, is_expected).await;
    }

    // A restarted agent receives the state too.
    node.close().await;
    let mut node = lab.open().await;
    let is_expected =
        |event: &EventKind| (*event == EventKind::Update(Update::Serving(false))).then_some(());
    node.until(key(&spec), "it is told again", is_expected).await;
    node.stop(&spec, 0);
    node.exit(&spec).await;
    node.finish(&lab).await;
}

async fn is_killed(lab: Lab) {
    let mut node = lab.open().await;
    // The probe succeeds until the trap is installed. A shell that waits in the foreground would
    // also print how its sleep ended.
    let text = format!("trap 'echo asked; exit 0' TERM; {}", wait_for_signal("trapped"));
    let mut main = script("main", &text);
    let hangs = "test -e trapped || exit 0; echo hangs >&2; exit 3";
    main.probes = Probes { liveness: probe(hangs, 2), ..Probes::default() };
    let spec = replica(&lab.job, main);
    let ExitStatus::Unhealthy { reason: why } = node.run(&spec).await else {
        panic!("it ended otherwise")
    };
    assert_eq!(why, "its liveness probe failed 2 times in a row (exit code 3: hangs)");
    let output = node.output(&spec).await;
    assert!(output.starts_with("asked\n"), "{output}");
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_main_container_that_is_not_well_is_killed_and_has_failed() {
    is_killed(Lab::new()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root and Podman"]
async fn so_is_one_that_an_engine_runs() {
    let Some(lab) = Lab::with_containers() else { return };
    is_killed(lab).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_that_takes_too_long_has_failed_and_another_container_ends_alone() {
    let lab = Lab::new();
    let mut node = lab.open().await;
    let gate = lab.path("gate");
    let wait = format!("while [ ! -e {} ]; do sleep 0.01; done", gate.display());
    let mut spec = replica(&lab.job, script("main", &wait));
    let mut side = script("side", "sleep 1000");
    let slow = probe("sleep 1000", 1).map(|probe| Probe { timeout: Millis(2_000), ..probe });
    side.probes = Probes { startup: slow, ..Probes::default() };
    spec.role.pod.containers.push(side);
    node.start(&spec).await;
    let notice = node.notice(&spec).await;
    assert_eq!(
        notice,
        "container side is killed: its startup probe failed once (no answer in time)"
    );
    // The main container continues, and its exit is the replica's exit.
    fs::write(&gate, "").unwrap();
    assert_eq!(node.exit(&spec).await.status, ExitStatus::Code(0));
    node.finish(&lab).await;
}
