//! A simulated client. It has one request at a time, and retries it with the same ID until a leader
//! answers.

use muster_coordinator_core::Refused;
use muster_model::{GangSpec, JobKey, MemberId, ObjectKey, RequestId, Uid};
use muster_state::{
    Accepted, AddMember, Apply, Body, CreateJob, DeleteJob, DeleteObject, Index, RemoveMember,
    RemoveNode, UpdateJob,
};

use crate::controlling;
use crate::jobs;
use crate::plan::Plan;
use crate::queues;
use crate::rng::Rng;
use crate::time::{SimTime, Span};
use crate::wire::{Answer, Ask, Read, Ticket};

/// The timeout of one attempt.
const ATTEMPT_TIMEOUT: Span = Span::millis(1500);
/// The timeout of the whole request, after which its outcome is unknown.
const REQUEST_TIMEOUT: Span = Span::seconds(20);

/// An operation that a client requests.
#[derive(Debug, Clone)]
pub(crate) enum Operation {
    Create(JobKey, Box<GangSpec>),
    Delete(JobKey),
    /// Suspends or resumes a job, after reading its current spec.
    Suspend(JobKey, bool, Option<(Index, Box<GangSpec>)>),
    Read(JobKey),
    AddMember(String),
    RemoveMember(MemberId),
    RemoveNode(String),
    /// Starts a series of jobs.
    Series(ObjectKey),
    EndSeries(ObjectKey),
    /// Creates the queues and priority classes.
    Configure,
}

/// A request in progress.
#[derive(Debug, Clone)]
pub(crate) struct Op {
    pub(crate) number: u64,
    pub(crate) what: Operation,
    began: SimTime,
    sent: SimTime,
    /// The time of the next attempt, if one is scheduled.
    retry_at: Option<SimTime>,
    attempt: u32,
    to: u64,
    /// For each attempt, the highest index that any client had seen when it was sent.
    floors: Vec<Index>,
}

/// The outcome of a request.
#[derive(Debug)]
pub(crate) enum End {
    Accepted(Op, Accepted, Index),
    /// A read's result, and the highest index that any client had seen when the attempt was sent.
    Read(Read, Index),
    Rejected,
    /// The request timed out.
    Unknown,
}

/// One simulated client.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) index: usize,
    rng: Rng,
    think: Span,
    competes: bool,
    op: Option<Op>,
    ops: u64,
    next_at: SimTime,
    leader: u64,
}

