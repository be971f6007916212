//! Starts programs that users run in the replica.

use std::fs;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::PathBuf;

use muster_model::AUTO_RESUME_VARIABLE;
use muster_proto::v1 as wire;
use rustix::process::Pid;
use rustix::pty::{OpenptFlags, grantpt, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::tcsetwinsize;

use super::start::not_started;
use super::{Phase, Supervisor};
use crate::children::ChildKind;
use crate::exec::{StartError, Streams, window_size};
use crate::program::{self, Command, ProcessContext};
use crate::record::WORK_DIR;
use crate::spawn::{Input, Started};

impl Supervisor {
    /// Starts pending exec sessions once the replica's own processes are running. Those of the
    /// gang's init containers cannot wait for that.
    pub(super) fn start_execs(&mut self) {
        for open in self.execs.waiting() {
            let started = match self.phase {
                Phase::Ready if open.before_start => self.start_exec(&open),
                Phase::Preparing { .. } | Phase::Ready => continue,
                Phase::Running => self.start_exec(&open),
                _ => Err(StartError::ReplicaEnding),
            };
            self.execs.started(&open.id, started);
        }
    }

    fn start_exec(&mut self, open: &wire::ExecOpen) -> Result<(Pid, Streams), StartError> {
        let pod = &self.launch.spec.role.pod;
        let first = pod.init_containers.len();
        let position = match &*open.container {
            "" => pod.main,
            name => pod.containers.iter().position(|container| container.name == name).ok_or_else(
                || {
                    let known =
                        pod.containers.iter().map(|container| container.name.clone()).collect();
                    StartError::UnknownContainer { name: name.to_owned(), known }
                },
            )?,
        };

        let index = first + position;
        if open.command.is_empty() {
            return Err(StartError::NoCommand);
        }

        let terminal = open.tty.then(|| terminal(open.size)).transpose();
        let terminal = terminal.map_err(StartError::Terminal)?;
        let input = match &terminal {
            Some((_, peer)) => Input::Terminal(peer.as_fd()),
            None if open.stdin => Input::Pipe,
            None => Input::Nothing,
        };

        let started = match self.launch.containers[index].engine.clone() {
            Some(_) if self.phase == Phase::Ready => {
                self.warn_of_early_remote_shell();
                return Err(StartError::ContainerNotStarted);
            }
            Some(engine) => self.run_in_container(index, engine, open, input)?,
            None => self.run_in_process(index, open, input)?,
        };
        self.children.add(started.pid, ChildKind::Exec, index);
        // Only `muster rsh` asks for this.
        if open.own_tmp {
            self.children.watch_remote_shell(started.pid);
        }

        let streams = match terminal {
            Some((master, _)) => Streams::Terminal(master),
            None => Streams::Pipes {
                stdin: started.stdin,
                stdout: started.stdout,
                stderr: started.stderr,
            },
        };

        Ok((started.pid, streams))
    }

    fn run_in_process(
        &mut self,
        index: usize,
        open: &wire::ExecOpen,
        input: Input<'_>,
    ) -> Result<Started, StartError> {
        let work_dir = self.directory.join(WORK_DIR);
        let mut defaults = Vec::new();
        if open.tty {
            defaults.push(("TERM", "xterm".into()));
        }

        if open.own_tmp {
            let folder = match self.launch.containers[index].image {
                // The image's user may not write to the replica's directory.
                Some(_) => PathBuf::from("/tmp"),
                None => work_dir.join("tmp"),
            };
            fs::create_dir_all(&folder)
                .map_err(|source| StartError::TempDir { path: folder.clone(), source })?;
            defaults.extend(self.prepare_remote_shell(index, &folder));
        }

        let mut overrides = self.kernel_variables(index);
        // A training that a user starts beside the job's must not join it.
        let mut main_env = self.launch.spec.role.main_env.iter();
        if !open.own_tmp && main_env.any(|variable| variable.name == AUTO_RESUME_VARIABLE) {
            overrides.insert(AUTO_RESUME_VARIABLE.into(), "0".into());
        }
        let command = Command { argv: &open.command, defaults, overrides };
        let process = ProcessContext { opened: self.opened.as_ref(), local_rank: 0 };
        let container = self.container(index);
        let program = program::resolve_command(
            &self.launch,
            container,
            &self.namespaces,
            &work_dir,
            process,
            command,
        )?;

        let started = self.spawn(index, &program, input);
        let name = &self.container(index).spec.name;
        let origin = self.launch.spec.role.pod.options().origin();
        started.map_err(|(step, error)| not_started(origin, name, &program, step, &error).into())
    }
}

/// Opens a pseudo-terminal. Returns the shim's end and the program's end.
fn terminal(size: Option<wire::TerminalSize>) -> rustix::io::Result<(OwnedFd, OwnedFd)> {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let master = openpt(flags)?;
    grantpt(&master)?;
    unlockpt(&master)?;
    let peer = ioctl_tiocgptpeer(&master, flags)?;
    if let Some(size) = size {
        tcsetwinsize(&master, window_size(size))?;
    }
    Ok((master, peer))
}
