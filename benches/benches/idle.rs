//! Measures the resident memory and CPU time of an idle coordinator and agent.

use std::time::{Duration, Instant};

use muster_benches::{Cluster, cpu_time, describe_machine, resident_bytes, rounds};

#[expect(clippy::disallowed_methods, reason = "idleness has no condition to wait for")]
fn wait_idle(duration: Duration) {
    std::thread::sleep(duration);
}

fn main() {
    println!("{}", describe_machine());
    let cluster = Cluster::start(1, "");
    let pids = cluster.pids();
    let total = |of: fn(u32) -> f64| pids.iter().copied().map(of).sum::<f64>();
    let start = Instant::now();
    let before = total(cpu_time);
    wait_idle(Duration::from_secs(rounds(60) as u64));
    let share = (total(cpu_time) - before) / start.elapsed().as_secs_f64();
    for (name, pid) in ["coordinator", "agent"].iter().zip(&pids) {
        println!(
            "| {name}: resident memory | {:.1} MiB |",
            resident_bytes(*pid) as f64 / 1048576.0
        );
    }
    let memory = pids.iter().copied().map(resident_bytes).sum::<u64>();
    println!("| both: resident memory | {:.1} MiB |", memory as f64 / 1048576.0);
    println!("| both: share of a core | {:.2} % |", share * 100.0);
}
