//! A store that a watcher keeps up to date.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::hash::Hash;

use futures_util::StreamExt as _;
use kube::api::ListParams;
use kube::runtime::reflector::{self, Store, store::Writer};
use kube::runtime::watcher::{self, watcher};
use kube::{Api, Resource, ResourceExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::with_timeout;

/// How long to wait for another event before listing again, when the store and the list differ.
const RELIST_INTERVAL: std::time::Duration = std::time::Duration::from_millis(200);

/// A reflector store, its watcher, and the events seen so far.
pub(crate) struct Follower<K>
where
    K: Resource + Clone + 'static,
    K::DynamicType: Eq + Hash + Clone,
{
    api: Api<K>,
    store: Store<K>,
    /// Receives a summary of each event that the store has applied.
    receiver: mpsc::UnboundedReceiver<String>,
    /// The events received so far.
    pub(crate) events: Vec<String>,
    /// The watcher task, which is aborted on drop.
    _watcher: JoinSet<()>,
}

impl<K> Follower<K>
where
    K: Resource + Clone + Debug + Serialize + DeserializeOwned + Send + Sync + 'static,
    K::DynamicType: Eq + Hash + Clone + Send + Sync,
{
    pub(crate) fn new(api: Api<K>, kind: K::DynamicType, config: watcher::Config) -> Self {
        let writer = Writer::new(kind);
        let store = writer.as_reader();
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut events = Box::pin(reflector::reflector(writer, watcher(api.clone(), config)));
        let mut task = JoinSet::new();
        task.spawn(async move {
            while let Some(event) = events.next().await {
                let event = event.expect("the watch goes on").to_string();
                if sender.send(event).is_err() {
                    return;
                }
            }
        });
        Self { api, store, receiver, events: Vec::new(), _watcher: task }
    }

    /// Waits until the store's content satisfies `wanted`.
    pub(crate) async fn until(
        &mut self,
        what: &str,
        wanted: impl Fn(&[std::sync::Arc<K>]) -> bool,
    ) {
        with_timeout(what, async {
            while !wanted(&self.store.state()) {
                let event = self.receiver.recv().await;
                self.events.push(event.expect("the watcher has not ended"));
            }
        })
        .await;
    }

    /// Waits until the watcher has reported `event`.
    pub(crate) async fn wait_for_event(&mut self, event: &str) {
        with_timeout(event, async {
            while !self.events.iter().any(|seen| seen == event) {
                let event = self.receiver.recv().await;
                self.events.push(event.expect("the watcher has not ended"));
            }
        })
        .await;
    }

    /// Waits until the store equals a fresh list, retrying if a change falls between the two.
    pub(crate) async fn wait_until_equal_to_list(&mut self) {
        let by_name = |object: &K| {
            let mut shown = serde_json::to_value(object).expect("it is data");
            // Objects in lists may omit their type fields.
            for field in ["apiVersion", "kind"] {
                shown.as_object_mut().expect("it is an object").remove(field);
            }
            (object.name_any(), shown)
        };
        with_timeout("the store has what is listed", async {
            loop {
                let listed = self.api.list(&ListParams::default()).await.expect("it can be listed");
                let listed: BTreeMap<String, Value> = listed.iter().map(by_name).collect();
                let kept = self.store.state();
                if kept.iter().map(|object| by_name(object)).collect::<BTreeMap<_, _>>() == listed {
                    return;
                }
                if let Ok(event) = tokio::time::timeout(RELIST_INTERVAL, self.receiver.recv()).await
                {
                    self.events.push(event.expect("the watcher has not ended"));
                }
            }
        })
        .await;
    }
}
