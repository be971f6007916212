//! Mounts the volumes of a replica in the mount namespaces of its containers.
//!
//! Each container with volumes gets a mount namespace of its own. The others share one in which only the hosts file and the
//! job's files differ, or stay in the machine's. A short-lived thread makes each namespace and returns its descriptor. The
//! kernel removes the namespace with all its mounts when the last process and descriptor are gone, so nothing is left
//! behind however the replica ends. The machine's mounts are never changed: they propagate into the namespaces, and not
//! back.
//!
//! This needs root, or a kernel that lets other users make user namespaces. Without either, a volume works if the machine
//! has the same at its path (a `hostPath` at its own path, memory at `/dev/shm`), and any other fails with a message.

mod claims;
mod gpus;
mod image;
mod point;
mod projected;
mod scratch;
mod source;
mod table;
mod volumes;

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::thread;

use muster_model::{ContainerSpec, VolumeMount};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};

use crate::failure::Failure;
use crate::files::Folders;
use crate::hosts;
use crate::monitor::Bind;
use crate::record::{ContainerPlan, FILES, ImagePlan, Launch, MOUNTS, VOLUMES};
use crate::spawn::ProcessIds;
pub(super) use scratch::Scratch;
use table::Table;
use volumes::Volumes;

/// The mount namespaces of a replica's containers.
#[derive(Debug, Default)]
pub(super) struct Namespaces {
    /// One for each init container, then one for each container; `None` is the machine's own.
    containers: Vec<Option<OwnedFd>>,
    volumes: Volumes,
    /// Notices for the job's events.
    pub(super) notices: Vec<String>,
    /// Whether the containers see the hosts file.
    pub(super) has_hosts: bool,
    /// Why they do not.
    pub(super) no_hosts: Option<String>,
    /// Why they do not see the files of the job's kind at their own paths.
    pub(super) no_files: Option<String>,
    /// Whether they do.
    files: bool,
    /// The process ids of containers with images as their roots, if they are not the machine's.
    pub(super) processes: Option<ProcessIds>,
}

/// What is mounted in all containers, besides their volumes.
#[derive(Debug, Default)]
pub(super) struct Common {
    pub(super) scratch: Option<Scratch>,
    pub(super) hosts: Option<HostsFile>,
    pub(super) files: Option<Folders>,
    /// What containers with images as their roots see besides.
    pub(super) for_images: Vec<Bind>,
}

impl Common {
    fn need(&self) -> Need {
        let scratch = self.scratch.as_ref().map_or(Need::None, |scratch| {
            if scratch.needs_workspace { Need::Required } else { Need::Preferred }
        });
        let hosts = self.hosts.as_ref().map_or(Need::None, |hosts| hosts.need);
        scratch.max(hosts).max(self.files.as_ref().map_or(Need::None, |files| files.need))
    }
}

/// A file to mount at [`hosts::PATH`].
#[derive(Debug)]
pub(super) struct HostsFile {
    pub(super) path: PathBuf,
    pub(super) need: Need,
}

/// A container that needs a namespace of its own, and its mounts, outermost first.
struct Wanted<'a> {
    index: usize,
    container: &'a ContainerSpec,
    mounts: Vec<&'a VolumeMount>,
    image: Option<&'a ImagePlan>,
}

/// Whether a mount needs a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    /// No: the machine has the same there.
    None,
    /// The machine has something that works in its place.
    Preferred,
    /// Yes.
    Required,
}

impl Namespaces {
    /// Makes the volumes, and mounts them and what is common to all containers. `directory` is the replica's.
    ///
    /// Call it while the process has only one thread: otherwise it cannot enter a user namespace.
    pub(super) fn make(
        launch: &Launch,
        directory: &Path,
        common: &Common,
    ) -> Result<Self, Failure> {
        let pod = &launch.spec.role.pod;
        // Container engines mount volumes themselves.
        let is_mounted = |index: usize| launch.containers[index].engine.is_none();
        let any = (0..launch.containers.len()).any(is_mounted);
        let need = if any { common.need() } else { Need::None };
        let need = if any && !launch.cards.is_empty() { Need::Required } else { need };
        let all = || pod.init_containers.iter().chain(&pod.containers);
        let mut made = Self { containers: all().map(|_| None).collect(), ..Self::default() };
        let volumes = Volumes::make(launch, &directory.join(VOLUMES), &mut made.notices)?;
        let mut wanted = Vec::new();
        for (index, container) in all().enumerate().filter(|(index, _)| is_mounted(*index)) {
            let mut mounts: Vec<_> = container.mounts.iter().collect();
            mounts.sort_by_key(|mount| Path::new(&mount.path).components().count());
            let image = launch.containers[index].image.as_ref();
            if image.is_some() || needs(&mounts, &volumes)? > Need::None {
                wanted.push(Wanted { index, container, mounts, image });
            }
        }
        let possible = match (wanted.is_empty(), need) {
            (true, Need::None) => {
                made.volumes = volumes;
                return Ok(made);
            }
            // Not worth a user namespace.
            (true, Need::Preferred) => in_thread(enter_mount_namespace),
            _ => allow_namespaces(),
        };
        let backing = directory.join(MOUNTS);
        fs::create_dir_all(&backing).map_err(|error| {
            Failure::passing(format!("cannot make {}: {error}", backing.display()))
        })?;
        match possible {
            Ok(()) => {
                made.build(&wanted, &volumes, directory, common)?;
                // Ranks of a gang tell each other apart by host name and pid, and CUDA finds memory of others by pid.
                if launch.spec.gang_size == 1 {
                    let images = wanted.iter().filter(|one| one.image.is_some());
                    let images: Vec<_> = images.filter_map(|one| made.of(one.index)).collect();
                    // A kernel that refuses it leaves them the machine's.
                    let own = (!images.is_empty()).then(|| ProcessIds::make(&images).ok());
                    made.processes = own.flatten();
                }
            }
            Err(error) => {
                made.notices.extend(check_without_namespaces(&wanted, &volumes, &error)?);
                let why = format!("the agent may not make mount namespaces ({error})");
                made.no_hosts = common.hosts.as_ref().map(|_| why.clone());
                made.no_files = common.files.as_ref().map(|_| why);
            }
        }
        made.volumes = volumes;
        Ok(made)
    }

