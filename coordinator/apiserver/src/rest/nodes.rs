//! Node patches: `kubectl cordon`, `uncordon`, `label` and `taint`.

use std::collections::BTreeMap;

use muster_apimachinery::{ApiStatus, Cause};
use muster_model::{LABEL_VALUE, TaintChange};
use muster_proto::v1 as wire;
use muster_state::{Body, CordonNode, LabelNode, TaintNode};
use serde_json::Value;

use super::body;
use super::context::{ResourceRequest, RestContext};
use super::read::target_object;
use super::response::{self, HttpResponse, driver_status};
use super::write::is_dry_run;
use super::write_status::cause;
use crate::node_changes::{validate_labels, validate_taints};

pub(super) async fn patch(
    context: &RestContext,
    request: &ResourceRequest,
) -> Result<HttpResponse, ApiStatus> {
    let media_type = body::media_type(&request.headers);
    let accepted = ["application/merge-patch+json", "application/strategic-merge-patch+json"];
    if !accepted.contains(&&*media_type) {
        return Err(body::unsupported(&media_type, &accepted));
    }

    let patch = body::json(&request.bytes)?;
    let dry_run = is_dry_run(request)?;
    // Report a missing node before validating the patch.
    let object = target_object(context, request).await?;
    let name = request.target.name.clone();
    let mut bodies = Vec::new();
    let mut causes = Vec::new();
    let empty = serde_json::Map::new();
    let top = patch.as_object().unwrap_or(&empty);

    for (section, fields) in top {
        for (field, value) in fields.as_object().unwrap_or(&empty) {
            match (section.as_str(), field.as_str()) {
                ("spec", "unschedulable") => {
                    let cordon = value.as_bool().unwrap_or(false);
                    bodies.push(Body::CordonNode(CordonNode { name: name.clone(), cordon }));
                }
                ("metadata", "labels") => {
                    let labels = labels(value, &mut causes);
                    let labels = LabelNode { name: name.clone(), labels, overwrite: true };
                    bodies.push(Body::LabelNode(labels));
                }
                ("spec", "taints") => {
                    let changes = taints(&object["spec"]["taints"], value, &mut causes);
                    bodies.push(Body::TaintNode(TaintNode {
                        name: name.clone(),
                        changes,
                        overwrite: true,
                    }));
                }
                ("metadata", "name" | "resourceVersion" | "uid") => {}
                _ => causes.push(invalid(
                    &format!("{section}.{field}"),
                    "only metadata.labels, spec.taints and spec.unschedulable of a node can be \
                     patched"
                        .into(),
                )),
            }
        }
    }

    if !causes.is_empty() {
        return Err(ApiStatus::invalid(request.target.info(), &name, causes));
    }
    if dry_run {
        return Ok(response::json(200, &object));
    }
    for change in bodies {
        context.driver.submit(None, change).await.map_err(|error| driver_status(&error))?;
    }

    let object = target_object(context, request).await?;
    Ok(response::json(200, &object))
}

fn invalid(field: &str, message: String) -> Cause {
    Cause { reason: "FieldValueInvalid".into(), message, field: field.into() }
}

/// Computes the changes that turn the `old` taints into the `new` ones.
fn taints(old: &Value, new: &Value, causes: &mut Vec<Cause>) -> Vec<TaintChange> {
    let to_list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let text = |taint: &Value, field: &str| taint[field].as_str().unwrap_or_default().to_owned();
    let change = |taint: &Value, remove| wire::TaintChange {
        key: text(taint, "key"),
        value: text(taint, "value"),
        effect: text(taint, "effect"),
        remove,
    };
    let new = to_list(new);
    let is_kept = |taint: &Value| {
        new.iter().any(|other| other["key"] == taint["key"] && other["effect"] == taint["effect"])
    };
    let removed = to_list(old).into_iter().filter(|taint| !is_kept(taint));
    let mut changes: Vec<wire::TaintChange> = removed.map(|taint| change(&taint, true)).collect();
    changes.extend(new.iter().map(|taint| change(taint, false)));
    let mut errors = Vec::new();
    let changes = validate_taints(changes, &mut errors);
    causes.extend(errors.iter().map(cause));
    changes
}

fn labels(value: &Value, causes: &mut Vec<Cause>) -> BTreeMap<String, Option<String>> {
    let mut changes = Vec::new();
    for (key, value) in value.as_object().into_iter().flatten() {
        match value {
            Value::Null => changes.push((key.clone(), None)),
            Value::String(text) => changes.push((key.clone(), Some(text.clone()))),
            other => {
                let message = format!("Invalid value: {other}: {LABEL_VALUE}");
                causes.push(invalid(&format!("metadata.labels[{key}]"), message));
            }
        }
    }
    let mut errors = Vec::new();
    let labels = validate_labels(changes, &mut errors);
    causes.extend(errors.iter().map(cause));
    labels
}
