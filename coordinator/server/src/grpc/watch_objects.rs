//! Watches of all resources other than jobs and nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use muster_apiserver::{CachedObject, ObjectUpdate, ObjectWatch, status_of};
use muster_kinds::Resource;
use muster_model::{MetaField, ObjectMeta};
use muster_proto::v1 as wire;
use muster_proto::v1::watch_event::Type;
use serde_json::{Value, json};
use tonic::Status;

use super::api::ApiContext;
use super::narrow_watch::NarrowWatch;
use super::objects::{ObjectType, to_wire};
use super::watch::Events;

/// How much JSON a watcher keeps before it remembers only the digests of further pods.
const MAX_KEPT_BYTES: usize = 16 << 20;

/// The namespace and name of an object.
type ObjectKey = (String, String);

/// Sends the current objects to a watcher, and then every change.
pub(super) async fn run(
    context: ApiContext,
    resource: Resource,
    mut request: wire::WatchRequest,
    events: Events,
) -> Result<Infallible, Status> {
    let narrow = NarrowWatch::open(&context, resource, &request).await?;
    if !resource.info().namespaced {
        request.namespace.clear();
    }
    let mut watcher = Watcher { request, events: events.clone(), sent: SentObjects::default() };

    let follow = async {
        match narrow {
            Some(narrow) => watcher.follow_narrow(narrow).await,
            None => watcher.follow_feed(context, resource).await,
        }
    };
    // Detect a disconnected watcher even while nothing changes.
    tokio::select! {
        ended = follow => ended,
        () = events.closed() => Err(Status::cancelled("the watcher is gone")),
    }
}

struct Watcher {
    request: wire::WatchRequest,
    events: Events,
    sent: SentObjects,
}

/// The objects that a watcher has. A deletion that the feed has missed is sent from them.
#[derive(Default)]
struct SentObjects {
    objects: BTreeMap<ObjectKey, SentObject>,
    /// The size of the objects that are kept whole.
    kept_bytes: usize,
}

/// What is remembered of an object that a watcher has.
enum SentObject {
    Whole(Box<wire::Object>),
    /// A job may have gigabytes of pods, so those beyond [`MAX_KEPT_BYTES`] are not kept.
    Pod {
        reference: wire::Ref,
        digest: u64,
    },
}

impl Watcher {
    async fn follow_narrow(&mut self, mut narrow: NarrowWatch) -> Result<Infallible, Status> {
        self.send_differences(narrow.list().await?.into_iter()).await?;
        self.send(Type::Synced, None).await?;
        loop {
            self.send_differences(narrow.next().await?.into_iter()).await?;
        }
    }

    async fn follow_feed(
        &mut self,
        context: ApiContext,
        resource: Resource,
    ) -> Result<Infallible, Status> {
        // List from the state, so that a client that only checks whether an object is gone does not
        // start the feed.
        let namespace = self.request.namespace.clone();
        let list = wire::ListRequest { namespace: namespace.clone(), ..Default::default() };
        let listing = context.list_type(ObjectType::One(resource), list, Default::default());
        for chunk in listing.await? {
            for object in chunk.items {
                self.send_current(object).await?;
            }
        }
        self.send(Type::Synced, None).await?;

        let is_in_scope =
            |object: &CachedObject| namespace.is_empty() || object.namespace() == namespace;
        let mut watch = ObjectWatch::new(context.feed, resource);
        loop {
            match watch.next().await.map_err(|error| status_of(&error))? {
                ObjectUpdate::Changes(mut changes) => {
                    changes.retain(|change| is_in_scope(&change.object));
                    for change in changes {
                        let object = to_wire(&change.object.value());
                        if change.is_deleted {
                            self.send_deletion(object).await?;
                        } else {
                            self.send_current(object).await?;
                        }
                    }
                }
                ObjectUpdate::Snapshot(mut objects) => {
                    objects.retain(is_in_scope);
                    self.send_differences(objects.into_iter().map(render)).await?;
                }
            }
        }
    }

    /// Sends how the current objects differ from those that were sent.
    async fn send_differences(
        &mut self,
        current: impl Iterator<Item = wire::Object>,
    ) -> Result<(), Status> {
        let mut gone: BTreeSet<ObjectKey> = self.sent.objects.keys().cloned().collect();
        for object in current {
            let key = object_key(&object);
            gone.remove(&key);
            if !self.sent.objects.get(&key).is_some_and(|sent| sent.is_same(&object)) {
                self.send_current(object).await?;
            }
            tokio::task::consume_budget().await;
        }

        for key in gone {
            let last = self.sent.remove(&key).map(SentObject::into_object);
            self.send(Type::Deleted, last).await?;
        }
        Ok(())
    }

