//! Turns a job into claims: those that it could start with, and those that it holds.

use std::borrow::Borrow;
use std::collections::BTreeMap;

use muster_model::queues::{QueueWait, StopPolicy};
use muster_model::{Admission, JobView, NodeId, PlacedReplica};

use super::flavors::covered;
use super::tree::{Amount, Pool};
use super::{Flavors, Held, QueueAssignment, QuotaClaim, Quotas, Request};

/// What the placed replicas of a job take from the quotas.
#[derive(Debug, Default)]
pub struct HeldClaims {
    /// One claim for each admission. Only an array can have several.
    pub claims: Vec<QuotaClaim>,
    /// For each placed replica, the index of its claim. It is empty if there is only one.
    pub by_replica: Vec<usize>,
}

impl Quotas {
    /// The claims of a waiting job's minimum size, one for each choice of flavors. There is at
    /// least one. For an array, they are those of its next index.
    ///
    /// # Errors
    /// Why the job cannot start until it or the configuration changes.
    pub fn claims(&self, job: &JobView) -> Result<Vec<QuotaClaim>, QueueWait> {
        self.claims_beside(job, &[])
    }

    /// Like [`Self::claims`], for an array whose running indexes hold `held`. An array counts as
    /// one job in each queue, and as one in the cluster.
    ///
    /// # Errors
    /// Why no further index can start until the job or the configuration changes.
    pub fn claims_beside(
        &self,
        job: &JobView,
        held: &[QuotaClaim],
    ) -> Result<Vec<QuotaClaim>, QueueWait> {
        let name = self.config.open_queue(&job.policy, &job.namespace)?;
        self.config.priority(&job.policy, &job.namespace, &job.user)?;
        self.config.granted_time_limit(name, job.time_limit, job.granted_time_limit)?;
        let assignment = self.assignment_under(job, None, false);
        let request = Request::of_roles(&job.roles);

        let mut claims = Vec::new();
        let mut first_excess = None;
        for flavors in self.flavor_choices(assignment.queue, job)? {
            let claim = counted_once(self.claim(assignment.clone(), flavors, &request), held);
            match self.excess(&claim) {
                Some(excess) => first_excess = first_excess.or(Some(excess)),
                None => claims.push(claim),
            }
        }

        match first_excess {
            Some(excess) if claims.is_empty() => Err(excess),
            _ => Ok(claims),
        }
    }

    /// The assignment of any job, or of the next index of an array. Names that do not resolve give
    /// the defaults.
    pub fn assignment(&self, job: &JobView) -> QueueAssignment {
        let is_placed = job.policy.array.is_none() && !job.placed.is_empty();
        self.assignment_under(job, if is_placed { job.admission.as_ref() } else { None }, is_placed)
    }

    fn assignment_under(
        &self,
        job: &JobView,
        admission: Option<&Admission>,
        is_placed: bool,
    ) -> QueueAssignment {
        let config = &self.config;
        let local = config.local_queue(&job.policy, &job.namespace).ok().flatten();
        let local = local.map(|(_, local)| local);

        // A job that started before its queue existed counts toward the queue that it would get
        // now.
        let admitted = admission.and_then(|admission| self.queue_id(admission.queue.as_ref()?));
        let queue = admitted.or_else(|| self.queue_id(&local?.queue));
        let definition = queue.map(|id| self.queue(id));
        let class = config.priority(&job.policy, &job.namespace, &job.user).ok();
        let admitted_priority = admission.map(|admission| admission.priority);
        let mut stops =
            local.map(|local| local.stop).into_iter().chain(definition.map(|queue| queue.stop));

        let name = queue.map(|id| self.queue_name(id));
        let time_limit = match admission {
            Some(admission) => admission.time_limit,
            None if is_placed || job.service_set.is_some() => None,
            None => config
                .granted_time_limit(name, job.time_limit, job.granted_time_limit)
                .ok()
                .flatten(),
        };
        QueueAssignment {
            queue,
            root: queue.map(|id| self.forest.root(id)),
            // A running job keeps its priority when its class is deleted.
            priority: match class {
                Some(class) if config.has_classes() => class.value,
                _ => admitted_priority.unwrap_or(0),
            },
            can_preempt: !class.is_some_and(|class| class.never_preempts)
                && definition.is_none_or(|queue| queue.preemption != Default::default()),
            was_preempted: job.was_preempted,
            is_strict_fifo: definition.is_some_and(|queue| queue.is_strict_fifo),
            is_draining: is_placed && stops.any(|stop| stop == StopPolicy::HoldAndDrain),
            time_limit,
            is_long: self.is_long(job, time_limit),
            user: job.user.clone(),
            submitted: job.submitted,
        }
    }

