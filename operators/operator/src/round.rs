//! One reconciliation of one job: gathers what the core needs, asks it, and has its actions
//! executed.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use muster_model::{Generation, MetaField, ObjectMeta, Uid};
use muster_operator_core::{
    Action, Dependents, InvalidJob, JOB_NAME_LABEL, Job, OPERATOR_LABEL, Observation, Outcome,
    Plan, Pod, Predecessor, Refusal, api_path, reconcile,
};
use muster_service::Backoff;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::api::ApiError;
use crate::cache::Checkout;
use crate::controller::{Controller, now};
use crate::execute::{Execution, PodRequest, WrittenStatus};

/// The longest sleep of a job that has a timer, which bounds the effect of a change of the clock.
const MAX_SLEEP: Duration = Duration::from_secs(3600);

/// What is kept from one reconciliation of a job to the next. It only saves requests, and may be
/// lost.
pub(crate) struct Memo {
    plan: Option<Arc<Result<Plan, InvalidJob>>>,
    backoff: Backoff,
    pub(crate) refusal: Option<Refusal>,
    /// The dependents that were last made sure of, and for which step and generation.
    pub(crate) prepared: Option<(Dependents, Option<usize>, Generation)>,
    /// The successful requests whose effect the cache does not show yet.
    pub(crate) sent: HashMap<PodRequest, Instant>,
    pub(crate) status: Option<WrittenStatus>,
    /// The warnings that were emitted.
    pub(crate) warnings: HashSet<String>,
}

impl Default for Memo {
    fn default() -> Self {
        Self {
            plan: None,
            backoff: Backoff::new(Duration::from_millis(100), Duration::from_secs(5)),
            refusal: None,
            prepared: None,
            sent: HashMap::new(),
            status: None,
            warnings: HashSet::new(),
        }
    }
}

/// Reconciles a job, and returns when to do it again if nothing changes.
pub(crate) async fn run(controller: &Controller<'_>, uid: &Uid) -> Option<Instant> {
    let checkout = controller.cache.borrow_mut().check_out(uid);
    let Some(Checkout { job, departed, mut memo }) = checkout else {
        controller.set_claim(uid, None);
        return None;
    };

    let start = Instant::now();
    let result = decide_and_act(controller, &job, &departed, &mut memo).await;
    controller.metrics.count_reconciliation(start.elapsed(), result.is_ok());
    let wake = match &result {
        Ok(wake) => {
            memo.backoff.reset();
            *wake
        }
        Err(error) => {
            if error.is(ApiError::FORBIDDEN) && memo.refusal.is_none() {
                controller.events.warn_once(
                    &job,
                    &mut memo.warnings,
                    "Forbidden",
                    error.to_string(),
                );
            } else if !error.is_outdated() && memo.refusal.is_none() && memo.backoff.failures() == 0
            {
                tracing::warn!(
                    "{} {}/{} is tried again: {error}",
                    job.resource.info().kind,
                    job.namespace,
                    job.name
                );
            }

            Some(Instant::now() + memo.backoff.next_delay())
        }
    };

    if job.needs_plan() || result.is_err() {
        let unrecorded = if result.is_err() { departed } else { Vec::new() };
        controller.cache.borrow_mut().check_in(uid, memo, unrecorded);
    }

    wake
}

