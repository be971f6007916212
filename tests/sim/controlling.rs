//! The controllers of a leader, as the daemon runs them, and one of the simulator's own: a series
//! of jobs. Experiments are series of trials, and runs of pipelines have steps that wait for each
//! other.

use std::collections::BTreeMap;

use muster_controllers::{
    Concern, Controller, Experiments, Manager, Namespaces, Outcome, Reconciled, Runs, Task, Trials,
    View,
};
use muster_coordinator_core::{Outcome as Decided, Refused};
use muster_model::{JobKey, JobKind, JobName, Millis, Namespace, ObjectKey, Timestamp, Uid};
use muster_state::{CreateJob, PutObject, State, Step};

use crate::coordinator::Input;
use crate::jobs;
use crate::machine::{Query, Reply};
use crate::rng::Rng;
use crate::services::ServiceAction;
use crate::time::SimTime;

/// The resource of the series.
const SERIES: &str = "series.sim";
const EXPERIMENTS: &str = "experiments.kubeflow.org";
/// The number of jobs in a series.
const JOBS_PER_SERIES: usize = 4;
/// The number of a series' jobs that run at a time.
const MAX_PARALLEL_JOBS: usize = 2;

/// An experiment as it is stored, with as many trials as a series has jobs. No trial reports a
/// metric.
const EXPERIMENT: &str = r#"{
    "metadata": {},
    "spec": {
        "objective": {"type": "minimize", "objectiveMetricName": "loss"},
        "algorithm": {"algorithmName": "random"},
        "parallelTrialCount": 2,
        "maxTrialCount": 4,
        "parameters": [
            {"name": "x", "parameterType": "double", "feasibleSpace": {"min": "0", "max": "1"}}
        ],
        "trialTemplate": {
            "primaryContainerName": "main",
            "successCondition": "status.conditions.#(type==\"Complete\")#|#(status==\"True\")#",
            "failureCondition": "status.conditions.#(type==\"Failed\")#|#(status==\"True\")#",
            "trialParameters": [{"name": "x", "reference": "x"}],
            "trialSpec": {
                "apiVersion": "batch/v1",
                "kind": "Job",
                "spec": {"backoffLimit": 1, "template": {"spec": {
                    "restartPolicy": "Never",
                    "containers": [{"name": "main", "image": "x", "command": ["x", "${trialParameters.x}"]}]
                }}}
            }
        }
    }
}"#;

const RUNS: &str = "pipelineruns.muster.dev";
/// The number of steps in a run: a first one, a loop of three, and one that waits for the loop.
const STEPS_PER_RUN: usize = 5;
const RUN: &str = r#"{
    "metadata": {},
    "spec": {"pipelineSpec": {
        "schemaVersion": "2.1.0",
        "pipelineInfo": {"name": "steps"},
        "deploymentSpec": {"executors": {"x": {"container": {"image": "x", "command": ["x"]}}}},
        "components": {
            "step": {"executorLabel": "x"},
            "body": {"dag": {"tasks": {"each": {"componentRef": {"name": "step"}}}}}
        },
        "root": {"dag": {"tasks": {
            "first": {"componentRef": {"name": "step"}},
            "loop": {
                "componentRef": {"name": "body"},
                "dependentTasks": ["first"],
                "parameterIterator": {"itemInput": "item", "items": {"raw": "[1, 2, 3]"}},
                "iteratorPolicy": {"parallelismLimit": 2}
            },
            "last": {"componentRef": {"name": "step"}, "dependentTasks": ["loop"]}
        }}}
    }}
}"#;

/// The controllers' state, which lasts for one term of leadership.
#[derive(Default)]
pub(crate) struct Controllers {
    manager: Option<Manager>,
    /// Whether a read of the state is in flight, and whether another one must follow it.
    is_reading: bool,
    needs_another_read: bool,
    commands: BTreeMap<u64, Concern>,
    next: u64,
}

impl std::fmt::Debug for Controllers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Controllers({} commands)", self.commands.len())
    }
}

fn time(now: SimTime) -> Timestamp {
    Timestamp(now.as_millis())
}

impl Controllers {
    pub(crate) fn begin(&mut self) -> Option<ServiceAction> {
        let next = self.next;
        let controllers: [Box<dyn Controller>; 6] = [
            Box::new(crate::replica_sets::Services),
            Box::new(Namespaces),
            Box::new(Series),
            Box::new(Experiments::default()),
            Box::new(Trials),
            Box::new(Runs::new("/artifacts".into())),
        ];
        let manager = Manager::new(controllers.into());
        *self = Self { manager: Some(manager), next, ..Self::default() };
        self.query()
    }

    pub(crate) fn end(&mut self) {
        *self = Self { next: self.next, ..Self::default() };
    }

    /// Requests a read of the state, which may have changed.
    pub(crate) fn query(&mut self) -> Option<ServiceAction> {
        self.needs_another_read = self.is_reading;
        let begins = self.manager.is_some() && !std::mem::replace(&mut self.is_reading, true);
        begins.then(|| ServiceAction::input(Input::Query(Query::State)))
    }

    /// Requests a read of the state if a controller's timer is due.
    pub(crate) fn tick(&mut self, now: SimTime) -> Option<ServiceAction> {
        let due = self.manager.as_ref().and_then(Manager::wakes_at);
        due.filter(|at| *at <= time(now)).and_then(|_| self.query())
    }

    pub(crate) fn seen(&mut self, state: &State, now: SimTime) -> Vec<ServiceAction> {
        self.is_reading = false;
        let Some(manager) = &mut self.manager else { return Vec::new() };
        manager.observe(state);
        let mut actions = Vec::new();
        for task in manager.work(state, time(now)) {
            let Task::Submit { concern, body } = task else { continue };
            self.next += 1;
            self.commands.insert(self.next, concern);
            actions.push(ServiceAction::input(Input::Command(
                None,
                *body,
                Reply::Controller(self.next),
            )));
        }
        if self.needs_another_read {
            actions.extend(self.query());
        }
        actions
    }

