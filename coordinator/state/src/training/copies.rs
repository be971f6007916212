//! Which checkpoint a gang copies to other nodes, and which it uploads.
//!
//! All replicas work on the same one until it has arrived, and then on the latest. If each went on to the latest by
//! itself, a storage that is slower than the training would never get a whole one.

use muster_model::copies::{Committed, CopiesOrder, CopiesReport, Durability, FirstCopier};
use muster_model::{Ack, CheckpointId, GangPhase, Rank, Severity, Shards, TrainingSettings};
use serde::{Deserialize, Serialize};

use super::ranks::Ranks;
use super::{Edit, Training};
use crate::record::replica_id;

/// What is under way in the current generation.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Copies {
    first: Option<FirstCopier>,
    /// At most one for each goal.
    transfers: Vec<Transfer>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Transfer {
    goal: Durability,
    checkpoint: Committed,
    arrived: Ranks,
    shards: Shards,
    failure: Option<Failure>,
}

/// The first replica that has failed, and tries again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Failure {
    rank: Rank,
    message: String,
}

impl Training {
    fn transfer(&self, goal: Durability) -> Option<&Transfer> {
        self.copies.transfers.iter().find(|one| one.goal == goal)
    }

    fn newest(&self, least: Durability) -> Option<CheckpointId> {
        let mut whole = self.kept.iter().filter(|one| one.damage.is_none());
        whole.rfind(|one| one.durability >= least).map(|one| one.id)
    }

    /// Why the upload of a checkpoint does not get on.
    #[must_use]
    pub fn upload_error(&self, id: CheckpointId) -> Option<&str> {
        let upload = self.transfer(Durability::Uploaded).filter(|one| one.checkpoint.id == id)?;
        Some(&upload.failure.as_ref()?.message)
    }

    pub(super) fn copies_order(&self) -> CopiesOrder {
        CopiesOrder {
            first: self.copies.first.clone(),
            copy: self.transfer(Durability::Copied).map(|one| one.checkpoint),
            upload: self.transfer(Durability::Uploaded).map(|one| one.checkpoint),
            uploaded: self.newest(Durability::Uploaded),
        }
    }

    /// Takes what rank 0 asks for. Another storage does not have what was uploaded before.
    pub(super) fn configure(&mut self, settings: &TrainingSettings) {
        if self.settings.upload != settings.upload {
            self.kept.iter_mut().for_each(|one| one.durability = Durability::Written);
            self.copies.transfers.clear();
        }
        self.settings.clone_from(settings);
    }

    /// Forgets the oldest checkpoints beyond `keep` and `max_bytes`. Those stay that are under way, and the newest of each
    /// durability: it may be the only one that survives.
    pub(super) fn apply_retention(&mut self) {
        let levels = [Durability::Written, Durability::Copied, Durability::Uploaded];
        let mut stay: Vec<_> = levels.into_iter().filter_map(|least| self.newest(least)).collect();
        stay.extend(self.copies.transfers.iter().map(|one| one.checkpoint.id));
        let keep = self.settings.keep.min(TrainingSettings::MOST_KEPT) as usize;
        let mut all = Shards::default();
        for one in self.kept.iter().rev().filter(|one| one.damage.is_none()).take(keep) {
            all = all.plus(one.shards);
            if self.settings.max_bytes.is_none_or(|most| all.bytes <= most) {
                stay.push(one.id);
            }
        }
        self.kept.retain(|one| stay.contains(&one.id) || one.damage.is_some());
    }
}

impl Edit<'_, '_> {
    pub(super) fn take_copies(&mut self, rank: Rank, report: &CopiesReport) {
        if report.first.is_some() {
            self.training.copies.first.clone_from(&report.first);
        }
        if let Some(ack) = &report.copied {
            self.transferred(Durability::Copied, rank, ack);
        }
        if let Some(ack) = &report.uploaded {
            self.transferred(Durability::Uploaded, rank, ack);
        }
        self.plan_transfers();
    }

