//! What an agent does about its replicas: orders and observations in, actions and reports out.
//!
//! Orders are level-triggered and fenced. The same order twice is one action; an order with a newer fence
//! means that whatever the agent still has under older fences goes first; what a full list of orders does not
//! name goes, too. The agent never decides about a job: it does as told and reports what it sees. Without a
//! coordinator it simply goes on.
//!
//! ```text
//!  order Prepare        Ready seen        order Run         Running seen
//!  -----------> Preparing -----> Ready ---------> Starting -----------> Running
//!                  |               |                  |                    |
//!                  +---------------+------ order Stop +--------------------+
//!                                          (stopping)        Exited seen --+--> Exited --order Clear--> gone
//! ```

use std::collections::BTreeMap;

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
    /// Forget; stop first what still runs.
    Clear,
    /// One that cannot be read, and why. A coordinator of another version may send it.
    Unreadable(String),
}

/// What the runtime saw of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Observation {
    /// It is prepared.
    Ready {
        /// The rendezvous store's port, if it holds the store.
        store_port: Option<u16>,
        /// A port reserved for its program, likewise.
        free_port: Option<u16>,
    },
    /// Its processes run.
    Running,
    /// It has ended, and nothing of it is left.
    Exited(Exit),
}

/// What may change while a replica runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Update {
    /// Whether its readiness probes say that it is ready for others.
    Serving(bool),
    /// What its program says of its progress.
    Progress(Progress),
    /// What it measures, all of it.
    Metrics(Vec<Metric>),
    /// What it returns as a step of a pipeline.
    Outputs(StepOutputs),
    /// How its training stands.
    Training(Box<TrainingReport>),
}

/// What the agent shall do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Let the runtime prepare a replica.
    Prepare(Box<LaunchSpec>),
    /// Let the runtime start a prepared replica.
    Start(ReplicaId, Fence, GenerationContext),
    /// Let the runtime stop a replica.
    Stop(ReplicaId, Fence, Millis),
    /// Let the runtime remove what is left of an ended replica.
    Remove(ReplicaId, Fence),
    /// Tell the coordinator.
    Report(ReplicaId, Fence, Observation),
    /// Tell the coordinator.
    Update(ReplicaId, Fence, Update),
}

/// How far a replica is.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Stage {
    /// To be prepared once everything with an older fence is gone.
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
struct Local {
    spec: Box<LaunchSpec>,
    stage: Stage,
    /// Whether it is to be removed once it has ended.
    clear: bool,
    serving: Option<bool>,
    progress: Option<Progress>,
    metrics: Vec<Metric>,
    outputs: Option<StepOutputs>,
    training: Option<Box<TrainingReport>>,
}

/// All replicas of one agent.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Replicas {
    known: BTreeMap<(ReplicaId, Fence), Local>,
}

impl Replicas {
    /// No replicas.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Takes over a replica that the runtime found when the agent started. `seen` is `None` while it is
    /// still being prepared; `updates` is what it had reported when it ended.
    pub fn adopt(&mut self, spec: LaunchSpec, seen: Option<Observation>, updates: Vec<Update>) {
        if muster_model::seeded_bug("adopt_nothing") {
            return;
        }
        let stage = match seen {
            None => Stage::Preparing,
            Some(Observation::Ready { store_port, free_port }) => {
                Stage::Ready { store_port, free_port }
            }
            Some(Observation::Running) => Stage::Running,
            Some(Observation::Exited(exit)) => Stage::Exited(exit),
        };
        let key = (spec.id, spec.fence);
        let mut local = Local::new(Box::new(spec), stage);
        for update in updates {
            local.remember(update);
        }
        self.known.insert(key, local);
    }

    /// Every replica that has not ended.
    pub fn live(&self) -> impl Iterator<Item = (ReplicaId, Fence, &LaunchSpec)> {
        let live = self.known.iter().filter(|(_, local)| !matches!(local.stage, Stage::Exited(_)));
        live.map(|((id, fence), local)| (*id, *fence, &*local.spec))
    }

