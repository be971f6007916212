//! Mounts the volumes of a replica in the mount namespaces of its containers.
//!
//! Each container with volumes gets its own mount namespace. The others share one in which only the
//! common mounts differ, or stay in the host's. A short-lived thread creates each namespace and
//! returns its descriptor. The kernel removes a namespace and its mounts with the last process and
//! descriptor, so nothing leaks however the replica ends. The host's mounts never change: they
//! propagate into the namespaces, but not back.
//!
//! This needs root, or unprivileged user namespaces. Without either, a volume works if the host has
//! an equivalent at its path (a `hostPath` at its own path, memory at `/dev/shm`), or if it can be
//! relocated. Any other fails with a message.

mod claims;
mod gang_memory;
mod gpus;
mod image;
mod point;
mod private;
mod project;
mod projected;
mod protection;
mod relocation;
mod results;
mod scratch;
mod source;
mod table;
mod volumes;

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::thread;

use muster_host::rights::enter_mount_namespace;
use muster_model::{ContainerSpec, VolumeMount};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};

use crate::failure::{Failure, OrFailure};
use crate::files::Folders;
use crate::machine::rights::{check_user_namespaces, how_to_allow_mounts};
use crate::monitor::Bind;
use crate::record::{
    ContainerPlan, FILES_DIR, GpuIsolation, ImagePlan, Launch, MOUNTS_DIR, VOLUMES_DIR,
};
use crate::spawn::PidNamespace;
use crate::{hosts, keeper};
pub(super) use gpus::{gang_gpus, number_cards};
pub(super) use image::overlay;
pub(super) use project::{Project, View};
pub(super) use protection::Protection;
use relocation::Relocation;
pub(super) use relocation::relocate;
pub(super) use scratch::{Scratch, is_own_tmp, names_shared_memory};
pub use scratch::{
    can_get_files_back, gets_named_folders_back, has_own_tmp, named_below, named_entries, own_home,
    own_project, own_tmp, own_var_tmp,
};
use table::MountTable;
use volumes::Volumes;

/// The mount namespaces of a replica's containers.
#[derive(Debug, Default)]
pub(super) struct Namespaces {
    /// One for each init container, then one for each container; `None` is the machine's own.
    containers: Vec<Option<OwnedFd>>,
    volumes: Volumes,
    /// Notices for the job's events.
    pub(super) notices: Vec<String>,
    /// The mounts that are replaced by the paths of their volumes.
    pub(super) relocations: Vec<Relocation>,
    /// Whether the containers see the hosts file.
    pub(super) has_hosts: bool,
    /// Whether the mounts needed a user namespace, which not all replicas of a job get.
    pub(super) needs_user_namespace: bool,
    /// Why the hosts file could not be mounted.
    pub(super) hosts_error: Option<String>,
    /// Why the job kind's files could not be mounted.
    pub(super) files_error: Option<String>,
    /// Whether the job kind's files are mounted.
    has_files: bool,
    pub(super) project: Option<Project>,
    /// What the containers that are processes see at the path of the project.
    pub(super) project_view: View,
    /// The PID namespace of the containers that have an image as their root, if it is not the
    /// host's.
    pub(super) pid_namespace: Option<PidNamespace>,
    /// The Landlock ruleset of a repetition that has no mount namespace.
    pub(super) ruleset: Option<OwnedFd>,
}

/// The mounts that all containers get in addition to their volumes.
#[derive(Debug, Default)]
pub(super) struct CommonMounts {
    pub(super) scratch: Option<Scratch>,
    pub(super) protection: Option<Protection>,
    pub(super) project: Option<Project>,
    pub(super) hosts: Option<HostsFile>,
    pub(super) files: Option<Folders>,
    /// Additional mounts for containers that have an image as their root.
    pub(super) for_images: Vec<Bind>,
}

impl CommonMounts {
    fn need(&self) -> Need {
        let scratch = self.scratch.as_ref().map_or(Need::None, |scratch| scratch.need);
        let hosts = self.hosts.as_ref().map_or(Need::None, |hosts| hosts.need);
        let protection = if self.protection.is_some() { Need::Required } else { Need::None };
        scratch
            .max(protection)
            .max(hosts)
            .max(self.files.as_ref().map_or(Need::None, |files| files.need))
    }

