//! Private copies of the directories that host processes would otherwise share: `/tmp`, `/var/tmp`,
//! `/dev/shm`, `/workspace` and `/home/mpiuser`.
//!
//! Paths below `/tmp` or `/dev/shm` that the manifest, the agent or the job's environment mention
//! stay visible, such as working directories, data, caches and sockets. So do the targets of a
//! project's links, and the folders that the user's own environment imports. Ranks of a gang keep
//! the host's `/dev/shm`, because NCCL and gloo use it between the replicas on one node.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};

use muster_disk::shallow_links;
use muster_host::paths::without_parent_steps;
use muster_model::annotations::{RESTART_ARGS, WORKSPACE, Workspace};
use muster_model::{JobOrigin, VolumeSource};
use nix::mount::{MsFlags, mount};

use super::Need;
use super::table::{Bind, MountTable};
use crate::failure::{Failure, OrFailure};
use crate::installed::imported_folders;
use crate::record::{Launch, MOUNTS_DIR, OVERLAYS_DIR};
use crate::termination_log;

pub(super) const TMP_DIR: &str = "/tmp";
const VAR_TMP_DIR: &str = "/var/tmp";
pub(super) const SHARED_MEMORY: &str = "/dev/shm";
/// The working directory of many images.
const WORKSPACE_DIR: &str = "/workspace";
/// The home and working directory of Kubeflow's MPI images, where its SDK writes a function.
const MPI_HOME_DIR: &str = "/home/mpiuser";
/// The directories that programs expect from their image, each with its folder in [`SCRATCH_DIR`].
const IMAGE_DIRS: [(&str, &str); 2] = [(WORKSPACE_DIR, "workspace"), (MPI_HOME_DIR, "mpi-home")];

/// The folder in [`MOUNTS_DIR`] with the contents of the private directories.
pub(super) const SCRATCH_DIR: &str = "own";
/// The folder in [`SCRATCH_DIR`] that is mounted at `/tmp`.
const OWN_TMP_DIR: &str = "tmp";
const OWN_VAR_TMP_DIR: &str = "var-tmp";

/// Paths that programs use implicitly: CUDA's multi-process service and the X11 display.
pub(super) const ALWAYS_VISIBLE: [&str; 2] = ["/tmp/nvidia-mps", "/tmp/.X11-unix"];

/// The private directories to mount for a replica.
#[derive(Debug)]
pub(crate) struct Scratch {
    /// The entries of the machine's temporary directories that the replica mentions.
    pub(super) visible: BTreeSet<PathBuf>,
    /// The entries of the machine's `/tmp` that only the project's files name.
    inputs: BTreeSet<PathBuf>,
    /// The machine's directories that are replaced.
    private: Vec<&'static str>,
    /// Those of [`IMAGE_DIRS`] that the replica mentions and the machine lacks.
    missing: Vec<(&'static str, &'static str)>,
    /// Whether the directories are worth a user namespace.
    pub(super) need: Need,
    /// The replica's own file for [`termination_log::DEFAULT_PATH`], if the replica mentions that
    /// path.
    termination_log: Option<PathBuf>,
}

