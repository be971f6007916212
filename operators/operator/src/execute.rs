//! Executes the actions of one reconciliation.

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use muster_model::annotations::OPERATOR_STATE;
use muster_model::{ConditionType, Generation, JobKind, ObjectMeta, Rank, Severity, Uid};
use muster_operator_core::{
    Action, Dependents, GATE, Grace, Job, Ledger, NodeFault, OPERATOR_LABEL, Plan, Pod, Refusal,
    RefusalKind, STOP_DEADLINE_SECONDS, api_path,
};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::api::{Answer, ApiError, Patch};
use crate::controller::Controller;
use crate::dependents::{self, CreateError};
use crate::round::Memo;

/// How long the cache may take to show the effect of a request, before the request is repeated.
const CACHE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long pods are created or released before the job is looked at again, in case it has failed
/// or was suspended.
const MAX_BATCH_TIME: Duration = Duration::from_secs(2);

/// The shortest time between two writes of a status that differ only in their counts.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Identifies a request for a pod.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum PodRequest {
    Create(Option<usize>, Generation, Rank),
    Release(Uid),
    Stop(Uid),
    Delete(Uid),
    Force(Uid),
}

/// The last write of a job's status.
pub(crate) struct WrittenStatus {
    at: Instant,
    sent: Value,
    /// Differs from `sent` if the CRD prunes a field.
    stored: Value,
}

pub(crate) struct Execution<'a> {
    pub(crate) controller: &'a Controller<'a>,
    /// Follows the job's own writes.
    pub(crate) job: Job,
    pub(crate) plan: Option<&'a Plan>,
    /// The gang that the current action concerns, if the job has steps.
    pub(crate) step: Option<usize>,
    pub(crate) pods: &'a [Arc<Pod>],
    pub(crate) memo: &'a mut Memo,
    pub(crate) wake: Option<Instant>,
}

