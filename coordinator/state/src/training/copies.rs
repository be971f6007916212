//! Chooses the checkpoints that a gang copies to other nodes and uploads to storage.
//!
//! All replicas transfer the same checkpoint until it is complete, and then move on to the latest.
//! If each moved on independently, storage that is slower than the training would never receive a
//! complete checkpoint.

use muster_model::copies::{Committed, CopiesOrder, CopiesReport, Durability, FirstCopier};
use muster_model::{Ack, CheckpointId, GangPhase, Rank, Severity, Shards, TrainingSettings};
use serde::{Deserialize, Serialize};

use super::ranks::Ranks;
use super::{Edit, Training};
use crate::record::replica_id;

/// The transfers in progress in the current generation.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Copies {
    first: Option<FirstCopier>,
    /// At most one transfer per goal.
    transfers: Vec<Transfer>,
    /// Pinned checkpoints whose upload has failed. They are retried after the next one succeeds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    postponed: Vec<CheckpointId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Transfer {
    goal: Durability,
    checkpoint: Committed,
    arrived: Ranks,
    shards: Shards,
    failure: Option<Failure>,
}

/// The first replica whose transfer failed. It keeps retrying.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Failure {
    rank: Rank,
    message: String,
}

impl Training {
    fn transfer(&self, goal: Durability) -> Option<&Transfer> {
        self.copies.transfers.iter().find(|transfer| transfer.goal == goal)
    }

    fn newest(&self, minimum: Durability) -> Option<CheckpointId> {
        let mut intact = self.kept.iter().filter(|checkpoint| checkpoint.damage.is_none());
        intact.rfind(|checkpoint| checkpoint.durability >= minimum).map(|checkpoint| checkpoint.id)
    }

    /// Returns the pinned checkpoints that are not in the storage, the newest first.
    fn pinned_backlog(&self) -> Vec<Committed> {
        let pinned = self.kept.iter().rev().filter(|checkpoint| !checkpoint.pins.is_empty());
        pinned
            .filter(|checkpoint| checkpoint.durability < Durability::Uploaded)
            .filter(|checkpoint| checkpoint.damage.is_none())
            .map(Committed::from)
            .collect()
    }

    /// Returns the error that is blocking a checkpoint's upload, if any.
    pub fn upload_error(&self, id: CheckpointId) -> Option<&str> {
        let upload =
            self.transfer(Durability::Uploaded).filter(|transfer| transfer.checkpoint.id == id)?;
        Some(&upload.failure.as_ref()?.message)
    }

    pub(super) fn copies_order(&self) -> CopiesOrder {
        CopiesOrder {
            first: self.copies.first.clone(),
            copy: self.transfer(Durability::Copied).map(|transfer| transfer.checkpoint),
            upload: self.transfer(Durability::Uploaded).map(|transfer| transfer.checkpoint),
            uploaded: self.newest(Durability::Uploaded),
        }
    }

    /// Applies rank 0's settings. A new upload destination resets durability, because it lacks the
    /// earlier uploads.
    pub(super) fn configure(&mut self, settings: &TrainingSettings) {
        if self.settings.upload != settings.upload {
            self.kept.iter_mut().for_each(|checkpoint| checkpoint.durability = Durability::Written);
            self.copies.transfers.clear();
        }
        self.settings.clone_from(settings);
    }

    /// Drops the oldest checkpoints beyond `keep` and `max_bytes`. Keeps those that are pinned or
    /// being transferred, and the newest of each durability, which may be the only one to survive a
    /// failure.
    pub(super) fn apply_retention(&mut self) {
        let levels = [Durability::Written, Durability::Copied, Durability::Uploaded];
        let mut retained: Vec<_> =
            levels.into_iter().filter_map(|minimum| self.newest(minimum)).collect();
        retained.extend(self.copies.transfers.iter().map(|transfer| transfer.checkpoint.id));
        retained.extend(self.pinned().iter().map(|pin| pin.checkpoint.id));
        let keep = self.settings.keep.min(TrainingSettings::MAX_KEPT_CHECKPOINTS) as usize;
        let mut total = Shards::default();
        for checkpoint in
            self.kept.iter().rev().filter(|checkpoint| checkpoint.damage.is_none()).take(keep)
        {
            total = total.plus(checkpoint.shards);
            if self.settings.max_bytes.is_none_or(|limit| total.bytes <= limit) {
                retained.push(checkpoint.id);
            }
        }
        self.kept
            .retain(|checkpoint| retained.contains(&checkpoint.id) || checkpoint.damage.is_some());
    }
}

impl Edit<'_, '_> {
    pub(super) fn apply_copies_report(&mut self, rank: Rank, report: &CopiesReport) {
        if report.first.is_some() {
            self.training.copies.first.clone_from(&report.first);
        }
        if let Some(ack) = &report.copied {
            self.on_transferred(Durability::Copied, rank, ack);
        }
        if let Some(ack) = &report.uploaded {
            self.on_transferred(Durability::Uploaded, rank, ack);
        }
        self.plan_transfers();
    }