impl Scratch {
    /// `directory` is the replica's directory.
    pub(crate) fn of(launch: &Launch, directory: &Path) -> Self {
        let text = serde_json::to_string(launch).unwrap_or_default();
        let launch_text = format!("{text} {}/ {}", directory.display(), ALWAYS_VISIBLE.join(" "));
        let pod = &launch.spec.role.pod;
        let is_missing = |(directory, _): &(&str, &str)| {
            let mut mounts =
                pod.init_containers.iter().chain(&pod.containers).flat_map(|c| &c.mounts);
            launch_text.contains(directory)
                && !mounts.any(|mount| Path::new(&mount.path).starts_with(directory))
                && !Path::new(directory).exists()
        };
        let missing: Vec<_> = IMAGE_DIRS.into_iter().filter(is_missing).collect();
        let workspace = pod.annotations.get(WORKSPACE).and_then(|text| text.parse().ok());
        let is_required = !missing.is_empty() || workspace == Some(Workspace::Private);

        let directories = [TMP_DIR, VAR_TMP_DIR, SHARED_MEMORY].into_iter();
        let mut visible: BTreeSet<_> =
            directories.clone().flat_map(|it| mentioned_entries(it, &launch_text)).collect();
        // A folder that was sent to an isolating node must not open that node's directories.
        if pod.options().origin() == JobOrigin::CommandLine
            && launch.isolation.is_none()
            && let Some(project) = &launch.spec.submit_dir
        {
            let environment = pod.options().virtual_environment().map(Path::new);
            let imported = environment.into_iter().flat_map(imported_folders);
            for target in link_targets(project.as_ref()).into_iter().chain(imported) {
                let target = without_parent_steps(&target);
                let entries = directories.clone().filter_map(|it| entry_with(it, &target));
                visible.extend(entries.filter(|entry| entry.exists()));
            }
        }
        let inputs = pod.options().tmp_inputs().map(|name| Path::new(TMP_DIR).join(name));
        let inputs = inputs.filter(|path| path.exists() && !visible.contains(path)).collect();

        Self {
            private: directories.filter(|directory| !is_shared(launch, directory)).collect(),
            missing,
            inputs,
            need: if is_required { Need::Required } else { Need::Preferred },
            termination_log: launch_text
                .contains(termination_log::DEFAULT_PATH)
                .then(|| termination_log::create(directory).ok())
                .flatten(),
            visible,
        }
    }

    /// Returns a path and what replaces it if nothing can be mounted. The substitute is relative,
    /// because an MPI launcher passes its command on to ranks in other replicas.
    pub(super) fn substitute(&self) -> Option<(&'static str, &'static str)> {
        self.missing.iter().any(|(path, _)| *path == MPI_HOME_DIR).then_some((MPI_HOME_DIR, "."))
    }

    /// Mounts the directories in this thread's namespace. `folder` holds their contents and new
    /// mount points.
    pub(super) fn mount(&self, folder: &Path) -> Result<(), Failure> {
        let mut table = MountTable::new(folder)?;
        // The empty mount point is created on the host, because no terminal could be opened in a
        // covered `/dev`.
        let log_path = Path::new(termination_log::DEFAULT_PATH);
        if let Some(own) = &self.termination_log
            && (File::create_new(log_path).is_ok() || log_path.exists())
        {
            let source = &open(own).map_err(|error| failed(own, &error))?;
            table.bind(log_path, &Bind { source, own: true, read_only: false })?;
        }

        for (directory, name) in [(TMP_DIR, OWN_TMP_DIR), (VAR_TMP_DIR, OWN_VAR_TMP_DIR)] {
            if self.private.contains(&directory) {
                self.cover(directory, &folder.join(name), &mut table)?;
            }
        }
        for (directory, name) in &self.missing {
            let own = create(&folder.join(name), 0o777)?;
            table
                .bind(Path::new(directory), &Bind { source: &own, own: true, read_only: false })?;
        }

        // The notices are dropped: a private view of these directories is intended.
        table.finish()?;
        if self.private.contains(&SHARED_MEMORY)
            && !self.visible.iter().any(|path| path.starts_with(SHARED_MEMORY))
        {
            let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
            mount(Some("muster"), SHARED_MEMORY, Some("tmpfs"), flags, Some("mode=1777"))
                .or_transient(SHARED_MEMORY)?;
        }

        Ok(())
    }

    /// Names what the private `/tmp` hides of the paths in the project's files. They are not shown,
    /// because a program that creates such a path relies on its absence.
    pub(crate) fn hiding_notice(&self, directory: &Path) -> Option<String> {
        let paths: Vec<_> = self.inputs.iter().map(|path| path.to_string_lossy()).collect();
        (!paths.is_empty() && has_own_tmp(directory)).then(|| {
            format!(
                "the program has its own /tmp, and does not see the machine's {}, which the \
                 project's files name; to read such a path, name it in the command or with --env",
                paths.join(", ")
            )
        })
    }

