//! The training processes of a gang.

use muster_health::{Collective, Membership, ProcessHealth, ProcessState, Signals};
use muster_model::Rank;

use crate::Gang;

/// A training process, and where it runs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Process<'a> {
    pub(crate) replica: Rank,
    pub(crate) node: &'a str,
    pub(crate) has_replica_exited: bool,
    pub(crate) health: &'a ProcessHealth,
    pub(crate) signals: &'a Signals,
}

impl<'a> Process<'a> {
    pub(crate) fn has_ended(&self) -> bool {
        self.health.state == ProcessState::Ended
    }

    /// Returns the collectives in which it waits, with the names of their groups.
    pub(crate) fn unfinished(&self) -> impl Iterator<Item = (&'a str, &'a Collective)> + use<'a> {
        self.signals.unfinished()
    }

    pub(crate) fn is_waiting(&self) -> bool {
        !self.has_ended() && (self.signals.transfer.is_some() || self.unfinished().next().is_some())
    }
}

/// All processes, in the order of their ranks.
#[derive(Debug)]
pub(crate) struct Ranks<'a> {
    pub(crate) all: Vec<Process<'a>>,
    /// Whether they are exactly the ranks of one process group, or a single process without one.
    /// Otherwise a report is missing, or they do not train together, and cannot be compared.
    pub(crate) is_one_training: bool,
}

impl<'a> Ranks<'a> {
    pub(crate) fn of(gang: &Gang<'a>) -> Self {
        let mut all = Vec::new();
        for replica in &gang.replicas {
            let processes = replica.health.processes.iter();
            let processes = processes.filter(|it| it.signals.membership != Membership::Launcher);
            let running = processes.clone().find(|process| process.state != ProcessState::Ended);
            // An earlier program of the replica may have had another group.
            let is_current = |process: &&ProcessHealth| {
                process.state != ProcessState::Ended
                    || running.is_none_or(|it| it.signals.membership == process.signals.membership)
            };
            all.extend(processes.filter(is_current).map(|health| Process {
                replica: replica.rank,
                node: replica.node,
                has_replica_exited: replica.has_exited,
                health,
                signals: &health.signals,
            }));
        }
        all.sort_by_key(|process| (process.signals.rank, process.replica));

        let size = u32::try_from(all.len()).unwrap_or(u32::MAX);
        let is_one_group = all.iter().zip(0..).all(|(process, rank)| {
            process.signals.rank.0 == rank && process.signals.membership == Membership::Group(size)
        });
        let is_single = matches!(all[..], [only] if only.signals.membership == Membership::Alone);
        Self { is_one_training: size > 0 && (is_one_group || is_single), all }
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = &Process<'a>> + Clone {
        self.all.iter().filter(|process| !process.has_ended())
    }
}