impl Client {
    pub(crate) fn new(index: usize, plan: &Plan) -> Self {
        let rng = Rng::new(plan.seed, &format!("client {index}"));
        Self {
            index,
            rng,
            think: plan.think,
            competes: plan.competes,
            op: None,
            ops: 0,
            next_at: SimTime::default(),
            leader: 1,
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.op.is_none()
    }

    /// Chooses the client's next operation at random.
    pub(crate) fn random_operation(&mut self, one_gang: Option<u32>) -> Operation {
        if let Some(size) = one_gang {
            return Operation::Create(jobs::only_key(), Box::new(jobs::large_gang(size)));
        }
        if self.rng.hits(1200) {
            let series = controlling::series(&mut self.rng);
            return if self.rng.hits(3000) {
                Operation::EndSeries(series)
            } else {
                Operation::Series(series)
            };
        }
        let key = jobs::key(&mut self.rng);
        match self.rng.between(0, 9) {
            0..=3 => {
                let mut gang = jobs::gang(&mut self.rng);
                if self.competes {
                    queues::compete(&mut gang, &mut self.rng);
                }
                Operation::Create(key, Box::new(gang))
            }
            4 => Operation::Delete(key),
            5 => Operation::Suspend(key, true, None),
            6 => Operation::Suspend(key, false, None),
            _ => Operation::Read(key),
        }
    }

    /// Returns whether the client is idle and its think time has passed.
    pub(crate) fn is_due(&self, now: SimTime) -> bool {
        self.op.is_none() && self.next_at <= now
    }

    pub(crate) fn begin(&mut self, what: Operation, now: SimTime) {
        self.ops += 1;
        let to = self.leader;
        self.op = Some(Op {
            number: self.ops,
            what,
            began: now,
            sent: now,
            retry_at: Some(now),
            attempt: 0,
            to,
            floors: Vec::new(),
        });
    }

    /// Sends the attempt that is due, or times the request out. `known` is the highest index that
    /// any client has seen.
    pub(crate) fn beat(
        &mut self,
        members: &[u64],
        known: Index,
        now: SimTime,
    ) -> (Option<(u64, Ticket, Ask)>, Option<End>) {
        let Some(op) = &mut self.op else { return (None, None) };
        if op.began + REQUEST_TIMEOUT < now {
            self.finish(now);
            return (None, Some(End::Unknown));
        }
        let has_timed_out = op.retry_at.is_none() && op.sent + ATTEMPT_TIMEOUT < now;
        if has_timed_out {
            op.to = self.rng.pick(members).unwrap_or(op.to);
        }
        if !has_timed_out && op.retry_at.is_none_or(|at| at > now) {
            return (None, None);
        }
        op.retry_at = None;
        op.sent = now;
        op.attempt += 1;
        op.floors.push(known);
        let ticket = Ticket { client: self.index, op: op.number, attempt: op.attempt };
        (Some((op.to, ticket, build_request(op, ticket))), None)
    }

    /// Handles an answer.
    pub(crate) fn receive(&mut self, ticket: Ticket, answer: Answer, now: SimTime) -> Option<End> {
        let pause = self.rng.span(Span::millis(5), Span::millis(300));
        let op = self.op.as_mut().filter(|op| op.number == ticket.op)?;
        match answer {
            Answer::Outcome(Ok(accepted), index) => {
                self.leader = op.to;
                let op = self.finish(now)?;
                Some(End::Accepted(op, accepted, index))
            }
            Answer::Outcome(Err(Refused::Rejected(_)), _) => {
                self.finish(now);
                Some(End::Rejected)
            }
            Answer::Read(read) => {
                let floor = op.floors[ticket.attempt as usize - 1];
                if let Operation::Suspend(_, suspend, based @ None) = &mut op.what
                    && let Some((_, version, gang)) = &read.job
                {
                    let mut gang = gang.clone();
                    gang.run_policy.suspend = *suspend;
                    *based = Some((*version, gang));
                    op.retry_at = Some(now);
                } else {
                    self.finish(now);
                }
                Some(End::Read(read, floor))
            }
            Answer::Outcome(Err(refused), _) => {
                if let Refused::NotLeader { leader: Some(leader), .. } = refused {
                    op.to = leader.0;
                }
                op.retry_at = Some(now + pause);
                None
            }
            Answer::NotLeader(leader) => {
                op.to = leader.unwrap_or(op.to);
                op.retry_at = Some(now + pause);
                None
            }
        }
    }

    fn finish(&mut self, now: SimTime) -> Option<Op> {
        self.next_at = now + self.rng.span(Span::default(), self.think);
        self.op.take()
    }
}

/// The id of a client's request.
pub(crate) fn request_id(client: usize, op: u64) -> RequestId {
    RequestId(client as u64 + 1, op)
}

fn build_request(op: &Op, ticket: Ticket) -> Ask {
    let request = Some(request_id(ticket.client, op.number));
    // The manifest identifies the request that made a change.
    let manifest = format!("{}/{}", ticket.client, op.number);
    let body =
        match op.what.clone() {
            Operation::Read(key) | Operation::Suspend(key, _, None) => return Ask::Read(Some(key)),
            Operation::Create(key, gang) => Body::Apply(vec![Apply::Create(Box::new(
                CreateJob::new(key, Uid(format!("{manifest}/{}", ticket.attempt)), manifest, *gang),
            ))]),
            Operation::Delete(key) => {
                Body::DeleteJob(DeleteJob { key, uid: None, unchanged_since: None, grace: None })
            }
            Operation::Suspend(key, _, Some((based_on, gang))) => {
                let reopens = !gang.run_policy.suspend;
                let gang = *gang;
                let update = UpdateJob {
                    key,
                    based_on,
                    manifest,
                    managed: None,
                    gang,
                    spec_changed: true,
                    // Resuming also continues a job that has ended, from its checkpoints.
                    reopens,
                    held: false,
                    owner: None,
                };
                Body::Apply(vec![Apply::Update(Box::new(update))])
            }
            Operation::AddMember(address) => {
                Body::AddMember(AddMember { address, version: env!("CARGO_PKG_VERSION").into() })
            }
            Operation::RemoveMember(id) => Body::RemoveMember(RemoveMember { id }),
            Operation::RemoveNode(name) => Body::RemoveNode(RemoveNode { name }),
            Operation::Configure => {
                let objects = queues::configuration().into_iter();
                Body::Apply(objects.map(|object| Apply::PutObject(Box::new(object))).collect())
            }
            Operation::Series(key) => Body::PutObject(controlling::put(key, manifest)),
            Operation::EndSeries(key) => Body::DeleteObject(DeleteObject::new(key)),
        };

    Ask::Command { request, body: Box::new(body) }
}
