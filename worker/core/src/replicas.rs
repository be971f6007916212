//! The state machine of an agent's replicas: orders and observations in, actions and reports out.
//!
//! Orders are level-triggered and fenced. Repeating an order is harmless. An order with a newer
//! fence first removes the replica's instances with older fences. Replicas that a full list of
//! orders does not mention are removed too. The agent makes no decisions about jobs: it follows
//! orders and reports observations. Without a coordinator it keeps its replicas running.
//!
//! ```text
//!  order Prepare        Ready seen        order Run         Running seen
//!  -----------> Preparing -----> Ready ---------> Starting -----------> Running
//!                  |               |                  |                    |
//!                  +---------------+------ order Stop +--------------------+
//!                                          (stopping)        Exited seen --+--> Exited
//!                                                                                | order Clear
//!                                                                                v
//!                                                                              gone
//! ```

use std::collections::BTreeMap;

use muster_health::ReplicaHealth;
use muster_model::curves::CurveReport;
use muster_model::observation::RunReport;
use muster_model::run_record::Software;
use muster_model::{
    Exit, ExitStatus, Fence, GenerationContext, LaunchSpec, Metric, Millis, Progress, ReplicaId,
    StepOutputs, Survival, TrainingReport,
};

/// An order from the coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Order {
    /// Prepare and report ready.
    Prepare(Box<LaunchSpec>),
    /// The generation is open: run.
    Run(GenerationContext),
    /// Stop within the grace period.
    Stop(Millis),
    /// Remove the replica, stopping it first if it still runs.
    Clear,
    /// An order that cannot be decoded, with the reason. A coordinator of another version may send
    /// one.
    Unreadable(String),
}

/// A lifecycle change that the runtime has observed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Observation {
    /// The replica is prepared.
    Ready {
        /// The rendezvous store's port, if it holds the store.
        store_port: Option<u16>,
        /// A port reserved for its program, if it needs one.
        free_port: Option<u16>,
    },
    /// The replica's processes are running.
    Running,
    /// The replica has exited, and none of its processes is left.
    Exited(Exit),
}

/// A status change of a running replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Update {
    /// Whether its readiness probes succeed.
    Serving(bool),
    /// The progress that its program reports.
    Progress(Progress),
    /// All its metrics.
    Metrics(Vec<Metric>),
    /// The summary of its curves.
    Curves(CurveReport),
    /// The software that it has found.
    Software(Box<Software>),
    /// What it has read and written in the user's folder.
    Run(Box<RunReport>),
    /// Its outputs as a pipeline step.
    Outputs(StepOutputs),
    /// Its training status.
    Training(Box<TrainingReport>),
    /// The current health of its training. It is not repeated in a new session.
    Health(Box<ReplicaHealth>),
}

/// An action for the agent to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Prepare a replica.
    Prepare(Box<LaunchSpec>),
    /// Start a prepared replica.
    Start(ReplicaId, Fence, GenerationContext),
    /// Stop a replica within the grace period.
    Stop(ReplicaId, Fence, Millis),
    /// Remove the remaining resources of a replica that has exited.
    Remove(ReplicaId, Fence),
    /// Report an observation to the coordinator.
    Report(ReplicaId, Fence, Observation),
    /// Report an update to the coordinator.
    Update(ReplicaId, Fence, Update),
}

/// The lifecycle stage of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Stage {
    /// Waiting to be prepared until all replicas with the same id and an older fence are removed.
    Held,
    Preparing,
    Ready {
        store_port: Option<u16>,
        free_port: Option<u16>,
    },
    Starting,
    Running,
    Exited(Exit),
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Replica {
    spec: Box<LaunchSpec>,
    stage: Stage,
    /// Whether it is to be removed once it has ended.
    clear: bool,
    serving: Option<bool>,
    progress: Option<Progress>,
    metrics: Vec<Metric>,
    curves: Option<CurveReport>,
    software: Option<Box<Software>>,
    run: Option<Box<RunReport>>,
    outputs: Option<StepOutputs>,
    training: Option<Box<TrainingReport>>,
}

/// All replicas of one agent.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Replicas {
    known: BTreeMap<(ReplicaId, Fence), Replica>,
}

