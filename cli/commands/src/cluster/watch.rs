//! Watches objects across broken connections and changes of the leader.

use std::collections::{BTreeMap, VecDeque};

use muster_client::api::watch_event::Type;
use muster_client::{Client, Error, WatchStream, api};

use crate::connect::RECONNECT_PAUSE;
use crate::target::{get_request, is_job, is_type};

/// A watch that reopens itself. Streams break in a healthy cluster too, because the client closes
/// its connection to a member that is slow to answer a ping.
///
/// After a break, all objects follow again, and then `Synced`. An object that was deleted in
/// between gets a `Deleted` event with only its reference, before its successor and `Synced`.
pub(crate) struct Watch<'c> {
    client: &'c Client,
    request: api::WatchRequest,
    events: WatchStream,
    known: KnownObjects,
    pending: VecDeque<api::WatchEvent>,
}

impl<'c> Watch<'c> {
    pub(crate) async fn open(
        client: &'c Client,
        request: api::WatchRequest,
    ) -> Result<Self, Error> {
        let events = client.watch(request.clone()).await?;
        let known = KnownObjects { is_named: !request.name.is_empty(), ..KnownObjects::default() };
        Ok(Self { client, request, events, known, pending: VecDeque::new() })
    }

    /// Fails if the watch is refused, or if the client's retries reach no leader. A call that is
    /// cancelled may lose events.
    pub(crate) async fn next(&mut self) -> Result<api::WatchEvent, Error> {
        loop {
            if let Some(event) = self.pending.pop_front() {
                return Ok(event);
            }

            match self.events.next().await {
                Ok(Some(event)) => Box::pin(self.enqueue(event)).await?,
                Err(error) if !error.is_transient() => return Err(error),
                // A coordinator that shuts down ends its streams without an error.
                Ok(None) | Err(_) => {
                    tokio::time::sleep(RECONNECT_PAUSE).await;
                    self.events = self.client.watch(self.request.clone()).await?;
                    self.known.mark_stale();
                }
            }
        }
    }

    /// Whether no watched object exists, which is known from the first `Synced` on.
    pub(crate) fn is_empty(&self) -> bool {
        self.known.objects.is_empty()
    }

    /// Whether an object exists, which is known from the first `Synced` on.
    pub(crate) fn contains(&self, uid: &str) -> bool {
        self.known.objects.values().any(|known| known.reference.uid == uid)
    }

