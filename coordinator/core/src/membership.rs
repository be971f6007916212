//! Reconciles the Raft membership with the member records. A joining member becomes a learner, and
//! a voter once it has caught up. A leaving member is removed from Raft, and then its record is
//! deleted.
//!
//! Steps are taken one at a time, between entries. Each is computed from the records and the
//! membership alone, so a new leader continues where the old one stopped.

use bytes::Bytes;
use muster_consensus::{Change, Index, MemberId, Role, Status, Step};
use muster_state::{Body, MemberLeft, MemberPhase, State};

use crate::batch::QueuedCommand;
use crate::member::Member;

/// A learner is promoted when it lags by at most this many entries.
const MAX_LEARNER_LAG: u64 = 1000;

/// The next reconciliation step.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Action {
    Change(Step),
    /// This member is leaving and must transfer leadership first.
    HandOver(MemberId),
    /// The member has left Raft, so its record can be deleted.
    DeleteRecord(MemberId),
}

/// Takes the next step, if there is one.
pub(crate) fn reconcile<R, L>(member: &mut Member<R, L>) {
    if !member.leads() {
        return;
    }
    match next_action(&member.state, &member.node.status()) {
        None => {}
        Some(Action::Change(step)) => {
            // Raft rejects this while another change is in progress; the step is then recomputed.
            let _ = member.node.propose_membership(&Change::Now(vec![step]), Bytes::new());
        }
        Some(Action::HandOver(to)) => {
            let _ = member.transfer(Some(to));
        }
        Some(Action::DeleteRecord(id)) => {
            let body = Body::MemberLeft(MemberLeft { id: muster_model::MemberId(id.0) });
            member.queue.push_back(QueuedCommand { request: None, body, reply: None });
        }
    }
}

fn next_action(state: &State, status: &Status) -> Option<Action> {
    let membership = &status.membership;
    if status.leadership.role != Role::Leader
        || membership.is_joint()
        || status.transferring.is_some()
    {
        return None;
    }

    state.tables().members.iter().find_map(|(id, record)| {
        let id = MemberId(id.0);
        let leaves = record.phase == MemberPhase::Leaving;
        let peer = status.peers.iter().find(|peer| peer.id == id);
        let caught_up =
            peer.is_some_and(|peer| peer.active && has_caught_up(peer.matched, status.commit));
        match (leaves, membership.contains(id)) {
            (true, false) => Some(Action::DeleteRecord(id)),
            (true, true) if id == status.id => {
                let candidates = status.peers.iter().filter(|peer| {
                    peer.active
                        && membership.voters.contains(&peer.id)
                        && has_caught_up(peer.matched, status.commit)
                });
                candidates.max_by_key(|peer| peer.matched).map(|peer| Action::HandOver(peer.id))
            }
            (true, true) => Some(Action::Change(Step::Remove(id))),
            (false, false) => Some(Action::Change(Step::Learner(id))),
            (false, true) if membership.learners.contains(&id) && caught_up => {
                Some(Action::Change(Step::Voter(id)))
            }
            (false, true) => None,
        }
    })
}

/// A member that has acknowledged nothing has not caught up, however short the log is.
fn has_caught_up(matched: Index, commit: Index) -> bool {
    matched.0 > 0 && matched.0 + MAX_LEARNER_LAG >= commit.0
}
