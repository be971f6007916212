//! Changes of nodes: `kubectl cordon`, `uncordon`, `label` and `taint`.

use std::collections::BTreeMap;

use muster_apimachinery::{ApiStatus, Cause};
use muster_model::{LABEL_VALUE, TaintChange};
use muster_proto::v1 as wire;
use muster_state::{Body, CordonNode, LabelNode, TaintNode};
use serde_json::Value;

use super::answer::{self, Answer, driver_status};
use super::body;
use super::context::{ResourceRequest, RestContext};
use super::read::found;
use super::refused::cause;
use super::write::is_dry;
use crate::node_changes::{checked_labels, checked_taints};

pub(super) async fn patch(
    context: &RestContext,
    asked: &ResourceRequest,
) -> Result<Answer, ApiStatus> {
    let kind = body::media_type(&asked.headers);
    let accepted = ["application/merge-patch+json", "application/strategic-merge-patch+json"];
    if !accepted.contains(&&*kind) {
        return Err(body::unsupported(&kind, &accepted));
    }
    let patch = body::json(&asked.bytes)?;
    let dry = is_dry(asked)?;
    // It must be there before anything about it is judged.
    let object = found(context, asked).await?;
    let name = asked.target.name.clone();
    let mut bodies = Vec::new();
    let mut wrong = Vec::new();
    let empty = serde_json::Map::new();
    let top = patch.as_object().unwrap_or(&empty);
    for (part, fields) in top {
        for (field, value) in fields.as_object().unwrap_or(&empty) {
            match (part.as_str(), field.as_str()) {
                ("spec", "unschedulable") => {
                    let cordon = value.as_bool().unwrap_or(false);
                    bodies.push(Body::CordonNode(CordonNode { name: name.clone(), cordon }));
                }
                ("metadata", "labels") => {
                    let labels = labels(value, &mut wrong);
                    let labels = LabelNode { name: name.clone(), labels, overwrite: true };
                    bodies.push(Body::LabelNode(labels));
                }
                ("spec", "taints") => {
                    let changes = taints(&object["spec"]["taints"], value, &mut wrong);
                    bodies.push(Body::TaintNode(TaintNode {
                        name: name.clone(),
                        changes,
                        overwrite: true,
                    }));
                }
                ("metadata", "name" | "resourceVersion" | "uid") => {}
                _ => wrong.push(invalid(
                    &format!("{part}.{field}"),
                    "of a node only metadata.labels, spec.taints and spec.unschedulable can be patched".into(),
                )),
            }
        }
    }
    if !wrong.is_empty() {
        return Err(ApiStatus::invalid(asked.target.info(), &name, wrong));
    }
    if dry {
        return Ok(answer::json(200, &object));
    }
    for change in bodies {
        context.driver.submit(None, change).await.map_err(|error| driver_status(&error))?;
    }
    let object = found(context, asked).await?;
    Ok(answer::json(200, &object))
}

fn invalid(field: &str, message: String) -> Cause {
    Cause { reason: "FieldValueInvalid".into(), message, field: field.into() }
}

/// From the taints that a node has to those that it shall have.
fn taints(old: &Value, new: &Value, wrong: &mut Vec<Cause>) -> Vec<TaintChange> {
    let listed = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let text = |taint: &Value, field: &str| taint[field].as_str().unwrap_or_default().to_owned();
    let change = |taint: &Value, remove| wire::TaintChange {
        key: text(taint, "key"),
        value: text(taint, "value"),
        effect: text(taint, "effect"),
        remove,
    };
    let new = listed(new);
    let stays = |taint: &Value| {
        new.iter().any(|one| one["key"] == taint["key"] && one["effect"] == taint["effect"])
    };
    let gone = listed(old).into_iter().filter(|taint| !stays(taint));
    let mut changes: Vec<wire::TaintChange> = gone.map(|taint| change(&taint, true)).collect();
    changes.extend(new.iter().map(|taint| change(taint, false)));
    let mut errors = Vec::new();
    let changes = checked_taints(changes, &mut errors);
    wrong.extend(errors.iter().map(cause));
    changes
}

fn labels(value: &Value, wrong: &mut Vec<Cause>) -> BTreeMap<String, Option<String>> {
    let mut changes = Vec::new();
    for (key, value) in value.as_object().into_iter().flatten() {
        match value {
            Value::Null => changes.push((key.clone(), None)),
            Value::String(text) => changes.push((key.clone(), Some(text.clone()))),
            other => {
                let message = format!("Invalid value: {other}: {LABEL_VALUE}");
                wrong.push(invalid(&format!("metadata.labels[{key}]"), message));
            }
        }
    }
    let mut errors = Vec::new();
    let labels = checked_labels(changes, &mut errors);
    wrong.extend(errors.iter().map(cause));
    labels
}
