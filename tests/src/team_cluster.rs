//! A cluster as a team uses it: TLS, two nodes that isolate users and share no files, and a member
//! who is not an admin and works on another machine.

use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::binary::{Outcome, command_of, muster, muster_binary};
use crate::cache::environments;
use crate::client::{Client, Times};
use crate::machines::{Login, Machines};
use crate::skip;

const MEMBER_LOGIN: Login =
    Login { user: TeamCluster::MEMBER, home: "/home/ada", directory: TeamCluster::PROJECT };
/// The uid and gid of the member's account, which only the workstation has.
const MEMBER_ID: u32 = 61_001;
/// Turns off the libraries' downloads and telemetry. `muster run` passes these on to its jobs.
const OFFLINE: [(&str, &str); 4] = [
    ("WANDB_MODE", "offline"),
    ("WANDB_ERROR_REPORTING", "false"),
    ("HF_HUB_OFFLINE", "1"),
    ("HF_HUB_DISABLE_TELEMETRY", "1"),
];

/// A coordinator, two nodes and a workstation. Each has its own network, files and processes.
///
/// The machines have no access to a package index. The Python environments that the tests have
/// cached are the only files that they have in common, and what a node changes in them stays on
/// that node.
///
/// ```no_run
/// # use muster_tests::TeamCluster;
/// let Some(cluster) = TeamCluster::up() else { return };
/// cluster.write("train.sh", "echo rank $RANK");
/// cluster.muster(&["run", "--nodes", "2", "--image", "busybox", "--", "sh", "train.sh"]).ok();
/// ```
#[derive(Debug)]
pub struct TeamCluster {
    /// The machines, to kill and restart daemons, read their logs, or disturb the network.
    pub machines: Machines,
}

impl TeamCluster {
    /// The machine of the coordinator.
    pub const COORDINATOR: usize = 0;
    /// The machines of the nodes `node-1` and `node-2`.
    pub const NODES: [usize; 2] = [1, 2];
    /// The machine of the member.
    pub const WORKSTATION: usize = 3;
    /// The team, and so the namespace of the member's commands.
    pub const TEAM: &str = "vision";
    /// The member, an editor of the team.
    pub const MEMBER: &str = "ada";
    /// The folder on the workstation in which the member's commands run.
    pub const PROJECT: &str = "/home/ada/project";

    /// The file on the workstation that holds the member's token.
    pub const TOKEN_FILE: &str = "/home/ada/token";
    /// The packages of the full environment: PyTorch, and what people install beside it.
    pub const PACKAGES: &str = "torch,numpy,transformers,datasets,accelerate,lightning,tqdm,wandb";

    /// Starts a cluster whose nodes have the environment of the image `python`. Records a skip and
    /// returns `None` without root.
    pub fn up() -> Option<Self> {
        Self::up_with(&[], &[])
    }

    /// Like [`TeamCluster::up`], with the environments of more images and extra flags for the
    /// agents. With `--run-as`, they do not isolate users.
    pub fn up_with(images: &[&str], agent_flags: &[&str]) -> Option<Self> {
        Self::start(1, images, agent_flags)
    }

    /// Like [`TeamCluster::up`], with coordinators on the first three machines. The constants
    /// [`TeamCluster::NODES`] and [`TeamCluster::WORKSTATION`] do not apply to this cluster.
    pub fn up_with_three_coordinators() -> Option<Self> {
        Self::start(3, &[], &[])
    }

    fn start(coordinators: usize, images: &[&str], agent_flags: &[&str]) -> Option<Self> {
        if !is_root() {
            return None;
        }
        build_environment(&["python"]);
        for image in images {
            build_environment(&[image]);
        }

        let machines = Machines::start_separate(coordinators, Self::NODES.len(), agent_flags)?;
        let cluster = Self { machines };
        cluster.admin(&["team", "create", Self::TEAM, "--owner", "lead"]).ok();
        cluster.admin(&["team", "add", Self::TEAM, Self::MEMBER]).ok();
        cluster.create_account();
        cluster.log_in();
        cluster.machines.wait_for_ready_nodes();
        Some(cluster)
    }

    /// Like [`TeamCluster::up`], and the nodes also have the full environment. Jobs get it with
    /// `--image python --packages` and [`TeamCluster::PACKAGES`]. Also returns its interpreter.
    pub fn up_with_frameworks() -> Option<(Self, PathBuf)> {
        if !is_root() {
            return None;
        }
        let environment = environment_with(Self::PACKAGES);
        Some((Self::up()?, environment.join("bin/python")))
    }

    /// Like [`TeamCluster::up_with`], with the environment of `--image python` and these packages.
    pub fn up_with_packages(packages: &str, agent_flags: &[&str]) -> Option<Self> {
        Self::up_with_image("python", packages, agent_flags)
    }

    /// Like [`TeamCluster::up_with_packages`], for another image.
    pub fn up_with_image(image: &str, packages: &str, agent_flags: &[&str]) -> Option<Self> {
        if !is_root() {
            return None;
        }
        build_environment(&[image, "--packages", packages]);
        Self::up_with(&[], agent_flags)
    }

    /// Creates the member's account, home and project folder on the workstation.
    fn create_account(&self) {
        let Login { user, home, directory } = MEMBER_LOGIN;
        let entries = [
            ("/etc/passwd", format!("{user}:x:{MEMBER_ID}:{MEMBER_ID}::{home}:/bin/sh")),
            ("/etc/group", format!("{user}:x:{MEMBER_ID}:")),
        ];
        for (database, entry) in entries {
            let file =
                File::options().append(true).open(self.path(self.machines.workstation(), database));
            writeln!(file.expect("the database exists"), "{entry}").expect("it is writable");
        }

        self.create_folders(Path::new(directory));
        let private = Permissions::from_mode(0o700);
        fs::set_permissions(self.path(self.machines.workstation(), home), private)
            .expect("root may");
    }

