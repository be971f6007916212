//! Replays traces with the default policy, as `muster queue replay` does, and times the replays.
//!
//! Each argument is `PATH:GPUS[:TEAMS[:SPEED]]`, with teams separated by commas. `--preemptible`
//! makes all jobs preemptible.

mod fixtures;

use muster_model::Millis;
use muster_scheduler::replay::{Setup, read_trace, replay};

fn main() {
    let cases: Vec<String> =
        std::env::args().skip(1).filter(|case| !case.starts_with("--")).collect();
    if !fixtures::is_measurement() || cases.is_empty() {
        return eprintln!("traces: skipped; pass PATH:GPUS[:TEAMS[:SPEED]] for each trace");
    }

    let is_preemptible = std::env::args().any(|argument| argument == "--preemptible");
    println!(
        "| case | jobs | mean h | p99 h | longest h | gangs h | used % | preemptions | CPU s |"
    );

    for case in cases {
        let mut parts = case.split(':');
        let bytes = std::fs::read(parts.next().unwrap_or_default()).expect("a readable trace");
        let gpus = parts.next().and_then(|gpus| gpus.parse().ok()).expect("a number of GPUs");
        let teams = parts.next().unwrap_or_default();
        let speed: u64 = parts.next().map_or(1, |speed| speed.parse().expect("a whole speed"));
        let mut trace = read_trace(&bytes).expect("a valid trace");
        trace.retain(|job| teams.is_empty() || teams.split(',').any(|team| team == job.team));
        for job in trace.iter_mut() {
            job.submitted.0 /= speed;
        }

        let setup = Setup { gpus, gpus_per_node: 8, config: Default::default(), is_preemptible };
        let start = fixtures::cpu_time();
        let report = replay(&trace, setup, &mut |_| ());
        let hours = |span: Millis| span.0 as f64 / 3.6e6;
        println!(
            "| {case} | {} | {:.2} | {:.2} | {:.2} | {:.2} | {:.1} | {} | {:.1} |",
            report.all.jobs,
            hours(report.all.mean),
            hours(report.all.p99),
            hours(report.all.longest),
            hours(report.gangs.mean),
            100.0 * report.utilization.unwrap_or(0.0),
            report.preemptions,
            (fixtures::cpu_time() - start).as_secs_f64(),
        );
    }
}
