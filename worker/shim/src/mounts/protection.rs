//! Keeps a repetition from writing to the machine's files.
//!
//! It can write only to its own folders, caches, devices, temporary and shared memory, and the
//! paths that the user shares. All other mounts become read-only. Where nothing can be mounted,
//! Landlock denies the writes instead.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use muster_agent_core::launch::value_of;
use muster_model::{EnvSource, Volume, VolumeSource};
use nix::errno::Errno;
use nix::mount::MsFlags;

use super::private::mount_points;
use super::scratch::{ALWAYS_VISIBLE, SHARED_MEMORY, Scratch, TMP_DIR};
use super::table::{bind_fd, open_path, restrict};
use crate::failure::{Failure, OrFailure};
use crate::machine::rights::how_to_allow_mounts;
use crate::record::Launch;
use crate::spawn::landlock;

/// The kernel's file systems, which hold the devices and the shared memory.
const SYSTEM_DIRS: [&str; 3] = ["/dev", "/proc", "/sys"];
/// The caches of libraries in a home directory.
const HOME_CACHES: [&str; 4] = [".cache", ".keras", ".nv", ".triton"];
/// The variables that name a cache or a temporary directory, besides those with `_CACHE`.
const CACHE_VARIABLES: [&str; 4] = ["HF_HOME", "TMPDIR", "TORCH_EXTENSIONS_DIR", "TORCH_HOME"];

/// The paths to which a repetition can write.
#[derive(Debug)]
pub(crate) struct Protection {
    /// Those of volumes may not exist yet.
    writable: Vec<PathBuf>,
    /// The entries of the machine's temporary directories that the job names. They may be results.
    named: Vec<PathBuf>,
}

impl Protection {
    /// Returns the protection of a repetition, and makes the volumes read-only that it does not
    /// share. `directory` is the replica's directory.
    pub(crate) fn of(launch: &mut Launch, directory: &Path, scratch: &Scratch) -> Option<Self> {
        let options = launch.spec.role.pod.options();
        if !options.protects_original() {
            return None;
        }
        let shares: Vec<PathBuf> = options.shares().map(PathBuf::from).collect();
        let mut writable = restrict_volumes(launch, &shares);
        writable.extend(shares);
        writable.extend(SYSTEM_DIRS.into_iter().chain(ALWAYS_VISIBLE).map(PathBuf::from));
        writable.extend(caches(launch, scratch));
        writable.extend(crate::kernels::cache_of(directory));

        let copies = launch.spec.submit_dir.as_deref().and_then(|copy| Path::new(copy).parent());
        let copies = launch.spec.role.pod.options().folder().and(copies);
        let own = [Some(directory), copies, launch.log.file.parent()];
        writable.extend(own.into_iter().flatten().map(Path::to_owned));

        let named = scratch.visible.iter().filter(|path| !writable.contains(path));
        Some(Self { named: named.flat_map(fs::canonicalize).collect(), writable })
    }

    /// Returns the writable paths that exist, without links.
    fn writable(&self) -> impl Iterator<Item = PathBuf> {
        self.writable.iter().flat_map(fs::canonicalize)
    }

    /// Makes all other mounts of this thread's namespace read-only. A later bind mount is read-only
    /// if its source is.
    pub(super) fn mount(&self) -> Result<(), Failure> {
        let failed = |path: &Path| format!("cannot protect {} from the repetition", path.display());
        let in_memory = self.named.iter().filter(|path| path.starts_with(SHARED_MEMORY));
        let mut rules = BTreeMap::from_iter(in_memory.map(|path| (path.clone(), false)));
        rules.extend(self.writable().map(|path| (path, true)));

        // Only a whole mount can be read-only.
        let points = mount_points().or_transient(failed(Path::new("/")))?;
        for path in rules.keys().filter(|path| !points.contains(path)) {
            open_path(path).and_then(|it| bind_fd(&it, path)).or_transient(failed(path))?;
        }

        for point in mount_points().or_transient(failed(Path::new("/")))? {
            let innermost = rules.iter().rfind(|(path, _)| point.starts_with(path));
            if innermost.is_some_and(|(_, is_writable)| *is_writable) {
                continue;
            }
            match restrict(&point, MsFlags::MS_RDONLY) {
                // Another mount covers this one, or the job cannot reach it either.
                Err(Errno::EINVAL | Errno::ENOENT | Errno::ENOTDIR | Errno::EACCES) => {}
                Err(Errno::ENOTCONN | Errno::ESTALE) => {}
                restricted => restricted.or_transient(failed(&point))?,
            }
        }
        Ok(())
    }

