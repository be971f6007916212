//! The runs of the ordinary test command.

use std::ops::Range;
use std::sync::Mutex;
use std::time::Instant;

use crate::plan::Plan;
use crate::run::{Report, RunOptions, run};
use crate::time::SimTime;

/// The seeds of the ordinary test command, which runs without optimisation, and two seeds that are
/// run twice.
const DEFAULT_SEEDS: Range<u64> = 0..21;
const DETERMINISM_SEEDS: [u64; 2] = [3, 17];

/// Environment variables for other seeds (`A..B`), a stop time in simulated milliseconds, and
/// printing events.
const SEEDS_VARIABLE: &str = "MUSTER_SIM_SEEDS";
const UNTIL_VARIABLE: &str = "MUSTER_SIM_UNTIL";
const VERBOSE_VARIABLE: &str = "MUSTER_SIM_ALOUD";

fn number(text: &str) -> u64 {
    let parsed = match text.strip_prefix("0x") {
        Some(hex) => u64::from_str_radix(hex, 16),
        None => text.parse(),
    };
    parsed.unwrap_or_else(|_| panic!("{text:?} is not a number"))
}

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var(SEEDS_VARIABLE) else { return DEFAULT_SEEDS };
    let (from, to) = text.split_once("..").expect("seeds are given as A..B");
    number(from)..number(to)
}

fn watch() -> RunOptions {
    let until = std::env::var(UNTIL_VARIABLE).ok();
    RunOptions {
        until: until.map(|millis| SimTime(number(&millis) * 1000)),
        verbose: std::env::var(VERBOSE_VARIABLE).is_ok(),
    }
}

/// Asserts that enough happened in the runs for them to prove something.
fn assert_enough_activity(reports: &[Report]) {
    let sum = |what: fn(&Report) -> u64| reports.iter().map(what).sum::<u64>();
    let runs = reports.len() as u64;
    let work = [
        ("entries", 100, sum(|r| r.entries)),
        ("terms led", 2, sum(|r| r.terms)),
        ("snapshots installed", 1, sum(|r| r.installs)),
        ("requests accepted", 8, sum(|r| r.counts.accepted)),
        ("reads", 8, sum(|r| r.counts.reads)),
        ("programs started", 8, sum(|r| r.counts.programs)),
        ("replicas of services started", 1, sum(|r| r.counts.servers)),
        ("trials started", 1, sum(|r| r.trials)),
        ("jobs succeeded", 1, sum(|r| r.counts.jobs_succeeded)),
        ("members crashed", 2, sum(|r| r.counts.member_crashes)),
        ("members joined", 1, sum(|r| r.counts.members_joined)),
        ("agents crashed", 2, sum(|r| r.counts.agent_crashes)),
        ("partitions", 2, sum(|r| r.counts.partitions)),
    ];
    println!("{runs} runs: {work:?}");

    let rest: Vec<(&str, u64)> = vec![
        ("events", sum(|r| r.events)),
        ("requests rejected", sum(|r| r.counts.rejected)),
        ("requests given up", sum(|r| r.counts.unknown)),
        ("members left", sum(|r| r.counts.members_left)),
        ("leaders replaced after their death", sum(|r| r.counts.leader_deaths)),
        ("of those, before an election timeout", sum(|r| r.counts.quick_failovers)),
        ("machines destroyed", sum(|r| r.counts.destroyed)),
        ("replicas killed at their deadline", sum(|r| r.counts.overdue)),
        ("gangs given up on a node", sum(|r| r.counts.given_up)),
        ("gangs preempted", sum(|r| r.counts.preemptions)),
        ("GPUs broken", sum(|r| r.counts.gpu_faults)),
        ("simulated seconds", sum(|r| r.ended.0 / 1_000_000)),
    ];
    println!("and {rest:?}");

    if runs >= 20 {
        assert!(sum(|r| r.counts.preemptions) > 0, "no preemption in {runs} runs");
        assert!(sum(|r| r.counts.gpu_faults) > 0, "no GPU broke in {runs} runs");
        for (what, least, found) in work {
            assert!(found >= least * runs, "only {found} {what} in {runs} runs");
        }
    }
}

/// Runs the seeds in parallel on all cores. Returns the failure with the lowest seed, if any.
fn run_all(seeds: Range<u64>, watch: RunOptions) -> Result<Vec<Report>, String> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let next = Mutex::new(seeds);
    let done = Mutex::new(Vec::new());
    let work = || {
        loop {
            let seed = next.lock().expect("nobody panics with it").next();
            let Some(seed) = seed else { return };
            let end = run(Plan::of(seed), watch);
            if end.is_err() {
                // Start no more seeds. Those that are already running finish.
                next.lock().expect("nobody panics with it").by_ref().for_each(drop);
            }
            done.lock().expect("nobody panics with it").push((seed, end));
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(work);
        }
    });
    let mut done = done.into_inner().expect("nobody panics with it");
    done.sort_by_key(|(seed, _)| *seed);
    done.into_iter().map(|(_, end)| end).collect()
}

#[test]
#[ignore = "verify: simulates many faults"]
fn whole_clusters_keep_every_promise_in_the_storm_and_come_to_an_end_after_it() {
    let began = Instant::now();
    match run_all(seeds(), watch()) {
        Ok(reports) => {
            println!("{:.1} s", began.elapsed().as_secs_f64());
            assert_enough_activity(&reports);
        }
        Err(failure) => panic!("{failure}"),
    }
}

#[test]
#[ignore = "long: simulates many faults"]
fn the_same_seed_gives_the_same_trace_and_another_seed_another() {
    let traces = DETERMINISM_SEEDS.map(|seed| {
        let once = run(Plan::of(seed), RunOptions::default());
        assert_eq!(once, run(Plan::of(seed), RunOptions::default()));
        once.map(|report| report.trace)
    });
    assert_ne!(traces[0], traces[1]);
}