    /// Warns a program whose command names a temporary folder that a restart does not bring back.
    pub(crate) fn restart_notice(&self, launch: &Launch, directory: &Path) -> Option<String> {
        let pod = &launch.spec.role.pod;
        let has_image = launch.containers[pod.init_containers.len() + pod.main].image.is_some();
        if gets_named_folders_back(launch) || !has_image && !has_own_tmp(directory) {
            return None;
        }
        let mut private = self.private.iter().filter(|directory| **directory != SHARED_MEMORY);
        let path = private.find_map(|directory| {
            let names = named_entries(launch, directory).into_iter();
            names
                .map(|name| Path::new(directory).join(name))
                .find(|path| !self.visible.contains(path))
        })?;
        let advice = if can_get_files_back(launch) {
            "if the program resumes from it, add --restart-args ''"
        } else {
            "to continue from checkpoints, write them to the working directory"
        };
        let path = path.display();
        Some(format!(
            "each replica has its own {path}, and finds it empty after a restart; {advice}"
        ))
    }

    /// Warns a step or a trial that names a temporary path, if the directory of that path is the
    /// machine's. In containers, each of them would have its own.
    pub(crate) fn sharing_notice(&self, launch: &Launch, directory: &Path) -> Option<String> {
        let spec = &launch.spec;
        let pod = &spec.role.pod;
        let plan = &launch.containers[pod.init_containers.len() + pod.main];
        let is_process = plan.image.is_none() && plan.engine.is_none();
        let is_step_or_trial =
            spec.metrics.is_some() && pod.options().origin() == JobOrigin::Manifest;
        if !is_process || !is_step_or_trial || has_own_tmp(directory) {
            return None;
        }

        let main = pod.main_container();
        let text = serde_json::to_string(&(&main.command, &main.args, &main.env)).ok()?;
        let mut lasting = vec![directory, &launch.claims];
        lasting.extend(spec.submit_dir.as_deref().map(Path::new));
        lasting.extend(main.mounts.iter().map(|mount| Path::new(&mount.path)));
        // The artifacts of a step are in a folder that is named after its job.
        let artifacts =
            named_paths(&text).filter(|path| path.iter().any(|it| it == &*spec.job_uid.0));
        lasting.extend(artifacts);

        let path = temporary_path(&text, &self.private, &lasting)?;
        Some(format!(
            "{} is on node {}'s own file system, so steps and trials that write there mix their \
             files; use a new folder from mktemp or tempfile, an emptyDir, or an agent that is root",
            path.display(),
            launch.node.name
        ))
    }

    /// Replaces a directory, but keeps the entries that the replica mentions.
    fn cover(
        &self,
        directory: &str,
        replacement: &Path,
        table: &mut MountTable,
    ) -> Result<(), Failure> {
        let mut visible = Vec::new();
        for path in self.visible.iter().filter(|path| path.starts_with(directory)) {
            visible.push((open(path).map_err(|error| failed(path, &error))?, path));
        }
        let own = create(replacement, 0o1777)?;
        table.bind(Path::new(directory), &Bind { source: &own, own: true, read_only: false })?;
        for (source, path) in &visible {
            table.bind(path, &Bind { source, own: false, read_only: false })?;
        }
        Ok(())
    }
}

/// Whether the replica in `directory` has got a `/tmp` of its own.
pub fn has_own_tmp(directory: &Path) -> bool {
    directory.join(MOUNTS_DIR).join(SCRATCH_DIR).join(OWN_TMP_DIR).exists()
}

/// Whether `path` is that `/tmp` in this thread's mount namespace.
pub(crate) fn is_own_tmp(directory: &Path, path: &Path) -> bool {
    let identity = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    let own = identity(&directory.join(MOUNTS_DIR).join(SCRATCH_DIR).join(OWN_TMP_DIR));
    own.is_some() && own == identity(path)
}

/// Returns where the files are that the main container writes to a private `/tmp`, relative to the
/// replica's directory.
pub fn own_tmp(launch: &Launch) -> PathBuf {
    let pod = &launch.spec.role.pod;
    let main = pod.init_containers.len() + pod.main;
    if launch.containers[main].image.is_none() {
        return [MOUNTS_DIR, SCRATCH_DIR, OWN_TMP_DIR].iter().collect();
    }
    let overlays = if launch.isolation.is_some() { OVERLAYS_DIR } else { MOUNTS_DIR };
    [overlays, &main.to_string(), super::image::UPPER_DIR, "tmp"].iter().collect()
}