    /// Whether the containers see the files of the job's kind at their own paths.
    pub(super) fn show_files(&self) -> bool {
        self.files
    }

    /// The volumes.
    pub(super) fn volumes(&self) -> &Volumes {
        &self.volumes
    }

    /// Makes the namespaces. They are copies of one with the volumes in memory and the common mounts, so that all containers
    /// share these. A container may mount a volume over `/etc/hosts`.
    fn build(
        &mut self,
        wanted: &[Wanted<'_>],
        volumes: &Volumes,
        directory: &Path,
        common: &Common,
    ) -> Result<(), Failure> {
        let backing = &directory.join(MOUNTS);
        in_thread(|| {
            enter_mount_namespace().map_err(not_made)?;
            volumes.mount_memory()?;
            if self.mount_common(common, backing) {
                let shared = open_mount_namespace()?;
                for place in &mut self.containers {
                    *place = Some(shared.try_clone().map_err(not_opened)?);
                }
            }
            for one in wanted {
                let (namespace, notices) = in_thread(|| -> Result<_, Failure> {
                    enter_mount_namespace().map_err(not_made)?;
                    let namespace = open_mount_namespace()?;
                    let backing = backing.join(one.index.to_string());
                    let begin = || match one.image {
                        Some(image) => image::enter(image, &common.for_images, directory, &backing),
                        None => Table::new(&backing),
                    };
                    Ok((namespace, mount_all(one, volumes, begin)?))
                })?;
                self.containers[one.index] = Some(namespace);
                self.notices.extend(notices);
            }
            Ok(())
        })
    }

    /// Answers whether anything was mounted.
    fn mount_common(&mut self, common: &Common, backing: &Path) -> bool {
        let mut has_scratch = false;
        if let Some(scratch) = &common.scratch {
            match scratch.mount(&backing.join("own"), &backing.join("scratch")) {
                Ok(()) => has_scratch = true,
                Err(failure) => {
                    let text = "the replica shares the node's /tmp with others";
                    self.notices.push(format!("{text}: {}", failure.why));
                }
            }
        }
        if let Some(hosts) = &common.hosts {
            let (flags, none) = (MsFlags::MS_BIND, None::<&str>);
            match mount(Some(&hosts.path), hosts::PATH, none, flags, none) {
                Ok(()) => self.has_hosts = true,
                Err(error) => {
                    self.no_hosts = Some(format!("{} cannot be replaced: {error}", hosts::PATH));
                }
            }
        }
        if let Some(files) = &common.files {
            match mount_files(files, &backing.join(FILES)) {
                Ok(()) => self.files = true,
                Err(failure) => self.no_files = Some(failure.why),
            }
        }
        has_scratch || self.has_hosts || self.files
    }

    /// The namespace of a container; `None` when it is the shim's own.
    pub(super) fn of(&self, index: usize) -> Option<BorrowedFd<'_>> {
        let fd = self.containers.get(index)?.as_ref();
        fd.map(AsFd::as_fd)
    }

    /// The process ids of a container; `None` when they are the machine's.
    pub(super) fn processes_of(&self, plan: &ContainerPlan) -> Option<&ProcessIds> {
        self.processes.as_ref().filter(|_| plan.image.is_some())
    }

    /// Runs something that looks at the file system as a container sees it.
    pub(super) fn within<T: Send>(
        &self,
        index: usize,
        look: impl FnOnce() -> T + Send,
    ) -> io::Result<T> {
        let Some(namespace) = self.of(index) else {
            return Ok(look());
        };
        in_thread(|| {
            unshare(CloneFlags::CLONE_FS)?;
            setns(namespace, CloneFlags::CLONE_NEWNS)?;
            Ok(look())
        })
    }
}

