//! Fork servers: Python processes with preloaded modules, for pods with the annotation
//! `muster.dev/warm`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io::{self, IsTerminal as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use muster_agent_core::launch::value_of;
use muster_environments::{Environment, User};
use muster_model::Namespace;
use muster_model::annotations::WarmStart;
use muster_privileges::{Confinement, ownership, spawn_group};
use muster_shim::BINARY_VARIABLE;
use muster_shim::machine::{random, socket};
use muster_shim::record::{LAYERS_DIR, Launch};
use muster_shim::warm::{Plan, WRAPPER_DIR};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group};

use super::directory::{self, DataDirectory};
use super::prepare::Environments;
use crate::runtime::images::Source;

/// The folder in the data directory with the servers' program and sockets.
const SERVERS_DIR: &str = "warm";
/// The directory of the server's program. The coordinator recognizes a replica's process by this
/// argument.
const PROGRAM_DIRECTORY: &str = "muster-warm";
const PROGRAM_FILES: [(&str, &str); 4] = [
    ("__main__.py", include_str!("../../../../../python/muster_warm/__main__.py")),
    ("_warm_importer.py", include_str!("../../../../../python/muster_warm/_warm_importer.py")),
    ("_warm_messages.py", include_str!("../../../../../python/muster_warm/_warm_messages.py")),
    ("_warm_process.py", include_str!("../../../../../python/muster_warm/_warm_process.py")),
];
/// The modules that the value `true` preloads, if they are installed. DistributedDataParallel
/// imports `_dynamo` on first use.
const DEFAULT_MODULES: &str = "numpy, torch, torch._dynamo";
/// Once this many servers are running, further environments start cold.
const MAX_SERVERS: usize = 8;
/// Linux reads at most this many bytes of a script's `#!` line.
const MAX_SHEBANG_BYTES: usize = 255;

/// Replicas with the same key share a server.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    namespace: Namespace,
    /// The folder of the server, which is different for each account.
    folder: PathBuf,
    /// The groups of that account.
    groups: Vec<u32>,
    environment: PathBuf,
    modules: String,
}

/// A server's process. It exits when its standard output is closed, and is killed on drop.
#[derive(Debug)]
struct Server {
    child: Child,
    folder: PathBuf,
    /// The name of its socket in `folder`.
    socket: String,
}

impl Server {
    fn pid(&self) -> u32 {
        self.child.id()
    }

    fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.is_running() {
            // The group includes the importers. Running programs have sessions of their own.
            let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
            let _ = self.child.wait();
        }
        let _ = fs::remove_file(self.folder.join(&self.socket));
    }
}

/// A server for the pods that name the same modules. It exits after a few idle minutes.
#[derive(Debug)]
struct SharedServer {
    server: Server,
    _user: User,
}

#[derive(Debug, Default)]
pub(super) struct ForkServers {
    shared: Mutex<BTreeMap<Key, SharedServer>>,
    /// The folders to which this agent has written the server's program.
    installed: Mutex<BTreeSet<PathBuf>>,
}

/// Returns the index of the main container's plan.
pub(super) fn main_index(launch: &Launch) -> usize {
    let pod = &launch.spec.role.pod;
    pod.init_containers.len() + pod.main
}

/// Returns the folder of the servers that a replica may use.
fn servers_folder(launch: &Launch, data: &DataDirectory) -> PathBuf {
    let shared = data.path().join(SERVERS_DIR);
    match &launch.isolation {
        Some(isolation) => {
            let uid = isolation.confinement.account.uid;
            shared.join(format!("{uid}-{}", isolation.namespace_group))
        }
        None => shared,
    }
}

/// Returns the groups of the account as which a replica runs, if the node isolates users.
fn account_groups(launch: &Launch) -> Vec<u32> {
    let isolation = launch.isolation.iter();
    isolation.flat_map(|isolation| isolation.confinement.account.groups.clone()).collect()
}

/// Returns how a server is confined. It outlives the replica, so it gets neither its GPUs nor its
/// folders.
fn server_confinement(launch: &Launch, data: &DataDirectory) -> Option<Confinement> {
    let mut confinement = launch.isolation.as_ref()?.confinement.clone();
    let kernels = data.path().join(super::KERNELS_DIR);
    let own = [data.replicas(), data.logs(), kernels, data.copies_of(&launch.spec.job_uid)];
    confinement.paths.retain(|path| !own.iter().any(|folder| path.starts_with(folder)));
    confinement.paths.push(servers_folder(launch, data));
    Some(Confinement::new(confinement.account, confinement.paths))
}

