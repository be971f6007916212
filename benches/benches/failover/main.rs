//! Measures the time from `kill -9` of the leader of three members to the next acknowledged write,
//! compared with etcd. Each system is polled with its own command line tool until a write succeeds.
//! All members run on this machine, with fsync.

use std::time::Instant;

use muster_benches::{Etcd, Samples, compare, describe_machine, is_measurement, rounds};
use muster_tests::{Job, Members, Role, until};
use rustix::process::Signal;

fn muster(times: usize) -> Samples {
    let mut samples = Samples::default();
    let mut members = Members::start(3);
    for round in 0..times {
        let suspended = serde_json::Value::Bool(true);
        let job = Job::shell(&format!("round-{round}"), 0, "true")
            .with("/spec/runPolicy", serde_json::json!({ "suspend": suspended }))
            .write(members.agent.data());
        let leader = members.leader();
        let start = Instant::now();
        members.instances[leader].kill(Role::Coordinator);
        while members.muster(&["apply", "-f", &job.to_string_lossy()]).code != 0 {}
        samples.add(start.elapsed());
        members.instances[leader].start(Role::Coordinator);
        until("all members are back", || {
            let list = members.list()?;
            list.iter()
                .all(|member| member["active"] == true && member["matchedIndex"] != 0)
                .then_some(())
        });
    }
    samples
}

/// Measures the time from SIGSTOP of the leader until a job submitted at that moment has run.
fn hangs(times: usize) -> Samples {
    let mut samples = Samples::default();
    let mut members = Members::start(3);
    for round in 0..times {
        let job = Job::shell(&format!("round-{round}"), 0, "true").write(members.agent.data());
        let leader = members.leader();
        let start = Instant::now();
        members.signal(leader, Signal::STOP);
        members.muster(&["run", &job.to_string_lossy()]).ok();
        samples.add(start.elapsed());
        members.signal(leader, Signal::CONT);
        members.wait_for_agreement(&[0, 1, 2]);
    }
    samples
}

fn main() {
    println!("{}", describe_machine());
    let hung = hangs(rounds(10));
    println!(
        "leader stopped to the end of a new job: p50 {:.2} s, at most {:.2} s",
        hung.median(),
        hung.quantile(1.0)
    );

    let times = rounds(50);
    let ours = muster(times);
    let mut theirs = Samples::default();
    let mut version = "etcd".to_owned();
    if is_measurement() {
        match Etcd::start() {
            Ok(mut etcd) => {
                version.clone_from(&etcd.version);
                (0..times).for_each(|_| theirs.add(etcd.fail_over()));
            }
            Err(reason) => {
                eprintln!("skipped: etcd: {reason} (apt install etcd-server etcd-client)")
            }
        }
    }

    compare("leader killed to the next acknowledged write", &ours, &version, &theirs);
    for (system, samples) in [("Muster", &ours), (&*version, &theirs)] {
        if !samples.is_empty() {
            println!(
                "{system}: p50 {:.3} s, p99 {:.3} s",
                samples.median(),
                samples.quantile(0.99)
            );
        }
    }
}
