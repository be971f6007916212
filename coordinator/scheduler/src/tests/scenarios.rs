//! Runs the tables of `scenarios.md`, which explains their format.

use muster_model::queues::{LongJobs, PreemptionPolicy};
use muster_model::{JobId, Millis, NodeId, Timestamp};

use super::world::{HOUR, JobSpec, MINUTE, Outage, QueueSpec, Run, World, WorldSpec};
use crate::nodes::FOREVER;

const SCENARIOS: &str = include_str!("../../scenarios.md");
const UNITS: [(char, u64); 3] = [('h', HOUR), ('m', MINUTE), ('s', 1000)];

#[test]
fn jobs_run_when_the_scenarios_say() {
    let scenarios: Vec<&str> = SCENARIOS.split("\n### ").skip(1).collect();
    assert!(scenarios.len() > 20);
    let differences: Vec<String> = scenarios.into_iter().flat_map(check).collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// Returns where the scheduler differs from a scenario.
fn check(scenario: &str) -> Vec<String> {
    let title = scenario.lines().next().unwrap();
    let rows = scenario.lines().filter(|line| line.starts_with('|')).skip(2);
    let rows: Vec<Vec<&str>> =
        rows.map(|row| row.split('|').skip(1).map(str::trim).collect()).collect();
    let mut spec =
        WorldSpec { jobs: rows.iter().map(|row| job(row)).collect(), ..WorldSpec::default() };

    let mut questions = Vec::new();
    for (subject, text) in
        scenario.lines().filter_map(|line| line.strip_prefix("- ")?.split_once(": "))
    {
        let words: Vec<&str> = text.split([' ', ',']).filter(|word| !word.is_empty()).collect();
        match subject.split(' ').collect::<Vec<_>>()[..] {
            ["nodes"] => spec.nodes = words.iter().map(|gpus| gpus.parse().unwrap()).collect(),
            ["GPUs", "per", "user"] => spec.gpus_per_user = Some(text.parse().unwrap()),
            ["GPUs", "of", "jobs", "over", limit] => {
                let longer_than = Millis(time(limit).0);
                spec.long_jobs = Some(LongJobs { longer_than, max_gpus: text.parse().unwrap() });
            }
            ["queue", name] => spec.queues.push(queue(name, &words)),
            ["node", node, "is", "down"] => {
                let (from, until) = text.split_once('-').unwrap();
                spec.outages.push(Outage {
                    node: NodeId(node.parse().unwrap()),
                    from: time(from),
                    until: time(until),
                });
            }
            ["at", at, name, "is", "told"] => {
                questions.push((time(at.trim_end_matches(',')), name, text))
            }
            _ => panic!("{title}: unknown line {subject}"),
        }
    }

    let mut world = World::new(spec);
    let mut differences = Vec::new();
    let name_of = |job: JobId| rows[job.0 as usize][0];
    for (at, name, expected) in questions {
        world.run_until(at);
        let outlook = world.cluster.outlook(at);
        let (_, pending) = outlook.iter().find(|(job, _)| name_of(**job) == name).expect(title);
        let mut told =
            pending.position.map(|position| format!("position {position}; ")).unwrap_or_default();
        told.extend(pending.ahead.first().map(|job| format!("behind {}; ", name_of(*job))));
        told.extend(pending.estimated_start.map(|start| format!("starts at {}; ", show(start))));
        told.push_str(&pending.cause.to_string());
        told.extend(pending.cause.other_job().map(|job| format!(" ({})", name_of(job))));
        if told != expected {
            differences.push(format!("{title}: {name} is told: {told}"));
        }
    }

    world.run_until(FOREVER);
    for (id, row) in (0..).map(JobId).zip(&rows) {
        let runs = show_runs(world.runs.get(&id).map_or(&[], Vec::as_slice), row[3].contains(".."));
        if runs != row[7] {
            differences.push(format!("{title}: {} runs {runs}, not {}", row[0], row[7]));
        }
    }

    differences
}

fn job(row: &[&str]) -> JobSpec {
    let (replicas, gpus) = row[3].split_once('x').unwrap_or(("1", row[3]));
    let (min, max) = replicas.split_once("..").unwrap_or((replicas, replicas));
    let min: u32 = min.parse().unwrap();
    let max: u32 = max.parse().unwrap();
    let mut job = JobSpec {
        user: row[1].into(),
        submitted: time(row[2]),
        replicas: min,
        optional: max - min,
        gpus: gpus.parse().unwrap(),
        duration: Millis(time(row[4]).0),
        time_limit: (!row[5].is_empty()).then(|| Millis(time(row[5]).0)),
        ..JobSpec::default()
    };

    for option in row[6].split_whitespace() {
        match option.split_once('=').unwrap_or((option, "")) {
            ("priority", value) => job.priority = value.parse().unwrap(),
            ("queue", name) => job.queue = Some(name.into()),
            ("array", indexes) => job.indexes = Some(indexes.parse().unwrap()),
            ("never-preempts", _) => job.never_preempts = true,
            ("preemptible", _) => job.is_preemptible = true,
            ("service", set) => job.service = Some(set.into()),
            ("saves", _) => job.saves = true,
            ("one-rack", _) => job.needs_rack = true,
            _ => panic!("unknown option {option}"),
        }
    }

    job
}

fn queue(name: &str, words: &[&str]) -> QueueSpec {
    let mut queue =
        QueueSpec { name: name.into(), gpus: words[0].parse().unwrap(), ..QueueSpec::default() };
    for word in &words[1..] {
        match word.split_once('=').unwrap_or((word, "")) {
            ("GPUs", _) => {}
            ("shares", _) => queue.shares = true,
            ("reclaims", _) => queue.reclaim = PreemptionPolicy::Any,
            ("preempts", _) => queue.within_queue = PreemptionPolicy::LowerPriority,
            ("StrictFIFO", _) => queue.is_strict_fifo = true,
            ("per-user", gpus) => queue.gpus_per_user = Some(gpus.parse().unwrap()),
            ("weight", weight) => queue.weight = Some(weight.parse().unwrap()),
            _ => panic!("unknown option {word}"),
        }
    }
    queue
}

/// Parses `1h30m`.
fn time(text: &str) -> Timestamp {
    let parts = text.split_inclusive(char::is_alphabetic).filter(|part| *part != "0");
    let millis = |part: &str| {
        let (unit, millis) = UNITS.into_iter().find(|(unit, _)| part.ends_with(*unit)).expect(text);
        part.trim_end_matches(unit).parse::<u64>().expect(text) * millis
    };
    Timestamp(parts.map(millis).sum())
}

fn show(time: Timestamp) -> String {
    let mut text = String::new();
    let mut rest = time.0;
    for (unit, millis) in UNITS {
        text.extend((rest >= millis).then(|| format!("{}{unit}", rest / millis)));
        rest %= millis;
    }
    if text.is_empty() { "0".into() } else { text }
}

fn show_runs(runs: &[Run], is_elastic: bool) -> String {
    let mut runs = runs.to_vec();
    runs.sort_by_key(|run| (run.from, run.until));
    let equal_runs = runs.chunk_by(|first, second| first == second).map(|equal| {
        let span = format!("{}-{}", show(equal[0].from), show(equal[0].until));
        match equal.len() * equal[0].replicas {
            count if is_elastic || equal.len() > 1 => format!("{span} ({count}x)"),
            _ => span,
        }
    });
    let text = equal_runs.collect::<Vec<_>>().join(", ");
    if text.is_empty() { "never".into() } else { text }
}
