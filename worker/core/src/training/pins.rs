//! Forwards a program's changes of pins to the coordinator.

use std::collections::BTreeSet;

use muster_model::pins::{self, MAX_PINS, NoPin, PinId, PinRequest};
use muster_model::{CheckpointId, Millis, ProcessRank};

use super::{Reply, State, Trainers};

/// Bounds the report while the coordinator is unreachable.
const MAX_UNCONFIRMED: usize = 4 * MAX_PINS;

impl Trainers {
    /// Handles a call that moves a pin to a checkpoint, or removes it.
    pub(super) fn request_pin(
        &mut self,
        rank: ProcessRank,
        name: String,
        checkpoint: Option<CheckpointId>,
        now: Millis,
    ) -> Option<Reply> {
        self.order.as_ref()?;
        if let Err(reason) = self.check_pin(&name, checkpoint) {
            return Some(Reply::Error { why: reason.to_string() });
        }

        // Only the last change of a name matters, so a superseded one makes room.
        if self.report.pins.len() >= MAX_UNCONFIRMED {
            let superseded = self.report.pins.iter().position(|request| request.name == name);
            self.report.pins.remove(superseded.unwrap_or(0));
        }

        self.pin_requests += 1;
        let id = PinId { generation: self.generation, number: self.pin_requests };
        let request = PinRequest { id, name, checkpoint };
        self.report.pins.push(request.clone());

        let process = self.processes.get_mut(&rank)?;
        // Within a block, the request reaches the coordinator no later than the acknowledgement.
        if process.state != State::Training {
            return Some(Reply::Pinned);
        }

        process.enter(State::Pinning(request), now);
        None
    }

    fn check_pin(&self, name: &str, checkpoint: Option<CheckpointId>) -> Result<(), NoPin> {
        pins::check_name(name)?;
        let pinned = self.order.iter().flat_map(|order| &order.pinned);
        let mut names: BTreeSet<&str> = pinned.map(|pin| pin.name.as_str()).collect();
        for request in &self.report.pins {
            match request.checkpoint {
                Some(_) => names.insert(&request.name),
                None => names.remove(request.name.as_str()),
            };
        }
        names.insert(name);
        if checkpoint.is_some() && names.len() > MAX_PINS { Err(NoPin::TooMany) } else { Ok(()) }
    }

    pub(super) fn reply_to_pin(&self, request: &PinRequest, is_overdue: bool) -> Option<Reply> {
        let order = self.order.as_ref()?;
        if order.last_pin < Some(request.id) {
            return is_overdue.then_some(Reply::Undecided);
        }
        let closed = order.closed.as_ref().map(|closed| closed.checkpoint);
        Some(match request.checkpoint {
            Some(id) if Some(id) <= closed && !order.kept.contains(&id) => {
                Reply::Error { why: NoPin::NotKept(id).to_string() }
            }
            _ => Reply::Pinned,
        })
    }
}