async fn decide_and_act(
    controller: &Controller<'_>,
    job: &Job,
    departed: &[Arc<Pod>],
    memo: &mut Memo,
) -> Result<Option<Instant>, ApiError> {
    let mut plan = None;
    let mut predecessor = None;
    if job.needs_plan() {
        let inputs = async {
            Ok((
                current_plan(controller, job, memo).await?,
                find_predecessor(controller, job).await?,
            ))
        };
        let inputs: Result<_, ApiError> = inputs.await;
        // A job that cannot be looked at must not hold up the others.
        let (current, found) = inputs.inspect_err(|_| controller.set_claim(&job.uid, None))?;
        (plan, predecessor) = (Some(current), found);
    }

    let decide = |pods: &[Arc<Pod>], pods_are_current: bool| -> Outcome {
        let cache = controller.cache.borrow();
        reconcile(&Observation {
            job,
            plan: plan.as_deref(),
            pods,
            pods_are_current,
            departed,
            nodes: &cache.nodes,
            turns: &cache.turns,
            refusal: memo.refusal.as_ref(),
            predecessor: predecessor.as_ref(),
            now: now(),
            random: uuid::Uuid::new_v4().as_u128(),
        })
    };

    let mut pods = controller.cache.borrow().pods_of(&job.uid);
    let mut outcome = decide(&pods, false);
    if outcome.actions == [Action::ListPods] {
        pods = list_pods(controller, job).await?;
        outcome = decide(&pods, true);
    }

    // No other job is decided between the decision and this claim, so two cannot both take the
    // turn, or give way to each other.
    controller.set_claim(&job.uid, outcome.claim);
    let wake = outcome
        .wake
        .map(|at| Instant::now() + Duration::from_millis(at.since(now()).0 + 1).min(MAX_SLEEP));
    let plan = plan.as_deref().and_then(|plan| plan.as_ref().ok());
    let execution =
        Execution { controller, job: job.clone(), plan, step: None, pods: &pods, memo, wake };
    execution.run(outcome.actions).await
}

async fn current_plan(
    controller: &Controller<'_>,
    job: &Job,
    memo: &mut Memo,
) -> Result<Arc<Result<Plan, InvalidJob>>, ApiError> {
    if let Some(plan) =
        memo.plan.as_ref().filter(|plan| matches!(&***plan, Ok(plan) if plan.is_for(job)))
    {
        return Ok(Arc::clone(plan));
    }
    let plan = Arc::new(Plan::new(job, runtime(controller, job).await?, &controller.settings));
    memo.plan = Some(Arc::clone(&plan));
    Ok(plan)
}

/// Returns a TrainJob's runtime as it was when the job was first seen, so that later changes do not
/// affect the job.
async fn runtime(controller: &Controller<'_>, job: &Job) -> Result<Option<Value>, ApiError> {
    let Some(path) = job.runtime_path() else { return Ok(None) };
    let api = controller.api;
    let name = format!("muster-runtime-{}", job.uid);
    if let Some(snapshot) = api.get(&job.path_of("v1", "configmaps", &name)).await? {
        return Ok(snapshot["data"]["runtime.json"]
            .as_str()
            .and_then(|text| serde_json::from_str(text).ok()));
    }
    let Some(found) = api.get(&path).await? else { return Ok(None) };
    let runtime = json!({
        "kind": found["kind"],
        "metadata": {
            "name": found.meta(MetaField::Name),
            "namespace": found.meta(MetaField::Namespace),
            "labels": found.meta(MetaField::Labels),
        },
        "spec": found["spec"],
    });
    let snapshot = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": name, "ownerReferences": job.owner_references()},
        "immutable": true,
        "data": {"runtime.json": runtime.to_string()},
    });
    api.create(&api_path("v1", Some(&job.namespace), "configmaps"), &snapshot).await?;
    Ok(Some(runtime))
}

async fn find_predecessor(
    controller: &Controller<'_>,
    job: &Job,
) -> Result<Option<Predecessor>, ApiError> {
    let Some(path) = job.predecessor_path() else { return Ok(None) };
    let object = controller.api.get(&path).await?;
    Ok(object
        .filter(|object| object.controller_uid() == Some(&job.uid.0))
        .as_ref()
        .map(Predecessor::read))
}

async fn list_pods(controller: &Controller<'_>, job: &Job) -> Result<Vec<Arc<Pod>>, ApiError> {
    let collection = api_path("v1", Some(&job.namespace), "pods");
    let labels = format!("{OPERATOR_LABEL},{JOB_NAME_LABEL}={}", job.name);
    let mut pods = Vec::new();
    let mut keep = |object: Value| {
        pods.extend(Pod::read(&object).filter(|pod| pod.owner == job.uid).map(Arc::new))
    };
    controller.api.list(&collection, &labels, &mut keep).await?;
    Ok(pods)
}
