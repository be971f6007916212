//! Watches of all resources other than jobs and nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use muster_apiserver::{ObjectUpdate, ObjectWatch, status_of};
use muster_kinds::Resource;
use muster_proto::v1 as wire;
use muster_proto::v1::watch_event::Type;
use muster_state::State;
use serde_json::Value;
use tonic::Status;

use super::api::ApiContext;
use super::narrow_watch::NarrowWatch;
use super::objects::{self, to_wire};
use super::watch::Events;

/// The objects that have been sent to a watcher, by namespace and name.
type SentObjects = BTreeMap<(String, String), wire::Object>;

/// Sends the current objects to a watcher, and then every change.
pub(super) async fn run(
    context: ApiContext,
    resource: Resource,
    request: wire::WatchRequest,
    events: Events,
) -> Result<Infallible, Status> {
    let list = wire::ListRequest {
        namespace: if resource.info().namespaced {
            request.namespace.clone()
        } else {
            String::new()
        },
        ..wire::ListRequest::default()
    };

    let is_wanted = |object: &wire::Object| {
        let reference = object.r#ref.as_ref();
        reference.is_some_and(|reference| {
            (list.namespace.is_empty() || reference.namespace == list.namespace)
                && (request.name.is_empty() || reference.name == request.name)
        }) && (request.job_uid.is_empty() || is_about(object, &request.job_uid))
    };

    let send = async |kind: Type, object: Option<wire::Object>| {
        let event = wire::WatchEvent { r#type: kind.into(), object };
        events.send(Ok(event)).await.map_err(|_| Status::cancelled("the watcher is gone"))
    };
    let mut sent = SentObjects::new();

    let mut narrow = NarrowWatch::open(&context, resource, &request).await?;
    let items = if let Some(narrow) = &mut narrow {
        narrow.list().await?
    } else {
        // List from the state, so that a client that only checks whether an object is gone does not
        // start the feed.
        let owned_context = context.clone();
        let wanted = list.clone();
        let select = move |state: &State| {
            let object_type = objects::ObjectType::One(resource);
            owned_context.select(state, object_type, &wanted, Default::default()).items
        };
        context.render(select).await?
    };

    for object in items.into_iter().filter(is_wanted) {
        sent.insert(object_key(&object), object.clone());
        send(Type::Added, Some(object)).await?;
    }

    send(Type::Synced, None).await?;
    let mut watch = ObjectWatch::new(context.feed, resource);
    loop {
        let next = async {
            if let Some(narrow) = &mut narrow {
                return Ok::<_, Status>(differences(&sent, narrow.next().await?));
            }
            Ok(match watch.next().await.map_err(|error| status_of(&error))? {
                ObjectUpdate::Changes(found) => found
                    .iter()
                    .map(|change| (to_wire(&change.object), change.is_deleted))
                    .collect(),
                ObjectUpdate::Snapshot(objects) => {
                    differences(&sent, objects.iter().map(|object| to_wire(object)).collect())
                }
            })
        };

        // Detect a disconnected watcher even while nothing changes.
        let changes = tokio::select! {
            changes = next => changes?,
            () = events.closed() => return Err(Status::cancelled("the watcher is gone")),
        };
        for (object, is_gone) in changes.into_iter().filter(|(object, _)| is_wanted(object)) {
            let key = object_key(&object);
            let kind = match (is_gone, sent.contains_key(&key)) {
                (true, true) => Type::Deleted,
                (true, false) => continue,
                (false, true) => Type::Modified,
                (false, false) => Type::Added,
            };
            if is_gone {
                sent.remove(&key);
            } else {
                sent.insert(key, object.clone());
            }
            send(kind, Some(object)).await?;
        }
    }
}

/// Returns the objects that differ from those that were sent, each with whether it is gone.
fn differences(sent: &SentObjects, current: Vec<wire::Object>) -> Vec<(wire::Object, bool)> {
    let keys: BTreeSet<_> = current.iter().map(object_key).collect();
    let gone = sent.iter().filter(|(key, _)| !keys.contains(key));
    let has_changed = |object: &wire::Object| {
        sent.get(&object_key(object)).is_none_or(|old| !is_same(&old.json, &object.json))
    };
    let changed = current.into_iter().filter(has_changed).map(|object| (object, false));
    gone.map(|(_, object)| (object.clone(), true)).chain(changed).collect()
}

/// Returns whether an event refers to the object with this uid.
fn is_about(event: &wire::Object, uid: &str) -> bool {
    let event: Value = serde_json::from_slice(&event.json).unwrap_or_default();
    event["involvedObject"]["uid"] == uid
}

/// Returns whether two JSON objects are equal apart from their resource version.
fn is_same(left: &[u8], right: &[u8]) -> bool {
    let without_version = |text| {
        let mut object: Value = serde_json::from_slice(text).unwrap_or_default();
        object["metadata"]["resourceVersion"].take();
        object
    };
    left == right || without_version(left) == without_version(right)
}

fn object_key(object: &wire::Object) -> (String, String) {
    let reference = object.r#ref.clone().unwrap_or_default();
    (reference.namespace, reference.name)
}
