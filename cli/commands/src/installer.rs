//! The part of `muster nodes add` that runs on a new node. It reads a `Request` from standard
//! input and prints a `Report`.
//!
//! The node joins before anything is installed, and a failed start undoes the changes. The
//! installer does not depend on its connection, so it finishes even if the owner's command ends.

mod changes;
mod service;
mod settings;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use muster_disk::read_text_optional;
use muster_trust::paths::IDENTITY_FILE;
use muster_trust::{Identity, Subject};
use serde::{Deserialize, Serialize};

use self::changes::Changes;

pub(crate) use self::service::Manager;
use self::settings::Settings;
use crate::daemon::has_agent;
use crate::node_paths::AGENT_DIRECTORY;
use crate::output::{line, print_message};

/// The first argument that selects the installer.
pub const COMMAND: &str = "install-agent";
/// Exists beside the settings while the running agent may be older than its files.
const RESTART_MARKER: &str = "restart-pending";

#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) cluster: String,
    /// The URLs of the members, separated by commas.
    pub(crate) servers: String,
    pub(crate) token: String,
    /// Where the program belongs. The installer may be a new copy beside it.
    pub(crate) program: PathBuf,
    /// Options of `muster agent`. Without any, the node keeps those that it has.
    pub(crate) options: Vec<String>,
    /// The names of the cluster's nodes, which a new agent cannot have.
    pub(crate) taken_names: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) node: String,
    pub(crate) outcome: Outcome,
    pub(crate) manager: Manager,
    /// The command that prints the agent's log on the node.
    pub(crate) log_command: String,
    /// What the owner should change on the node.
    #[serde(default)]
    pub(crate) warnings: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Joined,
    Updated,
    Unchanged,
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(
        "it belongs to the cluster {cluster}; remove it there, stop its agent, and delete {}",
        .data.display()
    )]
    OtherCluster { cluster: String, data: PathBuf },
    #[error("{} is not the certificate of an agent; delete it to join again", .0.display())]
    Certificate(PathBuf),
    #[error(
        "the cluster already has a node {0}, which `muster up` or another agent serves; leave this \
         machine out, add `-- --node-name NAME`, or run `muster nodes remove {0}` if that is gone"
    )]
    NameTaken(String),
    #[error("its agent was not started by `muster nodes add` or a unit; stop it, and try again")]
    ForeignAgent,
    #[error("its unit muster-agent runs an agent that does not use {}; stop that first", .0.display())]
    ForeignUnit(PathBuf),
    #[error("its unit muster-agent would ignore the options; add $MUSTER_OPTIONS to its ExecStart")]
    IgnoredOptions,
    #[error("its systemd is too old to restart this agent while jobs run; drain the node first")]
    OldSystemd,
    #[error("{program} has failed: {output}")]
    Command { program: String, output: String },
    #[error("the agent has not started; `{0}` on that machine says why")]
    NotStarted(String),
}

/// Where an installation keeps its files.
struct Layout {
    program: PathBuf,
    data: PathBuf,
    settings: PathBuf,
}

impl Layout {
    /// These are the paths of the units in `deploy/systemd`.
    fn of(program: &Path) -> Self {
        let program = program.to_owned();
        if rustix::process::geteuid().is_root() {
            let settings = "/etc/muster/agent.env".into();
            return Self { program, data: "/var/lib/muster-agent".into(), settings };
        }
        let settings = program.with_file_name("agent.env");
        Self { data: program.with_file_name("data"), settings, program }
    }

    /// Returns the node's name, if it has joined.
    fn node_name(&self, cluster: &str) -> Result<Option<String>, Error> {
        let path = self.data.join(AGENT_DIRECTORY).join(IDENTITY_FILE);
        let Some(text) = read_text_optional(&path)? else { return Ok(None) };
        let Ok(identity) = Identity::from_pem(&text) else { return Err(Error::Certificate(path)) };
        if identity.cluster() != cluster {
            let cluster = identity.cluster().to_owned();
            return Err(Error::OtherCluster { cluster, data: self.data.clone() });
        }
        match identity.subject() {
            Subject::Agent { node, .. } => Ok(Some(node.clone())),
            _ => Err(Error::Certificate(path)),
        }
    }
}

pub fn run() -> ExitCode {
    let request = serde_json::from_reader(io::stdin()).map_err(|error| Error::Io(error.into()));
    match request.and_then(|request| install(&request)) {
        Ok(report) => {
            line(serde_json::json!(report).to_string());
            ExitCode::SUCCESS
        }
        Err(error) => {
            print_message(error.to_string());
            ExitCode::FAILURE
        }
    }
}

