//! Renders the objects that are stored as submitted, which excludes jobs.

use std::collections::{BTreeMap, BTreeSet};

use muster_controllers::unreadable_outline;
use muster_kinds::{ObjectView, OwnedObject, QuotaResource, Resource, Source, shown_status};
use muster_model::{
    MetaField, Namespace, ObjectKey, ObjectMeta, Reason, SourceKind, Timestamp, Uid,
};
use muster_state::{MISSING_KEY_ANNOTATION, OwnedIndex, State, UNREADABLE_TYPE, limit_of};
use serde_json::{Value, json};

use super::version::{set_version, with_version};
use crate::queues::Overview;

/// Returns the key of an object in the state.
pub fn object_key(resource: Resource, namespace: &str, name: &str) -> ObjectKey {
    let info = resource.info();
    let namespace = if info.namespaced { namespace.to_owned() } else { String::new() };
    ObjectKey { resource: info.qualified(), namespace, name: name.to_owned() }
}

/// Renders a stored object. Returns `None` if it does not exist.
pub fn stored_object(state: &State, resource: Resource, key: &ObjectKey) -> Option<Value> {
    let object = state.tables().objects.get(key)?;
    let version = state.tables().objects.version(key);
    let manifest: Value = match object.manifest(key) {
        Ok(manifest) => manifest,
        Err(error) => {
            tracing::warn!("{error}");
            let info = resource.info();
            let metadata = json!({"namespace": key.namespace, "name": key.name, "uid": object.uid});
            let outline = unreadable_outline(&info.api_version(), info.kind, &metadata, &error);
            return Some(with_version(outline, version));
        }
    };
    let usage = Namespace::new(key.namespace.as_str()).ok();
    let usage = usage.zip(object.quota.as_ref());
    let usage =
        usage.map(|(namespace, quota)| state.quota_usage(&namespace, quota)).unwrap_or_default();
    let view = ObjectView {
        manifest: &manifest,
        uid: &object.uid,
        created: object.created,
        deleting: object.deleting,
        generation: object.generation,
        status: object.status.as_deref().map(shown_status),
        used: &|limited| match limited {
            QuotaResource::Requests(resource) => usage.requested(resource),
            QuotaResource::Limits(resource) => usage.requests.get(&limit_of(resource)),
            QuotaResource::Pods => usage.replicas,
            QuotaResource::Jobs(kind) => usage.jobs.get(kind).copied().unwrap_or(0),
        },
        owned_by: &|owner| owned_objects(state, owner),
    };

    let mut shown = view.show(resource);
    let is_claim = key.resource == SourceKind::PersistentVolumeClaim.resource();
    if is_claim && state.is_claim_lost(&key.namespace, &key.name) {
        shown["status"]["phase"] = "Lost".into();
    }
    Some(with_version(shown, version))
}

/// Returns why a rendered object has no values, if it is a Secret whose key is missing. Lists show
/// such a Secret, but a client that asks for it must not take it for an empty one.
pub(crate) fn unreadable_reason(object: &Value) -> Option<Reason> {
    if object["type"] != UNREADABLE_TYPE || object["kind"] != "Secret" {
        return None;
    }
    let key = object.annotation(MISSING_KEY_ANNOTATION)?.to_owned();
    let object = ObjectKey {
        resource: SourceKind::Secret.resource().to_owned(),
        namespace: object.namespace()?.to_owned(),
        name: object.given_name()?.to_owned(),
    };
    Some(Reason::SecretUnreadable { object, key })
}

/// Returns the objects that `owner` owns, least recently changed first.
fn owned_objects<'s>(state: &'s State, owner: &Uid) -> Vec<OwnedObject<'s>> {
    let owned = state.owned_index(owner).into_iter().flat_map(OwnedIndex::objects);
    let to_owned_object = |key: &'s ObjectKey| {
        let object = state.tables().objects.get(key)?;
        let resource = &*key.resource;
        let name = &*key.name;
        Some(OwnedObject { resource, name, phase: &object.phase, json: &object.json })
    };
    owned.filter_map(to_owned_object).collect()
}

/// Returns the built-in object with this key.
pub(crate) fn shipped_object(resource: Resource, key: &ObjectKey) -> Option<Value> {
    shipped_objects(resource).remove(&(key.namespace.clone(), key.name.clone()))
}

/// Returns the built-in objects of a resource, by namespace and name.
pub(crate) fn shipped_objects(resource: Resource) -> BTreeMap<(String, String), Value> {
    let mut objects = BTreeMap::new();
    for mut object in resource.shipped() {
        let namespace = object.namespace().unwrap_or_default().to_owned();
        let name = object.name().to_owned();
        object.set_meta(MetaField::Uid, format!("shipped-{name}"));
        object.set_meta(MetaField::Generation, 1);
        set_version(&mut object, 1);
        objects.insert((namespace, name), object);
    }
    objects
}

/// Renders a namespace that was never created explicitly, but exists because it contains something.
pub(crate) fn implied_namespace(resource: Resource, name: &str, cluster: &str) -> Value {
    let manifest = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
    let view = ObjectView {
        manifest: &manifest,
        uid: &Uid(format!("{cluster}-{name}")),
        created: Timestamp(0),
        deleting: None,
        generation: 1,
        status: None,
        used: &|_| 0,
        owned_by: &|_| Vec::new(),
    };
    let mut namespace = with_version(view.show(resource), None);
    if let Some(metadata) = namespace.metadata_mut().as_object_mut() {
        // The creation time is unknown.
        metadata.remove(MetaField::CreationTimestamp.key());
    }
    namespace
}

/// Returns whether a namespace is `default` or contains anything.
pub(crate) fn is_in_use(state: &State, namespace: &str) -> bool {
    let is_used = |namespace| state.in_namespace(&namespace).next().is_some();
    namespace == "default" || Namespace::new(namespace).is_ok_and(is_used)
}

/// Renders the objects of a stored resource in one namespace or in all, sorted by namespace
/// and name.
pub fn objects_of(
    state: &State,
    cluster: &str,
    resource: Resource,
    namespace: Option<&str>,
) -> Vec<Value> {
    let qualified = resource.info().qualified();
    let stored: Vec<_> = match namespace {
        Some(namespace) if resource.info().namespaced => {
            state.objects_in(&qualified, namespace).collect()
        }
        _ => state.objects_of(&qualified).collect(),
    };
    let mut objects_by_name = shipped_objects(resource);
    objects_by_name
        .retain(|(own, _), _| own.is_empty() || namespace.is_none_or(|it| it == own.as_str()));

    if resource.source() == Source::Namespaces {
        let tables = state.tables();
        let used = state.job_namespaces().map(Namespace::as_str);
        let used = used.chain(tables.objects.iter().map(|(key, _)| &*key.namespace));
        let used: BTreeSet<&str> =
            used.chain(["default"]).filter(|name| !name.is_empty()).collect();
        objects_by_name.extend(used.into_iter().map(|name| {
            ((String::new(), name.to_owned()), implied_namespace(resource, name, cluster))
        }));
    }

    let overview = Overview::has_status(resource).then(|| Overview::of(state));
    for (key, _) in stored {
        if let Some(mut object) = stored_object(state, resource, key) {
            if let Some(overview) = &overview {
                overview.add_status(key, &mut object);
            }
            objects_by_name.insert((key.namespace.clone(), key.name.clone()), object);
        }
    }

    objects_by_name.into_values().collect()
}