    /// Whether `/tmp` is writable under Landlock, which cannot protect a part of a directory.
    pub(crate) fn allows_machine_tmp(&self) -> bool {
        !self.named.iter().any(|path| path.starts_with(TMP_DIR))
    }

    /// Returns the Landlock rules for a node that cannot mount. `reason` says why it cannot.
    pub(super) fn ruleset(&self, reason: &str) -> Result<OwnedFd, Failure> {
        let tmp = self.allows_machine_tmp().then(|| TMP_DIR.into());
        let refusal = |error: io::Error| {
            Failure::permanent(format!(
                "this node cannot keep a repetition from overwriting your results: {reason}, and \
                 Landlock cannot be used ({error}); {}, or get the code with `muster cp \
                 code://RUN DIRECTORY` and run it there",
                how_to_allow_mounts()
            ))
        };
        landlock::ruleset(self.writable().chain(tmp)).map_err(refusal)
    }
}

/// Makes the mounts read-only whose files outlive the job, unless they are among the `shares`.
/// Returns the node's paths of the others.
fn restrict_volumes(launch: &mut Launch, shares: &[PathBuf]) -> Vec<PathBuf> {
    let claims = launch.claims.join(launch.spec.job.namespace.as_str());
    let uid = launch.spec.job_uid.0.as_str();
    let is_shared = |path: &Path| shares.iter().any(|share| path.starts_with(share));
    let pod = &mut launch.spec.role.pod;

    // The path of each such volume, and whether it is writable through all its mounts.
    let mut lasting = BTreeMap::new();
    for Volume { name, source } in &pod.volumes {
        let found = match source {
            _ if pod.options().is_copy_on_write(name) => continue,
            VolumeSource::Claim { name, of_job, .. } => (claims.join(name), *of_job),
            VolumeSource::HostPath { path, .. } => {
                // The agent names the folders that it makes for a job after that job.
                let is_own = path.contains(uid) || path.starts_with("/dev/");
                let real = fs::canonicalize(path).unwrap_or_else(|_| path.into());
                (path.into(), is_own || is_shared(&real))
            }
            _ => continue,
        };
        lasting.insert(name, found);
    }

    let mut writable = Vec::new();
    let containers = pod.init_containers.iter_mut().chain(&mut pod.containers);
    for mount in containers.flat_map(|container| &mut container.mounts) {
        let Some((path, is_writable)) = lasting.get(&mount.volume) else { continue };
        mount.read_only |= !is_writable && !shares.contains(&PathBuf::from(&mount.path));
        writable.extend((!mount.read_only).then(|| path.clone()));
    }
    writable
}

/// Returns the caches of the job's libraries, except those that contain its home, its project or a
/// temporary path that it names.
fn caches(launch: &Launch, scratch: &Scratch) -> Vec<PathBuf> {
    let node = &launch.node;
    let pod = &launch.spec.role.pod;
    let mut variables = [&node.portable, &node.host, &node.inherited].map(Vec::as_slice).concat();
    for variable in pod.init_containers.iter().chain(&pod.containers).flat_map(|it| &it.env) {
        if let EnvSource::Value(value) = &variable.source {
            variables.push((variable.name.clone(), value.clone()));
        }
    }

    let home = value_of(&variables, "HOME").map(Path::new);
    let mut caches =
        Vec::from_iter(home.iter().flat_map(|it| HOME_CACHES.map(|name| it.join(name))));
    for (name, value) in &variables {
        if name.contains("_CACHE") || CACHE_VARIABLES.contains(&name.as_str()) {
            caches.push(value.into());
        }
    }

    let kept = [home, pod.options().original_folder().map(Path::new)];
    caches.retain(|it| it.is_absolute() && !kept.iter().flatten().any(|kept| kept.starts_with(it)));
    // Slurm sets `TMPDIR=/tmp`, which must not expose the results in `/tmp/out`.
    caches.retain(|cache| {
        scratch.visible.iter().all(|named| named.parent() != Some(cache.as_path()))
    });
    for cache in &caches {
        // The program could not create it. If this fails, it has no such cache.
        let _ = fs::create_dir(cache);
    }
    caches
}
