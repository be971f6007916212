//! The rules of preemption as docs/reference/scheduling/queues.md states them, applied by brute
//! force. It shares no code with the scheduler.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use muster_model::queues::{Preemption, PreemptionPolicy};

pub(super) const FLAVORS: usize = 2;
pub(super) const MIN_RUN_TIME: u64 = 10_000;

/// A queue or a cohort.
#[derive(Debug, Clone, Default)]
pub(super) struct Member {
    pub(super) parent: Option<usize>,
    pub(super) quota: [i64; FLAVORS],
    pub(super) borrowing_limit: Option<i64>,
    pub(super) lending_limit: Option<i64>,
    /// 1 or 2.
    pub(super) weight: i64,
    pub(super) policy: Preemption,
    pub(super) gpus_per_user: Option<i64>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Node {
    pub(super) gpus: i64,
    pub(super) flavor: usize,
}

/// A gang, or one index of an array.
#[derive(Debug, Clone, Default)]
pub(super) struct Job {
    pub(super) id: u64,
    pub(super) index: Option<u32>,
    pub(super) user: u64,
    pub(super) queue: Option<usize>,
    pub(super) flavor: usize,
    pub(super) priority: i32,
    pub(super) submitted: u64,
    pub(super) replicas: i64,
    /// Of each replica.
    pub(super) gpus: i64,
    pub(super) service: Option<u64>,
    pub(super) is_preemptible: bool,
    pub(super) was_preempted: bool,
    pub(super) nodes: Vec<usize>,
    pub(super) since: u64,
    pub(super) is_leaving: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Site {
    pub(super) nodes: Vec<Node>,
    pub(super) members: Vec<Member>,
    pub(super) shares_fairly: bool,
    pub(super) gpus_per_user: Option<i64>,
    pub(super) running: Vec<Job>,
    pub(super) now: u64,
}

/// Positions in [`Site::running`].
pub(super) type Victims = BTreeSet<usize>;

impl Site {
    /// Every set of victims that the job may stop, and without which it fits.
    pub(super) fn allowed_victims(&self, job: &Job) -> BTreeSet<Victims> {
        let mut reached = BTreeSet::from([Victims::new()]);
        let mut open = vec![Victims::new()];
        while let Some(victims) = open.pop() {
            for next in self.positions(&victims) {
                let more: Victims = victims.iter().copied().chain([next]).collect();
                if !reached.contains(&more) && self.gives_way(job, next, &victims) {
                    reached.insert(more.clone());
                    open.push(more);
                }
            }
        }

        reached.retain(|victims| self.fits(job, &self.staying(victims)));
        if job.was_preempted {
            reached.retain(|victims| {
                let is_needed = |victim| !self.fits(job, &self.staying(&without(victims, victim)));
                let all_yield = victims.iter().all(|victim| yields(&self.running[*victim], job));
                victims.iter().copied().all(is_needed)
                    && (all_yield || !self.would_borrow(job, &self.staying(victims)))
            });
        }
        reached
    }

    /// The place of a running job in the order of victims.
    pub(super) fn rank(&self, job: &Job, victim: &Job) -> impl Ord + use<> {
        let staying = self.staying(&Victims::new());
        let share = match self.branch(victim.queue, job.queue) {
            _ if !self.shares_fairly || job.queue.is_none() => 0,
            _ if victim.queue.is_none() => i64::MAX,
            Some(branch) => branch.last().map_or(0, |top| self.share(*top, &staying)),
            None => 0,
        };

        let is_own_and_firm = victim.queue == job.queue && !victim.is_preemptible;
        let oldest = staying.iter().find(|other| other.service == victim.service);
        let is_last = victim.service.is_some() && oldest.is_some_and(|it| it.id == victim.id);
        (!victim.is_preemptible, is_own_and_firm, Reverse(share), victim.priority, is_last)
    }

    pub(super) fn fits(&self, job: &Job, others: &[&Job]) -> bool {
        let nodes = (0..self.nodes.len()).filter(|node| self.suits(job, *node));
        let places: i64 = nodes.map(|node| self.free(node, others) / job.gpus).sum();

        let all = [others, &[job]].concat();
        let of_user = || all.iter().filter(|other| other.user == job.user);
        let in_cluster: i64 = of_user().map(|other| size(other)).sum();
        let in_queue: i64 = of_user().filter(|it| it.queue == job.queue).map(|it| size(it)).sum();
        let queue_limit = job.queue.and_then(|queue| self.members[queue].gpus_per_user);
        let has_quota = self.path(job.queue).into_iter().all(|member| {
            let Member { parent, borrowing_limit, .. } = self.members[member];
            let limit = if parent.is_some() { borrowing_limit } else { Some(0) };
            limit.is_none_or(|limit| self.balance(member, job.flavor, &all) >= -limit)
        });

        places >= job.replicas
            && has_quota
            && self.gpus_per_user.is_none_or(|limit| in_cluster <= limit)
            && queue_limit.is_none_or(|limit| in_queue <= limit)
    }

    pub(super) fn suits(&self, job: &Job, node: usize) -> bool {
        job.queue.is_none() || self.nodes[node].flavor == job.flavor
    }

