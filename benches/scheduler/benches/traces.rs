//! Replays traces with the default policy, as `muster queue replay` does, and with EASY backfill.
//!
//! Each argument is `PATH:GPUS[:TEAMS[:SPEED]]`, with teams separated by commas. `--preemptible`
//! makes all jobs preemptible, `--long-jobs=N` limits the jobs with a time limit above one day to N
//! GPUs, and `--runs=N` sets the number of perturbed traces. Each figure is a median over these
//! traces, and each ratio compares the two policies on the same trace.

mod easy;
mod fixtures;

use muster_model::Millis;
use muster_model::queues::{LongJobs, SchedulerConfig};
use muster_scheduler::replay::{Setup, TraceJob, perturbed, read_trace, replay};

use crate::easy::GPUS_PER_NODE;

const DEFAULT_RUNS: u32 = 9;
const DAY: Millis = Millis(24 * 3_600_000);

/// Waits in hours.
#[derive(Clone, Copy)]
struct Figures {
    mean: f64,
    longest: f64,
    gangs: f64,
}

/// The results for one perturbed trace.
struct Run {
    muster: Figures,
    easy: Figures,
    cpu_seconds: f64,
}

fn main() {
    let (options, cases): (Vec<String>, Vec<String>) =
        std::env::args().skip(1).partition(|argument| argument.starts_with("--"));
    if !fixtures::is_measurement() || cases.is_empty() {
        return eprintln!("traces: skipped; pass PATH:GPUS[:TEAMS[:SPEED]] for each trace");
    }

    let is_preemptible = options.iter().any(|option| option == "--preemptible");
    let number = |prefix: &str| {
        let text = options.iter().find_map(|option| option.strip_prefix(prefix))?;
        Some(text.parse::<u32>().expect("a whole number"))
    };
    let runs = number("--runs=").unwrap_or(DEFAULT_RUNS);
    let long_jobs = number("--long-jobs=").map(|max_gpus| LongJobs { longer_than: DAY, max_gpus });
    println!("| case | jobs | mean h | longest h | gangs h | CPU s |");
    println!("each cell: Muster, EASY, and their ratio with its range");

    for case in cases {
        let (trace, gpus) = read_case(&case);
        let config = SchedulerConfig { long_jobs, ..SchedulerConfig::default() };
        let setup = Setup { gpus, gpus_per_node: GPUS_PER_NODE, config, is_preemptible };
        let runs: Vec<Run> =
            (0..runs).map(|seed| run(&perturbed(&trace, seed), setup.clone())).collect();
        println!(
            "| {case} | {} | {} | {} | {} | {:.1} |",
            trace.len(),
            compare(&runs, |figures| figures.mean),
            compare(&runs, |figures| figures.longest),
            compare(&runs, |figures| figures.gangs),
            sorted(&runs, |run| run.cpu_seconds)[runs.len() / 2],
        );
    }
}

/// Returns the jobs in the order of submission, and the number of GPUs.
fn read_case(case: &str) -> (Vec<TraceJob>, u32) {
    let mut parts = case.split(':');
    let bytes = std::fs::read(parts.next().unwrap_or_default()).expect("a readable trace");
    let gpus = parts.next().and_then(|gpus| gpus.parse().ok()).expect("a number of GPUs");
    let teams = parts.next().unwrap_or_default();
    let speed: u64 = parts.next().map_or(1, |speed| speed.parse().expect("a whole speed"));

    let mut trace = read_trace(&bytes).expect("a valid trace");
    trace.retain(|job| teams.is_empty() || teams.split(',').any(|team| team == job.team));
    trace.retain(|job| job.gpu_millis > 0);
    for job in trace.iter_mut() {
        job.submitted.0 /= speed;
    }
    trace.sort_by_key(|job| job.submitted);
    (trace, gpus)
}

fn run(trace: &[TraceJob], setup: Setup) -> Run {
    let gpus = setup.gpus;
    let start = fixtures::cpu_time();
    let report = replay(trace, setup, &mut |_| ());
    let cpu_seconds = (fixtures::cpu_time() - start).as_secs_f64();
    assert_eq!(report.all.jobs, trace.len(), "some jobs can never start");
    let muster = Figures {
        mean: hours(report.all.mean),
        longest: hours(report.all.longest),
        gangs: hours(report.gangs.mean),
    };

    let waits: Vec<f64> = easy::waits(trace, gpus).into_iter().map(hours).collect();
    let is_gang = |job: &TraceJob| job.gpu_millis > u64::from(GPUS_PER_NODE) * 1000;
    let gangs = trace.iter().zip(&waits).filter(|(job, _)| is_gang(job));
    let gangs: Vec<f64> = gangs.map(|(_, wait)| *wait).collect();
    let longest = waits.iter().copied().fold(0.0, f64::max);
    let easy = Figures { mean: mean(&waits), longest, gangs: mean(&gangs) };
    Run { muster, easy, cpu_seconds }
}

fn compare(runs: &[Run], figure: fn(Figures) -> f64) -> String {
    let middle = runs.len() / 2;
    let ratios = sorted(runs, |run| figure(run.muster) / figure(run.easy));
    format!(
        "{:.2}, {:.2}, {:.2} ({:.2} to {:.2})",
        sorted(runs, |run| figure(run.muster))[middle],
        sorted(runs, |run| figure(run.easy))[middle],
        ratios[middle],
        ratios[0],
        ratios[runs.len() - 1],
    )
}

fn sorted(runs: &[Run], figure: impl Fn(&Run) -> f64) -> Vec<f64> {
    let mut values: Vec<f64> = runs.iter().map(figure).collect();
    values.sort_unstable_by(f64::total_cmp);
    values
}

fn hours(span: Millis) -> f64 {
    span.0 as f64 / 3.6e6
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len().max(1) as f64
}
