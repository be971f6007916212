//! Keeps what a program of `muster run` leaves in its private `/tmp`, or a manifest in its private
//! `/var/tmp`, with the job's other files. The same goes for the [`named`] folders, and for what a
//! repetition writes to the path of its original folder.
//!
//! The job's account controls the source, so it is read through descriptors and no link is
//! followed. The agent creates every directory of the target itself, and adds files as hard links,
//! which copy nothing and cannot bring a directory of the account along.

pub mod named;

use std::collections::BTreeSet;
use std::fs::{self, DirEntry, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use muster_disk::{descriptor_path, open_directory};
use muster_model::JobOrigin;
use muster_outputs::{Class, TMP_FOLDER};
use muster_shim::kernels::{INDUCTOR_PREFIX, is_link_name};
use muster_shim::record::Launch;
use rustix::fs::CWD;
use tracing::warn;

use super::directory::{self, DataDirectory};

/// How the names begin that libraries and tools give their own folders in `/tmp`.
const CACHE_PREFIXES: [&str; 23] = [
    ".cache",
    ".tensorboard-info",
    ".triton",
    "cuda-dbg",
    "data-gym-cache",
    "hf_datasets-",
    "hsperfdata_",
    "joblib_memmapping_folder_",
    "matplotlib-",
    "muster-ray-",
    "node-compile-cache",
    "ompi.",
    "openmpi-sessions-",
    "pip-build-",
    "pip-install-",
    "pip-unpack-",
    "pymp-",
    "tfhub_modules",
    "torch-shm-dir-",
    "torch_extensions",
    "torchelastic_",
    INDUCTOR_PREFIX,
    "triton_cache",
];
/// The same for the files that TensorFlow and nvcc generate.
const GENERATED_PREFIXES: [&str; 2] = ["__autograph_generated_", "tmpxft_"];
/// PyTorch generates this module in a temporary folder, which stays if the program is killed.
const GENERATED_MODULE: &str = "_remote_module_non_scriptable.py";
/// Each level needs two descriptors and a stack frame.
const MAX_DEPTH: usize = 100;

/// Moves the files out of the directory of a replica that has ended. Returns notices if some are
/// lost, or are not where the program has put them.
pub async fn keep(data: &DataDirectory, launch: &Launch) -> Vec<String> {
    // A job without logs has been deleted, and nothing would remove its files again.
    if !data.logs_of(&launch.spec.job_uid).exists() {
        return Vec::new();
    }
    let data = data.clone();
    let launch = launch.clone();
    let keeping = tokio::task::spawn_blocking(move || keep_all(&data, &launch));
    keeping.await.unwrap_or_else(|panic| vec![format!("temporary files are not kept: {panic}")])
}

fn keep_all(data: &DataDirectory, launch: &Launch) -> Vec<String> {
    let spec = &launch.spec;
    let name = &spec.short_name;
    let options = spec.role.pod.options();
    let replica = data.replica(&directory::name(spec));
    let take = |source: PathBuf, folder: &str| {
        let mut target = Target::new(data.kept_tmp_of(&spec.job_uid), folder);
        target.take(&replica, &source).map(|()| target.current.is_some())
    };

    let mut notices = Vec::new();
    // `shown` is the folder to tell the user about.
    let mut report = |place: &str, shown: Option<&str>, taken: io::Result<bool>| match taken {
        Ok(has_files) => notices.extend(has_files.then_some(shown).flatten().map(|folder| {
            format!(
                "the files that it has left in {place} are kept until the job is deleted; `muster \
                 cp {}:{TMP_FOLDER}/{folder} .` copies them",
                spec.job.name
            )
        })),
        Err(error) => {
            warn!(replica = %spec.name, %error, "temporary files are not kept");
            notices
                .push(format!("not all files that {name} has left in {place} are kept: {error}"));
        }
    };

    report("its named folders", None, named::forget_restored(data, launch).map(|()| false));
    let var_tmp = var_tmp_folder(name);
    match options.origin() {
        JobOrigin::CommandLine => {
            report("its private /tmp", None, take(muster_shim::own_tmp(launch), name));
            let only = Some(muster_shim::named_entries(launch, "/var/tmp"));
            let mut target =
                Target { only, ..Target::new(data.kept_tmp_of(&spec.job_uid), &var_tmp) };
            let taken = target.take(&replica, &muster_shim::own_var_tmp());
            report("its private /var/tmp", None, taken.map(|()| false));

            let copied = named::copy_from_home(data, launch);
            let taken = take(muster_shim::own_home(), &format!("{name}-home"));
            report("its home", None, copied.and(taken));
        }
        // Services have no outputs, and isolated jobs have never had the machine's `/var/tmp`.
        JobOrigin::Manifest if spec.role.pod.service.is_some() || launch.isolation.is_some() => {}
        JobOrigin::Manifest => {
            let taken = take(muster_shim::own_var_tmp(), &var_tmp);
            report("its private /var/tmp", Some(&var_tmp), taken);
        }
    }
    if let Some(original) = options.original_folder()
        && options.protects_original()
    {
        let folder = project_folder(name);
        let taken = take(muster_shim::own_project(), &folder);
        report(&format!("its own view of {original}"), Some(&folder), taken);
    }
    notices
}

fn project_folder(replica: &str) -> String {
    format!("{replica}-project")
}

/// The kept files of one replica, over all its generations.
struct Target {
    /// The directory for all replicas of the job.
    root: PathBuf,
    replica: PathBuf,
    /// The directory that received the last file, relative to the replica's.
    current: Option<PathBuf>,
    /// The entries at the top to take, if not all.
    only: Option<BTreeSet<PathBuf>>,
}

impl Target {
    fn new(root: PathBuf, replica: &str) -> Self {
        Self { replica: root.join(replica), root, current: None, only: None }
    }

    /// Takes the files below `source`, which is relative to `parent`.
    fn take(&mut self, parent: &Path, source: &Path) -> io::Result<()> {
        let step = |directory: File, name| open_directory(directory, Path::new(name));
        match source.iter().try_fold(open_directory(CWD, parent)?, step) {
            // The replica had the machine's directory.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            opened => self.take_directory(&opened?, Path::new("")),
        }
    }

    /// Continues after an error, and returns the first.
    fn take_directory(&mut self, directory: &File, inside: &Path) -> io::Result<()> {
        if inside.iter().count() > MAX_DEPTH {
            return Err(io::Error::other(format!("folders are over {MAX_DEPTH} levels deep")));
        }
        let mut result = Ok(());
        for entry in fs::read_dir(descriptor_path(directory))? {
            let taken = self.take_entry(&entry?, inside);
            result = result.and(taken);
        }
        result
    }

    fn take_entry(&mut self, entry: &DirEntry, inside: &Path) -> io::Result<()> {
        let name = entry.file_name();
        let path = inside.join(&name);
        let metadata = entry.metadata()?;
        let is_wanted =
            self.only.as_ref().is_none_or(|only| only.iter().any(|top| path.starts_with(top)));
        let is_kernel_link = metadata.is_symlink() && is_link_name(&path);
        if !is_wanted || is_kernel_link || is_cache(&path, metadata.is_dir()) {
            return Ok(());
        }

        if metadata.is_dir() {
            let directory = open_directory(CWD, &entry.path())?;
            let has_entry =
                |name: &str| descriptor_path(&directory).join(name).symlink_metadata().is_ok();
            if Class::of_directory(&name, has_entry).is_generated() {
                return Ok(());
            }
            return self.take_directory(&directory, &path);
        }

        // Empty files at the top are locks, or the mount points of the machine's files.
        let is_placeholder = metadata.len() == 0 && inside == Path::new("");
        if is_placeholder || !(metadata.is_file() || metadata.is_symlink()) {
            return Ok(());
        }

        self.prepare(inside)?;
        let kept = self.replica.join(path);
        muster_disk::remove_tree(&kept)?;
        fs::hard_link(entry.path(), kept)?;
        // Whatever stays is removed with the replica's directory.
        let _ = fs::remove_file(entry.path());
        Ok(())
    }

    /// Creates the directory for a file. A job that leaves none gets no directory at all.
    fn prepare(&mut self, inside: &Path) -> io::Result<()> {
        match &self.current {
            Some(current) if current == inside => return Ok(()),
            Some(_) => {}
            None => {
                muster_disk::create_private_dir(&self.root)?;
                create_readable(&self.root)?;
                create_readable(&self.replica)?;
            }
        }

        let mut path = self.replica.clone();
        for name in inside {
            path.push(name);
            create_readable(&path)?;
        }
        self.current = Some(inside.to_owned());
        Ok(())
    }
}

/// `path` is relative to `/tmp`.
fn is_cache(path: &Path, is_directory: bool) -> bool {
    let text = path.to_string_lossy();
    let prefixes: &[&str] = if is_directory { &CACHE_PREFIXES } else { &GENERATED_PREFIXES };
    prefixes.iter().any(|prefix| text.starts_with(prefix)) || path.ends_with(GENERATED_MODULE)
}

/// Creates a directory that the job's account can read, in place of any file or link.
fn create_readable(path: &Path) -> io::Result<()> {
    if !path.symlink_metadata().is_ok_and(|found| found.is_dir()) {
        muster_disk::remove_tree(path)?;
        fs::create_dir(path)?;
    }
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

/// Returns the name that the `/var/tmp` of a replica has among the job's kept files.
pub fn var_tmp_folder(replica: &str) -> String {
    format!("{replica}-var-tmp")
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Runs a script in a new `/tmp`, and keeps what it leaves.
    fn run_generation(root: &Path, script: &str) -> io::Result<()> {
        let replica = tempfile::tempdir().unwrap();
        let mut shell = Command::new("sh");
        shell.arg("-ec").arg(format!("mkdir tmp; cd tmp; {script}")).current_dir(&replica);
        assert!(shell.status().unwrap().success());
        Target::new(root.to_owned(), "worker-0").take(replica.path(), Path::new("tmp"))
    }

    #[test]
    fn caches_alone_leave_nothing() {
        let job = tempfile::tempdir().unwrap();
        let root = job.path().join("tmp");
        let script = "mkdir torchinductor_ada own empty; echo >torchinductor_ada/a; touch uv.lock
            echo >own/CACHEDIR.TAG; mkfifo pipe";
        run_generation(&root, script).unwrap();
        assert!(!root.exists());
    }

    #[test]
    fn generations_are_merged_and_no_link_is_followed() {
        let job = tempfile::tempdir().unwrap();
        let root = job.path().join("tmp");
        let other = job.path().join("other");
        fs::create_dir(&other).unwrap();
        fs::write(other.join("a"), "other").unwrap();
        let link = format!("ln -s '{}'", other.display());

        run_generation(&root, &format!("echo 1 >matplotlib-1; echo 1 >both; {link} out")).unwrap();
        run_generation(&root, "echo 2 >both; mkdir out; echo 2 >out/a").unwrap();
        run_generation(&root, &format!("cd ..; rmdir tmp; {link} tmp")).unwrap_err();

        let read = |path| fs::read_to_string(root.join("worker-0").join(path)).unwrap();
        assert_eq!(["matplotlib-1", "both", "out/a"].map(read), ["1\n", "2\n", "2\n"]);
        assert_eq!(fs::read_to_string(other.join("a")).unwrap(), "other");
    }
}