impl Replicas {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adopts a replica that the runtime found when the agent started. `observation` is `None`
    /// while it is still being prepared. `updates` are the last that it reported before it exited.
    pub fn adopt(
        &mut self,
        spec: LaunchSpec,
        observation: Option<Observation>,
        updates: Vec<Update>,
    ) {
        if muster_model::seeded_bug("adopt_nothing") {
            return;
        }
        let stage = match observation {
            None => Stage::Preparing,
            Some(Observation::Ready { store_port, free_port }) => {
                Stage::Ready { store_port, free_port }
            }
            Some(Observation::Running) => Stage::Running,
            Some(Observation::Exited(exit)) => Stage::Exited(exit),
        };
        let key = (spec.id, spec.fence);
        let mut replica = Replica::new(Box::new(spec), stage);
        for update in updates {
            replica.remember(update);
        }
        self.known.insert(key, replica);
    }

    /// Returns the replicas that have not exited.
    pub fn live(&self) -> impl Iterator<Item = (ReplicaId, Fence, &LaunchSpec)> {
        let live =
            self.known.iter().filter(|(_, replica)| !matches!(replica.stage, Stage::Exited(_)));
        live.map(|((id, fence), replica)| (*id, *fence, &*replica.spec))
    }

    /// Returns the witnesses of a replica: the agents to ask whether there is a leader. A replica
    /// that survives a restart of its gang has none once the gang may have moved, because the
    /// leader then relies on other witnesses.
    pub fn witnesses(&self, id: ReplicaId, fence: Fence) -> &[String] {
        let has_moved = |report: &TrainingReport| {
            matches!(report.survival, Survival::Paused { .. })
                || report.adopted.is_some_and(|adopted| adopted.attempt != fence.attempt)
        };
        let replica = self.known.get(&(id, fence));
        let replica = replica.filter(|replica| !replica.training.as_deref().is_some_and(has_moved));
        replica.map_or(&[], |replica| &replica.spec.witnesses)
    }

    /// Whether a replica has been started and has not ended.
    pub fn has_started(&self, id: ReplicaId, fence: Fence) -> bool {
        let replica = self.known.get(&(id, fence));
        replica.is_some_and(|replica| matches!(replica.stage, Stage::Starting | Stage::Running))
    }

    /// Returns reports of the whole state, for a coordinator that may have missed some.
    pub fn reports(&self) -> Vec<Action> {
        let mut actions = Vec::new();
        for ((id, fence), replica) in &self.known {
            let updates = replica.updates().map(|update| Action::Update(*id, *fence, update));
            let observation =
                replica.observation().map(|observation| Action::Report(*id, *fence, observation));
            // The coordinator ignores updates after an exit, and readiness before the replica runs.
            match replica.stage {
                Stage::Exited(_) => actions.extend(updates.chain(observation)),
                _ => actions.extend(observation.into_iter().chain(updates)),
            }
        }
        actions
    }

    /// Applies orders. If `full` is set, replicas without an order are cleared.
    pub fn apply_orders(
        &mut self,
        full: bool,
        orders: impl IntoIterator<Item = (ReplicaId, Fence, Order)>,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        let mut ordered = Vec::new();
        for (id, fence, order) in orders {
            ordered.push((id, fence));
            if order != Order::Clear && self.is_behind(id, fence, full) {
                actions.push(report_lost(id, fence, matches!(order, Order::Stop(_))));
            } else {
                self.order((id, fence), order, &mut actions);
            }
        }
        if full {
            ordered.sort_unstable();
            let without_order: Vec<_> = self
                .known
                .keys()
                .filter(|key| ordered.binary_search(key).is_err())
                .copied()
                .collect();
            for key in without_order {
                self.clear(key, &mut actions);
            }
        }
        actions
    }

    /// Whether an order is for a fence that the replica has left behind, while the coordinator does
    /// not know the later one. That coordinator was restored from a backup, and would wait for a
    /// report for ever.
    fn is_behind(&self, id: ReplicaId, fence: Fence, full: bool) -> bool {
        !self.known.contains_key(&(id, fence))
            && self
                .fences(id)
                .any(|known| known > fence && (full || self.known[&(id, known)].clear))
    }

    /// Whether a replica has to wait until another one is removed: an earlier instance of it, or
    /// one that uses the same files because a restored coordinator has created its job again.
    fn has_predecessor(&self, key: (ReplicaId, Fence), spec: &LaunchSpec) -> bool {
        self.known.iter().any(|(other_key, other)| {
            let shares_files = || {
                other.clear && other_key.0.rank == key.0.rank && other.spec.job_uid == spec.job_uid
            };
            *other_key != key && (other_key.0 == key.0 || shares_files())
        })
    }