    fn on_transferred(&mut self, goal: Durability, rank: Rank, ack: &Ack) {
        let size = self.size();
        let name = self.name(rank);
        let is_open = |entry: &&mut Transfer| {
            entry.goal == goal
                && entry.checkpoint.id == ack.checkpoint
                && !entry.arrived.contains(rank)
        };

        let Some(transfer) = self.training.copies.transfers.iter_mut().find(is_open) else {
            return;
        };

        let message = match &ack.shards {
            Err(error) => format!("{name}: {error}"),
            Ok(shards) => {
                transfer.arrived.insert(rank);
                transfer.shards = transfer.shards.plus(*shards);
                transfer.failure.take_if(|failure| failure.rank == rank);
                if transfer.arrived.count() < size {
                    return;
                }

                if transfer.shards == transfer.checkpoint.shards {
                    for entry in
                        self.training.kept.iter_mut().filter(|entry| entry.id == ack.checkpoint)
                    {
                        entry.durability = entry.durability.max(goal);
                    }
                    if goal == Durability::Uploaded {
                        self.training.copies.postponed.clear();
                    }
                    return;
                }

                "its manifests are not those that were acknowledged".into()
            }
        };

        if transfer.failure.is_none() {
            transfer.failure = Some(Failure { rank, message: message.clone() });
            self.warn_transfer_failed(goal, ack.checkpoint, &message);
        }
    }

    fn warn_transfer_failed(&mut self, goal: Durability, id: CheckpointId, error: &str) {
        let (reason, action) = match goal {
            Durability::Uploaded => ("CheckpointNotUploaded", "uploaded"),
            _ => ("CheckpointNotCopied", "copied to another node"),
        };
        let message = format!("Checkpoint {id} is not {action}: {error}.");
        self.draft.event(self.job, Severity::Warning, reason.into(), message);
    }

    /// Ends the transfers that are complete or obsolete, and starts those that are due.
    fn plan_transfers(&mut self) {
        if !self.training.settings.has_copiers() || self.training.verification.is_some() {
            return;
        }

        let gang = self.draft.expect_gang(self.job);
        let is_intact = gang.tally.iter().all(|role| role.exited() == 0);
        let is_stopping = matches!(gang.phase, GangPhase::Stopping { .. });
        let latest = if is_intact { self.training.latest().map(Committed::from) } else { None };
        for goal in [Durability::Copied, Durability::Uploaded] {
            let reached = self.training.newest(goal);
            let due = latest.filter(|latest| Some(latest.id) > reached);
            let is_upload = goal == Durability::Uploaded;
            let backlog = if is_upload { self.training.pinned_backlog() } else { Vec::new() };

            let Training { copies: Copies { transfers, postponed, .. }, kept, .. } =
                &mut self.training;
            transfers.retain(|transfer| {
                let id = transfer.checkpoint.id;
                let is_pinned = backlog.contains(&transfer.checkpoint);
                // Prefer a newer checkpoint after a failure, because the files may be damaged, and
                // while stopping, because the grace period is too short for two transfers.
                let prefers_newer = transfer.failure.is_some() || (is_stopping && due.is_some());
                let is_replaced = prefers_newer && latest.is_some_and(|latest| latest.id > id);
                if transfer.goal != goal {
                    return true;
                }
                if is_pinned && is_replaced {
                    postponed.push(id);
                }
                (is_pinned || Some(id) > reached)
                    && kept.iter().any(|kept| kept.id == id)
                    && !is_replaced
            });

            // Slow storage skips checkpoints, but must not skip a pinned one.
            let pinned =
                backlog.into_iter().find(|pinned| is_intact && !postponed.contains(&pinned.id));
            let next = if is_stopping { due.or(pinned) } else { pinned.or(due) };
            if let Some(checkpoint) = next
                && self.training.transfer(goal).is_none()
                && match goal {
                    Durability::Uploaded => self.training.settings.upload.is_some(),
                    _ => self.has_several_nodes(),
                }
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

    /// Replans transfers after checkpoints were removed, but only if one of them was being
    /// transferred.
    pub(super) fn replan_after_removal(&mut self, removed: &[CheckpointId]) {
        if self
            .training
            .copies
            .transfers
            .iter()
            .any(|transfer| removed.contains(&transfer.checkpoint.id))
        {
            self.plan_transfers();
        }
    }

    /// Abandons the transfers that still wait for the shards of an exited replica.
    pub(super) fn abandon_transfers(&mut self, rank: Rank) {
        let upload = self.training.transfer(Durability::Uploaded);
        if let Some(upload) = upload.filter(|transfer| !transfer.arrived.contains(rank)) {
            let error = format!("{} has ended", self.name(rank));
            self.warn_transfer_failed(Durability::Uploaded, upload.checkpoint.id, &error);
        }
        self.training.copies.transfers.retain(|transfer| transfer.arrived.contains(rank));
    }
}