    pub(crate) fn not_seen(&mut self) -> Option<ServiceAction> {
        self.is_reading = false;
        self.query()
    }

    pub(crate) fn answered(
        &mut self,
        command: u64,
        decided: &Decided,
        now: SimTime,
    ) -> Option<ServiceAction> {
        let manager = self.manager.as_mut()?;
        let concern = self.commands.remove(&command)?;
        let outcome = match decided {
            Ok(_) => Ok(()),
            Err(Refused::Rejected(reason)) => Err(Some(reason.clone())),
            Err(_) => Err(None),
        };
        manager.done(concern, outcome, time(now));
        self.query()
    }
}

/// A controller that creates the jobs of a series in order, each exactly once.
struct Series;

impl Controller for Series {
    fn resource(&self) -> &'static str {
        SERIES
    }

    fn reconcile(&self, view: &View<'_>) -> Reconciled {
        let created_count = created_count(view.object.status.as_deref());
        let is_live = |id| view.state.status(id).is_some_and(|status| !status.phase.is_final());
        let owned = view.state.owned(&view.object.uid);
        let live =
            owned.filter(|thing| matches!(thing, muster_state::Owned::Job(id) if is_live(*id)));
        if created_count == JOBS_PER_SERIES || live.count() >= MAX_PARALLEL_JOBS {
            return Ok(Outcome::default());
        }
        let create = vec![job(view.key, &view.object.uid, created_count)];
        let step =
            Step { create, status: Some((created_count + 1).to_string()), ..Step::default() };
        Ok(Outcome { step, ..Outcome::default() })
    }
}

fn created_count(status: Option<&str>) -> usize {
    status.and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn job(series: &ObjectKey, owner: &Uid, number: usize) -> CreateJob {
    let name = format!("{}-{number}", series.name);
    let mut gang = jobs::gang(&mut Rng::new(number as u64, &owner.0));
    // The jobs expire soon, and keep their names because they have an owner.
    gang.run_policy.ttl_after_finished = Some(Millis(500));
    gang.run_policy.suspend = false;
    CreateJob {
        key: JobKey {
            namespace: Namespace::default_namespace(),
            kind: JobKind("PyTorchJob".into()),
            name: JobName::new(name).expect("a label"),
        },
        uid: Uid(format!("{owner}-{number}")),
        // The manifest identifies the step that created the job.
        manifest: format!(
            r#"{{"metadata": {{"ownerReferences": [{{"apiVersion": "v1", "kind": "ConfigMap", "uid": "{owner}"}}]}}, "number": {number}}}"#
        ),
        managed: String::new(),
        gang,
        runtime: None,
        submit_dir: None,
        external: false,
        held: false,
        warnings: Vec::new(),
        owner: None,
    }
}

/// A new series, experiment or run; its name is one of a few.
pub(crate) fn series(rng: &mut Rng) -> ObjectKey {
    let number = rng.between(1, 4);
    let resource = [SERIES, SERIES, EXPERIMENTS, RUNS][usize::try_from(number - 1).unwrap_or(0)];
    let name = format!("series-{number}");
    ObjectKey { resource: resource.into(), namespace: "default".into(), name }
}

pub(crate) fn put(key: ObjectKey, uid: String) -> PutObject {
    let json = match &*key.resource {
        EXPERIMENTS => EXPERIMENT,
        RUNS => RUN,
        _ => "{}",
    };
    let uid = Uid(uid);
    let json = json.into();
    PutObject { key, based_on: None, uid, json, held: false, quota: None, owner: None }
}

/// Describes the first unfinished object: a series with jobs left, an experiment with trials left,
/// a run that has not ended or has too many steps, or a job whose series is gone.
pub(crate) fn unsettled(state: &State) -> Option<String> {
    let experiments = state.tables().objects.iter().filter(|(key, _)| key.resource == EXPERIMENTS);
    for (key, experiment) in experiments {
        let trials = state.owned_index(&experiment.uid).into_iter().flat_map(|all| all.objects());
        let trials = trials.filter(|key| key.resource == "trials.kubeflow.org").count();
        if experiment.phase != "Completed" || trials != JOBS_PER_SERIES {
            let status = &experiment.status;
            return Some(format!("{key} has {trials} of {JOBS_PER_SERIES} trials: {status:?}"));
        }
    }

    for (key, run) in state.tables().objects.iter().filter(|(key, _)| key.resource == RUNS) {
        // A run also owns the results that it has cached.
        let steps = state
            .owned(&run.uid)
            .filter(|owned| matches!(owned, muster_state::Owned::Job(_)))
            .count();
        let has_ended = ["SUCCEEDED", "FAILED", "CANCELED"].contains(&&*run.phase);
        if !has_ended || steps > STEPS_PER_RUN {
            return Some(format!("{key} has {steps} of {STEPS_PER_RUN} steps: {:?}", run.status));
        }
    }

    let all = state.tables().objects.iter().filter(|(key, _)| key.resource == SERIES);
    let mut late =
        all.filter(|(_, series)| created_count(series.status.as_deref()) < JOBS_PER_SERIES);
    if let Some((key, series)) = late.next() {
        return Some(format!("{key} has made {:?} of {JOBS_PER_SERIES} jobs", series.status));
    }

    let mut lost = state.owners().filter(|owner| state.object_by_uid(owner).is_none());
    lost.next().map(|owner| {
        format!(
            "{owner} is gone, and what it owned is there: {:?}",
            state.owned(owner).collect::<Vec<_>>()
        )
    })
}
