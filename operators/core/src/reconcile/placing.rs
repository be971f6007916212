//! Keeps gangs from blocking each other under a scheduler that places one pod at a time.

use muster_model::{Millis, Rank};

use super::{Next, Reconciler};
use crate::action::Action;
use crate::gang::Gang;
use crate::ledger::{Phase, Stop};
use crate::pod_group::Placement;
use crate::turns::{Claim, Shortage, TurnPosition};

/// How often the time doubles for which a gang keeps its nodes. Gangs that wait for an autoscaler
/// would otherwise be created anew at every timeout.
const MAX_PATIENCE_DOUBLINGS: u32 = 3;

impl<'a> Reconciler<'a> {
    fn may_block_others(&self) -> bool {
        self.plan.placement == Placement::Operator && self.plan.gang.size() > 1
    }

    fn takes_turns(&self) -> bool {
        self.may_block_others() && self.plan.settings.takes_turns
    }

    fn waiting_position(&self) -> TurnPosition {
        TurnPosition::Waiting { has_yielded: self.ledger.has_yielded, since: self.ledger.since }
    }

    pub(super) fn awaits_turn(&self) -> bool {
        self.takes_turns() && !self.seen.turns.is_next(&self.seen.job.uid, self.waiting_position())
    }

    /// Whether no rank can work before more pods have nodes.
    fn is_placing(&self, gang: &Gang<'a>) -> bool {
        let needed = self.plan.gang.sizes().start() - u32::from(self.is_created_later(Rank(0)));
        let lacks_awaited_rank = || {
            gang.unfinished().any(|(rank, pod)| {
                pod.is_none_or(|pod| pod.node.is_none())
                    && !self.is_created_later(rank)
                    && self.plan.is_awaited(rank)
            })
        };
        self.may_block_others()
            && gang.count(|pod| pod.node.is_some()) < needed
            && lacks_awaited_rank()
    }

    /// Whether the gang does not fit, and loses nothing if its pods are deleted.
    fn can_yield(&self, gang: &Gang<'a>) -> bool {
        let run = &self.ledger.run;
        let has_finished_ranks = gang.unfinished().count() < self.plan.gang.size() as usize;
        run.opened.is_none()
            && !run.is_adopted
            && !has_finished_ranks
            && gang.pods().any(|pod| pod.is_unschedulable())
    }

    /// What a released gang lacks and holds, if the scheduler has refused one of its pods.
    fn shortage(&self, gang: &Gang<'a>) -> Option<Shortage> {
        let refused = gang.pods().filter(|pod| pod.is_unschedulable());
        let priority = refused.map(|pod| pod.priority).max()?;

        let mut shortage = Shortage { priority, wanted: Vec::new(), held: Vec::new() };
        for (rank, pod) in gang.unfinished() {
            let Some(pod) = pod else { continue };
            let selector = &self.plan.templates[self.plan.role_of(rank).0]["spec"]["nodeSelector"];
            let selectors =
                if pod.node.is_some() { &mut shortage.held } else { &mut shortage.wanted };
            if !selectors.contains(selector) {
                selectors.push(selector.clone());
            }
        }
        Some(shortage)
    }

    /// Frees the nodes of a released gang that has kept another one waiting for too long.
    pub(super) fn give_way(&mut self, gang: &Gang<'a>) -> Next {
        if !self.is_placing(gang) || !self.can_yield(gang) {
            return Next::Stay;
        }

        let turns = self.seen.turns;
        let uid = &self.seen.job.uid;
        let timeout = self.plan.settings.placement_timeout;
        let mut patience = timeout;
        let mut delay = Millis(0);
        let is_in_the_way = if self.takes_turns() {
            turns.has_other_claim(uid)
        } else {
            let factor = 1 << self.ledger.yields.min(MAX_PATIENCE_DOUBLINGS);
            patience = Millis(timeout.0.saturating_mul(factor));
            // The scheduler needs time to try the other gang's pods again. Gangs that give way to
            // the same one would share the room again if they returned together.
            delay = Millis(timeout.0 / 2 + self.jitter(timeout).0);
            self.shortage(gang).is_some_and(|shortage| turns.has_rival(uid, &shortage))
        };
        if !is_in_the_way || !self.is_due(self.ledger.since.plus(patience)) {
            return Next::Stay;
        }

        let message =
            "The gang does not fit, so it frees its nodes and waits behind the other gangs."
                .to_owned();
        self.events.push(Action::Warn { reason: "Requeued", message });
        self.ledger.has_yielded = true;
        self.ledger.yields = self.ledger.yields.saturating_add(1);
        Next::Enter(Phase::Stopping(Stop::Requeued { delay }))
    }

    /// What the other gangs need to know of this one.
    pub(super) fn claim(&mut self, gang: &Gang<'a>) -> Option<Claim> {
        if self.ledger.phase == Phase::Creating {
            let is_complete =
                gang.strays.is_empty() && gang.missing().all(|rank| self.is_created_later(rank));
            return (self.takes_turns() && is_complete)
                .then(|| Claim::Turn(self.waiting_position()));
        }
        if !self.is_placing(gang) {
            return None;
        }
        if !self.takes_turns() {
            return self.shortage(gang).map(Claim::Nodes);
        }

        // A gang that will not yield must not keep the turn for ever.
        let is_active = self.can_yield(gang) || gang.pods().any(|pod| pod.is_gated);
        let end_of_turn = self.ledger.since.plus(self.plan.settings.placement_timeout);
        (is_active || !self.is_due(end_of_turn)).then_some(Claim::Turn(TurnPosition::Placing))
    }
}
