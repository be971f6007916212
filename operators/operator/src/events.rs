//! Emits the events of jobs, apart from the reconciliations, which do not wait for them.

use std::cell::RefCell;
use std::collections::{HashSet, VecDeque};

use muster_model::{ObjectMeta, Severity};
use muster_operator_core::{Job, api_path};
use serde_json::{Value, json};
use tokio::sync::Notify;

use crate::api::{Api, ApiError};
use crate::controller::now;

/// Further events are dropped while this many wait for the API server.
const MAX_PENDING: usize = 1000;

const MAX_MESSAGE_CHARS: usize = 1024;

/// How many warnings of a job are remembered.
const MAX_WARNINGS: usize = 64;

#[derive(Default)]
pub(crate) struct Events {
    pending: RefCell<VecDeque<Value>>,
    added: Notify,
}

impl Events {
    /// Emits an event of the core API, whose `firstTimestamp` the Kubeflow SDK needs.
    pub(crate) fn emit(&self, job: &Job, severity: Severity, reason: &str, message: &str) {
        let info = job.resource.info();
        // The further lines of a failure are from the job's log, which is for its namespace only.
        let headline = message.lines().next().unwrap_or_default();
        tracing::info!(namespace = job.namespace, job = job.name, reason, "{headline}");
        let time = muster_kinds::rfc3339(now());
        let event = json!({
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {"generateName": format!("{}-", job.name), "namespace": job.namespace},
            "involvedObject": {
                "apiVersion": info.api_version(),
                "kind": info.kind,
                "namespace": job.namespace,
                "name": job.name,
                "uid": job.uid,
            },
            "type": severity.as_str(),
            "reason": reason,
            "message": message.chars().take(MAX_MESSAGE_CHARS).collect::<String>(),
            "source": {"component": "muster-operator"},
            "firstTimestamp": time,
            "lastTimestamp": time,
            "count": 1,
        });

        let mut pending = self.pending.borrow_mut();
        if pending.len() < MAX_PENDING {
            pending.push_back(event);
            self.added.notify_one();
        }
    }

    /// Emits a warning unless it is among the job's `emitted` ones.
    pub(crate) fn warn_once(
        &self,
        job: &Job,
        emitted: &mut HashSet<String>,
        reason: &str,
        message: String,
    ) {
        if !emitted.contains(&message) {
            self.emit(job, Severity::Warning, reason, &message);
            if emitted.len() == MAX_WARNINGS {
                emitted.clear();
            }
            emitted.insert(message);
        }
    }

    /// Sends the events, until it is dropped.
    pub(crate) async fn send(&self, api: &Api) {
        let mut has_complained = false;
        loop {
            let next = self.pending.borrow_mut().pop_front();
            let Some(event) = next else {
                self.added.notified().await;
                continue;
            };
            let collection = api_path("v1", event.namespace(), "events");
            if let Err(error) = api.create(&collection, &event).await
                && error.is(ApiError::FORBIDDEN)
                && !std::mem::replace(&mut has_complained, true)
            {
                tracing::warn!("An event is only in this log: {error}");
            }
        }
    }
}
