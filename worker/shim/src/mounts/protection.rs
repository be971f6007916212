//! Keeps a repetition from writing to the machine's files.
//!
//! It can write only to its own folders, caches, devices, temporary and shared memory, and the
//! paths that the user shares. All other mounts become read-only. Where nothing can be mounted,
//! Landlock denies the writes instead.
//!
//! The results of the repeated run stay read-only even in a cache or a temporary directory.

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
use super::results::Results;
use super::scratch::{ALWAYS_VISIBLE, SHARED_MEMORY, Scratch, TMP_DIR, named_below};
use super::table::{bind_fd, open_path, restrict};
use crate::failure::{Failure, OrFailure};
use crate::machine::rights::how_to_allow_mounts;
use crate::record::Launch;
use crate::spawn::landlock;

/// The kernel's file systems, which hold the devices and the shared memory.
const SYSTEM_DIRS: [&str; 3] = ["/dev", "/proc", "/sys"];
/// The folders of libraries in a home directory, and the variables that move them. The rest of
/// `.config` has the user's credentials and services.
const HOME_FOLDERS: [(&str, &str); 10] = [
    (".cache", "XDG_CACHE_HOME"),
    (".config/Ultralytics", "YOLO_CONFIG_DIR"),
    (".config/matplotlib", "MPLCONFIGDIR"),
    (".config/wandb", "WANDB_CONFIG_DIR"),
    (".cupy", "CUPY_CACHE_DIR"),
    (".keras", "KERAS_HOME"),
    (".local/share/wandb", "WANDB_DATA_DIR"),
    (".nv", "CUDA_CACHE_PATH"),
    (".triton", "TRITON_HOME"),
    ("tensorflow_datasets", "TFDS_DATA_DIR"),
];
/// The variables that name a cache or a temporary directory, besides those with `_CACHE`.
const CACHE_VARIABLES: [&str; 2] = ["TMPDIR", "TORCH_EXTENSIONS_DIR"];
/// The caches in the folders that these variables name. Users keep results there too.
const CACHES_BELOW: [(&str, &[&str]); 2] = [
    ("HF_HOME", &["assets", "datasets", "evaluate", "hub", "metrics", "modules", "xet"]),
    ("TORCH_HOME", &["hub"]),
];
/// The folder in a replica's directory that stands in for the missing [`HOME_FOLDERS`].
const OWN_HOME_DIR: &str = "home-folders";

/// The paths to which a repetition can write.
#[derive(Debug)]
pub(crate) struct Protection {
    /// Those of volumes may not exist yet.
    writable: Vec<PathBuf>,
    /// The entries of the machine's temporary directories that the job names. They may be results.
    named: Vec<PathBuf>,
    /// The paths that stay read-only within a writable one, without links.
    kept: Vec<PathBuf>,
    results: Results,
    /// The value of `TMPDIR`.
    tmp: Option<PathBuf>,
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
        let copies = launch.spec.submit_dir.as_deref().and_then(|copy| Path::new(copy).parent());
        let copies = launch.spec.role.pod.options().folder().and(copies);
        let own = [Some(directory), copies, launch.log.file.parent()];
        writable.extend(own.into_iter().flatten().map(Path::to_owned));
        let granted = Vec::from_iter(writable.iter().flat_map(fs::canonicalize));

        replace_missing_home_folders(launch, directory);
        let caches = caches(launch, scratch);
        // The outputs of a run in a cache, or of one that was not observed, are not known.
        let mut kept = Vec::new();
        for cache in caches.iter().filter_map(|cache| cache.to_str()) {
            let paths = named_below(launch, cache).map(|inside| Path::new(cache).join(inside));
            kept.extend(paths.flat_map(fs::canonicalize));
        }
        writable.extend(caches);
        writable.extend(SYSTEM_DIRS.into_iter().chain(ALWAYS_VISIBLE).map(PathBuf::from));
        writable.extend(crate::kernels::cache_of(directory));

        let real = Vec::from_iter(writable.iter().flat_map(fs::canonicalize));
        let results = Results::find(launch, directory, &granted, &real);
        kept.extend(results.paths.iter().cloned());
        kept.retain(|path| {
            !real.contains(path) && !granted.iter().any(|granted| path.starts_with(granted))
        });

