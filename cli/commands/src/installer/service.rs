//! Starts an installed agent, under systemd where that is possible.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use muster_disk::{optional, parse_optional, read_text_optional};
use muster_host::processes::{signal_if_started_at, start_ticks, wait_for_exit};
use rustix::process::{Signal, geteuid};
use serde::{Deserialize, Serialize};

use super::changes::Changes;
use super::settings::Settings;
use super::{Error, Layout, run_command};
use crate::daemon::has_agent;
use crate::daemon::systemd::enable_lingering;

const UNIT: &str = "muster-agent.service";
const SYSTEM_UNIT: &str = include_str!("../../../../deploy/systemd/muster-agent.service");
const USER_UNIT: &str = include_str!("../../../../deploy/systemd/muster-agent.user.service");
/// A unit without this first line is the owner's own, and stays.
const HEADER: &str = "# `muster nodes add` replaces this file; use `systemctl edit` for changes.\n";
const PID_FILE: &str = "agent.pid";
const LOG_FILE: &str = "agent.log";
/// Drivers of GPUs can take this long to answer.
const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What keeps the agent running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Manager {
    SystemUnit,
    UserUnit,
    /// The agent is a background process, which does not return after a reboot.
    None,
}

impl Manager {
    pub(super) fn choose() -> Self {
        if !Path::new("/run/systemd/system").exists() {
            return Self::None;
        }
        if geteuid().is_root() {
            return Self::SystemUnit;
        }

        let has_manager =
            enable_lingering() && Self::UserUnit.systemctl(&["show-environment"]).is_ok();
        if has_manager { Self::UserUnit } else { Self::None }
    }

    pub(super) fn add_unit(self, changes: &mut Changes) -> io::Result<()> {
        let is_packaged = Path::new("/usr/lib/systemd/system").join(UNIT).exists();
        let (folder, text) = match self {
            Self::SystemUnit if !is_packaged => (PathBuf::from("/etc/systemd/system"), SYSTEM_UNIT),
            Self::UserUnit => {
                let home =
                    std::env::home_dir().ok_or_else(|| io::Error::other("HOME is not set"))?;
                (home.join(".config/systemd/user"), USER_UNIT)
            }
            Self::SystemUnit | Self::None => return Ok(()),
        };

        let path = folder.join(UNIT);
        if read_text_optional(&path)?.is_none_or(|old| old.starts_with(HEADER)) {
            changes.write(&path, format!("{HEADER}{text}"))?;
        }
        Ok(())
    }

    /// Refuses a unit of the owner's own that does not fit this installation.
    pub(super) fn check_unit(self, layout: &Layout, options: &[String]) -> Result<(), Error> {
        if self == Self::None {
            return Ok(());
        }
        if self.systemctl(&["is-active", UNIT]).is_ok() && !has_agent(&layout.data) {
            return Err(Error::ForeignUnit(layout.data.clone()));
        }

        let command = self.property("ExecStart")?;
        if !options.is_empty() && !command.is_empty() && !command.contains("MUSTER_OPTIONS") {
            return Err(Error::IgnoredOptions);
        }
        Ok(())
    }

    /// Returns a setting of the unit, which is empty if there is no such unit or setting.
    fn property(self, name: &str) -> io::Result<String> {
        let output = self.command(&["show", "--value", "--property", name, UNIT]).output()?;
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Before version 254, systemd cannot start a unit while processes run in its subgroups, as the
    /// ranks of an agent without root do.
    pub(super) fn check_restart(self) -> Result<(), Error> {
        let group = Path::new("/sys/fs/cgroup/system.slice").join(UNIT).join("muster");
        let events = read_text_optional(&group.join("cgroup.events"))?.unwrap_or_default();
        if self != Self::SystemUnit || !events.lines().any(|line| line == "populated 1") {
            return Ok(());
        }

        if self.property("DelegateSubgroup")?.is_empty() { Err(Error::OldSystemd) } else { Ok(()) }
    }

    pub(super) fn stop(self, layout: &Layout) -> Result<(), Error> {
        stop_background_agent(layout)?;
        if self != Self::None {
            self.systemctl(&["daemon-reload"])?;
            // Before its first start, the unit does not exist.
            if self.systemctl(&["cat", UNIT]).is_ok() {
                self.systemctl(&["stop", UNIT])?;
            }
        }
        if has_agent(&layout.data) {
            return Err(Error::ForeignAgent);
        }
        Ok(())
    }

    /// Starts the agent in place of the one that runs, whose ranks go on.
    pub(super) fn restart(self, layout: &Layout) -> Result<(), Error> {
        self.stop(layout)?;

        let mut child = None;
        if self == Self::None {
            child = Some(start_background_agent(layout)?);
        } else {
            self.systemctl(&["enable", "--now", UNIT])?;
        }

        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            std::thread::park_timeout(POLL_INTERVAL);
            let has_exited = match &mut child {
                Some(child) => child.try_wait()?.is_some(),
                None => self.systemctl(&["is-active", UNIT]).is_err(),
            };
            if has_exited || Instant::now() > deadline {
                return Err(Error::NotStarted(self.log_command(layout)));
            }
            if has_agent(&layout.data) {
                return Ok(());
            }
        }
    }

    /// Ends the attempts to start an agent. The reason for its failure is the error to report.
    pub(super) fn disable(self) {
        if self != Self::None {
            let _ = self.systemctl(&["stop", UNIT]);
        }
        // Machines with the same home share the link that enables a user's unit.
        if self == Self::SystemUnit {
            let _ = self.systemctl(&["disable", UNIT]);
        }
    }

    pub(super) fn warnings(self) -> Vec<String> {
        match self {
            Self::UserUnit => muster_machine::doctor::shutdown_warning().into_iter().collect(),
            Self::SystemUnit | Self::None => Vec::new(),
        }
    }

    pub(super) fn log_command(self, layout: &Layout) -> String {
        match self {
            Self::SystemUnit => "journalctl -u muster-agent".to_owned(),
            Self::UserUnit => "journalctl --user -t muster-agent".to_owned(),
            Self::None => format!("tail {}*", layout.data.join(LOG_FILE).display()),
        }
    }

    fn systemctl(self, arguments: &[&str]) -> Result<(), Error> {
        run_command("systemctl", &mut self.command(arguments))
    }

    fn command(self, arguments: &[&str]) -> Command {
        let mut command = Command::new("systemctl");
        command.args((self == Self::UserUnit).then_some("--user")).args(arguments);
        command
    }
}

fn start_background_agent(layout: &Layout) -> io::Result<std::process::Child> {
    let log = layout.data.join(LOG_FILE);
    optional(&log, fs::rename(&log, log.with_extension("log.1")))?;

    let mut command =
        Settings::read(&layout.settings)?.agent_command(&layout.program, &layout.data);
    command.arg("--background").stdin(Stdio::null()).stdout(Stdio::null());
    let child = command.stderr(File::create_new(log)?).spawn()?;

    let pid = child.id().cast_signed();
    let process = serde_json::to_vec(&(pid, start_ticks(pid).unwrap_or_default()))?;
    fs::write(layout.settings.with_file_name(PID_FILE), process)?;
    Ok(child)
}

fn stop_background_agent(layout: &Layout) -> io::Result<()> {
    let file = layout.settings.with_file_name(PID_FILE);
    if has_agent(&layout.data)
        && let Some((pid, started)) = parse_optional(&file, |bytes| serde_json::from_slice(bytes))?
        && let Some(agent) = signal_if_started_at(pid, started, Signal::TERM)
    {
        wait_for_exit(&agent)?;
    }
    Ok(())
}