    /// The witnesses of a replica. A survivor has none from when its gang may have moved: the leader counts on others then.
    #[must_use]
    pub fn witnesses(&self, id: ReplicaId, fence: Fence) -> &[String] {
        let has_moved = |report: &TrainingReport| {
            matches!(report.survival, Survival::Paused { .. })
                || report.adopted.is_some_and(|adopted| adopted.attempt != fence.attempt)
        };
        let local = self.known.get(&(id, fence));
        let local = local.filter(|local| !local.training.as_deref().is_some_and(has_moved));
        local.map_or(&[], |local| &local.spec.witnesses)
    }

    /// Whether any replica has not ended.
    #[must_use]
    pub fn any_live(&self) -> bool {
        self.known.values().any(|local| !matches!(local.stage, Stage::Exited(_)))
    }

    /// Everything that was seen, for a coordinator that may not know it yet.
    #[must_use]
    pub fn reports(&self) -> Vec<Action> {
        let mut actions = Vec::new();
        for ((id, fence), local) in &self.known {
            let updates = local.updates().map(|update| Action::Update(*id, *fence, update));
            let seen = local.seen().map(|seen| Action::Report(*id, *fence, seen));
            // Nothing is taken of a replica that has ended, and readiness only of one that runs.
            match local.stage {
                Stage::Exited(_) => actions.extend(updates.chain(seen)),
                _ => actions.extend(seen.into_iter().chain(updates)),
            }
        }
        actions
    }

    /// Takes orders. `full`: whatever is not named is to be cleared.
    pub fn ordered(
        &mut self,
        full: bool,
        orders: impl IntoIterator<Item = (ReplicaId, Fence, Order)>,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        let mut named = Vec::new();
        for (id, fence, order) in orders {
            named.push((id, fence));
            self.order((id, fence), order, &mut actions);
        }
        if full {
            named.sort_unstable();
            let unnamed: Vec<_> = self
                .known
                .keys()
                .filter(|key| named.binary_search(key).is_err())
                .copied()
                .collect();
            for key in unnamed {
                self.clear(key, &mut actions);
            }
        }
        actions
    }

