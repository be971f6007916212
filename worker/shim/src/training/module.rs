//! The Python module `muster`, which every replica can import, and the hooks that run in programs
//! without an import (`python/_muster_hooks`). They lie next to the socket, so they always match
//! this shim.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, lchown, symlink};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use muster_model::{LaunchSpec, PodSpec, Rank};
use muster_privileges::Account;

use crate::machine::{random, socket};
use crate::monitor::Bind;
use crate::record::{
    self, ContainerPlan, JOURNAL_FILE, Launch, OPENED_DIR, TRAINING_DIR, TRAINING_SOCKET,
};

/// The mount point in containers with images, whose users may not enter the replica's directory.
const MOUNT_DIR: &str = "/.muster/training";
const INITIAL_VARIABLES: &str = "MUSTER_INITIAL_VARIABLES";
/// Well below the kernel's limit for one variable.
const MAX_NAMES_BYTES: usize = 16 << 10;
/// The file whose presence switches on the observer of trainings.
const OBSERVED_FILE: &str = "observed";
/// The same for the hooks in the parsers of settings.
const SETTINGS_FILE: &str = "settings";
/// The file of [`HOOKS`] that Python has to find outside that package.
const STARTUP_FILE: &str = "sitecustomize.py";

/// A package of the folder `python`, with the path and the text of each of its sources.
struct Package {
    name: &'static str,
    sources: &'static [(&'static str, &'static str)],
}

/// The build script lists the sources.
macro_rules! package {
    ($name:literal) => {
        Package { name: $name, sources: include!(concat!(env!("OUT_DIR"), "/", $name, ".rs")) }
    };
}

const MODULE: Package = package!("muster");
const HOOKS: Package = package!("_muster_hooks");
/// The server of a notebook, which only a replica that runs it gets.
const NOTEBOOK: Package = package!("muster_notebook");

impl Package {
    /// Returns the package's folders, each before its subfolders.
    fn folders(&self, parent: &Path) -> BTreeSet<PathBuf> {
        let inner = self.sources.iter().flat_map(|(file, _)| Path::new(file).ancestors().skip(1));
        inner.map(|folder| parent.join(self.name).join(folder)).collect()
    }

    fn create_folders(&self, parent: &Path) -> io::Result<()> {
        for folder in self.folders(parent) {
            fs::create_dir_all(&folder)?;
            set_mode(&folder, 0o755)?;
        }
        Ok(())
    }

    fn write(&self, parent: &Path) -> io::Result<()> {
        self.create_folders(parent)?;
        for (file, text) in self.sources {
            write_source(&parent.join(self.name).join(file), text)?;
        }
        Ok(())
    }

    /// Makes a hard link in `parent` to each file of the package in `copy`.
    fn link(&self, copy: &Path, parent: &Path) -> io::Result<()> {
        self.create_folders(parent)?;
        for (file, _) in self.sources {
            fs::hard_link(copy.join(self.name).join(file), parent.join(self.name).join(file))?;
        }
        Ok(())
    }
}

fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(mode))
}

fn write_source(path: &Path, text: &str) -> io::Result<()> {
    fs::write(path, text)?;
    set_mode(path, 0o444)
}

/// An agent's copy of the module. Replicas get links to it, which cost far less than new files.
#[derive(Debug)]
pub struct ModuleCopy(PathBuf);

impl ModuleCopy {
    /// Writes a new copy into `folder`, and removes the earlier ones that no directory in
    /// `replicas` shares. A running replica must keep the module that matches its shim.
    ///
    /// # Errors
    /// When a folder cannot be read or written.
    pub fn create(folder: &Path, replicas: &Path) -> io::Result<Self> {
        let replicas = muster_disk::entries(replicas)?;
        let used: BTreeSet<PathBuf> =
            replicas.iter().filter_map(|replica| shared_copy(&replica.path())).collect();
        for entry in muster_disk::entries(folder)? {
            if !entry.file_type()?.is_dir() {
                fs::remove_file(entry.path())?;
            } else if !used.contains(&entry.path()) {
                fs::remove_dir_all(entry.path())?;
            }
        }

        let copy = folder.join(random::hexadecimal()?);
        MODULE.write(&copy)?;
        HOOKS.write(&copy)?;
        Ok(Self(copy))
    }

    /// Gives the module to the replica in `directory`. If that fails, for example on a file system
    /// without links, the replica's shim writes the files.
    pub fn provide(&self, directory: &Path, launch: &Launch) {
        let owner = launch.isolation.as_ref().map(|confined| &confined.confinement.account);
        if owner.is_some() || launch.containers.iter().any(is_mounted) {
            self.link_into(directory, owner);
        } else {
            self.share_with(directory);
        }
    }

    /// Replicas that have the agent's files and account share the folder, and so its bytecode.
    fn share_with(&self, directory: &Path) {
        let folder = directory.join(TRAINING_DIR);
        let package = self.0.join(MODULE.name);
        if package.exists() && fs::create_dir(&folder).is_ok() {
            let _ = symlink(package, folder.join(MODULE.name));
        }
    }

