//! The test fixture: a node in a temporary directory, with its runtime and the events received so
//! far.

use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_agent::runtime::{
    AdoptedReplica, Entry, EventKind, Events, LogQuery, LogStream, Observation, ProcessRuntime,
    Runtime,
};
use muster_model::{Exit, ExitStatus, Fence, LaunchSpec, Millis, ReplicaId, Uid};
use muster_service::Supervisor;
use muster_tests::{PODMAN_IMAGE, Podman, image_archive, skip};
use serde_json::Value;
use tempfile::TempDir;

use crate::in_containers::{self, InContainers};
use crate::remote::Options;
use crate::replica::{NAMESPACE_ID, generation_context};
use crate::traces::{self, TEST_TIMEOUT};

pub(crate) type Key = (ReplicaId, Fence);

pub(crate) fn key(spec: &LaunchSpec) -> Key {
    (spec.id, spec.fence)
}

/// A data directory, and the options for opening runtimes on it.
pub(crate) struct Lab {
    pub(crate) options: Options,
    pub(crate) job: Uid,
    /// The engine that runs the replicas, if they are containers.
    podman: Option<Arc<Podman>>,
    /// The image of the containers, unless they run as host processes.
    image: Option<String>,
    _folder: TempDir,
}

impl Lab {
    pub(crate) fn new() -> Self {
        let folder = tempfile::tempdir().expect("a temporary directory can be made");
        Self {
            options: Options {
                data: folder.path().join("data"),
                environments: None,
                engine: None,
                images: false,
                shim: env!("CARGO_BIN_EXE_muster-agent-testbed").into(),
                gpus: Vec::new(),
                log_limit: 64 << 20,
                cgroups: true,
                stop_timeout: 60_000,
                isolates_users: false,
            },
            job: crate::replica::fresh_uid(),
            podman: None,
            image: None,
            _folder: folder,
        }
    }

    /// Returns a lab whose replicas run in containers, or reports a skip and returns `None`.
    pub(crate) fn with_containers() -> Option<Self> {
        in_containers::shared().map(Self::with)
    }

    /// Returns a lab whose replicas run in this engine.
    pub(crate) fn with(podman: Arc<Podman>) -> Self {
        let mut lab = Self::new();
        lab.options.environments = Some(lab.path("environments"));
        lab.options.engine = Some(podman.socket());
        lab.podman = Some(podman);
        lab.image = Some(PODMAN_IMAGE.into());
        lab
    }

    /// Returns a lab whose replicas run from an image without an engine, or reports a skip and
    /// returns `None`.
    pub(crate) fn with_images(config: Value) -> Option<Self> {
        let mut lab = Self::new();
        if !rustix::process::geteuid().is_root() {
            skip!(Machine, "images cannot be tested here: it takes root");
            return None;
        }
        let archive = image_archive(&lab.path("made"), config);
        let archive = archive.inspect_err(|why| skip!(Package, "there is no image: {why}"));
        lab.image = Some(archive.ok()?.display().to_string());
        lab.options.environments = Some(lab.path("environments"));
        lab.options.images = true;
        Some(lab)
    }

    /// Returns a lab that isolates users, or reports a skip and returns `None`.
    pub(crate) fn with_accounts() -> Option<Self> {
        if !muster_agent::agent::isolation::is_possible() {
            skip!(Machine, "isolating users takes root");
            return None;
        }
        let mut lab = Self::new();
        lab.options.isolates_users = true;
        // Replicas exchange files with the test there.
        std::os::unix::fs::chown(lab._folder.path(), Some(NAMESPACE_ID), None).expect("root may");
        // Like an agent, the lab closes its data directory to them.
        let mut private = std::fs::DirBuilder::new();
        private.mode(0o700).create(&lab.options.data).expect("the directory is new");
        Some(lab)
    }

    pub(crate) fn has_containers(&self) -> bool {
        self.podman.is_some()
    }