fn install(request: &Request) -> Result<Report, Error> {
    let layout = Layout::of(&request.program);
    let own_program = std::env::current_exe()?;
    // Two names of one machine, or two owners, take turns.
    fs::create_dir_all(layout.settings.parent().unwrap_or(Path::new("/")))?;
    let mut options = File::options();
    let lock = options.create(true).append(true).mode(0o600);
    let lock = lock.open(layout.settings.with_file_name(".install.lock"))?;
    lock.lock()?;

    let settings = Settings::read(&layout.settings)?.with(&request.servers, &request.options);
    let known_name = layout.node_name(&request.cluster)?;
    // The certificate of a node that was removed has usually been revoked.
    let is_new = known_name.as_ref().is_none_or(|name| !request.taken_names.contains(name));
    let manager = Manager::choose();
    manager.check_unit(&layout, &request.options)?;
    let agent_data = layout.data.join(AGENT_DIRECTORY);
    let had_agent = agent_data.try_exists()?;
    if known_name.is_none() {
        join(&own_program, &layout, &settings, &request.token)?;
    } else if is_new {
        manager.stop(&layout)?;
        join_again(&own_program, &layout, &settings, request)?;
    }
    let node = layout.node_name(&request.cluster)?;
    let node = node.ok_or_else(|| Error::Certificate(layout.data.clone()))?;
    if !had_agent && request.taken_names.contains(&node) {
        fs::remove_dir_all(agent_data)?;
        return Err(Error::NameTaken(node));
    }

    let mut changes = Changes::default();
    changes.replace_program(&layout.program, &own_program);
    changes.write(&layout.settings, settings.text())?;
    manager.add_unit(&mut changes)?;

    let marker = layout.settings.with_file_name(RESTART_MARKER);
    let was_running = has_agent(&layout.data);
    let log_command = manager.log_command(&layout);
    let warnings = manager.warnings();
    if was_running && changes.is_empty() && !marker.exists() {
        return Ok(Report { node, outcome: Outcome::Unchanged, manager, log_command, warnings });
    }

    manager.check_restart()?;
    File::create(&marker)?;
    let started = changes.apply().map_err(Error::from).and_then(|()| manager.restart(&layout));
    if let Err(error) = started {
        if !was_running {
            manager.disable();
        }
        changes.undo()?;
        if was_running && let Err(error) = manager.restart(&layout) {
            print_message(format!("with the previous files: {error}"));
        } else {
            fs::remove_file(marker)?;
        }
        return Err(error);
    }
    changes.commit()?;
    fs::remove_file(marker)?;

    let outcome = if is_new { Outcome::Joined } else { Outcome::Updated };
    Ok(Report { node, outcome, manager, log_command, warnings })
}

/// Lets the agent check the machine and get its certificate.
fn join(program: &Path, layout: &Layout, settings: &Settings, token: &str) -> Result<(), Error> {
    let had_data = layout.data.try_exists()?;
    let mut token_file = tempfile::NamedTempFile::new()?;
    token_file.write_all(token.as_bytes())?;

    let mut agent = settings.agent_command(program, &layout.data);
    agent.args(["--log", "error", "--join-only", "--join-token-file"]).arg(token_file.path());
    let joined = run_command("the agent", &mut agent);
    if joined.is_err() && !had_data && layout.data.exists() {
        fs::remove_dir_all(&layout.data)?;
    }
    joined
}

/// Replaces the certificate, which the agent would prefer to the token.
fn join_again(
    program: &Path,
    layout: &Layout,
    settings: &Settings,
    request: &Request,
) -> Result<(), Error> {
    let certificate = layout.data.join(AGENT_DIRECTORY).join(IDENTITY_FILE);
    let earlier = certificate.with_extension("old");
    fs::rename(&certificate, &earlier)?;
    // New options may give it the name of another node.
    let check_name = |()| match layout.node_name(&request.cluster)? {
        Some(name) if request.taken_names.contains(&name) => Err(Error::NameTaken(name)),
        _ => Ok(()),
    };
    if let Err(error) = join(program, layout, settings, &request.token).and_then(check_name) {
        fs::rename(earlier, certificate)?;
        return Err(error);
    }
    Ok(fs::remove_file(earlier)?)
}

fn run_command(name: &str, command: &mut Command) -> Result<(), Error> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }
    let output = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(Error::Command { program: name.to_owned(), output })
}
