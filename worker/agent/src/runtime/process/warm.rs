//! Fork servers: Python processes with preloaded modules, for pods with the annotation
//! `muster.dev/warm` and for the restarts and repeated runs of other jobs ([`super::standby`]).

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io::{self, IsTerminal as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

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
use super::standby;
use super::standby_pool::{Program, StandbyPool};
use crate::runtime::images::Source;

/// The folder in the data directory with the servers' program and sockets.
const SERVERS_DIR: &str = "warm";
/// The directory of the server's program. The coordinator recognizes a replica's process by this
/// argument.
const PROGRAM_DIRECTORY: &str = "muster-warm";
const PROGRAM_FILES: [(&str, &str); 7] = [
    ("__main__.py", include_str!("../../../../../python/muster_warm/__main__.py")),
    ("_warm_hazards.py", include_str!("../../../../../python/muster_warm/_warm_hazards.py")),
    ("_warm_importer.py", include_str!("../../../../../python/muster_warm/_warm_importer.py")),
    ("_warm_messages.py", include_str!("../../../../../python/muster_warm/_warm_messages.py")),
    ("_warm_process.py", include_str!("../../../../../python/muster_warm/_warm_process.py")),
    ("_warm_program.py", include_str!("../../../../../python/muster_warm/_warm_program.py")),
    ("_warm_standby.py", include_str!("../../../../../python/muster_warm/_warm_standby.py")),
];
/// The modules that the value `true` preloads, if they are installed. DistributedDataParallel
/// imports `_dynamo` on first use.
const DEFAULT_MODULES: &str = "numpy, torch, torch._dynamo";
/// Once this many servers are running, further environments start cold.
const MAX_SERVERS: usize = 8;
/// Linux reads at most this many bytes of a script's `#!` line.
const MAX_SHEBANG_BYTES: usize = 255;
/// A ready standby answers within milliseconds, so this only ends the wait for one that hangs.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(10);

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
pub(super) struct Server {
    child: Child,
    pub(super) folder: PathBuf,
    /// The name of its socket in `folder`.
    pub(super) socket: String,
}

impl Server {
    /// Returns the name of the file that a standby creates once its imports are done.
    pub(super) fn ready_file(socket: &str) -> String {
        format!("{socket}.ready")
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(super) fn is_running(&mut self) -> bool {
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
        for name in [&self.socket, &Self::ready_file(&self.socket)] {
            let _ = fs::remove_file(self.folder.join(name));
        }
    }
}

/// A server for the pods that name the same modules. It exits after a few idle minutes.
#[derive(Debug)]
struct SharedServer {
    server: Server,
    _user: User,
}

/// What a replica's wrapper needs to know about its server.
struct Offer {
    socket: String,
    /// The names by which the replica may call Python.
    names: Vec<String>,
    /// The folder whose `bin` has the real Python, if that is not the container's layer.
    prefix: Option<PathBuf>,
    timeout: Option<Duration>,
}

#[derive(Debug, Default)]
pub(super) struct ForkServers {
    shared: Mutex<BTreeMap<Key, SharedServer>>,
    pub(super) standbys: Mutex<StandbyPool>,
    /// The folders to which this agent has written the server's program.
    installed: Mutex<BTreeSet<PathBuf>>,
}

/// Returns the index of the main container's plan.
pub(super) fn main_index(launch: &Launch) -> usize {
    let pod = &launch.spec.role.pod;
    pod.init_containers.len() + pod.main
}

/// Returns the folder of the servers that a replica may use.
pub(super) fn servers_folder(launch: &Launch, data: &DataDirectory) -> PathBuf {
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
pub(super) fn account_groups(launch: &Launch) -> Vec<u32> {
    let isolation = launch.isolation.iter();
    isolation.flat_map(|isolation| isolation.confinement.account.groups.clone()).collect()
}

/// Returns how a server that is started for a replica is confined. It can open the replica's GPUs.
pub(super) fn server_confinement(launch: &Launch, data: &DataDirectory) -> Option<Confinement> {
    let mut confinement = launch.isolation.as_ref()?.confinement.clone();
    let replicas = data.replicas();
    let logs = data.logs();
    confinement.paths.retain(|path| !path.starts_with(&replicas) && !path.starts_with(&logs));
    confinement.paths.push(servers_folder(launch, data));
    Some(confinement)
}

impl ForkServers {
    /// Prepends a warm-starting `python` to the main container's `PATH`, if the pod requests a warm
    /// start and runs in a shared environment, or if a standby for its program is ready.
    pub(super) fn offer(
        &self,
        launch: &mut Launch,
        environments: &Environments,
        data: &DataDirectory,
    ) -> io::Result<()> {
        let Some(binary) = value_of(&launch.node.agent, BINARY_VARIABLE) else { return Ok(()) };
        let pod = &launch.spec.role.pod;
        // A fork is no descendant of the shim, so its ports would be open.
        if pod.has_private_ports() {
            return Ok(());
        }

        let source = &environments[&pod.main_container().image].source;
        let offer = match (pod.options().warm_start(), source) {
            (Some(modules), Source::Shared(environment)) => {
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
                self.shared_offer(key, environment, launch, data)?
            }
            _ => self.standby_offer(launch, data),
        };

        let Some(offer) = offer else { return Ok(()) };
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
            socket: offer.socket,
            prefix: offer.prefix.unwrap_or(layer),
            replica,
            groups: groups.collect(),
            timeout: offer.timeout,
        };

        let script = shebang + &serde_json::to_string(&plan)?;
        fs::create_dir_all(&bin)?;
        for name in offer.names {
            fs::write(bin.join(&name), &script)?;
            fs::set_permissions(bin.join(&name), Permissions::from_mode(0o755))?;
        }

        if let Some(isolation) = &mut launch.isolation {
            isolation.confinement.paths.push(plan.folder);
        }

        let toolbox = &mut launch.containers[index].toolbox;
        if toolbox.path_prefix.is_empty() {
            // Only a container without a prefix inherits these variables.
            toolbox.variables = [launch.node.host.as_slice(), &toolbox.variables].concat();
        }

        toolbox.path_prefix.insert(0, bin.display().to_string());
        Ok(())
    }

    fn standby_offer(&self, launch: &Launch, data: &DataDirectory) -> Option<Offer> {
        if !standby::can_use_standby(launch) {
            return None;
        }
        let mut standbys = self.standbys.lock();
        let standby = standbys.use_for(launch.spec.id.job, &Program::of(launch, data))?;
        Some(Offer {
            socket: standby.server.socket.clone(),
            names: vec![standby.name.clone()],
            prefix: standby.prefix.clone(),
            timeout: Some(STANDBY_TIMEOUT),
        })
    }

    /// Offers the server for `key`, and starts it if necessary. Returns `None` if there are too
    /// many servers.
    fn shared_offer(
        &self,
        key: Key,
        environment: &Environment,
        launch: &Launch,
        data: &DataDirectory,
    ) -> io::Result<Option<Offer>> {
        let mut servers = self.shared.lock();
        servers.retain(|_, shared| shared.server.is_running());
        let socket = if let Some(shared) = servers.get(&key) {
            shared.server.socket.clone()
        } else if servers.len() < MAX_SERVERS {
            // The server outlives the replica, so it gets neither its GPUs nor its folder.
            let confinement = server_confinement(launch, data).map(|mut confinement| {
                confinement.paths.retain(|path| *path != data.copies_of(&launch.spec.job_uid));
                Confinement::new(confinement.account, confinement.paths)
            });
            let python = environment.bin.join("python");
            let server =
                self.start(&python, launch, confinement.as_ref(), data, |command, _| {
                    command.arg("serve").args(key.modules.split_whitespace());
                })?;
            let user = environment.users().register(server.pid()).map_err(io::Error::other)?;
            let socket = server.socket.clone();
            servers.insert(key, SharedServer { server, _user: user });
            socket
        } else {
            return Ok(None);
        };

        let names = vec!["python".into(), "python3".into()];
        Ok(Some(Offer { socket, names, prefix: None, timeout: None }))
    }

    /// Starts a server for a replica. `configure` gets the name of its socket, and adds the
    /// arguments.
    pub(super) fn start(
        &self,
        python: &Path,
        launch: &Launch,
        confinement: Option<&Confinement>,
        data: &DataDirectory,
        configure: impl FnOnce(&mut Command, &str),
    ) -> io::Result<Server> {
        let folder = servers_folder(launch, data);
        self.install(&folder, launch, data)?;
        let socket = format!("{}.sock", random::hexadecimal()?);
        let mut command = Command::new(python);
        command
            .arg(PROGRAM_DIRECTORY)
            .current_dir(&folder)
            .env_clear()
            .stdin(OwnedFd::from(socket::listen(&folder, &socket)?))
            .stdout(Stdio::piped());

        configure(&mut command, &socket);
        if confinement.is_some() {
            // Only the server's account can reach the folder.
            fs::set_permissions(folder.join(&socket), Permissions::from_mode(0o666))?;
            if io::stderr().is_terminal() {
                // The server runs the job's code, which could read what root types.
                command.stderr(Stdio::null());
            }
        }

        let server = Server { child: spawn_group(&mut command, confinement)?, folder, socket };
        if let Some(helpers) = launch.isolation.as_ref().and_then(|found| found.helpers.as_ref()) {
            fs::write(helpers.join("cgroup.procs"), server.pid().to_string())?;
        }

        Ok(server)
    }

    fn install(&self, folder: &Path, launch: &Launch, data: &DataDirectory) -> io::Result<()> {
        let mut installed = self.installed.lock();
        if installed.is_empty() {
            // Files left by an earlier agent may belong to another version.
            let _ = fs::remove_dir_all(data.path().join(SERVERS_DIR));
        }
        if installed.contains(folder) {
            return Ok(());
        }
        let program = folder.join(PROGRAM_DIRECTORY);
        directory::create_private(folder)?;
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