    /// Returns the specification as the runtime receives it.
    pub(crate) fn as_received(&self, spec: LaunchSpec) -> LaunchSpec {
        match &self.image {
            Some(image) => in_containers::containerize(spec, self._folder.path(), image),
            None => spec,
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self._folder.path().join(name)
    }

    pub(crate) async fn open(&self) -> Node {
        self.try_open().await.expect("the data directory is usable")
    }

    pub(crate) async fn try_open(&self) -> Result<Node, String> {
        let supervisor = Supervisor::new();
        let tasks = supervisor.tasks().clone();
        let opened = ProcessRuntime::open(self.options.config(), self.options.images(), tasks)
            .await
            .map_err(|error| error.to_string())?;
        let runtime: Box<dyn Runtime> = match &self.image {
            Some(image) => Box::new(InContainers::new(opened.runtime, self._folder.path(), image)),
            None => Box::new(opened.runtime),
        };
        Ok(Node {
            runtime,
            adopted: opened.adopted,
            events: opened.events,
            received: BTreeMap::new(),
            job: self.job.clone(),
            data: self.options.data.clone(),
            supervisor,
        })
    }
}

/// An open runtime, accessed only through its trait.
pub(crate) struct Node {
    pub(crate) runtime: Box<dyn Runtime>,
    pub(crate) adopted: Vec<AdoptedReplica>,
    events: Events,
    received: BTreeMap<Key, Vec<EventKind>>,
    job: Uid,
    data: PathBuf,
    supervisor: Supervisor,
}

impl Node {
    /// Closes the runtime, as an exiting agent does. Replicas keep running.
    pub(crate) async fn close(self) {
        drop(self.runtime);
        assert!(self.supervisor.stop(Duration::from_secs(5)).await);
    }

    /// Closes the runtime and checks that nothing of the job is left. Call this at the end of each
    /// test.
    pub(crate) async fn finish(self, lab: &Lab) {
        let keys: Vec<Key> = self.received.keys().copied().collect();
        for (id, fence) in keys {
            self.runtime.remove(id, fence);
        }
        let replicas = lab.options.data.join("replicas");
        until("the replicas' directories to go", || {
            std::fs::read_dir(&replicas).is_ok_and(|mut entries| entries.next().is_none())
        })
        .await;
        self.close().await;
        until("the shims to go", || traces::shims(&lab.options.data).is_empty()).await;
        assert_eq!(traces::processes(&lab.job), Vec::<i32>::new());
        assert_eq!(traces::groups(&lab.job), Vec::<PathBuf>::new());
        assert_eq!(traces::mounts(&lab.options.data), Vec::<String>::new());
    }

    async fn receive_event(&mut self, what: &str) {
        let event = tokio::time::timeout(TEST_TIMEOUT, self.events.next())
            .await
            .unwrap_or_else(|_| {
                panic!("timed out waiting for {what}; received so far: {:#?}", self.received)
            })
            .expect("the runtime is alive");
        let received = self.received.entry((event.id, event.fence)).or_default();
        let ended =
            received.iter().any(|kind| matches!(kind, EventKind::State(Observation::Exited(_))));
        assert!(!ended, "{:?} came after the end: {received:?}", event.kind);
        if let EventKind::State(_) = &event.kind {
            assert!(!received.contains(&event.kind), "{:?} came twice", event.kind);
        }
        received.push(event.kind);
    }

    /// Returns the events received for a replica so far.
    pub(crate) fn received(&self, key: Key) -> &[EventKind] {
        self.received.get(&key).map_or(&[], Vec::as_slice)
    }

    /// Waits for an event of a replica for which `find` returns a value.
    pub(crate) async fn until<T>(
        &mut self,
        key: Key,
        what: &str,
        find: impl Fn(&EventKind) -> Option<T>,
    ) -> T {
        loop {
            if let Some(found) = self.received(key).iter().find_map(&find) {
                return found;
            }
            self.receive_event(what).await;
        }
    }

    pub(crate) async fn ready(&mut self, spec: &LaunchSpec) -> (Option<u16>, Option<u16>) {
        self.until(key(spec), "ready", |kind| match kind {
            EventKind::State(Observation::Ready { store_port, free_port }) => {
                Some((*store_port, *free_port))
            }
            EventKind::State(Observation::Exited(exit)) => panic!("it ended instead: {exit:?}"),
            _ => None,
        })
        .await
    }

    pub(crate) async fn running(&mut self, spec: &LaunchSpec) {
        self.until(key(spec), "running", |kind| match kind {
            EventKind::State(Observation::Running) => Some(()),
            EventKind::State(Observation::Exited(exit)) => panic!("it ended instead: {exit:?}"),
            _ => None,
        })
        .await;
    }

    pub(crate) async fn exit(&mut self, spec: &LaunchSpec) -> Exit {
        self.until(key(spec), "its end", |kind| match kind {
            EventKind::State(Observation::Exited(exit)) => Some(exit.clone()),
            _ => None,
        })
        .await
    }

    pub(crate) async fn notice(&mut self, spec: &LaunchSpec) -> String {
        self.until(key(spec), "a notice", |kind| match kind {
            EventKind::Notice { text } => Some(text.clone()),
            _ => None,
        })
        .await
    }

