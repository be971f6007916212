//! Fork servers: Pythons that have imported modules already, for pods with the annotation `muster.dev/warm`.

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
use muster_shim::BINARY;
use muster_shim::machine::{random, socket};
use muster_shim::record::{LAYERS, Launch};
use muster_shim::warm::Plan;
use parking_lot::Mutex;

use super::directory::{self, DataDirectory};
use super::prepare::Environments;
use crate::runtime::images::Source;

/// The folder with the server's program. By this argument the coordinator knows that a process is a replica's.
const PROGRAM: &str = "muster-warm";
const FILES: [(&str, &str); 3] = [
    ("__main__.py", include_str!("warm/__main__.py")),
    ("_warm_messages.py", include_str!("warm/_warm_messages.py")),
    ("_warm_process.py", include_str!("warm/_warm_process.py")),
];
/// What `true` stands for, as far as it is installed. DistributedDataParallel imports `_dynamo` when it is first used.
const USUAL: &str = "numpy, torch, torch._dynamo";
/// With so many servers, further environments start cold.
const MOST: usize = 8;
/// So much of the first line of a script Linux reads.
const LONGEST_LINE: usize = 255;

/// What the replicas have in common that share a server.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    namespace: Namespace,
    environment: PathBuf,
    modules: String,
}

#[derive(Debug)]
struct Server {
    /// It ends when its standard output is closed, and when it was idle for some minutes.
    child: Child,
    socket: String,
    _user: User,
}

#[derive(Debug, Default)]
pub(super) struct ForkServers(Mutex<BTreeMap<Key, Server>>);

impl ForkServers {
    /// Puts a `python` that starts warm first in the PATH of the main container, if that is wanted and it runs in an environment.
    pub(super) fn offer(
        &self,
        launch: &mut Launch,
        environments: &Environments,
        data: &DataDirectory,
    ) -> io::Result<()> {
        let pod = &launch.spec.role.pod;
        let modules = match pod.options().warm_start() {
            None => return Ok(()),
            Some(WarmStart::DefaultModules) => USUAL,
            Some(WarmStart::Modules(modules)) => modules,
        };
        let source = &environments[&pod.main_container().image].source;
        let (Source::Shared(environment), Some(binary)) =
            (source, value_of(&launch.node.agent, BINARY))
        else {
            return Ok(());
        };
        let first_line = format!("#!{binary} warm\n");
        if first_line.len() > LONGEST_LINE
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
        let layer = replica.join(LAYERS).join(index.to_string());
        let join = launch.groups.join(index);
        let groups =
            join.unified.map(|group| group.join("cgroup.procs")).into_iter().chain(join.files);
        let bin = layer.join("warm");
        let plan = Plan { folder, socket, layer, replica, groups: groups.collect() };
        fs::create_dir(&bin)?;
        fs::write(bin.join("python"), first_line + &serde_json::to_string(&plan)?)?;
        fs::set_permissions(bin.join("python"), Permissions::from_mode(0o755))?;
        symlink("python", bin.join("python3"))?;
        launch.containers[index].toolbox.path_prefix.insert(0, bin.display().to_string());
        Ok(())
    }

    /// The socket of a server, which is started if it does not run; `None`: there are too many.
    fn socket(
        &self,
        key: Key,
        environment: &Environment,
        folder: &Path,
    ) -> io::Result<Option<String>> {
        let mut servers = self.0.lock();
        servers.retain(|_, server| {
            let runs = matches!(server.child.try_wait(), Ok(None));
            if !runs {
                let _ = fs::remove_file(folder.join(&server.socket));
            }
            runs
        });
        if servers.contains_key(&key) || servers.len() >= MOST {
            return Ok(servers.get(&key).map(|server| server.socket.clone()));
        }
        if servers.is_empty() {
            // What an earlier agent has left may be of another version.
            let _ = fs::remove_dir_all(folder);
            directory::make(&folder.join(PROGRAM))?;
            for (name, text) in FILES {
                fs::write(folder.join(PROGRAM).join(name), text)?;
            }
        }
        let socket = format!("{}.sock", random::hexadecimal()?);
        let child = Command::new(environment.bin.join("python"))
            .args([PROGRAM, "serve"])
            .args(key.modules.split_whitespace())
            .current_dir(folder)
            .env_clear()
            .process_group(0)
            .stdin(OwnedFd::from(socket::listen(folder, &socket)?))
            .stdout(Stdio::piped())
            .spawn()?;
        let user = environment.users().note(child.id()).map_err(io::Error::other)?;
        servers.insert(key, Server { child, socket: socket.clone(), _user: user });
        Ok(Some(socket))
    }
}
