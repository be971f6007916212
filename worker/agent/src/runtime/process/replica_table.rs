//! The replicas of this node, and the channel of their events.

use std::collections::BTreeMap;
use std::path::PathBuf;

use muster_agent_core::Update;
use muster_files::{Key, Replicas};
use muster_model::observation::RunReport;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, watch};

use super::shared::{NextStart, Orders};
use crate::runtime::contract::{EventKind, RuntimeEvent};

#[derive(Debug)]
pub(super) struct Handle {
    pub(super) orders: watch::Sender<Orders>,
    /// The replica's directory.
    pub(super) path: PathBuf,
    pub(super) log: PathBuf,
    pub(super) ended: watch::Receiver<bool>,
    pub(super) next_start: Option<NextStart>,
}

impl Handle {
    pub(super) fn new(
        orders: watch::Sender<Orders>,
        path: PathBuf,
        log: PathBuf,
        ended: watch::Receiver<bool>,
    ) -> Self {
        Self { orders, path, log, ended, next_start: None }
    }
}

pub(super) struct ReplicaTable {
    handles: Mutex<BTreeMap<Key, Handle>>,
    events: mpsc::Sender<RuntimeEvent>,
}

impl ReplicaTable {
    pub(super) fn new(events: mpsc::Sender<RuntimeEvent>) -> Self {
        Self { handles: Mutex::default(), events }
    }

    pub(super) fn handles(&self) -> MutexGuard<'_, BTreeMap<Key, Handle>> {
        self.handles.lock()
    }

    pub(super) async fn emit(&self, (id, fence): Key, kind: EventKind) {
        // The send fails only while the agent is shutting down. The next agent queries the shims.
        let _ = self.events.send(RuntimeEvent { id, fence, kind }).await;
    }
}

#[tonic::async_trait]
impl Replicas for ReplicaTable {
    fn directories(&self) -> Vec<(Key, PathBuf)> {
        let handles = self.handles();
        let live = handles.iter().filter(|(_, handle)| !*handle.ended.borrow());
        live.map(|(key, handle)| (*key, handle.path.clone())).collect()
    }

    fn report_progress(&self, (id, fence): Key, text: String) {
        let handles = self.handles();
        if handles.get(&(id, fence)).is_some_and(|handle| !*handle.ended.borrow()) {
            let kind = EventKind::Progress { text };
            let _ = self.events.try_send(RuntimeEvent { id, fence, kind });
        }
    }

    async fn notify(&self, key: Key, text: String) {
        self.emit(key, EventKind::Notice { text }).await;
    }

    async fn report_run(&self, key: Key, report: RunReport) {
        self.emit(key, EventKind::Update(Update::Run(Box::new(report)))).await;
    }
}