    /// Prepares and starts a replica, and waits until its processes run.
    pub(crate) async fn start(&mut self, spec: &LaunchSpec) {
        self.runtime.prepare(spec.clone());
        self.ready(spec).await;
        self.runtime.start(spec.id, spec.fence, generation_context(spec));
        self.running(spec).await;
    }

    /// Prepares and starts a replica, and waits for its end.
    pub(crate) async fn run(&mut self, spec: &LaunchSpec) -> ExitStatus {
        self.runtime.prepare(spec.clone());
        self.runtime.start(spec.id, spec.fence, generation_context(spec));
        self.exit(spec).await.status
    }

    /// Runs a replica that fails to start. Returns the reason and whether the failure is permanent.
    pub(crate) async fn fail(&mut self, spec: &LaunchSpec) -> (String, bool) {
        match self.run(spec).await {
            ExitStatus::StartFailed { reason: why, permanent, .. } => (why, permanent),
            other => panic!("it was started: {other:?}"),
        }
    }

    pub(crate) fn stop(&self, spec: &LaunchSpec, grace: u64) {
        self.runtime.stop(spec.id, spec.fence, Millis(grace));
    }

    pub(crate) fn remove(&self, spec: &LaunchSpec) {
        self.runtime.remove(spec.id, spec.fence);
    }

    pub(crate) fn log(&self, query: &LogQuery) -> LogStream {
        self.runtime.logs(query).expect("there is such a log")
    }

    /// Everything that a replica has written so far.
    pub(crate) async fn entries(&self, spec: &LaunchSpec) -> Vec<Entry> {
        let query = LogQuery {
            generation: Some(spec.fence.generation),
            ..LogQuery::whole(self.job.clone(), spec.short_name.clone())
        };
        read(&mut self.log(&query)).await
    }

    /// Returns a replica's output as text, with both streams merged.
    pub(crate) async fn output(&self, spec: &LaunchSpec) -> String {
        text(&self.entries(spec).await)
    }

    /// A replica's directory.
    pub(crate) fn directory(&self, spec: &LaunchSpec) -> PathBuf {
        let name = format!("{}-{}-{}", spec.job_uid, spec.id.rank, spec.fence);
        self.data.join("replicas").join(name)
    }

    /// The pid of a replica's shim.
    pub(crate) fn shim(&self, spec: &LaunchSpec) -> i32 {
        let file = self.directory(spec).join("shim.json");
        let text = std::fs::read_to_string(file).expect("it has a shim");
        let json: serde_json::Value = serde_json::from_str(&text).expect("it is JSON");
        let pid = json["pid"].as_i64().expect("it names its pid");
        i32::try_from(pid).expect("pids are small")
    }
}

/// Waits until a condition holds, without blocking a thread.
pub(crate) async fn until(what: &str, condition: impl Fn() -> bool) {
    let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
    while let Some(pause) = traces::pause_unless(&condition) {
        assert!(tokio::time::Instant::now() < deadline, "timed out waiting for {what}");
        tokio::time::sleep(pause).await;
    }
}

/// Reads a log to its end.
pub(crate) async fn read(stream: &mut LogStream) -> Vec<Entry> {
    let mut entries = Vec::new();
    loop {
        let chunk = tokio::time::timeout(TEST_TIMEOUT, stream.next())
            .await
            .expect("a log ends when its replica has");
        match chunk.expect("the log can be read") {
            Some(chunk) => entries.extend(chunk.entries),
            None => return entries,
        }
    }
}

/// Reassembles the text that the program wrote.
pub(crate) fn text(entries: &[Entry]) -> String {
    let mut text = Vec::new();
    for entry in entries {
        text.extend_from_slice(&entry.text);
        if entry.whole {
            text.push(b'\n');
        }
    }
    String::from_utf8_lossy(&text).into_owned()
}

/// The pid that a process wrote into a file.
pub(crate) async fn pid_in(file: &Path) -> i32 {
    let read = || std::fs::read_to_string(file).unwrap_or_default();
    until("a pid", || read().ends_with('\n')).await;
    read().trim().parse().expect("it is a pid")
}

/// Whether a process with this pid exists and is not a zombie.
pub(crate) fn is_alive(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat.rsplit(')').next().and_then(|rest| rest.trim().chars().next());
    state.is_some_and(|state| state != 'Z')
}

pub(crate) fn kill(pid: i32, signal: rustix::process::Signal) {
    let pid = rustix::process::Pid::from_raw(pid).expect("pids are positive");
    let _ = rustix::process::kill_process(pid, signal);
}
