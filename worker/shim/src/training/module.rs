//! The Python module `muster`, which every replica can import. It lies next to the socket, so it
//! always matches this shim.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, lchown, symlink};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use muster_model::PodSpec;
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

macro_rules! sources {
    ($package:literal: $($name:literal),*) => {
        [$(($name, include_str!(concat!("../../../../python/", $package, "/", $name)))),*]
    };
}

const MODULE_PACKAGE: &str = "muster";
const MODULE_SOURCES: [(&str, &str); 47] = sources![
    "muster":
    "__init__.py",
    "_addresses.py",
    "_auto_lightning.py",
    "_auto_record.py",
    "_auto_resume.py",
    "_auto_support.py",
    "_auto_trainer.py",
    "_background.py",
    "_best_model.py",
    "_callbacks.py",
    "_command.py",
    "_connection.py",
    "_copier.py",
    "_dataset_files.py",
    "_description.py",
    "_diagnosis.py",
    "_earlier_run.py",
    "_early_signal.py",
    "_fingerprint.py",
    "_folders.py",
    "_gradient_order.py",
    "_identity.py",
    "_inventory.py",
    "_lightning_files.py",
    "_lightning_loops.py",
    "_mounts.py",
    "_new_checkpoint.py",
    "_patches.py",
    "_process_groups.py",
    "_ranks.py",
    "_readers.py",
    "_record.py",
    "_run_options.py",
    "_saver.py",
    "_selection.py",
    "_session.py",
    "_shards.py",
    "_signals.py",
    "_space.py",
    "_trainer_files.py",
    "_trainer_snapshot.py",
    "_values.py",
    "client.py",
    "keras.py",
    "lightning.py",
    "transformers.py",
    "trl.py"
];

/// The server of a notebook, which only a replica that runs it gets.
const NOTEBOOK_PACKAGE: &str = "muster_notebook";
const NOTEBOOK_SOURCES: [(&str, &str); 12] = sources![
    "muster_notebook":
    "__init__.py",
    "__main__.py",
    "_home.py",
    "_kernels.py",
    "_project.py",
    "_proxy.py",
    "_serve.py",
    "_server.py",
    "_sockets.py",
    "_supervisor.py",
    "_tensorboard.py",
    "_tensorboard_command.py"
];

/// The observer of trainings, which every replica of a job gets.
const OBSERVER_PACKAGE: &str = "_muster_observer";
const OBSERVER_SOURCES: &[(&str, &str)] = &sources![
    "muster_observer":
    "__init__.py",
    "channel.py",
    "collectives.py",
    "deepspeed.py",
    "hooks.py",
    "keras.py",
    "lightning.py",
    "lightning_ranks.py",
    "logged.py",
    "place.py",
    "replicas.py",
    "reporter.py",
    "samples.py",
    "snapshots.py",
    "threads.py",
    "trainer.py",
    "waiting.py"
];

/// The code of standby interpreters, which only a standby gets.
const STANDBY_PACKAGE: &str = "_muster_standby";
const STANDBY_SOURCES: [(&str, &str); 11] = sources![
    "muster_standby":
    "client.py",
    "connections.py",
    "dependencies.py",
    "early_compiler.py",
    "guard.py",
    "interpreter.py",
    "late_variables.py",
    "planner.py",
    "process.py",
    "program.py",
    "startup.py"
];
/// The part of that package that the replica before a standby needs.
const IMPORT_OBSERVER_SOURCES: [(&str, &str); 2] =
    sources!["muster_standby": "__init__.py", "observer.py"];
const STARTUP_SOURCES: [(&str, &str); 1] = sources!["muster_standby": "sitecustomize.py"];
const OPENED_FILES_SOURCES: [(&str, &str); 1] = [(
    "_muster_opened_files.py",
    include_str!("../../../../python/muster_standby/opened_files.py"),
)];

fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(mode))
}

fn write_package(package: &Path, sources: &[(&str, &str)]) -> io::Result<()> {
    fs::create_dir_all(package)?;
    for (name, text) in sources {
        fs::write(package.join(name), text)?;
        set_mode(&package.join(name), 0o444)?;
    }
    set_mode(package, 0o755)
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
        write_package(&copy.join(MODULE_PACKAGE), &MODULE_SOURCES)?;
        write_package(&copy.join(STANDBY_PACKAGE), &IMPORT_OBSERVER_SOURCES)?;
        write_package(&copy.join(STANDBY_PACKAGE), &STANDBY_SOURCES)?;
        write_package(&copy.join(OBSERVER_PACKAGE), OBSERVER_SOURCES)?;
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
        let package = self.0.join(MODULE_PACKAGE);
        if package.exists() && fs::create_dir(&folder).is_ok() {
            let _ = symlink(package, folder.join(MODULE_PACKAGE));
        }
    }

    /// Makes a hard link to each file, for a replica that will run as `owner`.
    fn link_into(&self, directory: &Path, owner: Option<&Account>) {
        let folder = directory.join(TRAINING_DIR);
        let package = folder.join(MODULE_PACKAGE);
        let link = || {
            fs::create_dir(&folder)?;
            fs::create_dir(&package)?;
            for (name, _) in MODULE_SOURCES {
                fs::hard_link(self.0.join(MODULE_PACKAGE).join(name), package.join(name))?;
            }
            set_mode(&package, 0o755)?;
            // The files stay the agent's, so that no account can change what others import.
            owner.map_or(Ok(()), |owner| {
                let give = |path: &Path| lchown(path, Some(owner.uid), Some(owner.gid));
                give(&package).and_then(|()| give(&folder))
            })
        };
        if link().is_err() {
            let _ = fs::remove_dir_all(&folder);
        }
    }
}