    /// The claims of the replicas that a job holds. The labels of a replica's node choose the
    /// flavors if its admission does not.
    pub fn held_claims<L: Borrow<BTreeMap<String, String>>>(
        &self,
        job: &JobView,
        labels_of: impl Fn(NodeId) -> Option<L>,
    ) -> HeldClaims {
        let mut groups: Vec<(Option<&Admission>, Vec<&PlacedReplica>)> = Vec::new();
        let mut by_replica = Vec::new();
        for replica in &job.placed {
            let admission = job.admission_of(replica.rank);
            // Most jobs have one admission, which need not be compared for each replica.
            let is_uniform = job.indexes.admissions.is_empty();
            let known = groups.iter().position(|(other, _)| is_uniform || *other == admission);
            let index = known.unwrap_or(groups.len());
            if known.is_none() {
                groups.push((admission, Vec::new()));
            }
            groups[index].1.push(replica);
            if !is_uniform {
                by_replica.push(index);
            }
        }

        let mut claims = Vec::with_capacity(groups.len());
        for (admission, replicas) in groups {
            let mut labels: Vec<Option<L>> = job.roles.iter().map(|_| None).collect();
            for run in replicas.chunk_by(|first, second| first.role == second.role) {
                if let Some(of_role) = labels.get_mut(run[0].role.0) {
                    *of_role = run.last().and_then(|replica| labels_of(replica.slot.node));
                }
            }
            let assignment = self.assignment_under(job, admission, true);
            let labels: Vec<_> = labels.iter().map(|own| own.as_ref().map(L::borrow)).collect();
            let flavors = self.held_flavors(assignment.queue, job, admission, &labels);
            let claim = self.claim(assignment, flavors, &request_of(job, &replicas));
            claims.push(counted_once(claim, &claims));
        }
        HeldClaims { claims, by_replica }
    }

    /// The claim of a gang's replicas. `node_labels` are those of its last replica's node.
    pub fn held(
        &self,
        job: &JobView,
        node_labels: Option<&BTreeMap<String, String>>,
    ) -> QuotaClaim {
        let assignment = self.assignment(job);
        let labels = vec![node_labels; job.roles.len()];
        let flavors = self.held_flavors(assignment.queue, job, job.admission.as_ref(), &labels);
        self.claim(assignment, flavors, &request_of(job, &job.placed.iter().collect::<Vec<_>>()))
    }

    /// The claim of the room that is held for a job under this admission.
    pub fn nominated(&self, job: &JobView, admission: &Admission, request: &Request) -> QuotaClaim {
        let assignment = self.assignment(job);
        let flavors = self.held_flavors(assignment.queue, job, Some(admission), &[]);
        self.claim(assignment, flavors, request)
    }

    /// The claim of the same job and flavors at another size.
    pub fn resized(&self, claim: &QuotaClaim, request: &Request) -> QuotaClaim {
        self.claim(claim.assignment.clone(), claim.flavors.clone(), request)
    }

    /// The claim of replicas that a running job gains or loses. It does not count as a job.
    pub fn part(&self, claim: &QuotaClaim, request: &Request) -> QuotaClaim {
        let mut part = self.resized(claim, request);
        part.held.jobs = 0;
        part
    }

    fn claim(
        &self,
        assignment: QueueAssignment,
        flavors: Flavors,
        request: &Request,
    ) -> QuotaClaim {
        let mut amounts: Vec<(Pool, Amount)> = Vec::new();
        let mut held = Held::default();
        for (role, sum) in &request.0 {
            held.milli_gpus = held.milli_gpus.saturating_add(sum.milli_gpus);
            held.jobs = held.jobs.max(sum.replicas.min(1));
            for chosen in self.chosen(assignment.queue, flavors.of_role(*role)) {
                for resource in covered(chosen.group) {
                    let amount = sum.amount(resource);
                    let Some(pool) = self.forest.pool(resource, chosen.flavor) else { continue };
                    match amounts.iter_mut().find(|(other, _)| *other == pool) {
                        Some((_, total)) => *total = total.saturating_add(amount),
                        None if amount > 0 => amounts.push((pool, amount)),
                        None => {}
                    }
                }
            }
        }
        QuotaClaim { assignment, flavors, amounts, held, is_in_further_queue: false }
    }

    /// What the state records of a claim.
    pub fn admission(&self, claim: &QuotaClaim) -> Admission {
        let names = |&(pool, _): &(Pool, Amount)| {
            (self.forest.resources[pool.resource].clone(), self.forest.flavors[pool.flavor].clone())
        };
        let used = self.all_chosen(claim).into_iter().filter(|name| {
            claim.amounts.iter().any(|(pool, _)| self.forest.flavors[pool.flavor] == **name)
        });
        let flavors = used.filter_map(|name| self.config.flavors.get(name));
        Admission {
            queue: claim.assignment.queue.map(|id| self.queue_name(id).clone()),
            flavors: claim.amounts.iter().map(names).collect(),
            priority: claim.assignment.priority,
            time_limit: claim.assignment.time_limit,
            tolerations: flavors.flat_map(|flavor| flavor.tolerations.clone()).collect(),
            role_flavors: self.role_flavors(claim),
        }
    }
}

/// Does not count a job again that `others` already count.
fn counted_once(mut claim: QuotaClaim, others: &[QuotaClaim]) -> QuotaClaim {
    if others.iter().any(|other| other.assignment.queue == claim.assignment.queue) {
        claim.held.jobs = 0;
    } else {
        claim.is_in_further_queue = !others.is_empty();
    }
    claim
}

fn request_of(job: &JobView, replicas: &[&PlacedReplica]) -> Request {
    let mut request = Request::default();
    for run in replicas.chunk_by(|first, second| first.role == second.role) {
        let index = run[0].role;
        if let Some(role) = job.roles.get(index.0) {
            request = request.with(index, role, u32::try_from(run.len()).unwrap_or(u32::MAX));
        }
    }
    request
}