/// Returns where the files are that processes write to a private `/var/tmp`, relative to the
/// replica's directory.
pub fn own_var_tmp() -> PathBuf {
    [MOUNTS_DIR, SCRATCH_DIR, OWN_VAR_TMP_DIR].iter().collect()
}

/// Like [`own_var_tmp`], for what a repetition writes to the path of its original folder.
pub fn own_project() -> PathBuf {
    [MOUNTS_DIR, SCRATCH_DIR, "project"].iter().collect()
}

/// Like [`own_var_tmp`], for the copies of what a program has written to its home.
pub fn own_home() -> PathBuf {
    [MOUNTS_DIR, SCRATCH_DIR, "home"].iter().collect()
}

/// Whether a restart can bring back what a replica has written outside its folder. The ranks of a
/// gang would resume from different states.
pub fn can_get_files_back(launch: &Launch) -> bool {
    let pod = &launch.spec.role.pod;
    let plan = &launch.containers[pod.init_containers.len() + pod.main];
    launch.spec.gang_size == 1 && plan.image.is_none() && plan.engine.is_none()
}

/// Whether a restart brings back the [`named_entries`] of the temporary directories. Only a program
/// that is known to resume gets them, because others may refuse a folder that has files.
pub fn gets_named_folders_back(launch: &Launch) -> bool {
    can_get_files_back(launch) && launch.spec.role.pod.annotations.contains_key(RESTART_ARGS)
}

/// Returns the paths below `directory` that a program of `muster run` gets as whole arguments, or
/// as the values of options. They are relative to it.
pub fn named_below<'l>(launch: &'l Launch, directory: &'l str) -> impl Iterator<Item = &'l Path> {
    let pod = &launch.spec.role.pod;
    let main = pod.main_container();
    let is_program = pod.options().origin() == JobOrigin::CommandLine;
    let words = is_program.then(|| main.command.iter().chain(&main.args)).into_iter().flatten();
    words.filter_map(move |word| {
        let value = word.split_once('=').map_or(&**word, |(_, value)| value);
        let inside = Path::new(value).strip_prefix(directory).ok()?;
        let is_plain = inside.components().all(|part| matches!(part, Component::Normal(_)));
        (is_plain && inside.file_name().is_some() && !word.contains(' ')).then_some(inside)
    })
}

/// Returns the entries of `directory` that hold the paths of [`named_below`].
pub fn named_entries(launch: &Launch, directory: &str) -> BTreeSet<PathBuf> {
    named_below(launch, directory).map(|path| path.iter().take(1).collect()).collect()
}

/// Whether a replica needs the host's `/dev/shm`, because it mounts it or `text` mentions an entry.
pub(crate) fn names_shared_memory(launch: &Launch, text: &str) -> bool {
    is_host_mounted(launch, SHARED_MEMORY) || !mentioned_entries(SHARED_MEMORY, text).is_empty()
}

/// Whether a replica keeps one of the machine's temporary directories.
fn is_shared(launch: &Launch, directory: &str) -> bool {
    let is_needed = match directory {
        SHARED_MEMORY => launch.spec.gang_size != 1,
        // A program of `muster run` expects the machine, where these files outlive it.
        VAR_TMP_DIR => {
            let is_program = launch.spec.role.pod.options().origin() == JobOrigin::CommandLine;
            is_program && launch.isolation.is_none()
                || !Path::new(directory).is_dir()
                || Path::new(directory).is_symlink()
        }
        _ => false,
    };
    is_needed || is_host_mounted(launch, directory)
}

fn is_host_mounted(launch: &Launch, directory: &str) -> bool {
    launch.spec.role.pod.volumes.iter().any(|volume| match &volume.source {
        VolumeSource::HostPath { path, .. } => Path::new(directory).starts_with(path),
        _ => false,
    })
}

