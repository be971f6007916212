//! Tells a restart of the replica's processes from the start of another training.
//!
//! The trainings of a generation are its rounds. The shim only notices that a new round begins. The
//! coordinator decides which of the job's trainings that is.

use std::collections::BTreeMap;

use muster_model::sequence::{CurrentTraining, TrainingClaim, TrainingIdentity};
use muster_model::{Millis, ProcessRank, TrainingSettings};

use super::{MAX_PATH_BYTES, Reply, Select, Trainers, add, sanitize_text};

/// The processes of the current round, and those that wait. Both are keyed by their local ranks,
/// which stay the same when a launcher restarts them.
#[derive(Debug, Clone, Default)]
pub(super) struct Sequence {
    round: u32,
    local_size: u32,
    members: BTreeMap<u32, Member>,
    waiting: BTreeMap<u32, Waiting>,
    /// Whether the rest of [`Trainers`] still describes the previous round.
    is_changing: bool,
}

#[derive(Debug, Clone)]
struct Member {
    identity: TrainingIdentity,
    restarts: u32,
    state: MemberState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MemberState {
    Running,
    /// It has said that it ends without an error, and is still connected.
    Finishing,
    Finished,
    /// It has ended in another way, or has not been admitted yet.
    Absent,
}

#[derive(Debug, Clone)]
struct Waiting {
    select: Select,
    until: Millis,
    is_for_next_round: bool,
}

impl Member {
    fn is_connected(&self) -> bool {
        matches!(self.state, MemberState::Running | MemberState::Finishing)
    }

    fn is_continued_by(&self, select: &Select) -> bool {
        let wanted = &select.identity;
        if wanted.name.is_some() || self.identity.name.is_some() {
            return wanted.name == self.identity.name;
        }
        wanted.command_digest == self.identity.command_digest
            && wanted.variables_digest == self.identity.variables_digest
            && (select.restarts > self.restarts || self.state != MemberState::Finished)
    }
}

impl Trainers {
    /// Registers a process that asks for its training. [`Self::selection_replies`] has the answer.
    ///
    /// # Errors
    /// Returns the reply for a process that is not registered.
    pub fn select(&mut self, mut select: Select, now: Millis) -> Result<(), Reply> {
        if self.order.is_none() {
            return Err(Reply::Unavailable);
        }
        if select.identity.folder.len() > MAX_PATH_BYTES {
            let why = format!("the folder's path is longer than {MAX_PATH_BYTES} bytes");
            return Err(Reply::Refused { why });
        }

        let sequence = &self.sequence;
        let earlier = sequence.members.get(&select.local_rank);
        if earlier.is_some_and(Member::is_connected)
            || sequence.waiting.contains_key(&select.local_rank)
        {
            let why = format!(
                "rank {} is taken; run the trainings of a job one after another, and for several \
                 processes of one training, set RANK, WORLD_SIZE, LOCAL_RANK and LOCAL_WORLD_SIZE \
                 in each, as torchrun does",
                select.rank
            );
            return Err(Reply::Refused { why });
        }

        let TrainingIdentity { name, program, command, command_digest, variables_digest, .. } =
            &mut select.identity;
        for text in [program, command, command_digest, variables_digest].into_iter().chain(name) {
            *text = sanitize_text(text);
        }

        if let Some(offer) = self.offer_to_reader(&select) {
            return Err(offer);
        }

        let is_for_next_round = match earlier {
            Some(member) => !member.is_continued_by(&select),
            None => !sequence.members.is_empty() && select.local_size != sequence.local_size,
        };
        let until = add(now, select.timeout);
        self.sequence
            .waiting
            .insert(select.local_rank, Waiting { select, until, is_for_next_round });
        Ok(())
    }

    /// Offers the checkpoints of the training that has just ended to another program with the same
    /// folder. A reader does not become a member, so the training keeps its identity.
    fn offer_to_reader(&self, select: &Select) -> Option<Reply> {
        let wanted = &select.identity;
        let previous = &self.sequence.members.values().next()?.identity;
        let is_reader = select.may_read
            && wanted.name.is_none()
            && wanted.program != previous.program
            && wanted.folder == previous.folder;
        if !is_reader || self.sequence.is_changing || self.order.as_ref()?.kept.is_empty() {
            return None;
        }

        let current = self.current_training();
        Some(Reply::Offered {
            number: current.map_or(1, |current| current.number),
            folder: current.and_then(|current| current.folder.clone()),
        })
    }

    /// Returns how many trainings the processes have run before the current one.
    pub fn round(&self) -> u32 {
        self.sequence.round
    }

    /// Records that a process is about to exit without an error.
    pub fn finish(&mut self, local_rank: u32) {
        if let Some(member) = self.sequence.members.get_mut(&local_rank)
            && member.state == MemberState::Running
        {
            member.state = MemberState::Finishing;
            // A program that is told to stop may exit without an error before its last step.
            if local_rank == 0
                && !self.is_stopping
                && let Some(claim) = &mut self.report.claim
            {
                claim.has_finished = true;
            }
        }
    }

    /// Records that a process has closed the connection of its [`Select`].
    pub fn leave(&mut self, local_rank: u32) {
        self.sequence.waiting.remove(&local_rank);
        if let Some(member) = self.sequence.members.get_mut(&local_rank) {
            member.state = match member.state {
                MemberState::Finishing | MemberState::Finished => MemberState::Finished,
                MemberState::Running | MemberState::Absent => MemberState::Absent,
            };
        }
    }

