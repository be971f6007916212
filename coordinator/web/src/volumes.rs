//! The list of volumes, and the page of one.

use std::collections::BTreeSet;

use muster_apiserver::Reader;
use muster_model::data::DataKind;
use muster_model::{Namespace, ObjectKey, SourceKind};
use muster_state::DataPhase;
use serde_json::{Value, json};

use super::subject::{Result, Subject, is_allowed};
use super::view::{View, row_with_manifest};
use super::{files, jobs};

pub(super) const KIND: &str = "PersistentVolumeClaim";

/// Returns `None` if the volume has neither a claim nor files.
fn row(view: View<'_>, key: &ObjectKey) -> Option<Value> {
    let state = view.state;
    let object = state.tables().objects.get(key);
    let copies = state.copies_of_claim(&key.namespace, &key.name);
    let copies: Vec<_> = copies.filter(|(_, copy)| copy.phase != DataPhase::Discarded).collect();
    if object.is_none() && copies.is_empty() {
        return None;
    }

    let phase = match object {
        _ if state.is_claim_lost(&key.namespace, &key.name) => "Lost",
        Some(_) => "Bound",
        None => "Released",
    };
    let nodes: Vec<&str> = copies.iter().map(|(_, copy)| copy.node.as_str()).collect();
    let bytes = copies.iter().filter_map(|(_, copy)| copy.bytes).reduce(u64::saturating_add);
    let row = |claim: &Value| {
        Some(json!({
            "kind": KIND,
            "namespace": key.namespace,
            "name": key.name,
            "phase": phase,
            "created": object.map(|object| object.created),
            "requested": claim["spec"]["resources"]["requests"]["storage"],
            "nodes": nodes,
            "bytes": bytes,
        }))
    };
    object.map_or_else(|| row(&Value::Null), |object| row_with_manifest(key, object, row))
}

pub(super) fn list(view: View<'_>) -> Value {
    let mut keys: BTreeSet<ObjectKey> = view.objects(KIND).map(|(key, _)| key.clone()).collect();
    // Deleting a claim keeps its files.
    for (key, copy) in view.state.tables().data.iter() {
        if key.kind == DataKind::Claim
            && copy.phase != DataPhase::Discarded
            && let Ok(namespace) = Namespace::new(&*key.namespace)
            && is_allowed(view.caller, "list", KIND, Some(&namespace))
        {
            keys.insert(ObjectKey {
                resource: SourceKind::PersistentVolumeClaim.resource().into(),
                namespace: key.namespace.clone(),
                name: key.name.clone(),
            });
        }
    }

    let matches = view.filter();
    let keys: Vec<_> = keys.iter().filter(|key| matches(&[&key.name, &key.namespace])).collect();
    json!({"objects": view.rows(&keys, |key| row(view, key))})
}

pub(super) fn page(view: View<'_>) -> Result {
    let subject = Subject::for_reading(KIND, view.caller, view.query)?;
    let volume = row(view, &subject.key()).ok_or_else(|| subject.missing())?;
    let mut copies = view.state.copies_of_claim(subject.namespace.as_str(), &subject.name);
    let job = copies.find_map(|(key, _)| view.state.user_of_data(key));
    let job = job.filter(|job| Reader::Caller(view.caller).may_list(job));
    Ok(json!({
        "volume": volume,
        "job": job.and_then(|job| jobs::row(view, job.id)),
        "seesFiles": files::require_access(view.caller, &subject.namespace).is_ok(),
    }))
}