    /// Returns the paths to replace in a container that gets none of the mounts.
    fn relocations(&self, container: usize) -> impl Iterator<Item = Relocation> {
        let folders = self.files.iter().flat_map(|files| &files.mounts);
        folders
            .filter_map(|(source, target)| target.to_str().zip(source.to_str()))
            .chain(self.scratch.as_ref().and_then(Scratch::substitute))
            .filter_map(move |(path, location)| Relocation::of_missing(container, path, location))
    }
}

/// A file to mount at [`hosts::HOSTS_PATH`].
#[derive(Debug)]
pub(super) struct HostsFile {
    pub(super) path: PathBuf,
    pub(super) need: Need,
}

/// A container that needs a namespace of its own, and its mounts, outermost first.
struct NamespaceRequest<'a> {
    index: usize,
    container: &'a ContainerSpec,
    mounts: Vec<&'a VolumeMount>,
    /// The paths of each of the `mounts`.
    targets: Vec<Vec<PathBuf>>,
    image: Option<&'a ImagePlan>,
    /// Where the replica's keeper has mounted the image.
    mounted_image: Option<PathBuf>,
}

/// Whether a mount needs a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    /// The host already has the same content at that path.
    None,
    /// The host has a usable substitute.
    Preferred,
    Required,
}

impl Namespaces {
    /// Creates the volumes and mounts them, together with the common mounts. `directory` is the
    /// replica's directory.
    ///
    /// Must be called while the process has only one thread, or it cannot enter a user namespace.
    pub(super) fn create(
        launch: &Launch,
        directory: &Path,
        common: &CommonMounts,
    ) -> Result<Self, Failure> {
        let pod = &launch.spec.role.pod;
        // Container engines mount volumes themselves.
        let is_mounted = |index: usize| launch.containers[index].engine.is_none();
        let mounts_any = (0..launch.containers.len()).any(is_mounted);
        let need = if mounts_any { common.need() } else { Need::None };
        let closes_cards = launch.gpu_isolation == GpuIsolation::Mounts && !launch.cards.is_empty();
        let need = if mounts_any && closes_cards { Need::Required } else { need };
        let all_containers = || pod.init_containers.iter().chain(&pod.containers);
        let mut namespaces =
            Self { containers: all_containers().map(|_| None).collect(), ..Self::default() };
        let mut volumes =
            Volumes::create(launch, &directory.join(VOLUMES_DIR), &mut namespaces.notices)?;
        let sharing_notice = volumes.share_memory(launch);
        namespaces.notices.extend(sharing_notice.clone());

        let mut requests = Vec::new();
        for (index, container) in
            all_containers().enumerate().filter(|(index, _)| is_mounted(*index))
        {
            let mut mounts: Vec<_> = container.mounts.iter().collect();
            mounts.sort_by_key(|mount| Path::new(&mount.path).components().count());
            let image = launch.containers[index].image.as_ref();
            let targets: Vec<_> =
                mounts.iter().map(|mount| project::targets(launch, mount, &volumes)).collect();
            let is_moved = targets.iter().any(|paths| paths.len() > 1);
            if image.is_some() || is_moved || strongest_need(&mounts, &volumes)? > Need::None {
                let mounted_image =
                    launch.isolation.as_ref().map(|_| keeper::root_of(directory, index));
                requests.push(NamespaceRequest {
                    index,
                    container,
                    mounts,
                    targets,
                    image,
                    mounted_image,
                });
            }
        }

        if launch.isolation.is_some() && !keeper::has_user_namespace(launch) {
            // The shim will not be able to enter another namespace, so it shares its own.
            enter_mount_namespace().map_err(creation_failure)?;
            namespaces.mount_common(common, &directory.join(MOUNTS_DIR))?;
            let _ = rustix::process::chdir("/");
            namespaces.volumes = volumes;
            return Ok(namespaces);
        }

        if requests.is_empty() && need == Need::None {
            namespaces.volumes = volumes;
            return Ok(namespaces);
        }

        let backing = directory.join(MOUNTS_DIR);
        fs::create_dir_all(&backing)
            .or_transient(format!("cannot create {}", backing.display()))?;

        let mut built = namespaces.build(&requests, &volumes, directory, common)?;
        // Preferred mounts do not justify the side effects of a user namespace.
        if built.is_err() && (!requests.is_empty() || need == Need::Required) {
            namespaces.needs_user_namespace = true;
            built = match enter_user_namespace_as_self() {
                Ok(()) => namespaces.build(&requests, &volumes, directory, common)?,
                refused => refused,
            };
        }

        match built {
            Ok(()) => {
                // Gangs keep the host's pids: ranks identify each other by host name and pid, and
                // CUDA finds peer memory by pid.
                if launch.spec.gang_size == 1 {
                    let images = requests.iter().filter(|request| request.image.is_some());
                    let images: Vec<_> =
                        images.filter_map(|request| namespaces.of(request.index)).collect();
                    // If the kernel refuses, the containers stay in the host's PID namespace.
                    let pid_namespace =
                        (!images.is_empty()).then(|| PidNamespace::create(&images).ok());
                    namespaces.pid_namespace = pid_namespace.flatten();
                }
            }
            Err(error) => {
                // All replicas now have the machine's shared memory.
                namespaces.notices.retain(|notice| Some(notice) != sharing_notice.as_ref());
                let reason = format!("the agent may not create mount namespaces ({error})");
                if let Some(protection) = &common.protection {
                    namespaces.ruleset = Some(protection.ruleset(&reason)?);
                    volumes.is_host_read_only = true;
                }
                namespaces.do_without(launch, &requests, &volumes, error)?;
                let processes = (0..launch.containers.len()).filter(|index| is_mounted(*index));
                namespaces.relocations.extend(processes.flat_map(|it| common.relocations(it)));
                namespaces.hosts_error = common.hosts.as_ref().map(|_| reason.clone());
                namespaces.files_error = common.files.as_ref().map(|_| reason);
            }
        }

        namespaces.volumes = volumes;
        Ok(namespaces)
    }

