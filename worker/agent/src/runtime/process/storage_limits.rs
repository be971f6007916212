//! Enforces `ephemeral-storage` limits and the `sizeLimit` of `emptyDir` volumes, as the kubelet
//! does: by measuring the replica's files from time to time.
//!
//! The agent measures them, because a job could hide files from a shim that runs as its account.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use muster_disk::Usage;
use muster_model::{ContainerSpec, PodSpec, ResourceName, VolumeSource};
use muster_shim::record::{
    ContainerPlan, LAUNCH_FILE, LAYERS_DIR, Launch, MOUNTS_DIR, OVERLAYS_DIR, TRAINING_DIR,
    VOLUMES_DIR,
};

const MIN_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a measurement is this many times its duration, so that a replica with millions
/// of files costs 2 % of a core.
const PAUSE_FACTOR: u32 = 50;

/// The kubelet keeps at most this much of a log, so manifests allow for no more.
const MAX_COUNTED_LOG_BYTES: u64 = 50 << 20;

/// The entries of a replica's directory that Muster itself has written, or that count only in part.
const UNCOUNTED_ENTRIES: [&str; 3] = [LAUNCH_FILE, TRAINING_DIR, VOLUMES_DIR];

/// The limits of one replica, in the order in which the kubelet checks them.
#[derive(Debug, Clone)]
pub(super) struct StorageLimits {
    directory: PathBuf,
    log: PathBuf,
    limits: Vec<Limit>,
    /// The indexes of the `emptyDir` volumes on disk. The directories of other volumes may hold
    /// Muster's copy of an input, or stand in for memory.
    disk_volumes: Vec<usize>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Limit {
    scope: Scope,
    bytes: u64,
}

/// What a limit applies to. Indexes name the subdirectories in the replica's directory.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Scope {
    Volume { index: usize, name: String },
    Pod,
    Container { index: usize, name: String },
}

impl StorageLimits {
    /// `directory` is the replica's directory.
    pub(super) fn of(launch: &Launch, directory: &Path) -> Self {
        Self::new(&launch.spec.role.pod, directory, &launch.log.file)
    }

    fn new(pod: &PodSpec, directory: &Path, log: &Path) -> Self {
        let mut disk_volumes = Vec::new();
        for (index, volume) in pod.volumes.iter().enumerate() {
            if matches!(volume.source, VolumeSource::EmptyDir { memory: false, .. }) {
                disk_volumes.push(index);
            }
        }
        let limits = limits_of(pod);
        Self { directory: directory.to_owned(), log: log.to_owned(), limits, disk_volumes }
    }

    /// Returns a warning if a running replica can write files that its limit does not cover.
    pub(super) fn gap(&self, containers: &[ContainerPlan]) -> Option<&'static str> {
        if self.limits.iter().all(|limit| limit.scope != Scope::Pod) {
            return None;
        }
        if containers.iter().any(|plan| plan.engine.is_some()) {
            return Some(
                "the ephemeral-storage limit covers only emptyDir volumes and logs, not what a \
                 container of Docker or Podman writes elsewhere",
            );
        }