    fn order(&mut self, key: (ReplicaId, Fence), order: Order, actions: &mut Vec<Action>) {
        let (id, fence) = key;
        if self.fences(id).any(|known| known > fence) {
            // Overtaken: a newer order for the same replica is here already.
            if order != Order::Clear {
                return;
            }
        } else {
            let older: Vec<Fence> = self.fences(id).filter(|known| *known < fence).collect();
            for old in older {
                self.clear((id, old), actions);
            }
        }
        if let Some(Local { stage: Stage::Exited(exit), .. }) = self.known.get(&key)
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
            // One that runs goes on: it was understood when it was begun.
            Order::Unreadable(why) if !self.known.contains_key(&key) => {
                let status = ExitStatus::StartFailed { why, permanent: true, cause: None };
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
        let alone = self.fences(key.0).next().is_none();
        let stage = if alone { Stage::Preparing } else { Stage::Held };
        if alone {
            actions.push(Action::Prepare(spec.clone()));
        }
        self.known.insert(key, Local::new(spec, stage));
    }

    fn run(
        &mut self,
        key: (ReplicaId, Fence),
        context: GenerationContext,
        actions: &mut Vec<Action>,
    ) {
        let (id, fence) = key;
        match self.known.get_mut(&key) {
            Some(local) => match local.stage {
                Stage::Ready { .. } => {
                    local.stage = Stage::Starting;
                    actions.push(Action::Start(id, fence, context));
                }
                Stage::Starting | Stage::Running | Stage::Exited(_) => {}
                // It was ready once, or its generation would not be open: what was prepared is lost.
                Stage::Preparing => {
                    let grace = local.spec.role.pod.termination_grace;
                    actions.push(Action::Stop(id, fence, grace));
                }
                Stage::Held => {
                    self.known.remove(&key);
                    actions.push(lost(id, fence, false));
                }
            },
            None => actions.push(lost(id, fence, false)),
        }
    }

    fn stop(&mut self, key: (ReplicaId, Fence), grace: Millis, actions: &mut Vec<Action>) {
        let (id, fence) = key;
        match self.known.get_mut(&key) {
            Some(local) if local.stage == Stage::Held => {
                self.known.remove(&key);
                let exit =
                    Exit { status: ExitStatus::NeverStarted, after_stop: true, message: None };
                actions.push(Action::Report(id, fence, Observation::Exited(exit)));
            }
            Some(local) if matches!(local.stage, Stage::Exited(_)) => {}
            Some(_) => {
                actions.push(Action::Stop(id, fence, grace));
                if muster_model::seeded_bug("report_stopped_early") {
                    actions.push(lost(id, fence, true));
                }
            }
            None => actions.push(lost(id, fence, true)),
        }
    }

    fn clear(&mut self, key: (ReplicaId, Fence), actions: &mut Vec<Action>) {
        let (id, fence) = key;
        let Some(local) = self.known.get_mut(&key) else {
            return;
        };
        match local.stage {
            Stage::Held => {
                self.known.remove(&key);
            }
            Stage::Exited(_) => {
                actions.push(Action::Remove(id, fence));
                self.gone(key, actions);
            }
            _ if local.clear => {}
            _ => {
                local.clear = true;
                actions.push(Action::Stop(id, fence, local.spec.role.pod.termination_grace));
            }
        }
    }

    /// A replica is removed; one with a newer fence that waited for it can be prepared.
    fn gone(&mut self, key: (ReplicaId, Fence), actions: &mut Vec<Action>) {
        self.known.remove(&key);
        let id = key.0;
        let mut rest = self.known.iter_mut().filter(|((known, _), _)| *known == id);
        if let (Some((_, local)), None) = (rest.next(), rest.next())
            && local.stage == Stage::Held
        {
            local.stage = Stage::Preparing;
            actions.push(Action::Prepare(local.spec.clone()));
        }
    }

    /// Takes what has changed while a replica runs.
    pub fn updated(&mut self, id: ReplicaId, fence: Fence, update: Update) -> Option<Action> {
        let local = self.known.get_mut(&(id, fence))?;
        if matches!(local.stage, Stage::Exited(_)) {
            return None;
        }
        local.remember(update.clone());
        Some(Action::Update(id, fence, update))
    }

    /// Takes what the runtime saw.
    pub fn observed(&mut self, id: ReplicaId, fence: Fence, seen: Observation) -> Vec<Action> {
        let mut actions = Vec::new();
        let key = (id, fence);
        let Some(local) = self.known.get_mut(&key) else {
            return actions;
        };
        let next = match (&local.stage, &seen) {
            (Stage::Exited(_), _) => return actions,
            (Stage::Preparing, Observation::Ready { store_port, free_port }) => {
                Stage::Ready { store_port: *store_port, free_port: *free_port }
            }
            (_, Observation::Ready { .. }) => return actions,
            (_, Observation::Running) => Stage::Running,
            (_, Observation::Exited(exit)) => Stage::Exited(exit.clone()),
        };
        local.stage = next;
        let clear = local.clear && matches!(local.stage, Stage::Exited(_));
        actions.push(Action::Report(id, fence, seen));
        if clear {
            actions.push(Action::Remove(id, fence));
            self.gone(key, &mut actions);
        }
        actions
    }
}

impl Local {
    fn new(spec: Box<LaunchSpec>, stage: Stage) -> Self {
        Self {
            spec,
            stage,
            clear: false,
            serving: None,
            progress: None,
            metrics: Vec::new(),
            outputs: None,
            training: None,
        }
    }

    fn remember(&mut self, update: Update) {
        match update {
            Update::Serving(serving) => self.serving = Some(serving),
            Update::Progress(progress) => self.progress = Some(progress),
            Update::Metrics(metrics) => self.metrics = metrics,
            Update::Outputs(outputs) => self.outputs = Some(outputs),
            Update::Training(report) => self.training = Some(report),
        }
    }

    fn updates(&self) -> impl Iterator<Item = Update> {
        let progress = self.progress.clone().map(Update::Progress);
        let metrics = Some(&self.metrics).filter(|metrics| !metrics.is_empty());
        let metrics = metrics.cloned().map(Update::Metrics);
        let training = self.training.clone().map(Update::Training);
        let outputs = self.outputs.clone().map(Update::Outputs);
        [self.serving.map(Update::Serving), progress, metrics, outputs, training]
            .into_iter()
            .flatten()
    }

    fn seen(&self) -> Option<Observation> {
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

fn lost(id: ReplicaId, fence: Fence, after_stop: bool) -> Action {
    let exit = Exit { status: ExitStatus::Lost, after_stop, message: None };
    Action::Report(id, fence, Observation::Exited(exit))
}

#[cfg(test)]
mod tests;
