//! Campaigns, leadership transfers, and fast failover after a leader's process dies.
//!
//! An unresponsive leader is replaced after an election timeout. When its process has died, the
//! machine that it ran on closes its connections and refuses new ones. The driver reports this with
//! [`Node::report_dead`], and the voters replace it at once:
//!
//! ```text
//!   report_dead --> forget the leader, so that pre-votes are granted
//!                     |-- first in turn: campaign now
//!                     |-- a pre-vote request was ignored before the report: replay it
//!                     '-- otherwise: campaign after a few ticks, a different number for each voter
//! ```
//!
//! A false report is harmless while a majority still follows the leader and rejects the pre-vote.
//! If a majority gets the report, it costs one election. The new leader then hears from the
//! supposedly dead member and ignores such reports for a while, which prevents repeated elections.

use muster_model::seeded_bug;
use raft::StateRole;
use raft::eraftpb::{self as pb, MessageType};

use crate::error::ElectionError;
use crate::guard;
use crate::ids::{MemberId, Term};
use crate::node::Node;
use crate::timeout::{VoterIndex, election_ticks};

/// The delay between the campaigns of successive voters that replace a dead leader. One tick is not
/// enough, because the next tick may be due immediately.
const CAMPAIGN_STAGGER_TICKS: u64 = 2;

/// A report is false if the member sends a message within this many ticks of it, because a process
/// takes longer to restart.
const MIN_RESTART_TICKS: u64 = 4;

/// After a false report, further reports are ignored for this many ticks.
const IGNORE_REPORTS_TICKS: u64 = 1000;

/// The state of the fast failover from a dead leader.
#[derive(Debug, Default)]
pub(crate) struct Failover {
    /// The leader that was last reported dead, and the tick of the report.
    dead: Option<(MemberId, u64)>,
    /// Reports of deaths are ignored until this tick.
    ignore_reports_until: u64,
    /// The scheduled campaign, which is dropped if another leader is elected first.
    campaign: Option<Campaign>,
    /// The last pre-vote request that Raft ignored because it had a leader, with its tick. The
    /// sender may simply have learned of that leader's death earlier.
    ignored: Option<(u64, pb::Message)>,
}

/// A scheduled campaign.
#[derive(Debug, Clone, Copy)]
struct Campaign {
    /// The campaign is dropped if the term has changed.
    term: u64,
    /// The tick at which it begins.
    at: u64,
}

impl Node {
    /// Transfers leadership to another voter, which is brought up to date and then told to
    /// campaign. If that takes longer than an election timeout, this node remains the leader.
    ///
    /// # Errors
    /// Fails without starting a transfer if this node is not the leader or `to` is not a voter.
    pub fn transfer_leader(&mut self, to: MemberId) -> Result<(), ElectionError> {
        if self.stopped {
            return Err(ElectionError::Stopped);
        }
        if self.raw.raft.state != StateRole::Leader {
            return Err(ElectionError::NotLeader { leader: self.leader() });
        }
        if !self.raw.raft.prs().conf().voters().contains(to.0) {
            return Err(ElectionError::NotVoter(to));
        }
        self.raw.transfer_leader(to.0);
        self.pin_timeout();
        Ok(())
    }

    /// Starts an election now instead of after a timeout. Does nothing on a leader.
    ///
    /// # Errors
    /// Fails if this member is not a voter, has stopped, or has a write pending.
    pub fn campaign(&mut self) -> Result<(), ElectionError> {
        if self.stopped {
            return Err(ElectionError::Stopped);
        }
        if !self.raw.raft.promotable() {
            return Err(ElectionError::NotVoter(self.config.id));
        }
        if !guard::is_log_durable(&self.raw) {
            return Err(ElectionError::WritePending);
        }
        // Raft fails here only for an invalid message type.
        let _ = self.raw.campaign();
        self.pin_timeout();
        Ok(())
    }