        let uses_host = containers.iter().any(|plan| plan.image.is_none());
        if uses_host && !muster_shim::has_own_tmp(&self.directory) {
            return Some(
                "the ephemeral-storage limit does not cover /tmp, which the replica shares with \
                 its node",
            );
        }
        None
    }

    /// Waits until a limit is exceeded, and returns a description.
    pub(super) async fn exceeded(self) -> String {
        if self.limits.is_empty() {
            return std::future::pending().await;
        }

        let mut pause = MIN_INTERVAL;
        loop {
            tokio::time::sleep(pause).await;
            let started = Instant::now();
            let limits = self.clone();
            if let Ok(Some(reason)) = tokio::task::spawn_blocking(move || limits.check()).await {
                return reason;
            }
            pause = MIN_INTERVAL.max(started.elapsed() * PAUSE_FACTOR);
        }
    }

    fn check(&self) -> Option<String> {
        for limit in &self.limits {
            let mut used = Usage::of(self.paths_of(&limit.scope)).bytes;
            if limit.scope == Scope::Pod {
                used += Usage::of(self.log_files()).bytes.min(MAX_COUNTED_LOG_BYTES);
            }
            if used > limit.bytes {
                return Some(limit.describe_excess(used));
            }
        }
        None
    }

    fn paths_of(&self, scope: &Scope) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        match scope {
            Scope::Volume { index, .. } => paths.extend(self.subdirectory(VOLUMES_DIR, *index)),
            Scope::Container { index, .. } => {
                for parent in [LAYERS_DIR, MOUNTS_DIR, OVERLAYS_DIR] {
                    paths.extend(self.subdirectory(parent, *index));
                }
            }
            Scope::Pod => {
                paths.extend(entries(&self.directory));
                paths.retain(|path| !UNCOUNTED_ENTRIES.iter().any(|name| path.ends_with(name)));
                for index in &self.disk_volumes {
                    paths.extend(self.subdirectory(VOLUMES_DIR, *index));
                }
            }
        }
        paths
    }

    /// Returns the log and its rotated files, whose names begin with its name.
    fn log_files(&self) -> Vec<PathBuf> {
        let log = self.log.as_os_str().as_encoded_bytes();
        let files = self.log.parent().into_iter().flat_map(entries);
        files.filter(|path| path.as_os_str().as_encoded_bytes().starts_with(log)).collect()
    }

    /// Returns `None` if the parent is missing, or if the job has replaced it with a link.
    fn subdirectory(&self, parent: &str, index: usize) -> Option<PathBuf> {
        let parent = self.directory.join(parent);
        let is_directory = fs::symlink_metadata(&parent).is_ok_and(|found| found.is_dir());
        is_directory.then(|| parent.join(index.to_string()))
    }
}

impl Limit {
    fn describe_excess(&self, used: u64) -> String {
        let limit = ephemeral_storage().show(self.bytes);
        let used = format!("{:.1}Mi", used as f64 / f64::from(1 << 20));
        let excess = match &self.scope {
            Scope::Volume { name, .. } => {
                format!("its emptyDir volume {name} holds {used}, over its sizeLimit of {limit}")
            }
            Scope::Pod => {
                format!("it has written {used}, over its ephemeral-storage limit of {limit}")
            }
            Scope::Container { name, .. } => format!(
                "its container {name} has written {used}, over its ephemeral-storage limit of \
                 {limit}"
            ),
        };
        format!("{excess} (raise the limit, or write to a claim)")
    }
}

fn ephemeral_storage() -> ResourceName {
    ResourceName("ephemeral-storage".into())
}