    fn log_in(&self) {
        let token = self.admin(&["token", "create", "--user", Self::MEMBER]).ok().stdout;
        let file = self.write(Self::TOKEN_FILE, &token);
        fs::set_permissions(&file, Permissions::from_mode(0o600)).expect("root may");

        self.muster(&["login", &self.machines.servers(), "--token-file", Self::TOKEN_FILE]).ok();
    }

    /// Runs a `muster` command as the member, in the project folder.
    pub fn muster(&self, arguments: &[&str]) -> Outcome {
        Outcome::of(self.command(arguments).output().expect("muster runs"))
    }

    /// Builds the command of [`TeamCluster::muster`], to add variables or to run it in the
    /// background.
    pub fn command(&self, arguments: &[&str]) -> Command {
        self.as_member(command_of(muster_binary()).args(arguments))
    }

    /// Runs a shell script as the member, in the project folder.
    pub fn shell(&self, script: &str) -> Outcome {
        let mut command = self.as_member(Command::new("sh").args(["-ec", script]));
        Outcome::of(command.output().expect("the shell runs"))
    }

    /// Wraps any command so that the member runs it in the project folder.
    pub fn as_member(&self, command: &Command) -> Command {
        let mut wrapped = self.machines.on_as(self.machines.workstation(), MEMBER_LOGIN, command);
        wrapped.env("MUSTER_NAMESPACE", Self::TEAM).envs(OFFLINE);
        wrapped
    }

    /// Runs a `muster` command as the cluster's admin, on the coordinator's machine. Its namespace
    /// is `default`.
    pub fn admin(&self, arguments: &[&str]) -> Outcome {
        self.machines.at(Self::COORDINATOR, arguments)
    }

    /// Runs a shell script as root on a machine. It sees only that machine's files and processes.
    pub fn shell_on(&self, machine: usize, script: &str) -> Outcome {
        let mut command = self.machines.on(machine, Command::new("sh").args(["-ec", script]));
        Outcome::of(command.output().expect("the shell runs"))
    }

    /// Returns the path at which the test reaches an absolute path of a machine.
    pub fn path(&self, machine: usize, path: impl AsRef<Path>) -> PathBuf {
        self.machines.host_path(machine, path.as_ref())
    }

    /// Writes a file of the member's, relative to the project folder, and creates its parents.
    /// Returns the path at which the test reaches it.
    pub fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = Path::new(Self::PROJECT).join(name);
        self.create_folders(path.parent().expect("a file"));

        let file = self.path(self.machines.workstation(), path);
        fs::write(&file, text).expect("the folder is writable");
        chown(&file, Some(MEMBER_ID), Some(MEMBER_ID)).expect("root may");
        file
    }

    /// Creates a folder of the member's, and its missing parents.
    fn create_folders(&self, path: &Path) {
        let folder = self.path(self.machines.workstation(), path);
        if folder.exists() {
            return;
        }
        self.create_folders(path.parent().expect("the root directory exists"));
        fs::create_dir(&folder).expect("the parent is writable");
        chown(&folder, Some(MEMBER_ID), Some(MEMBER_ID)).expect("root may");
    }

    /// Reads a file, relative to the project folder.
    #[track_caller]
    pub fn read(&self, name: &str) -> String {
        let file = self.path(self.machines.workstation(), Path::new(Self::PROJECT).join(name));
        fs::read_to_string(file).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    fn client(&self) -> Client<impl Fn(&[&str]) -> Outcome> {
        Client::new(move |arguments| self.muster(arguments))
    }

    /// Writes a manifest like [`TeamCluster::write`], and applies it as the member.
    pub fn apply(&self, name: &str, manifest: &str) -> Outcome {
        self.write(name, manifest);
        self.client().apply(Path::new(name))
    }

    /// Waits until a job of the team is in a phase, and returns its summary from `muster explain`.
    #[track_caller]
    pub fn wait_for_phase(&self, name: &str, phase: &str) -> Value {
        self.client().wait_for_phase(name, phase)
    }

    /// Waits until the logs of a job of the team contain `text` at least `times` times, and
    /// returns them.
    #[track_caller]
    pub fn wait_for_logs(&self, name: &str, text: &str, times: usize) -> String {
        self.client().wait_for_logs(name, text, Times::AtLeast(times))
    }
}

impl Drop for TeamCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let pods = self.admin(&["get", "pods,events", "-A", "-o", "wide"]);
            eprintln!("{}{}", pods.stdout, pods.stderr);
        }
    }
}

/// Returns whether the test runs as root, and records a skip if it does not.
fn is_root() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        skip!(Machine, "a team's cluster needs root");
    }
    is_root
}

/// Returns the cached environment of the image `python` with these packages.
pub fn environment_with(packages: &str) -> PathBuf {
    build_environment(&["python", "--packages", packages])
}

/// Returns the directory of the environment that stands for an image, and builds it if necessary.
pub fn environment_of(image: &str) -> PathBuf {
    build_environment(&[image])
}

/// Builds an environment on the host, unless it is cached, and returns its directory. `arguments`
/// are those of `muster env build`.
pub fn build_environment(arguments: &[&str]) -> PathBuf {
    let data = tempfile::tempdir().expect("a temporary directory");
    let mut build = muster();
    build.args(["env", "build"]).args(arguments);
    build.env("MUSTER_DATA_DIR", data.path()).env("MUSTER_ENVIRONMENTS", environments());
    Outcome::of(build.output().expect("muster runs")).ok().stdout.trim().into()
}