    /// Makes a hard link to each file, for a replica that will run as `owner`.
    fn link_into(&self, directory: &Path, owner: Option<&Account>) {
        let folder = directory.join(TRAINING_DIR);
        let link = || {
            fs::create_dir(&folder)?;
            MODULE.link(&self.0, &folder)?;
            HOOKS.link(&self.0, &folder)?;
            // The files stay the agent's, so that no account can change what others import.
            let Some(owner) = owner else { return Ok(()) };
            let packages = MODULE.folders(&folder).into_iter().chain(HOOKS.folders(&folder));
            // Parents come last, because their owner could replace a subfolder with a link.
            let mut folders = packages.rev().chain([folder.clone()]);
            folders.try_for_each(|path| lchown(path, Some(owner.uid), Some(owner.gid)))
        };
        if link().is_err() {
            let _ = fs::remove_dir_all(&folder);
        }
    }
}

/// Returns the agent's copy that the replica in `directory` shares.
fn shared_copy(directory: &Path) -> Option<PathBuf> {
    let package = fs::read_link(directory.join(TRAINING_DIR).join(MODULE.name)).ok()?;
    package.parent().map(Path::to_owned)
}

/// Whether a container finds the module in [`MOUNT_DIR`].
fn is_mounted(plan: &ContainerPlan) -> bool {
    plan.image.is_some() || plan.engine.is_some()
}

/// Whether a command starts Muster's server for notebooks.
pub(crate) fn is_notebook(command: &[String]) -> bool {
    command.iter().any(|word| word == NOTEBOOK.name)
}

