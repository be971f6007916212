//! Fork servers: Python processes with preloaded modules, for pods with the annotation
//! `muster.dev/warm`.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use muster_agent_core::launch::value_of;
use muster_environments::{Environment, User};
use muster_model::Namespace;
use muster_model::annotations::WarmStart;
use muster_shim::BINARY_VARIABLE;
use muster_shim::machine::{random, socket};
use muster_shim::record::{LAYERS_DIR, Launch};
use muster_shim::warm::Plan;
use parking_lot::Mutex;

use super::directory::{self, DataDirectory};
use super::prepare::Environments;
use crate::runtime::images::Source;

/// The directory of the server's program. The coordinator recognizes a replica's process by this
/// argument.
const PROGRAM_DIRECTORY: &str = "muster-warm";
const PROGRAM_FILES: [(&str, &str); 3] = [
    ("__main__.py", include_str!("warm/__main__.py")),
    ("_warm_messages.py", include_str!("warm/_warm_messages.py")),
    ("_warm_process.py", include_str!("warm/_warm_process.py")),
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
    environment: PathBuf,
    modules: String,
}

#[derive(Debug)]
struct Server {
    /// The server exits when its standard output is closed, or after a few idle minutes.
    child: Child,
    socket: String,
    _user: User,
}

#[derive(Debug, Default)]
pub(super) struct ForkServers(Mutex<BTreeMap<Key, Server>>);

impl ForkServers {
    /// Prepends a warm-starting `python` to the main container's `PATH`, if the pod requests a warm
    /// start and runs in a shared environment.
    pub(super) fn offer(
        &self,
        launch: &mut Launch,
        environments: &Environments,
        data: &DataDirectory,
    ) -> io::Result<()> {
        let pod = &launch.spec.role.pod;
        let modules = match pod.options().warm_start() {
            None => return Ok(()),
            Some(WarmStart::DefaultModules) => DEFAULT_MODULES,
            Some(WarmStart::Modules(modules)) => modules,
        };
        let source = &environments[&pod.main_container().image].source;
        let (Source::Shared(environment), Some(binary)) =
            (source, value_of(&launch.node.agent, BINARY_VARIABLE))
        else {
            return Ok(());
        };
        let shebang = format!("#!{binary} warm\n");
        if shebang.len() > MAX_SHEBANG_BYTES
            || binary.contains(char::is_whitespace)
            || !Path::new(binary).exists()
        {
            return Err(io::Error::other(format!("{binary:?} cannot be a script's interpreter")));
        }
        let key = Key {
            namespace: launch.spec.job.namespace.clone(),
            environment: environment.path.clone(),
            modules: modules.replace(',', " "),
        };
        let folder = data.path().join("warm");
        let Some(socket) = self.socket(key, environment, &folder)? else { return Ok(()) };
        let index = pod.init_containers.len() + pod.main;
        let replica = data.replica(&directory::name(&launch.spec));
        let layer = replica.join(LAYERS_DIR).join(index.to_string());
        let join = launch.groups.join(index);
        let groups =
            join.unified.map(|group| group.join("cgroup.procs")).into_iter().chain(join.files);
        let bin = layer.join("warm");
        let plan = Plan { folder, socket, layer, replica, groups: groups.collect() };
        fs::create_dir(&bin)?;
        fs::write(bin.join("python"), shebang + &serde_json::to_string(&plan)?)?;
        fs::set_permissions(bin.join("python"), Permissions::from_mode(0o755))?;
        symlink("python", bin.join("python3"))?;
        launch.containers[index].toolbox.path_prefix.insert(0, bin.display().to_string());
        Ok(())
    }

    /// Returns the socket of the server for `key`, and starts the server if necessary. Returns
    /// `None` if there are too many servers.
    fn socket(
        &self,
        key: Key,
        environment: &Environment,
        folder: &Path,
    ) -> io::Result<Option<String>> {
        let mut servers = self.0.lock();
        servers.retain(|_, server| {
            let is_running = matches!(server.child.try_wait(), Ok(None));
            if !is_running {
                let _ = fs::remove_file(folder.join(&server.socket));
            }
            is_running
        });
        if servers.contains_key(&key) || servers.len() >= MAX_SERVERS {
            return Ok(servers.get(&key).map(|server| server.socket.clone()));
        }
        if servers.is_empty() {
            // Files left by an earlier agent may belong to another version.
            let _ = fs::remove_dir_all(folder);
            directory::create_private(&folder.join(PROGRAM_DIRECTORY))?;
            for (name, text) in PROGRAM_FILES {
                fs::write(folder.join(PROGRAM_DIRECTORY).join(name), text)?;
            }
        }
        let socket = format!("{}.sock", random::hexadecimal()?);
        let child = Command::new(environment.bin.join("python"))
            .args([PROGRAM_DIRECTORY, "serve"])
            .args(key.modules.split_whitespace())
            .current_dir(folder)
            .env_clear()
            .process_group(0)
            .stdin(OwnedFd::from(socket::listen(folder, &socket)?))
            .stdout(Stdio::piped())
            .spawn()?;
        let user = environment.users().register(child.id()).map_err(io::Error::other)?;
        servers.insert(key, Server { child, socket: socket.clone(), _user: user });
        Ok(Some(socket))
    }
}