    fn order(&mut self, key: (ReplicaId, Fence), order: Order, actions: &mut Vec<Action>) {
        let (id, fence) = key;
        if self.fences(id).any(|known| known > fence) {
            // The order is stale: a newer fence of this replica is already known.
            if order != Order::Clear {
                return;
            }
        } else {
            let older: Vec<Fence> = self.fences(id).filter(|known| *known < fence).collect();
            for old in older {
                self.clear((id, old), actions);
            }
        }

        if let Some(Replica { stage: Stage::Exited(exit), .. }) = self.known.get(&key)
            && order != Order::Clear
        {
            actions.push(Action::Report(id, fence, Observation::Exited(exit.clone())));
            return;
        }

        match order {
            Order::Prepare(spec) => self.prepare(key, spec, actions),
            Order::Run(context) => self.run(key, context, actions),
            Order::Stop(grace) => self.stop(key, grace, actions),
            Order::Clear => self.clear(key, actions),
            // A known replica keeps running, because its original order was readable.
            Order::Unreadable(reason) if !self.known.contains_key(&key) => {
                let status = ExitStatus::StartFailed { reason, permanent: true, cause: None };
                let exit = Exit { status, after_stop: false, message: None };
                actions.push(Action::Report(id, fence, Observation::Exited(exit)));
            }
            Order::Unreadable(_) => {}
        }
    }

    fn fences(&self, id: ReplicaId) -> impl Iterator<Item = Fence> + '_ {
        self.known.keys().filter(move |(known, _)| *known == id).map(|(_, fence)| *fence)
    }

    fn prepare(
        &mut self,
        key: (ReplicaId, Fence),
        spec: Box<LaunchSpec>,
        actions: &mut Vec<Action>,
    ) {
        if self.known.contains_key(&key) {
            return;
        }
        let has_no_predecessor = !self.has_predecessor(key, &spec);
        let stage = if has_no_predecessor { Stage::Preparing } else { Stage::Held };
        if has_no_predecessor {
            actions.push(Action::Prepare(spec.clone()));
        }
        self.known.insert(key, Replica::new(spec, stage));
    }

    fn run(
        &mut self,
        key: (ReplicaId, Fence),
        context: GenerationContext,
        actions: &mut Vec<Action>,
    ) {
        let (id, fence) = key;
        match self.known.get_mut(&key) {
            Some(replica) => match replica.stage {
                Stage::Ready { .. } => {
                    replica.stage = Stage::Starting;
                    actions.push(Action::Start(id, fence, context));
                }
                Stage::Starting | Stage::Running | Stage::Exited(_) => {}
                // An open generation implies that the replica was ready before, so its prepared
                // state was lost.
                Stage::Preparing => {
                    let grace = replica.spec.role.pod.termination_grace;
                    actions.push(Action::Stop(id, fence, grace));
                }
                Stage::Held => {
                    self.known.remove(&key);
                    actions.push(report_lost(id, fence, false));
                }
            },
            None => actions.push(report_lost(id, fence, false)),
        }
    }

    fn stop(&mut self, key: (ReplicaId, Fence), grace: Millis, actions: &mut Vec<Action>) {
        let (id, fence) = key;
        match self.known.get_mut(&key) {
            Some(replica) if replica.stage == Stage::Held => {
                self.known.remove(&key);
                let exit =
                    Exit { status: ExitStatus::NeverStarted, after_stop: true, message: None };
                actions.push(Action::Report(id, fence, Observation::Exited(exit)));
            }
            Some(replica) if matches!(replica.stage, Stage::Exited(_)) => {}
            Some(_) => {
                actions.push(Action::Stop(id, fence, grace));
                if muster_model::seeded_bug("report_stopped_early") {
                    actions.push(report_lost(id, fence, true));
                }
            }
            None => actions.push(report_lost(id, fence, true)),
        }
    }

    fn clear(&mut self, key: (ReplicaId, Fence), actions: &mut Vec<Action>) {
        let (id, fence) = key;
        let Some(replica) = self.known.get_mut(&key) else {
            return;
        };
        match replica.stage {
            Stage::Held => {
                self.known.remove(&key);
            }
            Stage::Exited(_) => {
                actions.push(Action::Remove(id, fence));
                self.forget(key, actions);
            }
            _ if replica.clear => {}
            _ => {
                replica.clear = true;
                actions.push(Action::Stop(id, fence, replica.spec.role.pod.termination_grace));
            }
        }
    }

    /// Forgets a replica, and prepares the one that was waiting for it.
    fn forget(&mut self, key: (ReplicaId, Fence), actions: &mut Vec<Action>) {
        self.known.remove(&key);
        let is_free = |(held, replica): &(&(ReplicaId, Fence), &Replica)| {
            replica.stage == Stage::Held && !self.has_predecessor(**held, &replica.spec)
        };
        let free: Vec<_> = self.known.iter().filter(is_free).map(|(held, _)| *held).collect();
        for held in free {
            if let Some(replica) = self.known.get_mut(&held) {
                replica.stage = Stage::Preparing;
                actions.push(Action::Prepare(replica.spec.clone()));
            }
        }
    }

    /// Applies a status change of a running replica.
    pub fn apply_update(&mut self, id: ReplicaId, fence: Fence, update: Update) -> Option<Action> {
        let replica = self.known.get_mut(&(id, fence))?;
        if matches!(replica.stage, Stage::Exited(_)) {
            return None;
        }
        replica.remember(update.clone());
        Some(Action::Update(id, fence, update))
    }

    /// Applies an observation of the runtime.
    pub fn apply_observation(
        &mut self,
        id: ReplicaId,
        fence: Fence,
        observation: Observation,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        let key = (id, fence);
        let Some(replica) = self.known.get_mut(&key) else {
            return actions;
        };
        let next = match (&replica.stage, &observation) {
            (Stage::Exited(_), _) => return actions,
            (Stage::Preparing, Observation::Ready { store_port, free_port }) => {
                Stage::Ready { store_port: *store_port, free_port: *free_port }
            }
            (_, Observation::Ready { .. }) => return actions,
            (_, Observation::Running) => Stage::Running,
            (_, Observation::Exited(exit)) => Stage::Exited(exit.clone()),
        };
        replica.stage = next;
        let clear = replica.clear && matches!(replica.stage, Stage::Exited(_));
        actions.push(Action::Report(id, fence, observation));
        if clear {
            actions.push(Action::Remove(id, fence));
            self.forget(key, &mut actions);
        }
        actions
    }
}

