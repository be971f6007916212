//! A job with its names resolved and its roles interned.

use std::cmp::Reverse;

use muster_model::{Demand, JobView, Millis, PlacedReplica, RoleIndex, Timestamp, UsageRate, Wait};

use crate::line::{Class, Entry, Position, Seniority};
use crate::nodes::{FOREVER, Nodes, Shape};
use crate::policy::TIME_SLICE;
use crate::quotas::{HeldClaims, QueueAssignment, QuotaClaim, Quotas, Request};
use crate::stored::StoredView;
use crate::users::{UserId, Users};

#[derive(Debug)]
pub(crate) struct Job {
    /// Unless the gang is under repair, the replicas that are leaving come last in `placed`.
    pub(crate) view: StoredView,
    pub(crate) shape: Shape,
    pub(crate) user: UserId,
    /// The number of replicas, at the front of `view.placed`, that can only stop together.
    pub(crate) core_size: usize,
    pub(crate) is_array: bool,
    /// What `view.placed` takes from the quotas: one claim for each admission.
    pub(crate) held: Vec<QuotaClaim>,
    /// See [`HeldClaims::by_replica`].
    pub(crate) claim_of_replica: Box<[usize]>,
    pub(crate) need: Need,
    /// The replicas that the gang had before it lost its placement.
    pub(crate) former: Box<[PlacedReplica]>,
}

#[derive(Debug)]
pub(crate) enum Need {
    Nothing,
    /// The job waits for something other than resources.
    Blocked(Box<Wait>),
    /// The job waits in line.
    Room(Box<Waiter>),
    /// A placed gang needs or would take further slots, under the flavors that it has.
    Resize(Box<Resize>),
}

#[derive(Debug)]
pub(crate) struct Waiter {
    /// One claim for each choice of flavors. There is at least one.
    pub(crate) claims: Vec<QuotaClaim>,
    /// The shape for each claim.
    pub(crate) shapes: Vec<Shape>,
    pub(crate) position: Position,
}

#[derive(Debug)]
pub(crate) struct Resize {
    pub(crate) claim: QuotaClaim,
    pub(crate) shape: Shape,
}

impl Job {
    pub(crate) fn new(
        mut view: JobView,
        users: &mut Users,
        nodes: &mut Nodes,
        quotas: &Quotas,
    ) -> Self {
        let user = users.id(&view.user);
        let shape = nodes.shape(&view.roles, view.policy.topology.as_ref());
        if !matches!(view.demand, Demand::Repair { .. }) {
            view.placed.sort_by_key(|replica| (replica.is_releasing, replica.rank));
        }

        let HeldClaims { claims: held, by_replica } =
            quotas.held_claims(&view, |node| nodes.labels(node));
        let need = match &view.demand {
            Demand::Satisfied | Demand::Replicas(0) => Need::Nothing,
            Demand::Blocked(wait) => Need::Blocked(Box::new(wait.clone())),
            Demand::Gang | Demand::Replicas(_) => match quotas.claims_beside(&view, &held) {
                Ok(mut claims) => {
                    claims.shrink_to_fit();
                    let flavored = |claim| flavored_shape(&shape, claim, nodes, quotas);
                    let shapes = claims.iter().map(flavored).collect();
                    let position = position(&view, user, &shape, &claims[0].assignment, quotas);
                    Need::Room(Box::new(Waiter { claims, shapes, position }))
                }
                Err(wait) => Need::Blocked(Box::new(wait.into())),
            },
            Demand::Repair { .. } | Demand::Growth => {
                let claim = held.first().cloned().unwrap_or_else(|| match &view.admission {
                    Some(admission) => quotas.nominated(&view, admission, &Request::default()),
                    None => quotas.held(&view, None),
                });
                let shape = flavored_shape(&shape, &claim, nodes, quotas);
                Need::Resize(Box::new(Resize { claim, shape }))
            }
        };

        let claim_of_replica = by_replica.into();
        let core_size = core_size(&view, &shape);
        let is_array = is_array(&view);
        let view = StoredView::new(view, users.settings(user));
        Self {
            view,
            shape,
            user,
            core_size,
            is_array,
            held,
            claim_of_replica,
            need,
            former: Box::default(),
        }
    }

    /// The view from which the job was made.
    pub(crate) fn full_view(&self) -> JobView {
        self.view.to_view(self.shape.roles())
    }

    pub(crate) fn waiter(&self) -> Option<&Waiter> {
        match &self.need {
            Need::Room(waiter) => Some(waiter),
            _ => None,
        }
    }

    /// When the job reaches its time limit if it is placed at `start`.
    pub(crate) fn end(&self, assignment: &QueueAssignment, start: Timestamp) -> Timestamp {
        let used = if self.is_array { Millis(0) } else { self.view.earlier_run_time };
        remaining_time(self.view.time_limit, used, assignment)
            .map_or(FOREVER, |remaining| start.plus(remaining))
    }