    fn transferred(&mut self, goal: Durability, rank: Rank, ack: &Ack) {
        let (size, name) = (self.size(), self.name(rank));
        let is_open = |one: &&mut Transfer| {
            one.goal == goal && one.checkpoint.id == ack.checkpoint && !one.arrived.contains(rank)
        };
        let Some(transfer) = self.training.copies.transfers.iter_mut().find(is_open) else {
            return;
        };
        let message = match &ack.shards {
            Err(why) => format!("{name}: {why}"),
            Ok(shards) => {
                transfer.arrived.insert(rank);
                transfer.shards = transfer.shards.plus(*shards);
                transfer.failure.take_if(|failure| failure.rank == rank);
                if transfer.arrived.count() < size {
                    return;
                }
                if transfer.shards == transfer.checkpoint.shards {
                    for one in self.training.kept.iter_mut().filter(|one| one.id == ack.checkpoint)
                    {
                        one.durability = one.durability.max(goal);
                    }
                    return;
                }
                "its manifests are not those that were acknowledged".into()
            }
        };
        if transfer.failure.is_none() {
            transfer.failure = Some(Failure { rank, message: message.clone() });
            self.warn_of_transfer(goal, ack.checkpoint, &message);
        }
    }

    fn warn_of_transfer(&mut self, goal: Durability, id: CheckpointId, why: &str) {
        let (reason, what) = match goal {
            Durability::Uploaded => ("CheckpointNotUploaded", "uploaded"),
            _ => ("CheckpointNotCopied", "copied to another node"),
        };
        let message = format!("Checkpoint {id} is not {what}: {why}.");
        self.draft.event(self.job, Severity::Warning, reason.into(), message);
    }

    /// Ends the transfers that have arrived or are of no more use, and begins those that are due.
    fn plan_transfers(&mut self) {
        if self.training.settings.upload.is_none() || self.training.verification.is_some() {
            return;
        }
        let gang = self.draft.the_gang(self.job);
        let is_whole = gang.tally.iter().all(|role| role.exited() == 0);
        let is_stopping = matches!(gang.phase, GangPhase::Stopping { .. });
        let latest = self.training.latest().map(Committed::from).filter(|_| is_whole);
        for goal in [Durability::Copied, Durability::Uploaded] {
            let reached = self.training.newest(goal);
            let Training { copies, kept, .. } = &mut self.training;
            let goes_on = |one: &Transfer| {
                let id = one.checkpoint.id;
                // Its files may be damaged, and a grace period is too short for two.
                let yields = one.failure.is_some() || is_stopping;
                Some(id) > reached
                    && kept.iter().any(|kept| kept.id == id)
                    && !(yields && latest.is_some_and(|latest| latest.id > id))
            };
            copies.transfers.retain(|one| one.goal != goal || goes_on(one));
            if let Some(checkpoint) = latest.filter(|latest| Some(latest.id) > reached)
                && self.training.transfer(goal).is_none()
                && (goal == Durability::Uploaded || self.has_several_nodes())
            {
                let (arrived, shards) = Default::default();
                let transfer = Transfer { goal, checkpoint, arrived, shards, failure: None };
                self.training.copies.transfers.push(transfer);
            }
        }
        self.training.apply_retention();
    }

    fn has_several_nodes(&self) -> bool {
        let node = |rank| Some(self.draft.replica(replica_id(self.job, Rank(rank)))?.node);
        (1..self.size()).any(|rank| node(rank) != node(0))
    }

    /// Checkpoints were removed. Only a gang that was at work on one takes the next.
    pub(super) fn forget_transfers(&mut self, gone: &[CheckpointId]) {
        if self.training.copies.transfers.iter().any(|one| gone.contains(&one.checkpoint.id)) {
            self.plan_transfers();
        }
    }

    /// A replica has ended, so the others must not wait for its shards.
    pub(super) fn give_up_transfers(&mut self, rank: Rank) {
        let upload = self.training.transfer(Durability::Uploaded);
        if let Some(upload) = upload.filter(|one| !one.arrived.contains(rank)) {
            let why = format!("{} has ended", self.name(rank));
            self.warn_of_transfer(Durability::Uploaded, upload.checkpoint.id, &why);
        }
        self.training.copies.transfers.retain(|one| one.arrived.contains(rank));
    }
}
