//! Clusters with too many jobs for brute force. Each is built around a set of victims, with quotas
//! that allow not one GPU more.

use muster_model::queues::{Preemption, PreemptionPolicy};
use muster_model::{Action, Timestamp};

use super::super::reference::{Job, Member, Node, Victims};
use super::{COHORTS, Comparison, config, view};

const NODES: usize = 32;
const GPUS_PER_NODE: i64 = 8;
const LENDER: usize = COHORTS;
const BORROWER: usize = COHORTS + 1;
const IDLE: usize = COHORTS + 2;

#[test]
fn a_job_finds_the_victims_of_its_queue_and_of_a_borrower_among_a_hundred_jobs() {
    let misses: Vec<u64> = (0..60).filter(|seed| !preempts(*seed)).collect();
    assert!(misses.is_empty(), "no victims were found with the seeds {misses:?}");
}

#[test]
fn a_job_finds_the_only_node_that_a_borrower_with_many_jobs_can_clear() {
    for seed in 0..8 {
        let mut test = Comparison::empty(seed);
        let whole_node =
            Job { queue: Some(LENDER), replicas: 1, gpus: GPUS_PER_NODE, ..Job::default() };
        for node in 0..NODES {
            test.add_node(Node { gpus: GPUS_PER_NODE, flavor: 0 });
            for gpu in 0..GPUS_PER_NODE {
                test.next_id += 1;
                let id = test.next_id;
                let queue = Some(if node > 0 && gpu == 0 { LENDER } else { BORROWER });
                let job = Job { id, queue, gpus: 1, nodes: vec![node], ..whole_node.clone() };
                test.site.running.push(job);
            }
        }

        let job = Job { submitted: test.site.now, ..whole_node };
        assert!(test.finds_victims(&job, (0..GPUS_PER_NODE as usize).collect()), "seed {seed}");
    }
}

fn preempts(seed: u64) -> bool {
    let mut test = Comparison::empty(seed);
    let job = Job {
        id: 0,
        queue: Some(LENDER),
        priority: 1,
        submitted: test.site.now,
        replicas: test.pick(&[1, 2, 4, 8]),
        gpus: test.pick(&[2, 4, 8]),
        ..Job::default()
    };
    let victims = test.fill_nodes_around(&job);
    test.finds_victims(&job, victims)
}

impl Comparison {
    /// Whether a job preempts, with quotas that are tight for these victims.
    fn finds_victims(&mut self, job: &Job, victims: Victims) -> bool {
        self.set_tight_quotas(job, &victims);
        self.check_order(job, victims);

        for id in 1..=self.next_id {
            self.publish(id);
        }
        self.cluster.set_job(view(job));
        let plan = self.cluster.plan(Timestamp(self.site.now));
        let Some(Action::Preempt { victims, .. }) = plan.actions.first() else { return false };
        self.check_order(job, victims.iter().map(|victim| victim.job.0 as usize - 1).collect());
        true
    }

    /// Returns victims that free exactly what the job needs.
    fn fill_nodes_around(&mut self, job: &Job) -> Victims {
        let spacing = NODES / job.replicas as usize;
        let offset = self.below(spacing as u64) as usize;
        let mut victims = Victims::new();
        for node in 0..NODES {
            self.add_node(Node { gpus: GPUS_PER_NODE, flavor: 0 });
            let needed = if node % spacing == offset { job.gpus } else { 0 };
            let first = self.site.running.len();
            self.fill(node, needed, &[0]);
            victims.extend(first..self.site.running.len());
            // The jobs that have just started are protected.
            self.fill(node, GPUS_PER_NODE - needed, &[0, 0, self.site.now]);
        }
        victims
    }

    fn fill(&mut self, node: usize, mut free: i64, starts: &[u64]) {
        while free > 0 {
            let gpus = self.pick(&[1, 1, 2, 4]);
            if gpus > free {
                continue;
            }

            free -= gpus;
            self.next_id += 1;
            let job = Job {
                id: self.next_id,
                queue: Some(self.pick(&[LENDER, BORROWER, BORROWER])),
                replicas: 1,
                gpus,
                nodes: vec![node],
                since: self.pick(starts),
                ..Job::default()
            };
            self.site.running.push(job);
        }
    }

    fn set_tight_quotas(&mut self, job: &Job, victims: &Victims) {
        let policy = Preemption {
            within_queue: PreemptionPolicy::LowerPriority,
            reclaim: PreemptionPolicy::Any,
            while_borrowing_up_to: None,
        };
        let member = Member { parent: Some(0), weight: 1, policy, ..Member::default() };
        let mut members = vec![member; IDLE + 1];
        members[0].parent = None;
        members[IDLE].quota[0] = self.pick(&[0, 64]);
        for other in self.site.staying(victims).into_iter().chain([job]) {
            members[other.queue.unwrap()].quota[0] += other.replicas * other.gpus;
        }

        self.site.members = members;
        self.site.shares_fairly = self.pick(&[false, true]);
        self.cluster.set_config(config(&self.site));
    }

    /// Checks that the victims give way one after another, and that the job then fits.
    fn check_order(&self, job: &Job, victims: Victims) {
        let running = &self.site.running;
        let mut order: Vec<usize> = victims.into_iter().collect();
        order.sort_by_key(|at| (running[*at].queue, running[*at].gpus));

        let mut earlier = Victims::new();
        for victim in order {
            self.check(job, self.site.gives_way(job, victim, &earlier), "a victim is protected");
            earlier.insert(victim);
        }
        self.check(job, self.site.fits(job, &self.site.staying(&earlier)), "there is no room");
    }
}