    /// The thousandths of a GPU that replicas of these roles count as.
    pub(crate) fn weight(&self, roles: impl Iterator<Item = RoleIndex>) -> u64 {
        let rates = roles.filter_map(|role| self.shape.usage_rate(role));
        rates.fold(UsageRate::default(), UsageRate::plus).weight()
    }

    /// The weight of the job's minimum size.
    pub(crate) fn min_weight(&self) -> u64 {
        let rates = self.shape.roles().iter().map(|role| {
            let UsageRate { milli_gpus, milli_cpus } = UsageRate::of(&role.request, role.gpu_share);
            UsageRate {
                milli_gpus: milli_gpus.saturating_mul(role.replicas.into()),
                milli_cpus: milli_cpus.saturating_mul(role.replicas.into()),
            }
        });
        rates.fold(UsageRate::default(), UsageRate::plus).weight()
    }

    /// The summed requests of replicas of these roles.
    pub(crate) fn request(&self, roles: impl Iterator<Item = RoleIndex>) -> Request {
        let roles = roles.filter_map(|index| Some((index, self.shape.roles().get(index.0)?)));
        roles.fold(Request::default(), |request, (index, role)| request.with(index, role, 1))
    }
}

impl Waiter {
    pub(crate) fn assignment(&self) -> &QueueAssignment {
        &self.claims[0].assignment
    }

    pub(crate) fn class(&self) -> &Class {
        &self.position.class
    }

    /// The time that the job has spent waiting.
    pub(crate) fn waited(&self, now: Timestamp) -> Millis {
        now.since(self.position.entry.waiting_since)
    }
}

/// The thousandths of GPUs that a gang needs at least.
pub(crate) fn gpu_millis(shape: &Shape) -> u64 {
    let roles = shape.roles().iter().enumerate();
    roles.fold(0, |sum: u64, (index, role)| {
        sum.saturating_add(shape.gpu_millis(RoleIndex(index)).saturating_mul(role.replicas.into()))
    })
}

fn is_array(view: &JobView) -> bool {
    view.policy.array.is_some() || matches!(view.demand, Demand::Replicas(_))
}

fn core_size(view: &JobView, shape: &Shape) -> usize {
    let staying = view.placed.iter().take_while(|replica| !replica.is_releasing);
    if is_array(view) {
        0
    } else if view.is_releasing || matches!(view.demand, Demand::Repair { .. }) {
        view.placed.len()
    } else if view.optional > 0 {
        staying.take(shape.size() as usize).count()
    } else {
        staying.count()
    }
}

fn remaining_time(
    own_limit: Option<Millis>,
    used: Millis,
    assignment: &QueueAssignment,
) -> Option<Millis> {
    let limit = own_limit.into_iter().chain(assignment.time_limit).min()?;
    Some(Millis(limit.0.saturating_sub(used.0)))
}

/// The shape with the node rules and topology of a claim's flavors.
pub(crate) fn flavored_shape(
    shape: &Shape,
    claim: &QuotaClaim,
    nodes: &mut Nodes,
    quotas: &Quotas,
) -> Shape {
    if claim.assignment.queue.is_none() {
        return shape.clone();
    }
    let flavored = nodes.shape(&quotas.roles(claim, shape.roles()), shape.topology());
    nodes.with_flavor(&flavored, &Default::default(), quotas.topology_levels(claim))
}

fn position(
    view: &JobView,
    user: UserId,
    shape: &Shape,
    assignment: &QueueAssignment,
    quotas: &Quotas,
) -> Position {
    let is_array = is_array(view);
    let is_preemptible = view.policy.preemptible;
    let seniority = if is_array {
        Seniority::New
    } else if is_preemptible && view.earlier_run_time >= TIME_SLICE {
        Seniority::HadTurn
    } else if view.attempt.0 > 0 {
        Seniority::Interrupted
    } else {
        Seniority::New
    };

    // An array waits anew after each start, or a large one would be overdue for good.
    let last_start = view.placed.iter().map(|replica| replica.since).max();
    let last_start = last_start.max(view.indexes.last_start);
    let waiting_since = last_start.unwrap_or(view.submitted.plus(view.earlier_run_time));
    let priority = quotas.config().priority(&view.policy, &view.namespace, &view.user);
    let used = if is_array { Millis(0) } else { view.earlier_run_time };

    let had_turn = seniority == Seniority::HadTurn && !assignment.is_strict_fifo;
    Position {
        class: Class {
            queue: assignment.queue,
            priority: assignment.priority,
            shape: shape.id(),
            seniority,
            is_preemptible,
            never_preempts: priority.is_ok_and(|priority| priority.never_preempts),
            was_preempted: view.was_preempted,
            is_long: assignment.is_long,
            // Unlike the others, an array that runs already counts as a job of its user.
            array: (is_array && !view.placed.is_empty()).then_some(view.id),
        },
        is_strict_fifo: assignment.is_strict_fifo,
        user,
        time_limit: remaining_time(view.time_limit, used, assignment).unwrap_or(Millis(u64::MAX)),
        entry: Entry {
            priority: Reverse(assignment.priority),
            place: if had_turn { waiting_since } else { view.submitted },
            job: view.id,
            waiting_since,
        },
    }
}