    async fn send_current(&mut self, object: wire::Object) -> Result<(), Status> {
        if !self.is_wanted(&object)? {
            return Ok(());
        }
        let previous = self.sent.insert(&object);
        let kind = if previous.is_some() { Type::Modified } else { Type::Added };
        self.send(kind, Some(object)).await
    }

    async fn send_deletion(&mut self, object: wire::Object) -> Result<(), Status> {
        if !self.is_wanted(&object)? || self.sent.remove(&object_key(&object)).is_none() {
            return Ok(());
        }
        self.send(Type::Deleted, Some(object)).await
    }

    async fn send(&self, kind: Type, object: Option<wire::Object>) -> Result<(), Status> {
        let event = wire::WatchEvent { r#type: kind.into(), object };
        self.events.send(Ok(event)).await.map_err(|_| Status::cancelled("the watcher is gone"))
    }

    fn is_wanted(&self, object: &wire::Object) -> Result<bool, Status> {
        let wire::WatchRequest { namespace, name, job_uid, .. } = &self.request;
        let is_named = object.r#ref.as_ref().is_some_and(|reference| {
            (namespace.is_empty() || reference.namespace == *namespace)
                && (name.is_empty() || reference.name == *name)
        });
        Ok(is_named && (job_uid.is_empty() || is_about(object, job_uid)?))
    }
}

impl SentObjects {
    /// Returns the previous version of the object.
    fn insert(&mut self, object: &wire::Object) -> Option<SentObject> {
        let key = object_key(object);
        let previous = self.remove(&key);

        let sent = match &object.r#ref {
            Some(reference) if reference.kind == "Pod" && self.kept_bytes >= MAX_KEPT_BYTES => {
                SentObject::Pod { reference: reference.clone(), digest: digest(&object.json) }
            }
            _ => {
                self.kept_bytes += object.json.len();
                SentObject::Whole(Box::new(object.clone()))
            }
        };
        self.objects.insert(key, sent);
        previous
    }

    fn remove(&mut self, key: &ObjectKey) -> Option<SentObject> {
        let sent = self.objects.remove(key)?;
        if let SentObject::Whole(object) = &sent {
            self.kept_bytes -= object.json.len();
        }
        Some(sent)
    }
}

impl SentObject {
    /// Returns whether an object equals this one apart from its resource version.
    fn is_same(&self, object: &wire::Object) -> bool {
        match self {
            Self::Whole(sent) if sent.json == object.json => true,
            Self::Whole(sent) => match (without_version(&sent.json), without_version(&object.json))
            {
                (Ok(sent), Ok(current)) => sent == current,
                // The watcher gets the object, and reports it if it cannot parse it either.
                _ => false,
            },
            Self::Pod { digest: sent, .. } => *sent == digest(&object.json),
        }
    }

    fn into_object(self) -> wire::Object {
        match self {
            Self::Whole(object) => *object,
            Self::Pod { reference: wire::Ref { namespace, name, uid, .. }, .. } => {
                let metadata = json!({"name": name, "namespace": namespace, "uid": uid});
                to_wire(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata}))
            }
        }
    }
}

fn render(object: CachedObject) -> wire::Object {
    to_wire(&object.value())
}

/// Returns whether an event refers to the object with this uid.
fn is_about(event: &wire::Object, uid: &str) -> Result<bool, Status> {
    let parsed: Value = serde_json::from_slice(&event.json).map_err(|error| {
        let (namespace, name) = object_key(event);
        Status::internal(format!(
            "{namespace}/{name} is not valid JSON ({error}); delete it, or watch without a job"
        ))
    })?;
    Ok(parsed["involvedObject"]["uid"] == uid)
}

fn without_version(json: &[u8]) -> serde_json::Result<Value> {
    let mut object: Value = serde_json::from_slice(json)?;
    object.remove_meta(MetaField::ResourceVersion);
    Ok(object)
}

fn digest(json: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    match without_version(json) {
        Ok(object) => object.hash(&mut hasher),
        Err(_) => json.hash(&mut hasher),
    }
    hasher.finish()
}

fn object_key(object: &wire::Object) -> ObjectKey {
    let reference = object.r#ref.clone().unwrap_or_default();
    (reference.namespace, reference.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(json: &'static str) -> wire::Object {
        wire::Object { json: json.into(), ..wire::Object::default() }
    }

    #[test]
    fn json_that_does_not_parse_hides_no_change_and_no_event() {
        let sent = SentObject::Whole(Box::new(object("{ one")));
        assert!(!sent.is_same(&object("{ two")));
        assert_ne!(digest(b"{ one"), digest(b"{ two"));

        let error = is_about(&object("{ one"), "uid").unwrap_err();
        assert!(error.message().contains("not valid JSON"), "{error}");
    }
}
