//! A model of the controller. Its caches lag, and it executes one action at a time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use muster_model::annotations::OPERATOR_STATE;
use serde_json::{Value, json};

use super::cluster::{Cluster, Snapshot};
use crate::ledger::{Ledger, Phase};
use crate::{
    Action, Grace, InvalidJob, Job, NodeFault, Observation, Plan, Pod, Predecessor, Refusal,
    RefusalKind, Settings, Turns, reconcile,
};

/// The positions of an operator's watches in the history of the cluster.
#[derive(Default)]
pub(super) struct Watches {
    pub(super) jobs: usize,
    pub(super) pods: usize,
    pub(super) nodes: usize,
}

/// A reconciliation whose actions are not all done.
struct Round {
    job: Arc<Job>,
    pods: Vec<Arc<Pod>>,
    step: Option<usize>,
    actions: VecDeque<Action>,
}

#[derive(Default)]
pub(super) struct Operator {
    pub(super) settings: Settings,
    pub(super) watches: Watches,
    pub(super) predecessor: Option<Predecessor>,
    /// The runtime of all TrainJobs.
    pub(super) runtime: Option<Value>,
    /// Whether jobs run as one gang, as in release 0.3.
    pub(super) ignores_steps: bool,
    /// All actions so far.
    pub(super) log: Vec<Action>,
    turns: Turns,
    plans: BTreeMap<String, Result<Plan, InvalidJob>>,
    refusals: BTreeMap<String, Refusal>,
    round: Option<Round>,
}

/// A released gang gets a new pod only for a rank that its peers can do without.
fn assert_may_be_created(cluster: &Cluster, pod: &str, ledger: &Ledger) {
    if let Some(independent) = &cluster.independent_pods
        && ledger.phase == Phase::Running
    {
        assert!(independent.contains(&pod), "{pod} joins the peers of its previous run");
    }
}

impl Operator {
    pub(super) fn catch_up(&mut self, cluster: &Cluster) {
        let last = cluster.history.len() - 1;
        self.watches = Watches { jobs: last, pods: last, nodes: last };
    }

    pub(super) fn is_busy(&self) -> bool {
        self.round.is_some()
    }

    /// If the next action creates a pod: whether it would succeed although a later generation has
    /// pods.
    pub(super) fn would_create_late(&self, cluster: &Cluster) -> Option<bool> {
        let round = self.round.as_ref()?;
        let Action::CreatePod(rank) = round.actions.front()? else { return None };
        let name = self.plans[&round.job.name].as_ref().ok()?.pod_name(*rank);
        let own = round.job.ledger.as_ref().map(|ledger| ledger.generation);
        let mut pods = cluster.current().pods.values().filter(|pod| pod.owner == round.job.uid);
        Some(!cluster.pods.contains_key(&name) && pods.any(|pod| pod.generation > own))
    }

    /// Drops the remaining actions, as after a failed request.
    pub(super) fn abort(&mut self) {
        self.round = None;
    }

    pub(super) fn decide(&mut self, cluster: &Cluster, name: &str) {
        let Some(job) = cluster.history[self.watches.jobs].jobs.get(name) else { return };
        if !matches!(self.plans.get(name), Some(Ok(plan)) if plan.is_for(job)) {
            let mut plan = Plan::new(job, self.runtime.clone(), &self.settings);
            if let Ok(plan) = &mut plan
                && self.ignores_steps
            {
                plan.steps = None;
            }
            self.plans.insert(name.to_owned(), plan);
        }

        let pods_of = |snapshot: &Snapshot| -> Vec<_> {
            snapshot.pods.values().filter(|pod| pod.owner == job.uid).cloned().collect()
        };
        let has_predecessor = job.predecessor_path().is_some();
        let decide = |pods: &[Arc<Pod>], pods_are_current| {
            reconcile(&Observation {
                job,
                plan: if job.needs_plan() { self.plans.get(name) } else { None },
                pods,
                pods_are_current,
                departed: &[],
                nodes: &cluster.history[self.watches.nodes].nodes,
                turns: &self.turns,
                refusal: self.refusals.get(name),
                predecessor: if has_predecessor { self.predecessor.as_ref() } else { None },
                now: cluster.now,
                random: (cluster.history.len() as u128)
                    .wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835),
            })
        };

        let mut pods = pods_of(&cluster.history[self.watches.pods]);
        let mut outcome = decide(&pods, false);
        if outcome.actions == [Action::ListPods] {
            pods = pods_of(cluster.current());
            outcome = decide(&pods, true);
        }