    async fn enqueue(&mut self, event: api::WatchEvent) -> Result<(), Error> {
        for missing in self.known.record(&event) {
            if !is_archived(self.client, &self.request, &missing).await? {
                let object = Some(api::Object { r#ref: Some(missing), ..api::Object::default() });
                self.pending.push_back(api::WatchEvent { r#type: Type::Deleted.into(), object });
            }
        }
        self.pending.push_back(event);
        Ok(())
    }
}

/// A watch of all jobs starts without the archived ones, so a job that it lacks may still exist.
async fn is_archived(
    client: &Client,
    request: &api::WatchRequest,
    missing: &api::Ref,
) -> Result<bool, Error> {
    if !request.name.is_empty() || !is_job(&request.kind) || is_type(&request.kind, "pods") {
        return Ok(false);
    }
    match client.get(get_request(&missing.kind, &missing.namespace, &missing.name)).await {
        Ok(job) => Ok(job.r#ref.as_ref() == Some(missing)),
        Err(error) if error.is_not_found() => Ok(false),
        Err(error) => Err(error),
    }
}

/// The objects that exist. Only references are kept, because a job may have gigabytes of pods.
#[derive(Default)]
struct KnownObjects {
    /// Whether the watch is for one name.
    is_named: bool,
    /// By kind, namespace and name.
    objects: BTreeMap<[String; 3], KnownObject>,
}

struct KnownObject {
    reference: api::Ref,
    /// Whether only an earlier stream has sent it.
    is_stale: bool,
}

impl KnownObjects {
    fn mark_stale(&mut self) {
        for known in self.objects.values_mut() {
            known.is_stale = true;
        }
    }

    /// Returns the objects that this event shows to have gone while the watch was broken.
    fn record(&mut self, event: &api::WatchEvent) -> Vec<api::Ref> {
        if event.r#type() == Type::Synced {
            let stale = self.objects.values().filter(|known| known.is_stale);
            let missing = stale.map(|known| known.reference.clone()).collect();
            self.objects.retain(|_, known| !known.is_stale);
            return missing;
        }
        let Some(api::Object { r#ref: Some(reference), summary, .. }) = &event.object else {
            return Vec::new();
        };

        // A watch of `train@1` gets that run as `train` until the next one starts.
        let name = if self.is_named { String::new() } else { reference.name.clone() };
        let key = [reference.kind.clone(), reference.namespace.clone(), name];
        let is_same = |known: &KnownObject| known.reference.uid == reference.uid;
        if event.r#type() == Type::Deleted {
            // The deletion of a job may arrive after its successor.
            if self.objects.get(&key).is_some_and(is_same) {
                self.objects.remove(&key);
            }
            return Vec::new();
        }

        // A replica's pod gets a new uid at each restart, which a watch of it reports as a change.
        let follows_replica = self.is_named && reference.kind == "Pod" && summary.is_none();
        let current = KnownObject { reference: reference.clone(), is_stale: false };
        match self.objects.insert(key, current) {
            Some(old) if old.is_stale && !is_same(&old) && !follows_replica => vec![old.reference],
            _ => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reference(kind: &str, name: &str, uid: &str) -> api::Ref {
        api::Ref { kind: kind.into(), namespace: "team".into(), name: name.into(), uid: uid.into() }
    }

    fn job(name: &str, uid: &str) -> api::Ref {
        reference("Job", name, uid)
    }

    fn event(kind: Type, reference: api::Ref) -> api::WatchEvent {
        let object = api::Object { r#ref: Some(reference), ..api::Object::default() };
        api::WatchEvent { r#type: kind.into(), object: Some(object) }
    }

    /// Starts a stream with these objects, and returns those that have gone.
    fn list(known: &mut KnownObjects, objects: &[api::Ref]) -> Vec<api::Ref> {
        known.mark_stale();
        let mut missing = Vec::new();
        for object in objects {
            missing.extend(known.record(&event(Type::Added, object.clone())));
        }
        let synced = api::WatchEvent { r#type: Type::Synced.into(), object: None };
        missing.extend(known.record(&synced));
        missing
    }

    #[test]
    fn a_missed_deletion_is_reported_once_even_if_a_listing_breaks() {
        let mut known = KnownObjects::default();
        assert!(list(&mut known, &[job("a", "1"), job("b", "2"), job("c", "3")]).is_empty());

        known.mark_stale();
        assert!(known.record(&event(Type::Added, job("a", "1"))).is_empty());

        assert_eq!(list(&mut known, &[job("b", "2")]), [job("a", "1"), job("c", "3")]);
        assert!(list(&mut known, &[job("b", "2")]).is_empty());
    }

    #[test]
    fn a_replaced_object_is_reported_when_its_successor_arrives() {
        let mut known = KnownObjects::default();
        list(&mut known, &[job("a", "1")]);
        known.mark_stale();

        let elsewhere = api::Ref { namespace: "other".into(), ..job("a", "2") };
        for namesake in [elsewhere, reference("TFJob", "a", "3")] {
            assert!(known.record(&event(Type::Added, namesake)).is_empty());
        }
        assert_eq!(known.record(&event(Type::Added, job("a", "4"))), [job("a", "1")]);
    }

    #[test]
    fn a_deletion_in_the_stream_forgets_the_object_but_not_its_successor() {
        let mut known = KnownObjects::default();
        list(&mut known, &[job("a", "1"), job("b", "2")]);

        assert!(known.record(&event(Type::Added, job("a", "3"))).is_empty());
        for deleted in [job("a", "1"), job("b", "2")] {
            assert!(known.record(&event(Type::Deleted, deleted)).is_empty());
        }
        assert_eq!(list(&mut known, &[]), [job("a", "3")]);
        assert!(known.objects.is_empty());
    }

    #[test]
    fn a_named_watch_follows_a_renamed_run_and_a_restarted_replica() {
        for (before, after, is_deleted) in [
            (job("a", "1"), job("a@1", "1"), false),
            (reference("Pod", "a-0", "1"), reference("Pod", "a-0", "2"), false),
            (job("a", "1"), job("a", "2"), true),
        ] {
            let mut known = KnownObjects { is_named: true, ..KnownObjects::default() };
            list(&mut known, &[before]);
            assert_eq!(list(&mut known, &[after]).len(), usize::from(is_deleted));
        }
    }
}