    /// The replies to [`Select`] that are due, by local rank.
    pub fn selection_replies(&mut self, now: Millis) -> Vec<(u32, Reply)> {
        self.request_next_round();
        self.enter_next_round();

        let mut replies = Vec::new();
        for (local_rank, waiting) in std::mem::take(&mut self.sequence.waiting) {
            let Some(reply) = self.answer(&waiting, now) else {
                self.sequence.waiting.insert(local_rank, waiting);
                continue;
            };
            if matches!(reply, Reply::Selected { .. }) {
                let Select { identity, local_size, restarts, .. } = waiting.select;
                let member = Member { identity, restarts, state: MemberState::Running };
                self.sequence.members.insert(local_rank, member);
                self.sequence.local_size = local_size;
            }
            replies.push((local_rank, reply));
        }
        replies
    }

    pub(super) fn selection_deadline(&self) -> Option<Millis> {
        self.sequence.waiting.values().map(|waiting| waiting.until).min()
    }

    fn current_training(&self) -> Option<&CurrentTraining> {
        self.order.as_ref()?.current.as_ref()
    }

    fn is_round_decided(&self) -> bool {
        self.current_training().is_some_and(|current| {
            current.generation == self.generation && current.round == self.sequence.round
        })
    }

    /// Asks the coordinator for the next round, once all processes wait for it. The previous copier
    /// must be gone, too: it would apply the next training's order to its own storage.
    fn request_next_round(&mut self) {
        let sequence = &self.sequence;
        let Some(first) = sequence.waiting.values().next() else { return };
        let have_all_arrived = sequence.waiting.len() >= first.select.local_size as usize
            && sequence.waiting.values().all(|waiting| waiting.is_for_next_round);
        let has_round_ended = !sequence.is_changing
            && !sequence.members.values().any(Member::is_connected)
            && self.connected_ranks().next().is_none()
            && self.copier.is_none();
        if !have_all_arrived || !has_round_ended || self.current_training().is_none() {
            return;
        }

        // Processes that ended before their hello have not told the coordinator of their round.
        if self.report.claim.is_none() && !self.is_round_decided() {
            self.report.next = self.claim();
            return;
        }

        let sequence = &mut self.sequence;
        sequence.round += 1;
        sequence.is_changing = true;
        sequence.members.clear();
        for (local_rank, waiting) in &mut sequence.waiting {
            waiting.is_for_next_round = false;
            let Select { identity, restarts, local_size, .. } = waiting.select.clone();
            sequence
                .members
                .insert(*local_rank, Member { identity, restarts, state: MemberState::Absent });
            sequence.local_size = local_size;
        }
        self.report.next = self.claim();
    }

    /// Forgets the previous round, once the order describes the new one.
    fn enter_next_round(&mut self) {
        if !self.sequence.is_changing || !self.is_round_decided() {
            return;
        }

        let previous = std::mem::replace(self, Self::new(self.replica, self.generation));
        self.sequence = Sequence { is_changing: false, ..previous.sequence };
        self.pin_requests = previous.pin_requests;
        self.is_stopping = previous.is_stopping;
        self.report.adopted = previous.report.adopted;
        self.report.next = previous.report.next;

        // A named training may return within one generation, and must not reuse an id.
        let Some(order) = previous.order else { return };
        let own = order.kept.iter().filter(|id| id.generation == self.generation);
        self.begun_before_restart = own.map(|id| id.step).max();
        self.apply_order(order);
    }

    fn answer(&mut self, waiting: &Waiting, now: Millis) -> Option<Reply> {
        let Waiting { select, until, is_for_next_round } = waiting;
        let has_checkpoints = !self.order.as_ref()?.kept.is_empty();
        let must_search = self.order.as_ref()?.must_search;
        let selected = |CurrentTraining { number, folder, others, .. }| {
            Some(Reply::Selected {
                number,
                folder,
                has_checkpoints,
                must_search,
                others,
                job: None,
            })
        };

        let Some(current) = self.current_training().cloned() else {
            if *is_for_next_round {
                let why = "this is the job's second training, which would get the checkpoints of \
                    the first; on Kubernetes, give each training a job of its own";
                return Some(Reply::Refused { why: why.into() });
            }
            return selected(CurrentTraining { number: 1, ..CurrentTraining::default() });
        };

        if let Some(why) = current.refusal {
            return Some(Reply::Refused { why });
        }

        if !is_for_next_round && self.is_round_decided() {
            return selected(current);
        }

        if !is_for_next_round && self.sequence.round == 0 {
            if !current.is_presumed || select.identity.name.is_some() {
                let identity = select.identity.clone();
                self.report.next.get_or_insert(TrainingClaim { identity, ..Default::default() });
            } else if has_checkpoints {
                return selected(current);
            } else if !select.needs_folder || select.rank == ProcessRank(0) {
                return selected(CurrentTraining { folder: None, ..current });
            }
        }

        let why = "not all processes of the job have begun this training in time; every replica \
            has to run the same trainings in the same order, and call muster.init() in each \
            process";
        (*until <= now).then(|| Reply::Refused { why: why.into() })
    }

    fn claim(&self) -> Option<TrainingClaim> {
        let identity = self.sequence.members.values().next()?.identity.clone();
        Some(TrainingClaim { round: self.sequence.round, identity, has_finished: false })
    }

    /// Names the training in the report, when a process sends its hello.
    pub(super) fn claim_training(&mut self, settings: &mut TrainingSettings) {
        // A replaced replica starts with the first training, while survivors would stay in theirs.
        if self.sequence.round > 0 {
            settings.pause_within = None;
        }

        // The folder in the first claim has to be that of the first process.
        if self.current_training().is_some() && !self.sequence.is_changing {
            match self.sequence.members.get(&0) {
                // A reader must not make a finished training look interrupted.
                Some(first) if first.state == MemberState::Finished => {}
                Some(_) => {
                    self.report.claim = self.claim();
                    self.report.next = None;
                }
                None => self.report.claim = None,
            }
        }
    }
}
