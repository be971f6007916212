//! Turns facts about single processes into a few rows.

use std::collections::BTreeMap;

use muster_health::{Place, ProcessState};
use muster_model::finding::Evidence;
use muster_model::{Millis, RankSet};

use crate::ranks::Process;

const MAX_ROWS: usize = 8;
const MAX_RANGES: usize = 4;

/// What one process does. Rows with suspects come first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Fact {
    pub(crate) is_suspect: bool,
    pub(crate) text: String,
    pub(crate) place: Option<String>,
}

impl Fact {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self { is_suspect: false, text: text.into(), place: None }
    }

    pub(crate) fn suspect(text: impl Into<String>) -> Self {
        Self { is_suspect: true, ..Self::new(text) }
    }

    /// Describes a process of a gang that makes no progress.
    pub(crate) fn of_stuck(process: &Process<'_>) -> Self {
        let place = process.signals.awaited_place();
        let is_queued = process.unfinished().any(|(_, collective)| collective.is_queued);
        let fact = match (process.health.state, process.signals.awaited_operation()) {
            (ProcessState::Ended, _) => return Self::suspect("has ended"),
            (ProcessState::Stopped(_), _) => Self::suspect("is stopped"),
            (ProcessState::Uninterruptible(_), _) => Self::suspect("waits in the kernel"),
            (_, Some(operation)) if is_queued => {
                Self::suspect(format!("has a GPU that has not reached {operation}"))
            }
            (_, Some(operation)) => Self::new(format!("waits in {operation}")),
            _ if place.is_some_and(|place| place.is_loading) => Self::suspect("waits for a batch"),
            _ => Self::new("waits"),
        };
        Self { place: place.map(describe_place), ..fact }
    }
}

fn describe_place(place: &Place) -> String {
    match &place.call {
        Some(call) => format!("{} ({call})", place.line),
        None => place.line.clone(),
    }
}

/// Groups equal facts. The suspects come first, and then the smallest groups.
pub(crate) fn group<'a>(
    facts: impl IntoIterator<Item = (Process<'a>, Fact)>,
) -> Vec<(Fact, Vec<Process<'a>>)> {
    let mut groups: BTreeMap<Fact, Vec<Process<'a>>> = BTreeMap::new();
    for (process, fact) in facts {
        groups.entry(fact).or_default().push(process);
    }
    let mut groups = Vec::from_iter(groups);
    groups.sort_by_key(|(fact, processes)| {
        (!fact.is_suspect, processes.len(), processes[0].signals.rank, processes[0].replica)
    });
    groups
}

pub(crate) fn rows(groups: Vec<(Fact, Vec<Process<'_>>)>) -> Vec<Evidence> {
    let row = |(fact, processes): (Fact, Vec<Process<'_>>)| Evidence {
        ranks: name_ranks(&processes),
        fact: if processes.len() == 1 { fact.text } else { plural(&fact.text) },
        place: fact.place,
    };
    groups.into_iter().take(MAX_ROWS).map(row).collect()
}

/// Conjugates the verb with which a fact begins.
fn plural(fact: &str) -> String {
    let (verb, rest) = fact.split_at(fact.find(' ').unwrap_or(fact.len()));
    let verb = match verb {
        "is" => "are",
        "has" => "have",
        "does" => "do",
        _ => verb.strip_suffix('s').unwrap_or(verb),
    };
    format!("{verb}{rest}")
}

/// Returns a text such as `rank 0 (gpu1)` or `ranks 1-3, 5`.
pub(crate) fn name_ranks(processes: &[Process<'_>]) -> String {
    let ranks = processes.iter().map(|process| process.signals.rank.0);
    let ranks = RankSet::of_ranges(ranks.map(|rank| rank..rank.saturating_add(1)));
    let noun = if ranks.len() == 1 { "rank" } else { "ranks" };
    let node = match processes {
        [first, others @ ..] if others.iter().all(|other| other.node == first.node) => {
            format!(" ({})", first.node)
        }
        _ => String::new(),
    };
    format!("{noun} {}{node}", ranks.describe(MAX_RANGES))
}

pub(crate) fn duration(span: Millis) -> String {
    match span.0 / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds / 60),
    }
}
