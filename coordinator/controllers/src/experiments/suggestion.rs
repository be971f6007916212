//! The Suggestion object of an experiment, which exists only for clients that read it.

use muster_kinds::experiments::{ConditionType, ResumePolicy, SuggestionStatus};
use muster_kinds::{ResourceStatus, UnreadableStatus, rfc3339};
use muster_model::{ObjectKey, Uid};
use muster_state::{Owned, PutObject, PutOwned};
use serde_json::{Value, json};

use super::{Experiment, ExperimentStatus};
use crate::trials::API_VERSION;

/// The Suggestion is rewritten only after its count has grown by this fraction (1/n), because its
/// rendered size grows with the trials.
const GROWTH_DIVISOR: u64 = 10;

impl Experiment<'_> {
    /// Returns the Suggestion if it needs to be written.
    pub(super) fn suggestion(
        &self,
        experiment: &ExperimentStatus,
    ) -> Result<Option<PutOwned>, UnreadableStatus> {
        let view = self.view;
        let key = ObjectKey { resource: "suggestions.kubeflow.org".into(), ..view.key.clone() };
        let tables = view.state.tables();
        let old = tables.objects.get(&key);
        let owners = view.state.owners_of(&Owned::Object(key.clone()));

        // A Suggestion of the same name may belong to something else.
        if old.is_some_and(|old| old.deleting.is_some() || !owners.contains(&view.object.uid)) {
            return Ok(None);
        }

        let before = SuggestionStatus::read(&key, old.and_then(|old| old.status.as_deref()))?;
        let mut status = before.clone();
        let now = view.now;
        let count = experiment.trials_started();
        status.start_time.get_or_insert_with(|| rfc3339(now));
        status.conditions.set(
            ConditionType::Created,
            true,
            ("SuggestionCreated", "Suggestion is created"),
            now,
        );

        let is_over =
            experiment.has_succeeded() && self.spec.resume_policy != ResumePolicy::LongRunning;
        if is_over {
            let reason_and_message = ("Suggestion is succeeded", "Suggestion is succeeded");
            status.conditions.set(ConditionType::DeploymentReady, false, reason_and_message, now);
            status.conditions.set(ConditionType::Running, false, reason_and_message, now);
            let reason_and_message = ("Experiment is succeeded", "Suggestion is succeeded");
            status.conditions.set(ConditionType::Succeeded, true, reason_and_message, now);
            status.completion_time.get_or_insert_with(|| rfc3339(now));
        } else {
            status.conditions.remove(ConditionType::Succeeded);
            status.completion_time = None;
            let reason_and_message = ("DeploymentReady", "Deployment is ready");
            status.conditions.set(ConditionType::DeploymentReady, true, reason_and_message, now);
            status.conditions.set(
                ConditionType::Running,
                true,
                ("SuggestionRunning", "Suggestion is running"),
                now,
            );
        }

        let has_grown =
            count >= status.suggestion_count + 1 + status.suggestion_count / GROWTH_DIVISOR;
        if has_grown || experiment.is_completed() {
            status.suggestion_count = count;
        }
        if before == status {
            return Ok(None);
        }

        let spec = &self.object["spec"];
        let mut manifest = json!({
            "apiVersion": API_VERSION,
            "kind": "Suggestion",
            "metadata": {
                "name": key.name,
                "namespace": key.namespace,
                "ownerReferences": view.owner_references(API_VERSION, "Experiment"),
            },
            "spec": {
                "algorithm": spec["algorithm"],
                "requests": status.suggestion_count,
                "resumePolicy": spec["resumePolicy"],
            },
        });
        if let Value::Object(stopping) = &spec["earlyStopping"] {
            manifest["spec"]["earlyStopping"] = Value::Object(stopping.clone());
        }

        let object = PutObject {
            based_on: tables.objects.version(&key),
            ..PutObject::new(
                key,
                Uid(format!("{}-suggestion", view.object.uid)),
                manifest.to_string(),
            )
        };

        Ok(Some(PutOwned { object, status: serde_json::to_string(&status).ok() }))
    }
}