fn limits_of(pod: &PodSpec) -> Vec<Limit> {
    let mut limits = Vec::new();
    for (index, volume) in pod.volumes.iter().enumerate() {
        if let VolumeSource::EmptyDir { memory: false, size_limit: Some(bytes) } = volume.source {
            let scope = Scope::Volume { index, name: volume.name.clone() };
            limits.push(Limit { scope, bytes });
        }
    }

    let limit_of = |container: &ContainerSpec| container.limits.get(&ephemeral_storage());
    let total = pod.containers.iter().map(limit_of).fold(0, u64::saturating_add);
    let bytes = pod.init_containers.iter().map(limit_of).fold(total, u64::max);
    limits.push(Limit { scope: Scope::Pod, bytes });

    for (position, container) in pod.containers.iter().enumerate() {
        let index = pod.init_containers.len() + position;
        // The pod's limit implies a container's of the same size.
        if limit_of(container) < bytes {
            let scope = Scope::Container { index, name: container.name.clone() };
            limits.push(Limit { scope, bytes: limit_of(container) });
        }
    }

    // Zero means no limit.
    limits.retain(|limit| limit.bytes > 0);
    limits
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::process::Command;

    use muster_agent_core::launch::Toolbox;
    use muster_model::{HostPathKind, Resources, Volume};
    use muster_shim::record::EnginePlan;

    use super::*;

    fn container(name: &str, bytes: u64) -> ContainerSpec {
        let limits = Resources::new().with("ephemeral-storage", bytes);
        ContainerSpec { name: name.into(), limits, ..ContainerSpec::default() }
    }

    fn write(path: &Path, mebibytes: usize) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, vec![7; mebibytes << 20]).unwrap();
    }

    #[test]
    fn a_container_exceeds_its_own_limit_with_its_image_or_its_packages() {
        let pod = PodSpec {
            init_containers: vec![container("init", 0)],
            containers: vec![container("main", 10 << 20), container("side", 1 << 20)],
            ..PodSpec::default()
        };
        for parent in [LAYERS_DIR, MOUNTS_DIR, OVERLAYS_DIR] {
            let folder = tempfile::tempdir().unwrap();
            let limits = StorageLimits::new(&pod, folder.path(), &folder.path().join("logs/0"));

            write(&folder.path().join(parent).join("1/file"), 2);
            assert_eq!(limits.check(), None);
            write(&folder.path().join(parent).join("2/file"), 2);
            let reason = limits.check().unwrap();
            assert!(reason.starts_with("its container side has written 2.0Mi"), "{reason}");
        }
    }

    #[test]
    fn a_pod_is_not_charged_for_copied_inputs_memory_volumes_or_a_long_log() {
        let sources = [
            VolumeSource::HostPath { path: "/input".into(), kind: HostPathKind::Directory },
            VolumeSource::EmptyDir { memory: true, size_limit: None },
            VolumeSource::EmptyDir { memory: false, size_limit: None },
        ];
        let pod = PodSpec {
            containers: vec![container("main", MAX_COUNTED_LOG_BYTES + (1 << 20))],
            volumes: sources.map(|source| Volume { name: "volume".into(), source }).into(),
            ..PodSpec::default()
        };
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join("replica");
        let limits = StorageLimits::new(&pod, &directory, &folder.path().join("logs/0.log"));

        write(&folder.path().join("logs/0.log"), 26);
        write(&folder.path().join("logs/0.log.1"), 26);
        write(&directory.join("volumes/0/0.copy/copy"), 2);
        write(&directory.join("volumes/1/file"), 2);
        assert_eq!(limits.check(), None);

        write(&directory.join("volumes/2/file"), 2);
        let reason = limits.check().unwrap();
        assert!(reason.starts_with("it has written 52.0Mi"), "{reason}");
    }

    #[test]
    fn a_limit_on_a_container_of_an_engine_is_warned_about() {
        let plans = [ContainerPlan {
            toolbox: Toolbox::default(),
            described: String::new(),
            gpus: Vec::new(),
            engine: Some(EnginePlan { socket: "docker.sock".into(), image: "sha256:1".into() }),
            image: None,
        }];
        let gap = |bytes| {
            let pod = PodSpec { containers: vec![container("main", bytes)], ..PodSpec::default() };
            StorageLimits::new(&pod, Path::new("replica"), Path::new("log")).gap(&plans)
        };
        assert_eq!(gap(0), None);
        assert!(gap(1 << 20).is_some_and(|text| text.contains("Docker or Podman")));
    }

    #[test]
    fn usage_equals_that_of_du_with_links_and_holes() {
        let folder = tempfile::tempdir().unwrap();
        let inner = folder.path().join("a/b");
        fs::create_dir_all(&inner).unwrap();
        fs::write(inner.join("file"), vec![7; 100_000]).unwrap();
        fs::hard_link(inner.join("file"), folder.path().join("again")).unwrap();
        symlink("/usr", inner.join("link")).unwrap();
        fs::File::create(inner.join("hole")).unwrap().set_len(1 << 30).unwrap();

        let du = Command::new("du").args(["-s", "-B1"]).arg(folder.path()).output().unwrap();
        let expected = String::from_utf8(du.stdout).unwrap();
        let measured = Usage::of(vec![folder.path().to_owned()]).bytes;
        assert_eq!(Some(&*measured.to_string()), expected.split_whitespace().next());
    }

    #[test]
    fn a_pods_limit_is_the_sum_of_its_containers_or_that_of_its_largest_init_container() {
        let container = |bytes| container("any", bytes);
        let limits = |init: &[u64], main: &[u64]| -> Vec<u64> {
            let pod = PodSpec {
                init_containers: init.iter().copied().map(container).collect(),
                containers: main.iter().copied().map(container).collect(),
                ..PodSpec::default()
            };
            limits_of(&pod).iter().map(|limit| limit.bytes).collect()
        };
        assert!(limits(&[0], &[0]).is_empty());
        assert_eq!(limits(&[5], &[7, 0]), [7]);
        assert_eq!(limits(&[5], &[7, 2]), [9, 7, 2]);
        assert_eq!(limits(&[20, 30], &[7]), [30, 7]);
    }
}