fn create(directory: &Path, mode: u32) -> Result<OwnedFd, Failure> {
    let created = fs::create_dir_all(directory)
        .and_then(|()| fs::set_permissions(directory, Permissions::from_mode(mode)))
        .and_then(|()| open(directory));
    created.map_err(|error| failed(directory, &error))
}

fn open(path: &Path) -> io::Result<OwnedFd> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let flags = nix::libc::O_PATH;
    File::options().read(true).custom_flags(flags).open(path).map(OwnedFd::from)
}

fn failed(path: &Path, error: &io::Error) -> Failure {
    Failure::transient(format!("{}: {error}", path.display()))
}

fn ends_path(c: char) -> bool {
    c.is_whitespace() || "\"'`:;,=()<>|&*?${}[]\\".contains(c)
}

/// Returns the absolute paths in a text.
fn named_paths(text: &str) -> impl Iterator<Item = &Path> {
    text.split(ends_path).map(Path::new).filter(|path| path.is_absolute())
}

/// Returns the first path of `text` in the temporary ones of `directories`. Entries that hold one
/// of the `lasting` paths, or are below one, do not count.
fn temporary_path<'t>(text: &'t str, directories: &[&str], lasting: &[&Path]) -> Option<&'t Path> {
    named_paths(text).find(|path| {
        let mut temporary = directories.iter().filter(|directory| **directory != SHARED_MEMORY);
        let entry = temporary.find_map(|directory| entry_with(directory, path));
        entry.is_some_and(|entry| {
            !lasting.iter().any(|lasting| lasting.starts_with(&entry) || entry.starts_with(lasting))
        })
    })
}

/// Returns the entry of `directory` that holds a path.
fn entry_with(directory: &str, path: &Path) -> Option<PathBuf> {
    Some(Path::new(directory).join(path.strip_prefix(directory).ok()?.iter().next()?))
}

/// Returns the targets of the links in the shallowest directories of a project. They are not
/// followed, because one may lead to a file system that hangs.
fn link_targets(project: &Path) -> Vec<PathBuf> {
    let target = |link: PathBuf| Some(link.parent()?.join(link.read_link().ok()?));
    // Virtual environments are searched too, because their links lead to an interpreter.
    shallow_links(project, |_| false).into_iter().filter_map(target).collect()
}

/// Returns the existing entries of `directory` that `text` mentions.
fn mentioned_entries(directory: &str, text: &str) -> BTreeSet<PathBuf> {
    let prefix = format!("{directory}/");
    let starts = text.match_indices(&prefix).map(|(at, _)| &text[at + prefix.len()..]);
    let ends = |c: char| c == '/' || ends_path(c);
    let names = starts.filter_map(|rest| rest.split(ends).next()).filter(|name| !name.is_empty());
    let paths =
        names.filter(|name| !matches!(*name, "." | "..")).map(|n| Path::new(directory).join(n));
    paths.filter(|path| path.exists()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_path_of_the_program_in_a_temporary_directory_counts() {
        let lasting = [Path::new("/tmp/project/code"), Path::new("/tmp/volume")];
        let find = |text| temporary_path(text, &[TMP_DIR, VAR_TMP_DIR, SHARED_MEMORY], &lasting);

        assert_eq!(find(r#"{\"folder\":\"/var/tmp/shard\"}"#), Some(Path::new("/var/tmp/shard")));
        assert_eq!(find("/tmp /tmp/project/a /tmp/volume/b /dev/shm/c /data/tmp/d ./tmp/e"), None);
    }

    #[test]
    fn what_a_text_names_and_exists_is_found() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().to_str().unwrap();
        for name in ["data", "a b", "cache", "unnamed"] {
            fs::create_dir(folder.path().join(name)).unwrap();
        }
        let text = format!(
            r#"["--data={root}/data/train.csv","PATH=/bin:{root}/cache:{root}/gone","{root}","{root}/../x"]"#
        );
        let found = mentioned_entries(root, &text);
        assert_eq!(found, ["cache", "data"].map(|name| folder.path().join(name)).into());
    }
}