/// Returns the agent's copy that the replica in `directory` shares.
fn shared_copy(directory: &Path) -> Option<PathBuf> {
    let package = fs::read_link(directory.join(TRAINING_DIR).join(MODULE_PACKAGE)).ok()?;
    package.parent().map(Path::to_owned)
}

/// Whether a container finds the module in [`MOUNT_DIR`].
fn is_mounted(plan: &ContainerPlan) -> bool {
    plan.image.is_some() || plan.engine.is_some()
}

/// Whether a command starts Muster's server for notebooks.
pub(crate) fn is_notebook(command: &[String]) -> bool {
    command.iter().any(|word| word == NOTEBOOK_PACKAGE)
}

/// Creates the directory with the module and the socket. The replica's directory keeps other host
/// users out.
pub(super) fn install(directory: &Path, command: &[String]) -> io::Result<UnixListener> {
    let folder = directory.join(TRAINING_DIR);
    let package = folder.join(MODULE_PACKAGE);
    if !package.exists() {
        write_package(&package, &MODULE_SOURCES)?;
    }
    if is_notebook(command) {
        write_package(&folder.join(NOTEBOOK_PACKAGE), &NOTEBOOK_SOURCES)?;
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

/// Makes every Python of a replica report the health of its training.
pub(crate) fn install_observer(directory: &Path) -> io::Result<()> {
    let folder = directory.join(TRAINING_DIR);
    match shared_copy(directory) {
        Some(copy) => symlink(copy.join(OBSERVER_PACKAGE), folder.join(OBSERVER_PACKAGE))?,
        None => write_package(&folder.join(OBSERVER_PACKAGE), OBSERVER_SOURCES)?,
    }
    install_startup_code(&folder)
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
    if has_module("sitecustomize") && !has_module(MODULE_PACKAGE) {
        *path = format!("{own}:{path}");
    }
}

/// Makes every Python of a replica run the code of standby interpreters when it starts.
pub(crate) fn install_standby_code(directory: &Path) -> io::Result<()> {
    if shared_copy(directory).is_none() {
        write_package(&directory.join(TRAINING_DIR).join(STANDBY_PACKAGE), &STANDBY_SOURCES)?;
    }
    install_import_observer(directory)
}

/// Makes every Python of a replica record what its standby has to know.
pub(crate) fn install_import_observer(directory: &Path) -> io::Result<()> {
    let folder = directory.join(TRAINING_DIR);
    fs::create_dir(crate::standby::compiler_imports::folder(directory))?;
    match shared_copy(directory) {
        Some(copy) => symlink(copy.join(STANDBY_PACKAGE), folder.join(STANDBY_PACKAGE))?,
        None => write_package(&folder.join(STANDBY_PACKAGE), &IMPORT_OBSERVER_SOURCES)?,
    }
    install_startup_code(&folder)
}

/// Makes every Python of a replica note the files that it opens in the project of `submitted`.
pub(crate) fn install_file_observer(directory: &Path, submitted: &str) -> io::Result<()> {
    let since = record::launch_time_ns(directory)?;
    let folder = directory.join(TRAINING_DIR);
    let opened = folder.join(OPENED_DIR);
    fs::create_dir(&opened)?;
    let suffixes = muster_model::observation::source_extensions().map(|it| format!(".{it} "));
    let suffixes: String = suffixes.collect();
    fs::write(opened.join("scope"), format!("{since}\0{suffixes}\0{submitted}"))?;
    fs::write(opened.join(JOURNAL_FILE), "")?;
    write_package(&folder, &OPENED_FILES_SOURCES)?;
    install_startup_code(&folder)
}

fn install_startup_code(folder: &Path) -> io::Result<()> {
    let [(name, _)] = STARTUP_SOURCES;
    if folder.join(name).exists() { Ok(()) } else { write_package(folder, &STARTUP_SOURCES) }
}

/// Returns the bind mount of the directory for a container with an image.
pub(crate) fn bind(directory: &Path) -> Bind {
    Bind {
        source: directory.join(TRAINING_DIR).display().to_string(),
        target: MOUNT_DIR.into(),
        read_only: true,
    }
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
        let (name, text) = MODULE_SOURCES[0];
        let replica = |directory: &str| {
            let directory = data.path().join(directory);
            fs::create_dir(&directory).unwrap();
            copy.link_into(&directory, None);
            install(&directory, &[]).unwrap();
            directory.join(TRAINING_DIR).join(MODULE_PACKAGE).join(name)
        };
        let linked = replica("linked");
        assert_eq!(linked.metadata().unwrap().nlink(), 2);
        fs::remove_file(copy.0.join(MODULE_PACKAGE).join(name)).unwrap();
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
        install_standby_code(&replica).unwrap();
        for (package, (name, text)) in
            [(MODULE_PACKAGE, MODULE_SOURCES[0]), (STANDBY_PACKAGE, STANDBY_SOURCES[0])]
        {
            let file = replica.join(TRAINING_DIR).join(package).join(name);
            assert_eq!(fs::read_to_string(file).unwrap(), text);
        }

        fs::remove_dir_all(replica).unwrap();
        start_agent();
        assert_eq!(fs::read_dir(&copies).unwrap().count(), 1);
    }
}