        self.turns.set(&job.uid, outcome.claim);
        self.round =
            Some(Round { job: Arc::clone(job), pods, step: None, actions: outcome.actions.into() });
    }

    /// Executes the next action.
    pub(super) fn step(&mut self, cluster: &mut Cluster) {
        let Some(mut round) = self.round.take() else { return };
        let Some(action) = round.actions.pop_front() else { return };
        let name = round.job.name.clone();
        let mut write = |edit: &dyn Fn(&mut Value)| {
            let current = cluster.current().jobs.get(&name);
            let is_unchanged =
                current.is_some_and(|job| job.resource_version == round.job.resource_version);
            if is_unchanged {
                cluster.edit_job(&name, edit);
                round.job = Arc::clone(&cluster.current().jobs[&name]);
            }
            is_unchanged
        };

        match &action {
            Action::Record(ledger) => {
                let text = json!(ledger.to_annotation());
                if !write(&|job| job["metadata"]["annotations"][OPERATOR_STATE] = text.clone()) {
                    return;
                }
            }
            Action::WriteStatus { status, .. } => {
                let is_written = write(&|job| job["status"] = status.clone());
                round.actions.retain(|action| is_written || !matches!(action, Action::Record(_)));
            }
            Action::EnterStep(step) => round.step = Some(*step),
            Action::CreatePod(rank) => {
                let plan = self.plans[&name].as_ref().unwrap();
                let ledger = round.job.ledger.as_ref().unwrap();
                let step = round.step;
                let (plan, ledger) = plan.of_step(step, ledger).unwrap();
                assert_may_be_created(cluster, &plan.pod_name(*rank), ledger);
                self.refusals.remove(&name);
                if !cluster.create_pod(plan.pod(*rank, ledger, &round.pods)) {
                    let generation = ledger.generation;
                    let message = "exceeded quota".to_owned();
                    self.refusals.insert(
                        name,
                        Refusal { step, generation, kind: RefusalKind::Blocked, message },
                    );
                }
            }
            Action::ReleasePod(pod) if cluster.has(pod) => {
                cluster.edit_pod(&pod.name, |pod| pod["spec"]["schedulingGates"] = json!([]));
            }
            Action::StopPod(pod) if cluster.has(pod) => {
                cluster.edit_pod(&pod.name, |pod| pod["spec"]["activeDeadlineSeconds"] = json!(1));
            }
            Action::DeletePod { pod, grace } if cluster.has(pod) => {
                let fault =
                    pod.node.as_ref().and_then(|node| cluster.current().nodes.get(node).copied());
                if *grace != Grace::Force || fault.is_some_and(NodeFault::is_off) {
                    cluster.delete_pod(&pod.name, *grace);
                }
            }
            Action::DeleteJob => cluster.remove_job(&name),
            Action::ListPods => panic!("the pods were listed already"),
            _ => {}
        }

        self.log.push(action);
        self.round = Some(round);
    }

    /// Reconciles all jobs with current caches until nothing changes.
    pub(super) fn settle(&mut self, cluster: &mut Cluster) {
        let mut quiet_passes = 0;
        for _ in 0..100 {
            let length = cluster.history.len();
            for name in cluster.jobs.keys().cloned().collect::<Vec<_>>() {
                self.catch_up(cluster);
                self.decide(cluster, &name);
                while self.is_busy() {
                    self.step(cluster);
                }
            }
            // A claim or a refusal takes effect in the next pass.
            quiet_passes = if cluster.history.len() == length { quiet_passes + 1 } else { 0 };
            if quiet_passes == 2 {
                return;
            }
        }
        panic!("the operator does not come to rest: {:#?}", &self.log[self.log.len() - 5..]);
    }

    /// As [`Self::settle`], while the scheduler and the kubelets work too.
    pub(super) fn run(&mut self, cluster: &mut Cluster) {
        for _ in 0..100 {
            let length = cluster.history.len();
            self.settle(cluster);
            cluster.pod_names().iter().for_each(|name| cluster.advance(name));
            if cluster.history.len() == length {
                return;
            }
        }
        panic!("the cluster does not come to rest");
    }

    /// The messages of the warnings with this reason.
    pub(super) fn warnings(&self, wanted: &str) -> Vec<&str> {
        let mut messages: Vec<&str> = Vec::new();
        for action in &self.log {
            if let Action::Warn { reason, message } = action
                && *reason == wanted
                && !messages.contains(&message.as_str())
            {
                messages.push(message);
            }
        }
        messages
    }
}
