//! A runtime wrapper that lets tests for host processes run in containers too.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use muster_agent::runtime::{
    LeaseDeadline, LogError, LogQuery, LogStream, ProcessRuntime, ReplicaUsage, Runtime,
};
use muster_machine::GpuOffer;
use muster_model::{
    Fence, GenerationContext, HostPathKind, JobId, LaunchSpec, Millis, Rank, RankStacks, ReplicaId,
    ResourceName, TrainingOrder, Uid, Volume, VolumeMount, VolumeSource,
};
use muster_tests::Podman;
use parking_lot::Mutex;

/// Returns the engine that the tests of this process share. It stops when the last of them drops
/// it. Returns `None` if no engine is available.
pub(crate) fn shared() -> Option<Arc<Podman>> {
    static SHARED: Mutex<Weak<Podman>> = Mutex::new(Weak::new());
    let mut shared = SHARED.lock();
    if let Some(podman) = shared.upgrade() {
        return Some(podman);
    }
    let podman = Arc::new(Podman::start()?);
    *shared = Arc::downgrade(&podman);
    Some(podman)
}

/// Makes the replica's containers use `image`, unless they name another, and mounts the host
/// directory `folder` at the same path.
pub(crate) fn containerize(mut spec: LaunchSpec, folder: &Path, image: &str) -> LaunchSpec {
    let path = folder.to_str().expect("test paths are text").to_owned();
    // A replica without peers gets its own PID namespace.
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

/// A runtime that applies [`containerize`] to every replica.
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
        self.runtime.prepare(containerize(spec, &self.folder, &self.image));
    }

    fn start(&self, id: ReplicaId, fence: Fence, context: GenerationContext) {
        self.runtime.start(id, fence, context);
    }

    fn stop(&self, id: ReplicaId, fence: Fence, grace: Millis) {
        self.runtime.stop(id, fence, grace);
    }

    fn lease(&self, id: ReplicaId, fence: Fence, until: Option<LeaseDeadline>) {
        self.runtime.lease(id, fence, until);
    }

    fn training(&self, id: ReplicaId, fence: Fence, order: Box<TrainingOrder>) {
        self.runtime.training(id, fence, order);
    }

    fn stacks(&self, job: JobId) -> BTreeMap<Rank, Vec<RankStacks>> {
        self.runtime.stacks(job)
    }

    fn remove(&self, id: ReplicaId, fence: Fence) {
        self.runtime.remove(id, fence);
    }

    fn offer_gpus(&self, offer: GpuOffer) {
        self.runtime.offer_gpus(offer);
    }

    fn withdraw_gpus(&self, lost: &BTreeSet<u32>) -> BTreeMap<ResourceName, usize> {
        self.runtime.withdraw_gpus(lost)
    }

    fn forget_logs(&self, job: &Uid) {
        self.runtime.forget_logs(job);
    }

    fn orphan_files(&self, job: &Uid) {
        self.runtime.orphan_files(job);
    }

    fn jobs_with_logs(&self) -> Vec<Uid> {
        self.runtime.jobs_with_logs()
    }

    fn connect_exec(&self, id: ReplicaId, fence: Fence) -> io::Result<UnixStream> {
        self.runtime.connect_exec(id, fence)
    }

    fn usage(&self) -> Vec<ReplicaUsage> {
        self.runtime.usage()
    }

    fn launches(&self, job: JobId) -> Vec<muster_shim::record::Launch> {
        self.runtime.launches(job)
    }

    fn logs(&self, query: &LogQuery) -> Result<LogStream, LogError> {
        self.runtime.logs(query)
    }
}