    /// Checks that the replica can run without namespaces, and adds notices about the differences.
    fn do_without(
        &mut self,
        launch: &Launch,
        requests: &[NamespaceRequest<'_>],
        volumes: &Volumes,
        error: nix::Error,
    ) -> Result<(), Failure> {
        let reason = format!("the agent may not create mount namespaces ({error})");
        for NamespaceRequest { index, container, mounts, image, .. } in requests {
            if image.is_some() {
                return Err(Failure::permanent(format!(
                    "container {} needs its image, and {reason}; name a container engine with \
                     --engine, or {}",
                    container.name,
                    how_to_allow_mounts()
                )));
            }

            for mount in mounts {
                let VolumeMount { volume, path, .. } = mount;
                match volumes.need(mount)? {
                    Need::None => {}
                    Need::Preferred => self.notices.push(format!(
                        "volume {volume} at {path} is the machine's own {path} (this agent may not \
                         create mount namespaces: {error})"
                    )),
                    Need::Required => {
                        // This creates a missing subPath, and refuses one that leaves the volume.
                        volumes.open(mount)?;
                        let relocation =
                            Relocation::plan(&launch.spec, *index, container, mount, volumes)
                                .map_err(|obstacle| {
                                    obstacle.refusal(container, mount, volumes, &reason)
                                })?;
                        self.notices.push(relocation.notice(mount, volumes, &reason));
                        self.relocations.push(relocation);
                    }
                }
            }
        }
        Ok(())
    }

    /// Whether the job kind's files are mounted at their intended paths.
    pub(super) fn has_job_files(&self) -> bool {
        self.has_files
    }

    pub(super) fn volumes(&self) -> &Volumes {
        &self.volumes
    }

    /// Creates the namespaces. Each is a copy of one that has the memory volumes and the common
    /// mounts, so that all containers share those. A container may mount a volume over
    /// `/etc/hosts`. The inner error means that this process may not create namespaces.
    fn build(
        &mut self,
        requests: &[NamespaceRequest<'_>],
        volumes: &Volumes,
        directory: &Path,
        common: &CommonMounts,
    ) -> Result<nix::Result<()>, Failure> {
        let backing = &directory.join(MOUNTS_DIR);
        in_thread(|| {
            if let Err(error) = enter_mount_namespace() {
                return Ok(Err(error));
            }

            volumes.mount_memory()?;
            if self.mount_common(common, backing)? {
                let shared = open_mount_namespace()?;
                for slot in &mut self.containers {
                    *slot = Some(shared.try_clone().map_err(open_failure)?);
                }
            }

            for request in requests {
                let (namespace, notices) = in_thread(|| -> Result<_, Failure> {
                    enter_mount_namespace().map_err(creation_failure)?;
                    let namespace = open_mount_namespace()?;
                    let backing = backing.join(request.index.to_string());
                    let begin = || match request.image {
                        Some(image) => {
                            let mounted = request.mounted_image.as_deref();
                            image::enter(image, mounted, &common.for_images, directory, &backing)
                        }
                        None => MountTable::new(&backing),
                    };
                    Ok((namespace, mount_all(request, volumes, begin)?))
                })?;
                self.containers[request.index] = Some(namespace);
                self.notices.extend(notices);
            }

            Ok(Ok(()))
        })
    }

    /// Returns whether anything was mounted.
    fn mount_common(&mut self, common: &CommonMounts, backing: &Path) -> Result<bool, Failure> {
        if let Some(protection) = &common.protection {
            protection.mount()?;
        }

        let mut has_scratch = false;
        if let Some(scratch) = &common.scratch {
            match scratch.mount(&backing.join(scratch::SCRATCH_DIR)) {
                Ok(()) => has_scratch = true,
                Err(failure) => {
                    let text = "the replica shares the node's /tmp with others";
                    self.notices.push(format!("{text}: {}", failure.reason));
                }
            }
        }

        let mut has_project = false;
        if let Some(project) = &common.project {
            match project.mount(&backing.join("project")) {
                Ok(view) => {
                    self.project_view = view;
                    has_project = true;
                }
                Err(failure) => self.notices.push(format!(
                    "{} does not show the job's copy: {}",
                    project.original.display(),
                    failure.reason
                )),
            }
        }

        if let Some(hosts) = &common.hosts {
            let flags = MsFlags::MS_BIND;
            let none = None::<&str>;
            match mount(Some(&hosts.path), hosts::HOSTS_PATH, none, flags, none) {
                Ok(()) => self.has_hosts = true,
                Err(error) => {
                    self.hosts_error =
                        Some(format!("{} cannot be replaced: {error}", hosts::HOSTS_PATH));
                }
            }
        }

        if let Some(files) = &common.files {
            match mount_files(files, &backing.join(FILES_DIR)) {
                Ok(()) => self.has_files = true,
                Err(failure) => self.files_error = Some(failure.reason),
            }
        }

        let is_protected = common.protection.is_some();
        Ok(has_scratch || is_protected || has_project || self.has_hosts || self.has_files)
    }

    /// Returns the mount namespace of a container, or `None` if it is the shim's.
    pub(super) fn of(&self, index: usize) -> Option<BorrowedFd<'_>> {
        let fd = self.containers.get(index)?.as_ref();
        fd.map(AsFd::as_fd)
    }

    /// Returns the PID namespace of a container, or `None` if it is the host's.
    pub(super) fn pid_namespace_of(&self, plan: &ContainerPlan) -> Option<&PidNamespace> {
        if plan.image.is_some() { self.pid_namespace.as_ref() } else { None }
    }

    /// Runs `work` in the mount namespace of a container.
    pub(super) fn within<T: Send>(
        &self,
        index: usize,
        work: impl FnOnce() -> T + Send,
    ) -> io::Result<T> {
        within(self.of(index), work)
    }
}

/// Runs `work` in a mount namespace, or else in the shim's.
pub(super) fn within<T: Send>(
    namespace: Option<BorrowedFd<'_>>,
    work: impl FnOnce() -> T + Send,
) -> io::Result<T> {
    let Some(namespace) = namespace else {
        return Ok(work());
    };
    in_thread(|| {
        unshare(CloneFlags::CLONE_FS)?;
        setns(namespace, CloneFlags::CLONE_NEWNS)?;
        Ok(work())
    })
}

/// Runs `work` on a new thread, which may enter another mount namespace.
fn in_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| {
        let joined = scope.spawn(work).join();
        joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn strongest_need(mounts: &[&VolumeMount], volumes: &Volumes) -> Result<Need, Failure> {
    let mut strongest = Need::None;
    for mount in mounts {
        strongest = strongest.max(volumes.need(mount)?);
    }
    Ok(strongest)
}

/// Enters a user namespace with the same ids, in which mount namespaces can be created.
fn enter_user_namespace_as_self() -> nix::Result<()> {
    let user = rustix::process::geteuid().as_raw();
    let group = rustix::process::getegid().as_raw();
    check_user_namespaces()?;
    enter_user_namespace()?;
    let map = |file: &str, text: String| {
        fs::write(format!("/proc/self/{file}"), text).map_err(|_| nix::Error::EPERM)
    };
    map("setgroups", "deny".into())?;
    map("uid_map", format!("{user} {user} 1"))?;
    map("gid_map", format!("{group} {group} 1"))
}

/// Enters a new user namespace. The kernel allows this only to a process with one thread, and still
/// counts a thread that was joined a moment ago.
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

fn creation_failure(error: nix::Error) -> Failure {
    Failure::transient(format!("cannot create a mount namespace: {error}"))
}

fn open_failure(error: io::Error) -> Failure {
    Failure::transient(format!("cannot open a mount namespace: {error}"))
}

/// Opens the mount namespace of this thread.
fn open_mount_namespace() -> Result<OwnedFd, Failure> {
    File::open("/proc/thread-self/ns/mnt").map(OwnedFd::from).map_err(open_failure)
}

/// Mounts the job's files at their intended paths in this thread's namespace. The side effects are
/// documented, and are not reported as a notice for every job.
fn mount_files(files: &Folders, backing: &Path) -> Result<(), Failure> {
    let mut table = MountTable::new(backing)?;
    for (folder, target) in &files.mounts {
        let source = File::open(folder)
            .map(OwnedFd::from)
            .or_transient(format!("{} cannot be opened", folder.display()))?;
        table.bind(target, &table::Bind { source: &source, own: false, read_only: true })?;
    }
    table.finish().map(drop)
}

/// Mounts the volumes of one container in the namespace of this thread.
fn mount_all(
    request: &NamespaceRequest<'_>,
    volumes: &Volumes,
    begin: impl FnOnce() -> Result<MountTable, Failure>,
) -> Result<Vec<String>, Failure> {
    // All volumes are opened first: a mount may hide the source of a later one.
    let mut sources = Vec::new();
    let mut notices = Vec::new();
    for mount in &request.mounts {
        let mut source = volumes.open(mount)?;
        let mut read_only = volumes.is_read_only(mount);
        if let Some(scratch) = volumes.scratch_for_changes(mount) {
            match private::view(&source, &scratch) {
                Ok(view) => source = view,
                Err(error) => {
                    read_only = true;
                    notices.push(format!(
                        "{} is read-only, because overlayfs cannot be used for it and {error}",
                        mount.path
                    ));
                }
            }
        }
        sources.push((source, read_only));
    }

    let mut table = begin()?;
    if request.image.is_some() && request.container.security.read_only_root {
        table.make_root_read_only();
    }

    let mounts = request.mounts.iter().zip(&request.targets);
    for ((mount, targets), (source, read_only)) in mounts.zip(&sources) {
        let bind = table::Bind { source, own: volumes.is_own(mount), read_only: *read_only };
        let bound = targets.iter().try_for_each(|target| table.bind(target, &bind));
        bound.map_err(|failure| Failure {
            reason: format!(
                "volume {} cannot be mounted at {} in container {}: {}",
                mount.volume, mount.path, request.container.name, failure.reason
            ),
            ..failure
        })?;
    }

    notices.extend(table.finish()?);
    Ok(notices)
}