impl Replica {
    fn new(spec: Box<LaunchSpec>, stage: Stage) -> Self {
        Self {
            spec,
            stage,
            clear: false,
            serving: None,
            progress: None,
            metrics: Vec::new(),
            curves: None,
            software: None,
            run: None,
            outputs: None,
            training: None,
        }
    }

    fn remember(&mut self, update: Update) {
        match update {
            Update::Serving(serving) => self.serving = Some(serving),
            Update::Progress(progress) => self.progress = Some(progress),
            Update::Metrics(metrics) => self.metrics = metrics,
            Update::Curves(curves) => self.curves = Some(curves),
            Update::Software(software) => self.software = Some(software),
            Update::Run(run) => self.run = Some(run),
            Update::Outputs(outputs) => self.outputs = Some(outputs),
            Update::Training(report) => self.training = Some(report),
            Update::Health(_) => {}
        }
    }

    fn updates(&self) -> impl Iterator<Item = Update> {
        let progress = self.progress.clone().map(Update::Progress);
        let metrics = Some(&self.metrics).filter(|metrics| !metrics.is_empty());
        let metrics = metrics.cloned().map(Update::Metrics);
        let training = self.training.clone().map(Update::Training);
        let outputs = self.outputs.clone().map(Update::Outputs);
        let curves = self.curves.clone().map(Update::Curves);
        let software = self.software.clone().map(Update::Software);
        let serving = self.serving.map(Update::Serving);
        let run = self.run.clone().map(Update::Run);
        [serving, progress, metrics, outputs, training, curves, software, run].into_iter().flatten()
    }

    fn observation(&self) -> Option<Observation> {
        match &self.stage {
            Stage::Held | Stage::Preparing | Stage::Starting => None,
            Stage::Ready { store_port, free_port } => {
                Some(Observation::Ready { store_port: *store_port, free_port: *free_port })
            }
            Stage::Running => Some(Observation::Running),
            Stage::Exited(exit) => Some(Observation::Exited(exit.clone())),
        }
    }
}

fn report_lost(id: ReplicaId, fence: Fence, after_stop: bool) -> Action {
    let exit = Exit { status: ExitStatus::Lost, after_stop, message: None };
    Action::Report(id, fence, Observation::Exited(exit))
}

#[cfg(test)]
mod tests;