impl ForkServers {
    /// Prepends a warm-starting `python` to the main container's `PATH`, if the pod requests a warm
    /// start and runs in a shared environment.
    pub(super) fn offer(
        &self,
        launch: &mut Launch,
        environments: &Environments,
        data: &DataDirectory,
    ) -> io::Result<()> {
        let Some(binary) = value_of(&launch.node.agent, BINARY_VARIABLE) else { return Ok(()) };
        let pod = &launch.spec.role.pod;
        // A fork is no descendant of the shim, so its ports would be open, and Landlock would not
        // restrict its writes.
        if pod.has_private_ports() || pod.options().protects_original() {
            return Ok(());
        }

        let source = &environments[&pod.main_container().image].source;
        let (Some(modules), Source::Shared(environment)) = (pod.options().warm_start(), source)
        else {
            return Ok(());
        };
        let modules = match modules {
            WarmStart::DefaultModules => DEFAULT_MODULES,
            WarmStart::Modules(modules) => modules,
        };
        let key = Key {
            namespace: launch.spec.job.namespace.clone(),
            folder: servers_folder(launch, data),
            groups: account_groups(launch),
            environment: environment.path.clone(),
            modules: modules.replace(',', " "),
        };
        let Some(socket) = self.socket_for(key, environment, launch, data)? else { return Ok(()) };

        let shebang = format!("#!{binary} warm\n");
        if shebang.len() > MAX_SHEBANG_BYTES
            || binary.contains(char::is_whitespace)
            || !Path::new(binary).exists()
        {
            return Err(io::Error::other(format!("{binary:?} cannot be a script's interpreter")));
        }

        let index = main_index(launch);
        let replica = data.replica(&directory::name(&launch.spec));
        let layer = replica.join(LAYERS_DIR).join(index.to_string());
        let join = launch.groups.join(index);
        let groups =
            join.unified.map(|group| group.join("cgroup.procs")).into_iter().chain(join.files);
        let bin = layer.join(WRAPPER_DIR);

        let plan = Plan {
            folder: servers_folder(launch, data),
            socket,
            prefix: layer,
            replica,
            groups: groups.collect(),
        };

        let script = shebang + &serde_json::to_string(&plan)?;
        fs::create_dir_all(&bin)?;
        for name in ["python", "python3"] {
            fs::write(bin.join(name), &script)?;
            fs::set_permissions(bin.join(name), Permissions::from_mode(0o755))?;
        }

        if let Some(isolation) = &mut launch.isolation {
            isolation.confinement.paths.push(plan.folder);
        }

        launch.containers[index].toolbox.path_prefix.insert(0, bin.display().to_string());
        Ok(())
    }

    /// Returns the socket of the server for `key`, and starts it if necessary. Returns `None` if
    /// there are too many servers.
    fn socket_for(
        &self,
        key: Key,
        environment: &Environment,
        launch: &Launch,
        data: &DataDirectory,
    ) -> io::Result<Option<String>> {
        let mut servers = self.shared.lock();
        servers.retain(|_, shared| shared.server.is_running());
        if let Some(shared) = servers.get(&key) {
            return Ok(Some(shared.server.socket.clone()));
        }
        if servers.len() >= MAX_SERVERS {
            return Ok(None);
        }

        let server = self.start(&environment.bin.join("python"), &key.modules, launch, data)?;
        let user = environment.users().register(server.pid()).map_err(io::Error::other)?;
        let socket = server.socket.clone();
        servers.insert(key, SharedServer { server, _user: user });
        Ok(Some(socket))
    }

    fn start(
        &self,
        python: &Path,
        modules: &str,
        launch: &Launch,
        data: &DataDirectory,
    ) -> io::Result<Server> {
        let confinement = server_confinement(launch, data);
        let folder = servers_folder(launch, data);
        self.install(&folder, launch, data)?;
        let socket = format!("{}.sock", random::hexadecimal()?);
        let mut command = Command::new(python);
        command
            .args([PROGRAM_DIRECTORY, "serve"])
            .args(modules.split_whitespace())
            .current_dir(&folder)
            .env_clear()
            .stdin(OwnedFd::from(socket::listen(&folder, &socket)?))
            .stdout(Stdio::piped());

        if confinement.is_some() {
            // Only the server's account can reach the folder.
            fs::set_permissions(folder.join(&socket), Permissions::from_mode(0o666))?;
            if io::stderr().is_terminal() {
                // The server runs the job's code, which could read what root types.
                command.stderr(Stdio::null());
            }
        }

        let server =
            Server { child: spawn_group(&mut command, confinement.as_ref())?, folder, socket };
        if let Some(helpers) = launch.isolation.as_ref().and_then(|found| found.helpers.as_ref()) {
            fs::write(helpers.join("cgroup.procs"), server.pid().to_string())?;
        }

        Ok(server)
    }

    fn install(&self, folder: &Path, launch: &Launch, data: &DataDirectory) -> io::Result<()> {
        let mut installed = self.installed.lock();
        if installed.is_empty() {
            // Files left by an earlier agent may belong to another version.
            let _ = muster_disk::remove_tree(&data.path().join(SERVERS_DIR));
        }
        if installed.contains(folder) {
            return Ok(());
        }
        let program = folder.join(PROGRAM_DIRECTORY);
        muster_disk::create_private_dir(folder)?;
        fs::create_dir_all(&program)?;
        for (name, text) in PROGRAM_FILES {
            fs::write(program.join(name), text)?;
        }
        if let Some(isolation) = &launch.isolation {
            ownership::create_sticky(folder, isolation.namespace_group)?;
        }
        installed.insert(folder.to_owned());
        Ok(())
    }
}
