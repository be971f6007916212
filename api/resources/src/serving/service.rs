//! InferenceService (`serving.kserve.io/v1beta1`): a model behind a URL.

use muster_apimachinery::{Column, ResourceInfo};
use muster_model::annotations::Scope;
use muster_model::{NameError, ObjectMeta, StatusCondition, StatusConditions, is_dns1035_label};
use serde_json::Value;

use super::annotations::{DEPLOYMENT_MODE, LAST_APPLIED};
use super::spec::{FRAMEWORKS, Service, to_model_form};
use super::{INFO, READY, ROLLOUTS_FIELD, SERVER_CONTAINER, URL, schema, validation};
use crate::admission::{AdmitContext, AdmitJob};
use crate::object::ObjectView;
use crate::parse::cursor::{JsonCursor, items};
use crate::parse::findings::Findings;
use crate::resource::{Definition, InvalidName, Properties};

pub(crate) struct InferenceService;

impl Definition for InferenceService {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                version: "v1beta1",
                kind: "InferenceService",
                plural: "inferenceservices",
                singular: "inferenceservice",
                short_names: &["isvc"],
                categories: &["all"],
                ..INFO
            },
            columns: const {
                &[
                    Column::NAME,
                    URL,
                    READY,
                    Column::text("Prev", |service, _| text(&previous(service)["percent"])),
                    Column::text("Latest", |service, _| text(&latest(service)["percent"])),
                    Column::text("PrevRolledoutRevision", |service, _| {
                        text(&previous(service)["revisionName"])
                    }),
                    Column::text("LatestReadyRevision", |service, _| {
                        text(&latest(service)["revisionName"])
                    }),
                    Column::AGE,
                    Column::text("Replicas", |service, _| replicas(service)).wide(),
                    Column::at("Model", "/status/modelStatus/states/targetModelState").wide(),
                    Column::text("Reason", |service, _| {
                        let ready = StatusConditions::of(service).find("Ready");
                        ready.map_or("", StatusCondition::reason).into()
                    })
                    .wide(),
                ]
            },
            spec: Some(&schema::SERVICE),
            starts_jobs: true,
            annotation_scopes: &[Scope::InferenceService, Scope::Job, Scope::PodTemplate],
            ..Properties::DEFAULT
        }
    }

    fn check_name(&self, name: &str) -> Result<(), InvalidName> {
        check_route_name(name)
    }

    fn check_in(
        &self,
        service: &JsonCursor<'_>,
        context: &AdmitContext,
        _: AdmitJob,
        findings: &mut Findings,
    ) {
        validation::check(service, &context.serving_runtimes, findings);
    }

    /// Canaries are not validated while the rest has errors, so none may be added or changed.
    fn tolerates_stored_errors(&self, stored: &Value, new: &Value) -> bool {
        let canaries = &new["spec"]["canary"];
        items(canaries).is_empty() || *canaries == stored["spec"]["canary"]
    }

    /// A client that applies the same `sklearn` again, or replaces it, does not know that it is
    /// stored as `model`, and so does not remove that field.
    fn prepare_change(&self, stored: &Value, new: &Value) -> Option<Value> {
        let predictor = &new["spec"]["predictor"];
        // A container with another name may be a sidecar, unless kubectl has applied it without a
        // model.
        let [old_text, new_text] = [stored, new].map(|it| it.annotation(LAST_APPLIED));
        let changed_text = if new_text == old_text { None } else { new_text };
        let applied = changed_text.map(serde_json::from_str::<Value>);
        let is_custom = applied.and_then(Result::ok).is_some_and(|applied| {
            let predictor = &applied["spec"]["predictor"];
            predictor["model"].is_null() && !items(&predictor["containers"]).is_empty()
        });
        let has_other_form = is_custom
            || FRAMEWORKS.iter().any(|form| !predictor[*form].is_null())
            || items(&predictor["containers"]).iter().any(|c| c["name"] == SERVER_CONTAINER);
        if !has_other_form || predictor["model"] != stored["spec"]["predictor"]["model"] {
            return None;
        }
        let mut new = new.clone();
        new.pointer_mut("/spec/predictor")?.as_object_mut()?.shift_remove("model");
        Some(new)
    }

    fn check_change(&self, old: &JsonCursor<'_>, new: &JsonCursor<'_>, findings: &mut Findings) {
        let [old, new] = [old, new].map(|root| Service::at(root.clone()));
        if old.mode() != new.mode() {
            let advice = format!("the service was created in the mode {}", old.mode().as_str());
            findings.forbidden(new.metadata("annotations").field(DEPLOYMENT_MODE).path(), advice);
        }
    }

    fn normalize(&self, service: &mut Value) {
        if let Some(predictor) = service.pointer_mut("/spec/predictor") {
            to_model_form(predictor);
        }
    }

    fn show(&self, service: &mut Value, _: &ObjectView<'_>) {
        if let Some(status) = service.get_mut("status").and_then(Value::as_object_mut) {
            status.shift_remove(ROLLOUTS_FIELD);
        }
    }
}

/// The name of a service or a graph is part of host names.
pub(super) fn check_route_name(name: &str) -> Result<(), InvalidName> {
    if is_dns1035_label(name) {
        Ok(())
    } else {
        Err(InvalidName::Dns(NameError::Label(name.to_owned())))
    }
}

fn text(value: &Value) -> Value {
    match value {
        Value::Null => "".into(),
        Value::String(_) => value.clone(),
        other => other.to_string().into(),
    }
}

fn traffic(service: &Value) -> &[Value] {
    items(&service["status"]["components"]["predictor"]["traffic"])
}

fn previous(service: &Value) -> &Value {
    traffic(service).iter().find(|target| target["tag"] == "prev").unwrap_or(&Value::Null)
}

fn latest(service: &Value) -> &Value {
    traffic(service).iter().find(|target| target["latestRevision"] == true).unwrap_or(&Value::Null)
}

/// The ready and the desired replicas of all revisions of the predictor.
fn replicas(service: &Value) -> Value {
    let revisions = items(&service["status"]["components"]["predictor"]["revisions"]);
    let sum = |field: &str| revisions.iter().filter_map(|item| item[field].as_u64()).sum::<u64>();
    format!("{}/{}", sum("readyReplicas"), sum("replicas")).into()
}