        let named = scratch.visible.iter().filter(|path| !writable.contains(path));
        let named = named.flat_map(fs::canonicalize).collect();
        let tmp = variables(launch).into_iter().rfind(|(name, _)| name == "TMPDIR");
        let tmp = tmp.and_then(|(_, path)| fs::canonicalize(path).ok());
        Some(Self { writable, named, kept, results, tmp })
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
        let writable = Vec::from_iter(self.writable());
        let exposed =
            self.kept.iter().filter(|path| writable.iter().any(|it| path.starts_with(it)));
        let mut rules = BTreeMap::from_iter(in_memory.chain(exposed).map(|it| (it.clone(), false)));
        rules.extend(writable.into_iter().map(|path| (path, true)));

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
        self.results.hide()
    }

    /// Whether the temporary directories are writable under Landlock, which cannot protect a part
    /// of a directory.
    pub(crate) fn allows_machine_tmp(&self) -> bool {
        let has_results = |tmp: &PathBuf| self.kept.iter().any(|path| path.starts_with(tmp));
        !self.named.iter().chain(&self.kept).any(|path| path.starts_with(TMP_DIR))
            && !self.tmp.iter().any(has_results)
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
        let writable = self.writable().flat_map(|path| without(path, &self.kept));
        landlock::ruleset(writable.chain(tmp)).map_err(refusal)
    }
}

/// Returns the largest parts of a path that contain none of the `kept` paths.
fn without(path: PathBuf, kept: &[PathBuf]) -> Vec<PathBuf> {
    if !kept.iter().any(|kept| kept.starts_with(&path)) {
        return vec![path];
    }
    // The entries of the machine's temporary directories belong to other programs.
    if kept.contains(&path) || [TMP_DIR, SHARED_MEMORY].map(Path::new).contains(&&*path) {
        return Vec::new();
    }
    let entries = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    entries.filter(|entry| !entry.is_symlink()).flat_map(|entry| without(entry, kept)).collect()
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

/// Returns the variables of the node and of all containers.
fn variables(launch: &Launch) -> Vec<(String, String)> {
    let node = &launch.node;
    let pod = &launch.spec.role.pod;
    let mut variables = [&node.portable, &node.host, &node.inherited].map(Vec::as_slice).concat();
    for variable in pod.init_containers.iter().chain(&pod.containers).flat_map(|it| &it.env) {
        if let EnvSource::Value(value) = &variable.source {
            variables.push((variable.name.clone(), value.clone()));
        }
    }
    variables
}

/// Points libraries to the replica's `directory` for the folders that they cannot create at home.
fn replace_missing_home_folders(launch: &mut Launch, directory: &Path) {
    let variables = variables(launch);
    let Some(home) = value_of(&variables, "HOME") else { return };
    for (folder, variable) in HOME_FOLDERS {
        let own = directory.join(OWN_HOME_DIR).join(folder);
        if value_of(&variables, variable).is_none()
            && !Path::new(home).join(folder).exists()
            && fs::create_dir_all(&own).is_ok()
        {
            launch.node.portable.push((variable.into(), own.display().to_string()));
        }
    }
}

/// Returns the caches of the job's libraries, except those that contain its home, its project or a
/// temporary path that it names.
fn caches(launch: &Launch, scratch: &Scratch) -> Vec<PathBuf> {
    let pod = &launch.spec.role.pod;
    let variables = variables(launch);
    let mut caches = Vec::new();
    for (name, value) in &variables {
        let name = name.as_str();
        let moves_home_folder = HOME_FOLDERS.iter().any(|(_, variable)| *variable == name);
        if let Some((_, folders)) = CACHES_BELOW.iter().find(|(variable, _)| *variable == name) {
            caches.extend(folders.iter().map(|folder| Path::new(value).join(folder)));
        } else if name.contains("_CACHE") || CACHE_VARIABLES.contains(&name) || moves_home_folder {
            caches.push(value.into());
        }
    }

    let home = value_of(&variables, "HOME").map(Path::new);
    let at_home = home.iter().flat_map(|home| HOME_FOLDERS.map(|(name, _)| home.join(name)));
    caches.extend(at_home.filter(|folder| folder.exists()));

    let kept = [home, pod.options().original_folder().map(Path::new)];
    caches.retain(|it| it.is_absolute() && !kept.iter().flatten().any(|kept| kept.starts_with(it)));
    // Slurm sets `TMPDIR=/tmp`, which must not expose the results in `/tmp/out`.
    caches.retain(|cache| {
        scratch.visible.iter().all(|named| named.parent() != Some(cache.as_path()))
    });
    for cache in &caches {
        // The program could not create it. If this fails, it has no such cache.
        let _ = fs::create_dir_all(cache);
    }
    caches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn landlock_gets_the_parts_of_a_cache_that_have_no_results() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        for name in ["hub", "runs/out", "runs/locks"] {
            fs::create_dir_all(path(name)).unwrap();
        }
        std::os::unix::fs::symlink("runs", path("link")).unwrap();

        let mut writable = without(folder.path().to_owned(), &[path("runs/out")]);
        writable.sort();
        assert_eq!(writable, ["hub", "runs/locks"].map(path));
    }
}