impl Execution<'_> {
    /// Returns when to reconcile again, or the first error.
    pub(crate) async fn run(mut self, actions: Vec<Action>) -> Result<Option<Instant>, ApiError> {
        // A request that the core no longer asks for has shown its effect.
        let earlier = std::mem::take(&mut self.memo.sent);
        let mut first_error = None;
        let mut are_dependents_missing = false;
        for batch in actions.chunk_by(|one, other| is_for_pod(one) && is_for_pod(other)) {
            let result = match &batch[0] {
                Action::Record(_) if first_error.is_some() => break,
                Action::Record(ledger) => {
                    self.record(ledger).await?;
                    Ok(())
                }
                Action::EnterStep(step) => {
                    self.step = Some(*step);
                    are_dependents_missing = false;
                    Ok(())
                }
                Action::CreateDependents(selection) => self
                    .create_dependents(*selection)
                    .await
                    .inspect_err(|_| are_dependents_missing = true),
                Action::CreatePod(_) if are_dependents_missing => Ok(()),
                Action::CreatePod(_)
                | Action::ReleasePod(_)
                | Action::StopPod(_)
                | Action::DeletePod { .. } => self.change_pods(batch, &earlier).await,
                Action::DeleteObject { path } => self.delete_object(path).await,
                Action::DeleteJob => self.delete_job().await,
                Action::WriteStatus { status, is_urgent } => {
                    self.write_status(status, *is_urgent).await
                }
                Action::Announce { condition, holds, message } => {
                    self.controller.metrics.count_transition(&self.job, *condition);
                    let reason = condition
                        .reason(&JobKind(self.job.resource.info().kind.to_owned()), *holds);
                    let severity = match condition {
                        ConditionType::Failed | ConditionType::Restarting => Severity::Warning,
                        _ => Severity::Normal,
                    };
                    self.controller.events.emit(&self.job, severity, &reason, message);
                    Ok(())
                }
                Action::Warn { reason, message } => {
                    self.controller.events.warn_once(
                        &self.job,
                        &mut self.memo.warnings,
                        reason,
                        message.clone(),
                    );
                    Ok(())
                }
                Action::ListPods => Ok(()),
            };

            first_error = first_error.or(result.err());
        }

        first_error.map_or(Ok(self.wake), Err)
    }

    fn wake_at(&mut self, at: Instant) {
        self.wake = Some(self.wake.map_or(at, |earlier| earlier.min(at)));
    }

    /// The plan and the ledger of the gang that the current action concerns.
    fn gang(&self) -> Option<(&Plan, &Ledger)> {
        self.plan?.of_step(self.step, self.job.ledger.as_ref()?)
    }

    fn generation(&self) -> Generation {
        self.gang().map(|(_, ledger)| ledger.generation).unwrap_or_default()
    }

    /// Whether the last attempt to create the pods of the current gang was refused.
    fn is_refused(&self) -> bool {
        self.memo.refusal.as_ref().is_some_and(|refusal| refusal.step == self.step)
    }

    fn update_job(&mut self, answer: &Answer) -> Result<(), ApiError> {
        let object = answer.json()?;
        self.job = Job::read(self.job.resource, &object);
        self.controller.cache.borrow_mut().update_job(self.job.resource, object);
        Ok(())
    }

    async fn record(&mut self, ledger: &Ledger) -> Result<(), ApiError> {
        let patch = json!({"metadata": {
            "resourceVersion": self.job.resource_version,
            "annotations": {OPERATOR_STATE: ledger.to_annotation()},
        }});
        let answer = self.controller.api.patch(&self.job.path(), Patch::Merge, &patch).await?;
        self.update_job(&answer)
    }

    async fn write_status(&mut self, status: &Value, is_urgent: bool) -> Result<(), ApiError> {
        if let Some(written) = &self.memo.status {
            if written.sent == *status && written.stored == *self.job.stored_status() {
                return Ok(());
            }
            let due = written.at + STATUS_INTERVAL;
            if !is_urgent && due > Instant::now() {
                self.wake_at(due);
                return Ok(());
            }
        }

        // Server-side apply would keep what another operator wrote, and would turn a role that has
        // no counts any more into null, which the API server refuses. The version is a
        // precondition.
        let version = &self.job.resource_version;
        let patch = json!([
            {"op": "replace", "path": "/metadata/resourceVersion", "value": version},
            {"op": "add", "path": "/status", "value": status},
        ]);
        let path = format!("{}/status", self.job.path());
        let answer = self.controller.api.patch(&path, Patch::Json, &patch).await?;
        self.update_job(&answer)?;

        let stored = self.job.stored_status().clone();
        self.memo.status = Some(WrittenStatus { at: Instant::now(), sent: status.clone(), stored });
        Ok(())
    }

    async fn delete_job(&self) -> Result<(), ApiError> {
        let options = json!({"propagationPolicy": "Background"});
        self.controller.api.delete(&self.job.path(), &self.job.uid.0, options).await?;
        self.controller.metrics.count_deletion(&self.job);
        Ok(())
    }

    async fn delete_object(&self, path: &str) -> Result<(), ApiError> {
        let api = self.controller.api;
        let own =
            api.get(path).await?.filter(|object| object.controller_uid() == Some(&self.job.uid.0));
        let Some(own) = own else { return Ok(()) };
        api.delete(path, own.uid(), json!({"propagationPolicy": "Foreground"})).await
    }

    /// Remembers a refusal for the core, which reports it.
    fn note(&mut self, error: CreateError) -> ApiError {
        let (kind, message) = match error {
            CreateError::Temporary(error) => return error,
            CreateError::Invalid(message) => (RefusalKind::Invalid, message),
            CreateError::Blocked(message) => (RefusalKind::Blocked, message),
            CreateError::Unavailable(message) => (RefusalKind::Unavailable, message),
        };
        self.memo.refusal = Some(Refusal {
            step: self.step,
            generation: self.generation(),
            kind,
            message: message.clone(),
        });
        ApiError::Status { code: ApiError::CONFLICT, message }
    }

    async fn create_dependents(&mut self, selection: Dependents) -> Result<(), ApiError> {
        let wanted = Some((selection, self.step, self.generation()));
        let Some((plan, _)) = self.gang() else {
            return Ok(());
        };
        if self.memo.prepared == wanted {
            return Ok(());
        }
        let result =
            dependents::create(self.controller, &self.job, &plan.dependents(selection)).await;
        result.map_err(|error| self.note(error))?;
        self.memo.prepared = wanted;
        Ok(())
    }

    fn request_of(&self, action: &Action) -> Option<PodRequest> {
        match action {
            Action::CreatePod(rank) => {
                Some(PodRequest::Create(self.step, self.generation(), *rank))
            }
            Action::ReleasePod(pod) => Some(PodRequest::Release(pod.uid.clone())),
            Action::StopPod(pod) => Some(PodRequest::Stop(pod.uid.clone())),
            Action::DeletePod { pod, grace: Grace::Force } => {
                Some(PodRequest::Force(pod.uid.clone()))
            }
            Action::DeletePod { pod, .. } => Some(PodRequest::Delete(pod.uid.clone())),
            _ => None,
        }
    }

    async fn change_pods(
        &mut self,
        batch: &[Action],
        earlier: &HashMap<PodRequest, Instant>,
    ) -> Result<(), ApiError> {
        let start = Instant::now();
        let mut due = Vec::new();
        for action in batch {
            let Some(request) = self.request_of(action) else { continue };
            match earlier.get(&request).filter(|at| start < **at + CACHE_TIMEOUT) {
                Some(&at) => {
                    self.memo.sent.insert(request, at);
                    self.wake_at(at + CACHE_TIMEOUT);
                }
                None => due.push((request, action)),
            }
        }

        let count = due.len();
        let has_failed = Cell::new(false);
        let is_deletion = |action: &Action| matches!(action, Action::DeletePod { .. });

        // While creations are refused, one request finds out whether they still are.
        let is_refused = self.is_refused() && matches!(batch[0], Action::CreatePod(_));
        let limit = usize::from(self.controller.options.max_requests);
        let this = &*self;
        let has_failed = &has_failed;
        let requests = due
            .into_iter()
            .filter(|(_, action)| {
                is_deletion(action) || (!has_failed.get() && start.elapsed() < MAX_BATCH_TIME)
            })
            .take(if is_refused { 1 } else { count })
            .map(|(request, action)| async move {
                let _permit = this.controller.requests.acquire().await;
                let result = this.change_pod(action).await;
                has_failed.set(has_failed.get() || result.is_err());
                (request, result)
            });

        let results: Vec<_> = stream::iter(requests).buffer_unordered(limit).collect().await;
        if results.len() < count {
            self.wake_at(start);
        }

        let mut first_error = None;
        let mut has_progressed = false;
        for (request, result) in results {
            match result {
                Ok(()) => {
                    has_progressed |=
                        matches!(request, PodRequest::Create(..) | PodRequest::Release(_));
                    self.controller.metrics.count_pod_request(&request);
                    self.memo.sent.insert(request, Instant::now());
                    self.wake_at(start + CACHE_TIMEOUT);
                }
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }

        match first_error {
            Some(error) => return Err(self.note(error)),
            None if has_progressed && self.is_refused() => self.memo.refusal = None,
            None => {}
        }

        Ok(())
    }

    async fn change_pod(&self, action: &Action) -> Result<(), CreateError> {
        let api = self.controller.api;
        let path = |pod: &Pod| self.job.path_of("v1", "pods", &pod.name);
        let result = match action {
            Action::CreatePod(rank) => return self.create_pod(*rank).await,
            Action::ReleasePod(pod) => {
                let gates = json!([{"name": GATE, "$patch": "delete"}]);
                let patch =
                    json!({"metadata": {"uid": pod.uid}, "spec": {"schedulingGates": gates}});
                match api.patch(&path(pod), Patch::Strategic, &patch).await {
                    Err(error) if error.is_server_error() => {
                        let message = format!("Pod {} cannot be released: {error}", pod.name);
                        return Err(CreateError::Unavailable(message));
                    }
                    Err(error) if !error.is(ApiError::NOT_FOUND) => Err(error),
                    _ => Ok(()),
                }
            }
            Action::StopPod(pod) => {
                let spec = json!({"activeDeadlineSeconds": STOP_DEADLINE_SECONDS});
                let patch = json!({"metadata": {"uid": pod.uid}, "spec": spec});
                match api.patch(&path(pod), Patch::Strategic, &patch).await {
                    Err(error) if !error.is(ApiError::NOT_FOUND) => Err(error),
                    _ => Ok(()),
                }
            }
            Action::DeletePod { pod, grace } => {
                let options = match grace {
                    Grace::Whole => json!({}),
                    Grace::Seconds(seconds) => json!({"gracePeriodSeconds": seconds}),
                    Grace::Force
                        if self.is_node_off(pod).await.map_err(CreateError::Temporary)? =>
                    {
                        json!({"gracePeriodSeconds": 0})
                    }
                    Grace::Force => return Ok(()),
                };
                api.delete(&path(pod), &pod.uid.0, options).await
            }
            _ => Ok(()),
        };

        result.map_err(CreateError::Temporary)
    }

    /// Asks the API server, since the node may have returned after the cache last heard of it.
    async fn is_node_off(&self, pod: &Pod) -> Result<bool, ApiError> {
        let Some(name) = &pod.node else { return Ok(false) };
        let node = self.controller.api.get(&format!("/api/v1/nodes/{name}")).await?;
        Ok(node.is_none_or(|node| NodeFault::read(&node).is_some_and(NodeFault::is_off)))
    }

    async fn create_pod(&self, rank: Rank) -> Result<(), CreateError> {
        let Some((plan, ledger)) = self.gang() else { return Ok(()) };
        let api = self.controller.api;
        let name = plan.pod_name(rank);
        let collection = api_path("v1", Some(&self.job.namespace), "pods");
        let pod = plan.pod(rank, ledger, self.pods);
        // Whether the cluster has restart policies for containers shows in its answer.
        let result = match plan.with_container_policies(rank, &pod) {
            Some(preferred) => match api.create(&collection, &preferred).await {
                Err(error) if error.is(ApiError::INVALID) => api.create(&collection, &pod).await,
                result => result,
            },
            None => api.create(&collection, &pod).await,
        };

        let error = match result {
            Ok(_) => return Ok(()),
            Err(error) if error.is(ApiError::CONFLICT) => error,
            Err(error) => return Err(CreateError::of(error, "Pod", &name)),
        };
        match api.get(&format!("{collection}/{name}")).await.map_err(CreateError::Temporary)? {
            None => Err(CreateError::Temporary(error)),
            Some(pod)
                if pod.controller_uid() == Some(&self.job.uid.0)
                    && pod.label(OPERATOR_LABEL).is_some() =>
            {
                Ok(())
            }
            Some(_) => Err(CreateError::taken("Pod", &name)),
        }
    }
}

fn is_for_pod(action: &Action) -> bool {
    matches!(
        action,
        Action::CreatePod(_)
            | Action::ReleasePod(_)
            | Action::StopPod(_)
            | Action::DeletePod { .. }
    )
}
