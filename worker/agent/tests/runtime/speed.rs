//! Latency tests. The limits are far above what an idle machine needs, so they fail only when
//! something is wrong. The measurements are printed.

use std::time::{Duration, Instant};

use muster_model::Resources;

use crate::lab::Lab;
use crate::names::with_naming;
use crate::replica::{at_rank, container, generation_context, replica};

const REPLICA_COUNT: u32 = 200;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: measures time, so it runs alone"]
async fn two_hundred_replicas_at_once_are_prepared_run_and_gone() {
    let lab = Lab::new();
    let mut node = lab.open().await;
    let specs: Vec<_> = (0..REPLICA_COUNT)
        .map(|rank| at_rank(with_naming(replica(&lab.job, container("main", &["true"]))), rank))
        .collect();
    let started = Instant::now();
    for spec in &specs {
        node.runtime.prepare(spec.clone());
    }
    for spec in &specs {
        node.ready(spec).await;
    }
    let ready = started.elapsed();
    for spec in &specs {
        node.runtime.start(spec.id, spec.fence, generation_context(spec));
    }
    for spec in &specs {
        assert!(node.exit(spec).await.status.is_success());
    }
    let total = started.elapsed();
    eprintln!("{REPLICA_COUNT} replicas: ready after {ready:?}, ended after {total:?}");
    assert!(total < Duration::from_secs(20));
    node.finish(&lab).await;
}

/// On an idle machine, the kernel delays work that it would otherwise do alongside other activity.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: measures time, so it runs alone"]
async fn a_start_after_a_pause_is_not_slower() {
    let lab = Lab::new();
    let mut node = lab.open().await;
    for (limited, offset) in [(false, 0), (true, 100)] {
        let mut times = Vec::new();
        for rank in 0..10 {
            let mut main = container("main", &["true"]);
            if limited {
                main.limits = Resources::new().with("memory", 1 << 30).with("cpu", 1000);
            }
            let spec = at_rank(replica(&lab.job, main), offset + rank);
            node.runtime.prepare(spec.clone());
            node.ready(&spec).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
            let started = Instant::now();
            node.runtime.start(spec.id, spec.fence, generation_context(&spec));
            node.running(&spec).await;
            times.push(started.elapsed());
            node.exit(&spec).await;
        }

        times.sort();
        eprintln!(
            "start after a pause, limited {limited}: median {:?}, slowest {:?}",
            times[5], times[9]
        );
        assert!(times[5] < Duration::from_millis(200));
    }

    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: measures time, so it runs alone"]
async fn one_replica_is_ready_and_runs_within_milliseconds() {
    let lab = Lab::new();
    let mut node = lab.open().await;
    let mut ready = Vec::new();
    let mut running = Vec::new();

    let mut ended = Vec::new();
    for rank in 0..30 {
        let spec = at_rank(replica(&lab.job, container("main", &["true"])), rank);
        let started = Instant::now();
        node.runtime.prepare(spec.clone());
        node.ready(&spec).await;
        ready.push(started.elapsed());
        let started = Instant::now();
        node.runtime.start(spec.id, spec.fence, generation_context(&spec));
        node.running(&spec).await;
        running.push(started.elapsed());
        let started = Instant::now();
        node.exit(&spec).await;
        ended.push(started.elapsed());
    }

    for (what, times) in [
        ("prepare to ready", &mut ready),
        ("start to running", &mut running),
        ("running to the end of `true`", &mut ended),
    ] {
        times.sort();
        eprintln!(
            "{what}: median {:?}, slowest {:?}",
            times[times.len() / 2],
            times[times.len() - 1]
        );
        assert!(times[times.len() / 2] < Duration::from_millis(200), "{what}");
    }

    node.finish(&lab).await;
}