/// Runs something on a thread of its own, which may enter another mount namespace.
fn in_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| {
        let joined = scope.spawn(work).join();
        joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn needs(mounts: &[&VolumeMount], volumes: &Volumes) -> Result<Need, Failure> {
    let mut most = Need::None;
    for mount in mounts {
        most = most.max(volumes.need(mount)?);
    }
    Ok(most)
}

/// Checks that the replica can run without namespaces, and answers notices about the differences.
fn check_without_namespaces(
    wanted: &[Wanted<'_>],
    volumes: &Volumes,
    error: &nix::Error,
) -> Result<Vec<String>, Failure> {
    let mut notices = Vec::new();
    for one in wanted {
        if one.image.is_some() {
            return Err(Failure::permanent(format!(
                "container {} needs its image, and the agent may not make mount namespaces ({error}); run the agent as root, \
                 allow user namespaces on the node (sysctl user.max_user_namespaces, \
                 kernel.apparmor_restrict_unprivileged_userns=0), or name a container engine with --engine",
                one.container.name
            )));
        }
        for mount in &one.mounts {
            match volumes.need(mount)? {
                Need::None => {}
                Need::Preferred => notices.push(format!(
                    "volume {} at {} is the machine's own {} (this agent may not make mount namespaces: {error})",
                    mount.volume, mount.path, mount.path
                )),
                Need::Required => {
                    return Err(Failure::permanent(format!(
                        "volume {} cannot be mounted at {} in container {}: the agent may not make mount namespaces \
                         ({error}); run the agent as root, allow user namespaces on the node (sysctl \
                         user.max_user_namespaces, kernel.apparmor_restrict_unprivileged_userns=0), or use a \
                         hostPath volume at its own path",
                        mount.volume, mount.path, one.container.name
                    )));
                }
            }
        }
    }
    Ok(notices)
}

/// Checks that mount namespaces can be made, and enters a user namespace if that is necessary.
fn allow_namespaces() -> nix::Result<()> {
    let attempt = || in_thread(enter_mount_namespace);
    if attempt().is_ok() {
        return Ok(());
    }
    let (user, group) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    enter_user_namespace()?;
    let map = |file: &str, text: String| {
        fs::write(format!("/proc/self/{file}"), text).map_err(|_| nix::Error::EPERM)
    };
    map("setgroups", "deny".into())?;
    map("uid_map", format!("{user} {user} 1"))?;
    map("gid_map", format!("{group} {group} 1"))?;
    attempt()
}

/// Enters a new user namespace. The kernel allows this only to a process with one thread, and still counts a thread that
/// was joined a moment ago.
fn enter_user_namespace() -> nix::Result<()> {
    let mut tries = 1000;
    loop {
        match unshare(CloneFlags::CLONE_NEWUSER) {
            Err(nix::Error::EINVAL) if tries > 0 => thread::yield_now(),
            other => return other,
        }
        tries -= 1;
    }
}

/// Moves this thread to a new mount namespace, to which the machine's mounts propagate but not back.
fn enter_mount_namespace() -> nix::Result<()> {
    unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS)?;
    let flags = MsFlags::MS_REC | MsFlags::MS_SLAVE;
    mount(None::<&str>, "/", None::<&str>, flags, None::<&str>)
}

fn not_made(error: nix::Error) -> Failure {
    Failure::passing(format!("cannot make a mount namespace: {error}"))
}

fn not_opened(error: io::Error) -> Failure {
    Failure::passing(format!("cannot open a mount namespace: {error}"))
}

/// Opens the mount namespace of this thread.
fn open_mount_namespace() -> Result<OwnedFd, Failure> {
    File::open("/proc/thread-self/ns/mnt").map(OwnedFd::from).map_err(not_opened)
}

/// Mounts the job's files at their own paths in the namespace of this thread. Its side effects give no notice with every
/// job: the documentation names them.
fn mount_files(files: &Folders, backing: &Path) -> Result<(), Failure> {
    let mut table = Table::new(backing)?;
    for (folder, place) in &files.all {
        let source = File::open(folder).map(OwnedFd::from).map_err(|error| {
            Failure::passing(format!("{} cannot be opened: {error}", folder.display()))
        })?;
        table.bind(place, &table::Bind { source: &source, own: false, read_only: true })?;
    }
    table.finish().map(drop)
}

/// Mounts the volumes of one container in the namespace of this thread.
fn mount_all(
    wanted: &Wanted<'_>,
    volumes: &Volumes,
    begin: impl FnOnce() -> Result<Table, Failure>,
) -> Result<Vec<String>, Failure> {
    // All volumes are opened first: a mount may hide the source of a later one.
    let mut sources = Vec::new();
    for mount in &wanted.mounts {
        sources.push((volumes.open(mount)?, volumes.is_own(mount)));
    }
    let mut table = begin()?;
    if wanted.image.is_some() && wanted.container.security.read_only_root {
        table.close_root();
    }
    for (mount, (source, own)) in wanted.mounts.iter().zip(&sources) {
        let bind = table::Bind { source, own: *own, read_only: volumes.is_read_only(mount) };
        table.bind(&PathBuf::from(&mount.path), &bind).map_err(|failure| Failure {
            why: format!(
                "volume {} cannot be mounted at {} in container {}: {}",
                mount.volume, mount.path, wanted.container.name, failure.why
            ),
            ..failure
        })?;
    }
    table.finish()
}