    pub(super) fn free(&self, node: usize, jobs: &[&Job]) -> i64 {
        let held =
            |job: &&Job| job.gpus * job.nodes.iter().filter(|on| **on == node).count() as i64;
        self.nodes[node].gpus - jobs.iter().map(held).sum::<i64>()
    }

    pub(super) fn gives_way(&self, job: &Job, position: usize, earlier: &Victims) -> bool {
        let victim = &self.running[position];
        let staying = self.staying(earlier);
        if self.now < victim.since + MIN_RUN_TIME {
            return false;
        }
        if self.may_preempt(job, victim, &staying) {
            return true;
        }
        if !yields(victim, job) {
            return false;
        }

        let is_within_quota =
            victim.queue.is_some_and(|queue| self.balance(queue, victim.flavor, &staying) >= 0);
        let others = staying.iter().copied().filter(|other| !std::ptr::eq(*other, victim));
        let afterwards: Vec<&Job> = others.chain([job]).collect();
        victim.queue == job.queue
            || !(is_within_quota && self.would_borrow(job, &staying)
                || self.may_preempt(victim, job, &afterwards))
    }

    /// What priorities and the policy of the job's queue allow. `running` includes the victim.
    fn may_preempt(&self, job: &Job, victim: &Job, running: &[&Job]) -> bool {
        let outranks = job.priority > victim.priority;
        let Some(queue) = job.queue else { return outranks && victim.queue.is_none() };
        let policy = self.members[queue].policy;
        let is_newer_equal = job.priority == victim.priority && job.submitted < victim.submitted;
        let allows = |policy| match policy {
            PreemptionPolicy::Never => false,
            PreemptionPolicy::LowerPriority => outranks,
            PreemptionPolicy::LowerOrNewerEqualPriority => outranks || is_newer_equal,
            PreemptionPolicy::Any => true,
        };
        if victim.queue == job.queue {
            return allows(policy.within_queue);
        }
        if victim.queue.is_none() {
            return allows(policy.reclaim) && (outranks || !self.would_borrow(job, running));
        }

        let Some(own) = self.branch(job.queue, victim.queue) else { return false };
        let Some(other) = self.branch(victim.queue, job.queue) else { return false };
        let borrows = |member: &usize, jobs: &[&Job]| self.balance(*member, job.flavor, jobs) < 0;
        let with_job = [running, &[job]].concat();
        if !allows(policy.reclaim)
            || victim.flavor != job.flavor
            || !other.iter().all(|member| borrows(member, running))
        {
            false
        } else if !own.iter().all(|member| borrows(member, &with_job)) {
            true
        } else if self.shares_fairly {
            self.share(own[own.len() - 1], &with_job) < self.share(other[other.len() - 1], running)
        } else {
            outranks && policy.while_borrowing_up_to.is_some_and(|max| victim.priority <= max)
        }
    }

    fn would_borrow(&self, job: &Job, others: &[&Job]) -> bool {
        let all = [others, &[job]].concat();
        job.queue.is_some_and(|queue| self.balance(queue, job.flavor, &all) < 0)
    }

    /// The GPUs that a member has to spare. It is negative if the member borrows.
    fn balance(&self, member: usize, flavor: usize, jobs: &[&Job]) -> i64 {
        let own = jobs.iter().filter(|job| job.queue == Some(member) && job.flavor == flavor);
        let mut balance =
            self.members[member].quota[flavor] - own.map(|job| size(job)).sum::<i64>();
        for (child, Member { parent, lending_limit, .. }) in self.members.iter().enumerate() {
            if *parent == Some(member) {
                balance += self.balance(child, flavor, jobs).min(lending_limit.unwrap_or(i64::MAX));
            }
        }
        balance
    }

    fn share(&self, member: usize, jobs: &[&Job]) -> i64 {
        let borrowed = (0..FLAVORS).map(|flavor| (-self.balance(member, flavor, jobs)).max(0));
        borrowed.sum::<i64>() * 2 / self.members[member].weight
    }

    fn path(&self, queue: Option<usize>) -> Vec<usize> {
        std::iter::successors(queue, |member| self.members[*member].parent).collect()
    }

    /// The members from a queue up to the first that also has the other queue, if any has.
    fn branch(&self, from: Option<usize>, to: Option<usize>) -> Option<Vec<usize>> {
        let path = self.path(from);
        let common = path.iter().position(|member| self.path(to).contains(member))?;
        Some(path[..common].to_vec())
    }

    fn positions(&self, victims: &Victims) -> Vec<usize> {
        let stays = |at: &usize| !victims.contains(at) && !self.running[*at].is_leaving;
        (0..self.running.len()).filter(stays).collect()
    }

    pub(super) fn staying(&self, victims: &Victims) -> Vec<&Job> {
        self.positions(victims).into_iter().map(|position| &self.running[position]).collect()
    }
}

pub(super) fn without(victims: &Victims, spared: usize) -> Victims {
    victims.iter().copied().filter(|victim| *victim != spared).collect()
}

fn size(job: &Job) -> i64 {
    job.replicas * job.gpus
}

fn yields(victim: &Job, job: &Job) -> bool {
    victim.is_preemptible && victim.priority <= job.priority
}
