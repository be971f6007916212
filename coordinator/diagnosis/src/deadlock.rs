//! Finds ranks that wait for each other in collectives that can never finish.

use std::collections::BTreeMap;

use muster_health::Collective;

use crate::evidence::Fact;
use crate::ranks::Process;

/// Ranks that are deadlocked, with what each waits in.
#[derive(Debug)]
pub(crate) struct Deadlock<'a> {
    pub(crate) facts: Vec<(Process<'a>, Fact)>,
    pub(crate) advice: &'static str,
}

const SAME_ORDER: &str = "Every rank must call the same collectives in the same order.";
const SAME_SIZE: &str = "Every rank must pass a tensor of the same size to a collective.";

/// `waiting` are the processes that have been waiting in a collective for long enough.
pub(crate) fn find<'a>(waiting: &[Process<'a>]) -> Option<Deadlock<'a>> {
    mismatch(waiting).or_else(|| cycle(waiting))
}

/// Looks for different calls with the same sequence number.
fn mismatch<'a>(waiting: &[Process<'a>]) -> Option<Deadlock<'a>> {
    let mut calls: BTreeMap<(&str, u64), &Collective> = BTreeMap::new();
    let (group, one, other) =
        waiting.iter().flat_map(Process::unfinished).find_map(|(group, call)| {
            let first = *calls.entry((group, call.sequence)).or_insert(call);
            let differs = first.operation != call.operation || first.elements != call.elements;
            differs.then_some((group, first, call))
        })?;

    let differs_in_size = one.operation == other.operation;
    let fact = |process: &Process<'a>| {
        let (_, call) = process.unfinished().find(|(name, _)| *name == group)?;
        let size = match call.elements {
            Some(elements) if differs_in_size => format!(" of {elements} values"),
            _ => String::new(),
        };
        let text = format!("waits in {}{size}", call.operation);
        Some((*process, Fact { text, ..Fact::of_stuck(process) }))
    };
    let advice = if differs_in_size { SAME_SIZE } else { SAME_ORDER };
    Some(Deadlock { facts: waiting.iter().filter_map(fact).collect(), advice })
}

/// Removes each process that some other process could still release, until none can be removed.
fn cycle<'a>(waiting: &[Process<'a>]) -> Option<Deadlock<'a>> {
    let mut blocked = waiting.to_vec();
    loop {
        // For each group, the last collective that all of its blocked members have begun.
        let mut begun_by_all: BTreeMap<&str, u64> = BTreeMap::new();
        for group in blocked.iter().flat_map(|process| &process.signals.groups) {
            let begun = group.begun.unwrap_or(u64::MAX);
            let least = begun_by_all.entry(&group.name).or_insert(begun);
            *least = begun.min(*least);
        }

        let before = blocked.len();
        blocked.retain(|process| {
            process.unfinished().all(|(group, call)| begun_by_all[group] < call.sequence)
        });
        if blocked.len() == before {
            break;
        }
    }

    let fact = |process: &Process<'a>| {
        let (group, call) = process.unfinished().next()?;
        let text = format!("waits in {} of group {group}", call.operation);
        Some((*process, Fact { text, ..Fact::of_stuck(process) }))
    };
    let facts: Vec<_> = blocked.iter().filter_map(fact).collect();
    (!facts.is_empty()).then_some(Deadlock { facts, advice: SAME_ORDER })
}