/// Creates the directory with the module and the socket. The replica's directory keeps other host
/// users out.
pub(super) fn install(directory: &Path, command: &[String]) -> io::Result<UnixListener> {
    let folder = directory.join(TRAINING_DIR);
    if !folder.join(MODULE.name).exists() {
        MODULE.write(&folder)?;
    }
    if is_notebook(command) {
        NOTEBOOK.write(&folder)?;
    }
    set_mode(&folder, 0o755)?;
    let listener = socket::listen(&folder, TRAINING_SOCKET)?;
    set_mode(&folder.join(TRAINING_SOCKET), 0o666)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Whether the Pythons of a pod get the observer of trainings.
pub(crate) fn is_observed(pod: &PodSpec) -> bool {
    pod.options().is_observed() && !pod.is_service() && !is_notebook(&pod.main_container().command)
}

/// Whether this is a replica whose program's settings are recorded.
pub(crate) fn records_settings(spec: &LaunchSpec) -> bool {
    (spec.id.rank == Rank(0) || spec.metrics.is_some()) && spec.role.pod.options().records_files()
}

/// Makes every Python of a replica report the health of its training, and perhaps its settings.
pub(crate) fn install_observer(directory: &Path, spec: &LaunchSpec) -> io::Result<()> {
    let folder = directory.join(TRAINING_DIR);
    fs::write(folder.join(OBSERVED_FILE), "")?;
    if records_settings(spec) {
        fs::write(folder.join(SETTINGS_FILE), "")?;
    }
    install_hooks(directory)
}

/// Repeats Muster's folder at the start of `PYTHONPATH` if another one there has a `sitecustomize`,
/// which would hide Muster's. That one then runs the other. `directory` is the program's.
pub(crate) fn precede_sitecustomize(environment: &mut [(String, String)], directory: &Path) {
    let Some((_, path)) = environment.iter_mut().find(|(name, _)| name == "PYTHONPATH") else {
        return;
    };
    let Some((others, own)) = path.rsplit_once(':') else { return };
    let has_module = |name: &str| {
        let files = [format!("{name}.py"), format!("{name}/__init__.py")];
        others.split(':').any(|it| files.iter().any(|file| directory.join(it).join(file).exists()))
    };
    if has_module("sitecustomize") && !has_module(MODULE.name) {
        *path = format!("{own}:{path}");
    }
}

/// Makes every Python of a replica record what its standby has to know.
pub(crate) fn install_import_observer(directory: &Path) -> io::Result<()> {
    fs::create_dir(crate::standby::ImportRecords::Compiler.folder(directory))?;
    fs::create_dir(crate::standby::ImportRecords::Time.folder(directory))?;
    install_hooks(directory)
}

/// Makes every Python of a replica note the files that it opens in the project of `submitted`.
pub(crate) fn install_file_observer(directory: &Path, submitted: &str) -> io::Result<()> {
    let since = record::launch_time_ns(directory)?;
    let opened = directory.join(TRAINING_DIR).join(OPENED_DIR);
    fs::create_dir(&opened)?;
    let suffixes = muster_model::observation::source_extensions().map(|it| format!(".{it} "));
    let suffixes: String = suffixes.collect();
    fs::write(opened.join("scope"), format!("{since}\0{suffixes}\0{submitted}"))?;
    fs::write(opened.join(JOURNAL_FILE), "")?;
    install_hooks(directory)
}

/// Makes every Python of a replica start the hooks that are switched on.
fn install_hooks(directory: &Path) -> io::Result<()> {
    let folder = directory.join(TRAINING_DIR);
    let package = folder.join(HOOKS.name);
    if !package.exists() {
        match shared_copy(directory) {
            Some(copy) => symlink(copy.join(HOOKS.name), &package)?,
            None => HOOKS.write(&folder)?,
        }
    }
    if folder.join(STARTUP_FILE).exists() {
        return Ok(());
    }
    fs::copy(package.join(STARTUP_FILE), folder.join(STARTUP_FILE)).map(drop)
}

/// Returns the bind mount of the directory for a container with an image.
pub(crate) fn bind(directory: &Path) -> Bind {
    Bind::read_only(directory.join(TRAINING_DIR), MOUNT_DIR)
}

/// Sets the variables that point a container to the socket and the module. `folder` is their
/// directory on the host.
pub(crate) fn announce(
    environment: &mut Vec<(String, String)>,
    plan: &ContainerPlan,
    folder: &Path,
) {
    let folder = if is_mounted(plan) { MOUNT_DIR.into() } else { folder.display().to_string() };
    environment.retain(|(name, _)| name != "MUSTER_SOCKET");
    environment.push(("MUSTER_SOCKET".into(), format!("{folder}/{TRAINING_SOCKET}")));
    match environment.iter_mut().find(|(name, _)| name == "PYTHONPATH") {
        Some((_, path)) if path.is_empty() => *path = folder,
        Some((_, path)) => *path = format!("{path}:{folder}"),
        // Setting it would override the image's value, which only the engine knows.
        None if plan.engine.is_some() => {}
        None => environment.push(("PYTHONPATH".into(), folder)),
    }

    // The module tells trainings apart by the variables that a script has added to these.
    let names = environment.iter().map(|(name, _)| name.as_str());
    let names: BTreeSet<&str> = names.filter(|name| !name.starts_with("MUSTER_")).collect();
    let names = Vec::from_iter(names).join(",");
    environment.retain(|(name, _)| name != INITIAL_VARIABLES);
    if names.len() <= MAX_NAMES_BYTES {
        environment.push((INITIAL_VARIABLES.into(), names));
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn a_replica_keeps_its_module_whatever_happens_to_the_agents_copy() {
        let data = tempfile::tempdir().unwrap();
        let copy = ModuleCopy::create(&data.path().join("module"), data.path()).unwrap();
        let (name, text) = MODULE.sources[0];
        let replica = |directory: &str| {
            let directory = data.path().join(directory);
            fs::create_dir(&directory).unwrap();
            copy.link_into(&directory, None);
            install(&directory, &[]).unwrap();
            directory.join(TRAINING_DIR).join(MODULE.name).join(name)
        };
        let linked = replica("linked");
        assert_eq!(linked.metadata().unwrap().nlink(), 2);
        fs::remove_file(copy.0.join(MODULE.name).join(name)).unwrap();
        for file in [linked, replica("written")] {
            assert_eq!(fs::read_to_string(file).unwrap(), text);
        }
    }

    #[test]
    fn another_sitecustomize_is_preceded_unless_that_would_replace_the_users_module() {
        let project = tempfile::tempdir().unwrap();
        let path_with = |file: &str| {
            fs::write(project.path().join(file), "").unwrap();
            let mut environment = [("PYTHONPATH".to_owned(), ".:/own".to_owned())];
            precede_sitecustomize(&mut environment, project.path());
            environment[0].1.clone()
        };
        assert_eq!(path_with("train.py"), ".:/own");
        assert_eq!(path_with("sitecustomize.py"), "/own:.:/own");
        assert_eq!(path_with("muster.py"), ".:/own");
    }

    #[test]
    fn a_shared_copy_outlives_its_agent_until_its_replicas_are_gone() {
        let data = tempfile::tempdir().unwrap();
        let copies = data.path().join("module");
        let replicas = data.path().join("replicas");
        let start_agent = || ModuleCopy::create(&copies, &replicas).unwrap();
        let replica = replicas.join("first");
        fs::create_dir_all(&replica).unwrap();
        start_agent().share_with(&replica);
        install(&replica, &[]).unwrap();

        start_agent();
        start_agent();
        assert_eq!(fs::read_dir(&copies).unwrap().count(), 2);
        install_import_observer(&replica).unwrap();
        for (package, (name, text)) in
            [(MODULE.name, MODULE.sources[0]), (HOOKS.name, HOOKS.sources[0])]
        {
            let file = replica.join(TRAINING_DIR).join(package).join(name);
            assert_eq!(fs::read_to_string(file).unwrap(), text);
        }

        fs::remove_dir_all(replica).unwrap();
        start_agent();
        assert_eq!(fs::read_dir(&copies).unwrap().count(), 1);
    }
}
