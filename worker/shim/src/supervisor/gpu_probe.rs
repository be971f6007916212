//! Runs the [probe of the GPUs](crate::gpu_probe) before the replica is ready.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::thread;

use muster_agent_core::launch::value_of;
use muster_model::ExitStatus;
use muster_model::parse_switch;
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::process::Signal;

use super::{Phase, Supervisor};
use crate::children::{ChildKind, ExitedChild};
use crate::engine_gpus::PEER_GPUS_VARIABLE;
use crate::failure::Failure;
use crate::gpu_probe::{self, Answer, SWITCH_VARIABLE};
use crate::program::{self, Command, ProcessContext, Program};
use crate::protocol::Stage;
use crate::record::{self, WORK_DIR};
use crate::spawn::Input;

/// A running probe.
#[derive(Debug)]
pub(super) struct GpuProbe {
    stdout: OwnedFd,
}

/// The record that a role has passed the probe on this node. It lies beside the job's logs, so it
/// covers all restarts and is deleted with the job.
struct PassRecord {
    folder: PathBuf,
    name: String,
    /// What must not have changed since.
    conditions: [String; 2],
}

impl PassRecord {
    fn exists(&self) -> bool {
        let found = record::read::<[String; 2]>(&self.folder, &self.name);
        found.is_ok_and(|found| found.as_ref() == Some(&self.conditions))
    }
}

impl Supervisor {
    /// Warns about switches for GPUs whose values mean neither on nor off.
    fn check_gpu_switches(&mut self) {
        for index in 0..self.launch.containers.len() {
            if self.launch.containers[index].gpus.is_empty() {
                continue;
            }
            let process = ProcessContext { opened: None, local_rank: 0 };
            let Ok(program) = self.resolve(index, process) else { continue };
            for name in [SWITCH_VARIABLE, PEER_GPUS_VARIABLE] {
                if let Err(error) = parse_switch(name, value_of(&program.environment, name)) {
                    self.control.notice(error.to_string());
                }
            }
        }
    }

    /// Starts the probe if the replica needs one, and returns whether it runs.
    pub(super) fn start_gpu_probe(&mut self) -> bool {
        self.check_gpu_switches();
        if !self.launch.probes_gpus || self.pass_record().is_some_and(|passed| passed.exists()) {
            return false;
        }
        // The check of the programs reports a container that cannot be started.
        let Some(program) = self.probe_program() else { return false };
        let index = self.main_index();
        let Ok(started) = self.spawn(index, &program, Input::Nothing) else { return false };

        self.control.stage(Stage::Preparing { step: "checking its GPUs".into() });
        self.children.add(started.pid, ChildKind::GpuProbe, index);
        self.gpu_probe = Some(GpuProbe { stdout: started.stdout });
        discard(started.stderr);
        true
    }

    fn probe_program(&self) -> Option<Program> {
        let index = self.main_index();
        let process = ProcessContext { opened: None, local_rank: 0 };
        let main = self.resolve(index, process).ok()?;
        let setting = value_of(&main.environment, SWITCH_VARIABLE);
        if parse_switch(SWITCH_VARIABLE, setting) == Ok(Some(false)) {
            return None;
        }

        let work_dir = self.directory.join(WORK_DIR);
        let commands = gpu_probe::commands(&main.argv, self.launch.node.gpu_vendor);
        let probe = commands.iter().find_map(|argv| {
            let command = Command { argv, defaults: Vec::new(), overrides: Default::default() };
            let container = self.container(index);
            let launch = &self.launch;
            program::resolve_command(
                launch,
                container,
                &self.namespaces,
                &work_dir,
                process,
                command,
            )
            .ok()
        })?;
        Some(Program { directory: main.directory, ..probe })
    }

    pub(super) fn gpu_probe_ended(&mut self, ended: &ExitedChild) {
        let Some(probe) = self.gpu_probe.take() else { return };
        if !matches!(self.phase, Phase::Preparing { .. }) {
            return;
        }

        let node = self.launch.node.name.clone();
        if ended.status == ExitStatus::Signal(Signal::ALARM.as_raw() as u8) {
            return self.fail(Failure::transient(format!(
                "CUDA does not answer on node {node}; run `muster doctor` there"
            )));
        }
        let answer = read_answer(probe.stdout);
        for tool in answer.iter().flat_map(|answer| &answer.missing_tools) {
            self.control.notice(tool.describe(&node));
        }
        match answer {
            Some(Answer { problem: None, .. }) => {}
            Some(Answer { problem: Some(problem), is_fatal: true, .. }) => {
                return self.fail(problem.refusal(&node));
            }
            Some(Answer { problem: Some(problem), is_fatal: false, .. }) => {
                let problem = problem.describe(&node);
                self.control.notice(format!("the job may not be able to use its GPUs: {problem}"));
            }
            None => self.control.notice(format!(
                "it is not known whether the job can use its GPUs: the check with its Python has \
                 ended with {}",
                ended.status
            )),
        }

        // Without the record, the next start probes again.
        if let Some(passed) = self.pass_record() {
            let _ = record::write(&passed.folder, &passed.name, &passed.conditions);
        }
        self.become_ready();
    }

    /// Returns `None` if the boot id cannot be read, because a reboot would then go unnoticed.
    fn pass_record(&self) -> Option<PassRecord> {
        let boot = muster_disk::boot_id().ok()?;
        let environment = self.launch.containers[self.main_index()].described.clone();
        Some(PassRecord {
            folder: self.launch.log.file.with_file_name(""),
            name: format!(".gpu-probe-{}", self.launch.spec.role_index.0),
            conditions: [boot, environment],
        })
    }
}

/// Reads a pipe to its end. With `PYTHONVERBOSE` or `LD_DEBUG`, the probe would fill it and block.
fn discard(pipe: OwnedFd) {
    let read = move || {
        fcntl_setfl(&pipe, OFlags::empty())?;
        io::copy(&mut File::from(pipe), &mut io::sink())
    };
    // If this fails, the pipe is closed, which does not block the probe either.
    let _ = thread::Builder::new().name("gpu-probe".into()).spawn(read);
}

fn read_answer(stdout: OwnedFd) -> Option<Answer> {
    // A process that an import has started may still hold the other end.
    fcntl_setfl(&stdout, OFlags::NONBLOCK).ok()?;
    let mut output = Vec::new();
    let _ = File::from(stdout).take(1 << 20).read_to_end(&mut output);
    String::from_utf8_lossy(&output).lines().rev().find_map(|line| serde_json::from_str(line).ok())
}