    /// Reports that another member's process has died: its machine refuses connections and all of
    /// its connections are closed. Silence, a broken connection or a timeout does not prove that
    /// and must not be reported here.
    ///
    /// Only a voter that follows `member` acts on the report.
    pub fn report_dead(&mut self, member: MemberId) {
        let raft = &self.raw.raft;
        let follows = raft.state == StateRole::Follower && raft.leader_id == member.0;
        let ignores_reports = self.ticks < self.failover.ignore_reports_until;
        if self.stopped || !follows || !raft.promotable() || ignores_reports {
            return;
        }
        let VoterIndex { index, voters } = self.voter_index(Some(member));
        let turn = (index as u64 + raft.term) % voters.max(1) as u64;
        let campaign = Campaign { term: raft.term, at: self.ticks + turn * CAMPAIGN_STAGGER_TICKS };
        self.failover.dead = Some((member, self.ticks));
        self.failover.campaign = Some(campaign);
        self.raw.raft.leader_id = raft::INVALID_ID;
        let is_recent = |at: u64| self.ticks - at < u64::from(self.config.election_ticks);
        if let Some((_, request)) = self.failover.ignored.take().filter(|(at, _)| is_recent(*at)) {
            self.observe_pre_vote(&request);
            // Replay the request as if it had just arrived.
            let _ = self.raw.step(request);
        }
        self.campaign_when_due();
        self.pin_timeout();
    }
}

impl Node {
    /// Checks whether a message from `from` disproves a recent report of its death.
    pub(crate) fn detect_false_report(&mut self, from: MemberId) {
        if let Some((_, at)) = self.failover.dead.take_if(|(dead, _)| *dead == from)
            && self.ticks - at < MIN_RESTART_TICKS
        {
            self.failover.ignore_reports_until = self.ticks + IGNORE_REPORTS_TICKS;
        }
    }

    /// Records another voter's pre-vote request before Raft handles it.
    pub(crate) fn observe_pre_vote(&mut self, message: &pb::Message) {
        if message.get_msg_type() != MessageType::MsgRequestPreVote {
            return;
        }
        let now = self.ticks;
        let raft = &self.raw.raft;
        if raft.leader_id != raft::INVALID_ID {
            self.failover.ignored = Some((now, message.clone()));
        } else if let Some(campaign) = &mut self.failover.campaign {
            // Give the other candidate time to win, unless its log is behind and may lack committed
            // entries.
            if raft.raft_log.is_up_to_date(message.index, message.log_term) {
                let voters = raft.prs().conf().voters().ids().len() as u64;
                campaign.at = now + voters * CAMPAIGN_STAGGER_TICKS;
            }
        }
    }

    /// Starts the scheduled campaign if it is due and there is still no leader.
    pub(crate) fn campaign_when_due(&mut self) {
        let Some(Campaign { term, at }) = self.failover.campaign else { return };
        let raft = &self.raw.raft;
        let is_leaderless = raft.term == term
            && raft.state == StateRole::Follower
            && raft.leader_id == raft::INVALID_ID;
        if is_leaderless && (self.ticks < at || !guard::is_log_durable(&self.raw)) {
            return;
        }
        self.failover.campaign = None;
        if is_leaderless && seeded_bug("campaign_without_pre_vote") {
            self.raw.raft.campaign(raft::CAMPAIGN_ELECTION);
        } else if is_leaderless {
            // Raft fails here only for an invalid message type.
            let _ = self.raw.campaign();
        }
    }

    /// Steps down if this leader is no longer a voter. Raft would keep it as leader and then fail
    /// on its own missing progress record.
    pub(crate) fn step_down_if_not_voter(&mut self) {
        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Leader && !raft.prs().conf().voters().contains(raft.id) {
            // The others should learn at once that the entry which removed this member is
            // committed.
            raft.bcast_append();
            let term = raft.term;
            raft.become_follower(term, raft::INVALID_ID);
        }
    }

    /// Campaigns at once if this member is the only voter, because it needs no other votes.
    pub(crate) fn campaign_if_sole_voter(&mut self) {
        let follows = self.raw.raft.state == StateRole::Follower;
        if follows && guard::is_sole_voter(&self.raw) && guard::is_log_durable(&self.raw) {
            // Raft fails here only for an invalid message type.
            let _ = self.raw.campaign();
        }
    }

    /// Replaces the random election timeout that Raft draws on every state change with a
    /// deterministic one. The timeout is not used before the next tick.
    pub(crate) fn pin_timeout(&mut self) {
        let ticks = self.config.election_ticks as usize;
        let term = Term(self.raw.raft.term);
        let timeout = election_ticks(self.config.seed, self.voter_index(None), term, ticks);
        self.raw.raft.set_randomized_election_timeout(timeout);
    }

    /// Returns this member's rank among the voters, ordered by ID and excluding `dead`.
    fn voter_index(&self, dead: Option<MemberId>) -> VoterIndex {
        let own_id = self.config.id.0;
        let mut found = VoterIndex { index: 0, voters: 0 };
        for voter in self.raw.raft.prs().conf().voters().ids().iter() {
            let counts = dead != Some(MemberId(voter));
            found.voters += usize::from(counts);
            found.index += usize::from(counts && voter < own_id);
        }
        found
    }
}
