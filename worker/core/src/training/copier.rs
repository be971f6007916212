//! What a shim and its replica's copier tell each other, and what the training processes wait for because of it.

use muster_model::copies::{Committed, CopiesOrder, CopiesReport};
use muster_model::{Ack, CheckpointId, Restore};
use serde::{Deserialize, Serialize};

use super::{LONGEST_PATH, Reply, State, Trainers, short};

/// To a copier, whenever it changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopierOrder {
    /// By which other nodes reach this one.
    pub address: String,
    /// From the coordinator.
    pub copies: CopiesOrder,
    /// The committed checkpoints, the oldest first.
    pub kept: Vec<CheckpointId>,
    /// What the processes want to resume from.
    pub fetch: Option<Committed>,
}

/// From a copier, whenever it changes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CopierReport {
    /// For the coordinator.
    pub copies: CopiesReport,
    /// The checkpoint that is whole on this node, or nowhere.
    pub fetched: Option<Ack>,
    /// The upload after which it has tidied the storage.
    pub tidied: Option<CheckpointId>,
}

impl Trainers {
    /// What the copier is to do, on the node with this address.
    #[must_use]
    pub fn copier_order(&self, address: &str) -> Option<CopierOrder> {
        let order = self.order.as_ref()?;
        let restores = self.processes.values().any(|one| matches!(one.state, State::Restoring(_)));
        let lacking = order.latest.as_ref().filter(|one| restores && self.lacks(one.id));
        Some(CopierOrder {
            address: address.to_owned(),
            copies: order.copies.clone(),
            kept: order.kept.clone(),
            fetch: lacking.map(Committed::from),
        })
    }

    /// Takes the copier's report.
    pub fn copier_reported(&mut self, mut report: CopierReport) {
        let CopiesReport { first, copied, uploaded } = &mut report.copies;
        first.take_if(|first| first.address.len() + first.key.len() > LONGEST_PATH);
        for ack in [copied, uploaded, &mut report.fetched].into_iter().flatten() {
            if let Err(why) = &mut ack.shards {
                *why = short(why);
            }
        }
        self.report.copies.clone_from(&report.copies);
        self.copier = Some(report);
    }

    /// The copier has closed its connection.
    pub fn copier_left(&mut self) {
        self.copier = None;
    }

    /// Whether the gang has an upload to finish, or this replica's copier has to tidy up after one.
    #[must_use]
    pub fn is_uploading(&self) -> bool {
        self.order.as_ref().is_some_and(|order| {
            let is_untidy = |copier: &CopierReport| copier.tidied < order.copies.uploaded;
            order.copies.upload.is_some() || self.copier.as_ref().is_some_and(is_untidy)
        })
    }

    fn fetched(&self, id: CheckpointId) -> Option<&Ack> {
        self.copier.as_ref()?.fetched.as_ref().filter(|ack| ack.checkpoint == id)
    }

    /// Whether files of a checkpoint may be missing on this node.
    pub(super) fn lacks(&self, id: CheckpointId) -> bool {
        self.report.settings.upload.is_some()
            && self.fetched(id).is_none_or(|ack| ack.shards.is_err())
    }

    /// The reply to a process that wants to resume from such a checkpoint. A source that does not answer is no reason to
    /// take an older one.
    pub(super) fn await_fetch(&mut self, id: CheckpointId, is_overdue: bool) -> Option<Reply> {
        let Some(Ack { shards: Err(why), .. }) = self.fetched(id).cloned() else {
            let advice = "the log says why, or else raise the timeout of muster.init()";
            let why = format!("checkpoint {id} was not fetched in time; {advice}");
            return is_overdue.then_some(Reply::Error { why });
        };
        let error = Reply::Error { why: format!("checkpoint {id} is damaged: {why}") };
        self.report.verified = Some(Ack { checkpoint: id, shards: Err(why) });
        (is_overdue || self.order.as_ref()?.restore == Restore::Allowed).then_some(error)
    }
}
