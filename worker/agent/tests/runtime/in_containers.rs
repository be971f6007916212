//! Replicas in containers: every test can run with them as with processes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use muster_agent::runtime::{
    LogError, LogQuery, LogStream, ProcessRuntime, ReplicaUsage, Runtime, Until,
};
use muster_model::{
    Fence, GenerationContext, HostPathKind, JobId, LaunchSpec, Millis, Rank, ReplicaId, Stack,
    TrainingOrder, Uid, Volume, VolumeMount, VolumeSource,
};
use muster_tests::Podman;
use parking_lot::Mutex;

/// The engine that the tests of this process share; the last of them ends it. `None` where there can be none.
pub(crate) fn shared() -> Option<Arc<Podman>> {
    static SHARED: Mutex<Weak<Podman>> = Mutex::new(Weak::new());
    let mut shared = SHARED.lock();
    if let Some(podman) = shared.upgrade() {
        return Some(podman);
    }
    let podman = Arc::new(Podman::begin()?);
    *shared = Arc::downgrade(&podman);
    Some(podman)
}

/// The replica with its containers made from an image, unless they name another, and with a folder of the machine at its own path.
pub(crate) fn seeing(mut spec: LaunchSpec, folder: &Path, image: &str) -> LaunchSpec {
    let path = folder.to_str().expect("test paths are text").to_owned();
    // One alone has process ids of its own.
    spec.gang_size = 1;
    let pod = &mut spec.role.pod;
    for container in pod.init_containers.iter_mut().chain(&mut pod.containers) {
        if container.image == "test" {
            container.image = image.into();
        }
        container.mounts.push(VolumeMount {
            volume: "lab".into(),
            path: path.clone(),
            sub_path: String::new(),
            read_only: false,
            expands: false,
        });
    }
    let source = VolumeSource::HostPath { path, kind: HostPathKind::Directory };
    pod.volumes.push(Volume { name: "lab".into(), source });
    spec
}

/// A runtime that is told of every replica as [`seeing`] makes it.
pub(crate) struct InContainers {
    runtime: ProcessRuntime,
    folder: PathBuf,
    image: String,
}

impl InContainers {
    pub(crate) fn new(runtime: ProcessRuntime, folder: &Path, image: &str) -> Self {
        Self { runtime, folder: folder.to_owned(), image: image.to_owned() }
    }
}

impl Runtime for InContainers {
    fn prepare(&self, spec: LaunchSpec) {
        self.runtime.prepare(seeing(spec, &self.folder, &self.image));
    }

    fn start(&self, id: ReplicaId, fence: Fence, context: GenerationContext) {
        self.runtime.start(id, fence, context);
    }

    fn stop(&self, id: ReplicaId, fence: Fence, grace: Millis) {
        self.runtime.stop(id, fence, grace);
    }

    fn lease(&self, id: ReplicaId, fence: Fence, until: Option<Until>) {
        self.runtime.lease(id, fence, until);
    }

    fn training(&self, id: ReplicaId, fence: Fence, order: Box<TrainingOrder>) {
        self.runtime.training(id, fence, order);
    }

    fn stacks(&self, job: JobId) -> BTreeMap<Rank, Vec<Stack>> {
        self.runtime.stacks(job)
    }

    fn remove(&self, id: ReplicaId, fence: Fence) {
        self.runtime.remove(id, fence);
    }

    fn withdraw_gpus(&self, lost: &BTreeSet<u32>) -> usize {
        self.runtime.withdraw_gpus(lost)
    }

    fn forget_logs(&self, job: &Uid) {
        self.runtime.forget_logs(job);
    }

    fn jobs_with_logs(&self) -> Vec<Uid> {
        self.runtime.jobs_with_logs()
    }

    fn programs(&self, id: ReplicaId, fence: Fence) -> io::Result<UnixStream> {
        self.runtime.programs(id, fence)
    }

    fn usage(&self) -> Vec<ReplicaUsage> {
        self.runtime.usage()
    }

    fn logs(&self, query: &LogQuery) -> Result<LogStream, LogError> {
        self.runtime.logs(query)
    }
}
