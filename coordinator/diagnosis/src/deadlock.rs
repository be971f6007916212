//! Finds ranks that wait for each other in operations that can never finish.

use std::collections::BTreeMap;

use muster_health::{BlockingTransfer, Collective};
use muster_model::ProcessRank;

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
const MATCHING_TRANSFERS: &str = "Each send needs its recv on the other rank at the same point. \
    For an exchange, use `batch_isend_irecv`.";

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
    // Calls from different lines are different collectives, whatever their sizes are.
    let is_one_call = one.place.is_none() || other.place.is_none() || one.place == other.place;
    let advice = if differs_in_size && is_one_call { SAME_SIZE } else { SAME_ORDER };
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

        let transfers: BlockedTransfers =
            blocked.iter().map(|it| (it.signals.rank, blocking_transfer(it))).collect();

        let before = blocked.len();
        blocked.retain(|process| {
            process.unfinished().all(|(group, call)| begun_by_all[group] < call.sequence)
                && (process.signals.transfer.is_none() || has_blocked_peer(process, &transfers))
        });
        if blocked.len() == before {
            break;
        }
    }

    let fact = |process: &Process<'a>| {
        let mut fact = Fact::of_stuck(process);
        if let Some((group, call)) = process.unfinished().next() {
            fact.text = format!("waits in {} of group {group}", call.operation);
        }
        (*process, fact)
    };
    let are_all_transfers = blocked.iter().all(|process| process.signals.transfer.is_some());
    let advice = if are_all_transfers { MATCHING_TRANSFERS } else { SAME_ORDER };
    (!blocked.is_empty()).then(|| Deadlock { facts: blocked.iter().map(fact).collect(), advice })
}

/// The blocked processes, each with the `send` or `recv` in which it waits, if any.
type BlockedTransfers = BTreeMap<ProcessRank, Option<BlockingTransfer>>;

fn blocking_transfer(process: &Process<'_>) -> Option<BlockingTransfer> {
    process.signals.transfer.as_ref()?.blocking
}

/// Whether a process waits in `send` or `recv` for one that is blocked in another operation.
fn has_blocked_peer(process: &Process<'_>, blocked: &BlockedTransfers) -> bool {
    let Some(own) = blocking_transfer(process) else { return false };
    let is_counterpart = |other: BlockingTransfer| {
        other.peer == process.signals.rank && other.direction != own.direction
    };
    blocked.get(&own.peer).is_some_and(|other| !other.is_some_and(is_counterpart))
}
