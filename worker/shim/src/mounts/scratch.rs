//! Directories that each container has for itself, and that processes would share: `/tmp`, `/dev/shm` and `/workspace`.
//!
//! What the manifest, the agent or the job's environment names below `/tmp` or `/dev/shm` stays visible: working
//! directories, data, caches, sockets. Ranks of a gang keep the machine's `/dev/shm`, because NCCL and gloo use it between
//! the replicas on one node.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use muster_model::VolumeSource;
use nix::mount::{MsFlags, mount};

use super::table::{Bind, Table};
use crate::failure::Failure;
use crate::record::Launch;
use crate::termination_log;

const TEMPORARY: &str = "/tmp";
const SHARED_MEMORY: &str = "/dev/shm";
/// The working directory of many images.
const WORKSPACE: &str = "/workspace";

/// By these CUDA finds its multi-process service, and programs a display, without that anybody names them.
const ALWAYS: [&str; 2] = ["/tmp/nvidia-mps", "/tmp/.X11-unix"];

/// What is mounted; see the module.
#[derive(Debug)]
pub(crate) struct Scratch {
    /// Everything that is known of the replica, as text.
    names: String,
    has_own_tmp: bool,
    has_own_memory: bool,
    pub(super) needs_workspace: bool,
    /// The replica's own file for [`termination_log::USUAL`], if it mentions that.
    termination_log: Option<PathBuf>,
}

impl Scratch {
    /// `directory` is the replica's.
    pub(crate) fn of(launch: &Launch, directory: &Path) -> Self {
        let text = serde_json::to_string(launch).unwrap_or_default();
        let names = format!("{text} {}/ {}", directory.display(), ALWAYS.join(" "));
        let pod = &launch.spec.role.pod;
        let shows = |place: &str| {
            pod.volumes.iter().any(|volume| match &volume.source {
                VolumeSource::HostPath { path, .. } => Path::new(place).starts_with(path),
                _ => false,
            })
        };
        let mut mounts = pod.init_containers.iter().chain(&pod.containers).flat_map(|c| &c.mounts);
        let is_mounted = mounts.any(|mount| Path::new(&mount.path).starts_with(WORKSPACE));
        Self {
            has_own_tmp: !shows(TEMPORARY),
            has_own_memory: launch.spec.gang_size == 1 && !shows(SHARED_MEMORY),
            needs_workspace: !is_mounted
                && names.contains(WORKSPACE)
                && !Path::new(WORKSPACE).exists(),
            termination_log: names
                .contains(termination_log::USUAL)
                .then(|| termination_log::make(directory).ok())
                .flatten(),
            names,
        }
    }

    /// Mounts them in the namespace of this thread. `folder` is a directory for them, `backing` one for new mount points.
    pub(super) fn mount(&self, folder: &Path, backing: &Path) -> Result<(), Failure> {
        let mut table = Table::new(backing)?;
        // The empty mount point is made on the machine: in a covered `/dev`, no terminal could be opened.
        let usual = Path::new(termination_log::USUAL);
        if let Some(own) = &self.termination_log
            && (File::create_new(usual).is_ok() || usual.exists())
        {
            let source = &open(own).map_err(|error| failed(own, &error))?;
            table.bind(usual, &Bind { source, own: true, read_only: false })?;
        }
        if self.has_own_tmp {
            self.cover(TEMPORARY, &folder.join("tmp"), &mut table)?;
        }
        if self.needs_workspace {
            let own = make(&folder.join("workspace"), 0o777)?;
            table
                .bind(Path::new(WORKSPACE), &Bind { source: &own, own: true, read_only: false })?;
        }
        // That the replica has its own view of a directory is the purpose here.
        table.finish()?;
        if self.has_own_memory && named_below(SHARED_MEMORY, &self.names).is_empty() {
            let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
            mount(Some("muster"), SHARED_MEMORY, Some("tmpfs"), flags, Some("mode=1777"))
                .map_err(|error| Failure::passing(format!("{SHARED_MEMORY}: {error}")))?;
        }
        Ok(())
    }

    /// Replaces a directory, except for what is named below it.
    fn cover(&self, place: &str, with: &Path, table: &mut Table) -> Result<(), Failure> {
        let mut visible = Vec::new();
        for path in named_below(place, &self.names) {
            visible.push((open(&path).map_err(|error| failed(&path, &error))?, path));
        }
        let own = make(with, 0o1777)?;
        table.bind(Path::new(place), &Bind { source: &own, own: true, read_only: false })?;
        for (source, path) in &visible {
            table.bind(path, &Bind { source, own: false, read_only: false })?;
        }
        Ok(())
    }
}

fn make(directory: &Path, mode: u32) -> Result<OwnedFd, Failure> {
    let made = fs::create_dir_all(directory)
        .and_then(|()| fs::set_permissions(directory, Permissions::from_mode(mode)))
        .and_then(|()| open(directory));
    made.map_err(|error| failed(directory, &error))
}

fn open(path: &Path) -> io::Result<OwnedFd> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let flags = nix::libc::O_PATH;
    File::options().read(true).custom_flags(flags).open(path).map(OwnedFd::from)
}

fn failed(path: &Path, error: &io::Error) -> Failure {
    Failure::passing(format!("{}: {error}", path.display()))
}

/// The entries of a directory that exist and that a text names.
fn named_below(place: &str, text: &str) -> BTreeSet<PathBuf> {
    let prefix = format!("{place}/");
    let starts = text.match_indices(&prefix).map(|(at, _)| &text[at + prefix.len()..]);
    let ends = |c: char| c.is_whitespace() || "/\"'`:;,=()<>|&*?${}[]\\".contains(c);
    let names = starts.filter_map(|rest| rest.split(ends).next()).filter(|name| !name.is_empty());
    let paths = names.filter(|name| !matches!(*name, "." | "..")).map(|n| Path::new(place).join(n));
    paths.filter(|path| path.exists()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let found = named_below(root, &text);
        assert_eq!(found, ["cache", "data"].map(|name| folder.path().join(name)).into());
    }
}
