//! Containers that an engine runs. Each has a monitor among the shim's children, see
//! [`crate::monitor`].

use std::fs;
use std::io;
use std::path::Path;

use muster_agent_core::launch;
use muster_model::ExitStatus;
use muster_proto::v1 as wire;
use rustix::process::Signal;
use serde::Serialize;

use super::Supervisor;
use crate::children::{ChildKind, ExitedChild};
use crate::engine_gpus::{self, EngineGpus};
use crate::exec::StartError;
use crate::failure::{Failure, OrFailure};
use crate::hosts;
use crate::log_error;
use crate::machine::cgroup::{Join, Limits};
use crate::monitor::{self, Bind, ContainerTask, ExecTask, NewContainer};
use crate::program::{ProcessContext, inputs};
use crate::record::{
    self, CONTAINERS_DIR, EnginePlan, FILES_DIR, HOSTS_FILE, TRAINING_DIR, WORK_DIR,
};
use crate::remote_shell::RemoteShell;
use crate::spawn::{self, Input, SpawnOptions, Started};
use crate::{mpi, nccl_config, termination_log, training};

/// The signal that makes a monitor kill its container.
const KILL_REQUEST: Signal = Signal::INT;

/// A monitor among the shim's children.
#[derive(Debug)]
pub(super) struct Monitor {
    /// The name of the file with its task.
    file: String,
    /// Whether it only removes the container.
    is_removal: bool,
}

impl Monitor {
    /// Returns the signal that makes the monitor kill its container.
    pub(super) fn kill_signal(&self) -> Option<Signal> {
        (!self.is_removal).then_some(KILL_REQUEST)
    }
}

fn exit_by(signal: Signal) -> ExitStatus {
    ExitStatus::Signal(signal.as_raw().try_into().expect("signal numbers are small"))
}

impl Supervisor {
    /// Starts the monitor of a container, which starts the container.
    pub(super) fn start_container(
        &mut self,
        index: usize,
        engine: EnginePlan,
        process: ProcessContext<'_>,
    ) -> Result<Started, Failure> {
        let mut notices = Vec::new();
        let container = self.new_container(index, engine.image, process, &mut notices)?;
        for notice in notices {
            self.control.notice(notice);
        }

        let task = ContainerTask { engine: engine.socket, container, only_remove: false };
        let file = format!("{index}-{}", process.local_rank);
        let started = self.start_monitor(&file, &task, Input::Nothing).map_err(|error| {
            let name = &self.container(index).spec.name;
            Failure::transient(format!("cannot start the monitor of container {name}: {error}"))
        })?;
        let monitor = Monitor { file, is_removal: false };
        self.monitors.insert(started.pid.as_raw_pid(), monitor);
        Ok(started)
    }

    /// The name of a container in its engine.
    pub(super) fn name_in_engine(&self, index: usize, local_rank: u32) -> String {
        let replica = self.directory.file_name().unwrap_or_default().to_string_lossy();
        format!("muster-{replica}-{index}-{local_rank}")
    }

    fn new_container(
        &self,
        index: usize,
        image: String,
        process: ProcessContext<'_>,
        notices: &mut Vec<String>,
    ) -> Result<NewContainer, Failure> {
        let container = self.container(index);
        let spec = container.spec;
        // The files of the job's kind are mounted at their own paths.
        let mut environment = launch::compose(&inputs(&self.launch, container, process, ""))?;
        let (command, args) = launch::command_and_args(spec, &environment)?;

        let (mut binds, memory) =
            self.namespaces.volumes().for_engine(&self.launch.spec.role.pod, spec)?;
        if process.opened.is_some() || mpi::is_launcher(&self.launch.spec) {
            binds.extend(self.job_file_binds());
            let shell = self.remote_shell()?;
            notices.extend(shell.notice);
            binds.extend(shell.binds);
            for (name, value) in shell.variables {
                environment.retain(|(existing, _)| existing != name);
                environment.push((name.to_owned(), value));
            }
        }

        training::announce(&mut environment, container.plan, &self.directory.join(TRAINING_DIR));
        hosts::set_hostname(&mut environment, &self.launch, true);
        if mpi::is_launcher(&self.launch.spec) {
            let inputs = inputs(&self.launch, container, process, "");
            mpi::launcher::add_variables(
                &mut environment,
                &inputs,
                &self.directory.join(WORK_DIR),
            )?;
            binds.push(mpi::launcher::ssh_bind(&self.directory.join(FILES_DIR)));
        }
        let host_name = self
            .engine_host_name(process, &mut environment)
            .or_transient("cannot give the replica a host name")?;
        if spec.name == self.launch.spec.role.pod.main_container().name {
            let file = termination_log::create(&self.directory)
                .or_transient("cannot create the termination log")?;
            let target = termination_log::path(&self.launch).to_owned();
            binds.push(Bind { source: path_to_string(&file), target, read_only: false });
        }

        binds.extend(self.agent_folders());
        // An engine refuses two mounts at one path.
        let mut nccl = nccl_config::binds(&self.launch.node.portable);
        nccl.retain(|file| binds.iter().all(|bind| bind.target != file.target));
        binds.extend(nccl);
        let reports = self.launch.reports.iter();
        binds.extend(reports.map(|reports| Bind::read_only(&reports.folder, &reports.folder)));

        if !spec.mounts.iter().any(|mount| mount.path == hosts::HOSTS_PATH) {
            let replica_hosts = self.directory.join(HOSTS_FILE);
            // The machine's own file must not be changed.
            let read_only = !replica_hosts.exists();
            let source =
                if read_only { hosts::HOSTS_PATH.into() } else { path_to_string(&replica_hosts) };
            binds.push(Bind { source, target: hosts::HOSTS_PATH.into(), read_only });
        }

        let gpus = self.engine_gpus(index, process, &mut environment)?;
        let replica = self.directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let job = &self.launch.spec.job;
        let label = |name: &str, value: &dyn std::fmt::Display| {
            (format!("muster.dev/{name}"), value.to_string())
        };
        Ok(NewContainer {
            name: self.name_in_engine(index, process.local_rank),
            labels: vec![
                label("job", job),
                label("job-uid", &self.launch.spec.job_uid),
                label("pod", &self.launch.spec.name),
                label("container", &spec.name),
                label("fence", &self.launch.spec.fence),
            ],
            replica,
            host_name,
            image,
            command,
            args,
            environment,
            directory: spec.working_dir.clone().filter(|directory| !directory.is_empty()),
            binds,
            memory,
            limits: Limits::of(spec),
            gpus: gpus.nvidia,
            devices: gpus.devices,
            security: spec.security.clone(),
        })
    }

    /// Returns the mounts of the job kind's files that have been written.
    fn job_file_binds(&self) -> impl Iterator<Item = Bind> {
        self.launch.spec.role.files.iter().filter_map(|file| {
            let source = self.directory.join(FILES_DIR).join(file.path.trim_start_matches('/'));
            let target = file.path.clone();
            source.exists().then(|| Bind::read_only(&source, target))
        })
    }

    /// Returns the host name of an MPI Worker that shares its machine, and adds the variable that
    /// it then needs. The Launcher keeps the machine's name.
    fn engine_host_name(
        &self,
        process: ProcessContext<'_>,
        environment: &mut Vec<(String, String)>,
    ) -> io::Result<Option<String>> {
        if !mpi::is_worker(&self.launch.spec) {
            return Ok(None);
        }
        let name = self.host_name(process.opened, true)?;
        if name.is_some() && launch::value_of(environment, "NCCL_HOSTID").is_none() {
            let id = mpi::host_name::nccl_host_id(hosts::machine_name())?;
            environment.push(("NCCL_HOSTID".to_owned(), id));
        }
        Ok(name)
    }

    fn engine_gpus(
        &self,
        index: usize,
        process: ProcessContext<'_>,
        environment: &mut Vec<(String, String)>,
    ) -> Result<EngineGpus, Failure> {
        let own = &self.launch.containers[index].gpus;
        if process.opened.is_none() {
            return Ok(EngineGpus::new(&self.launch, own));
        }
        match engine_gpus::with_peers(&self.launch, &self.directory, own, environment) {
            Ok(gpus) => Ok(EngineGpus::new(&self.launch, &gpus)),
            Err(error) => Err(Failure::transient(format!("cannot find the gang's GPUs: {error}"))),
        }
    }

    /// Prepares `muster rsh` for containers. It is needed only by job kinds with files (for
    /// `mpirun`), by commands that mention `MUSTER_BINARY`, and by programs that upload
    /// checkpoints. Other containers get only the program, for SSH.
    pub(super) fn remote_shell(&self) -> Result<RemoteShell, Failure> {
        let role = &self.launch.spec.role;
        let is_named = role
            .pod
            .main_container()
            .command
            .iter()
            .any(|word| word.contains(crate::BINARY_VARIABLE));
        let uploads = role
            .pod
            .main_container()
            .env
            .iter()
            .any(|variable| variable.name == "MUSTER_CHECKPOINT_UPLOAD");
        if role.files.is_empty() && !is_named && !uploads {
            return Ok(self.ssh_server());
        }
        let prepared = RemoteShell::prepare(&self.launch.node.agent, &self.directory);
        prepared.or_transient("cannot prepare the remote shell for containers")
    }

    /// Returns the mounts of the Python module, and of credentials that are lent to the job.
    pub(super) fn agent_folders(&self) -> Vec<Bind> {
        let lent = self.launch.lent_credentials().map(path_to_string);
        let lent = lent.map(|path| Bind { source: path.clone(), target: path, read_only: true });
        [training::bind(&self.directory)].into_iter().chain(lent).collect()
    }

    /// Prepares the program for containers that can run without it. An engine gets it only on
    /// request, because one that does not see all of the node's files would refuse the container.
    fn ssh_server(&self) -> RemoteShell {
        let variables = &self.launch.spec.role.pod.main_container().env;
        let is_requested = variables.iter().any(|variable| variable.name == "MUSTER_SSH");
        let uses_engine = self.launch.containers.iter().any(|plan| plan.engine.is_some());
        if uses_engine && !is_requested {
            return RemoteShell::default();
        }
        let prepared = RemoteShell::program_only(&self.launch.node.agent, &self.directory);
        prepared.unwrap_or_else(|error| {
            let text = format!("SSH is unavailable: the muster program cannot be mounted: {error}");
            RemoteShell { notice: Some(text), ..RemoteShell::default() }
        })
    }

    /// Starts an exec session in an engine container.
    pub(super) fn run_in_container(
        &mut self,
        index: usize,
        engine: EnginePlan,
        open: &wire::ExecOpen,
        input: Input<'_>,
    ) -> Result<Started, StartError> {
        let task = ExecTask {
            engine: engine.socket,
            container: self.name_in_engine(index, 0),
            command: open.command.clone(),
            stdin: open.stdin,
            tty: open.tty,
        };
        self.container_execs += 1;
        let file = format!("{}{}", monitor::EXEC_TASK_PREFIX, self.container_execs);
        self.start_monitor(&file, &task, input).map_err(StartError::Monitor)
    }

    /// Starts a monitor by re-executing this binary with the task file in place of the replica's
    /// directory.
    fn start_monitor<T: Serialize>(
        &self,
        file: &str,
        task: &T,
        input: Input<'_>,
    ) -> io::Result<Started> {
        let folder = self.directory.join(CONTAINERS_DIR);
        fs::create_dir_all(&folder)?;
        let _ = fs::remove_file(folder.join(monitor::exit_file(file)));
        record::write(&folder, file, task)?;
        let mut argv: Vec<String> = std::env::args().collect();
        argv.pop();
        argv.push(path_to_string(&folder.join(file)));
        let started = spawn::spawn(&SpawnOptions {
            program: Path::new("/proc/self/exe"),
            argv: &argv,
            environment: &[],
            directory: "/",
            user: None,
            namespace: None,
            pid_namespace: None,
            ruleset: None,
            // The container's limits do not apply to its monitor.
            join: &Join::default(),
            input,
        });
        started.map_err(|(_, error)| error)
    }

    /// Replaces the exit status of a monitor by that of its container. A container whose monitor
    /// was killed may still run: it is removed.
    pub(super) fn container_outcome(&mut self, mut ended: ExitedChild) -> ExitedChild {
        let Some(monitor) = self.monitors.remove(&ended.pid.as_raw_pid()) else { return ended };
        let file = monitor.file;
        let folder = self.directory.join(CONTAINERS_DIR);
        match record::read::<ExitStatus>(&folder, &monitor::exit_file(&file)) {
            Ok(Some(ExitStatus::StartFailed { reason: why, permanent, cause })) => {
                let name = &self.container(ended.container).spec.name;
                let why = format!("container {name} cannot be started: {why}");
                ended.status = ExitStatus::StartFailed { reason: why, permanent, cause };
            }
            Ok(Some(status)) => ended.status = status,
            Ok(None) | Err(_) => {
                // A monitor that has only just started dies of the request to kill its container.
                if ended.status == exit_by(KILL_REQUEST) {
                    ended.status = exit_by(Signal::KILL);
                }
                self.remove_container(file, ended.container);
            }
        }
        if ended.role == ChildKind::Removal && !ended.status.is_success() {
            log_error(format_args!("a container could not be removed: {}", ended.status));
        }
        ended
    }

    fn remove_container(&mut self, file: String, index: usize) {
        let folder = self.directory.join(CONTAINERS_DIR);
        let task = record::read::<ContainerTask>(&folder, &file).and_then(|task| {
            task.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "its task is gone"))
        });
        let started = task.and_then(|task| {
            let task = ContainerTask { only_remove: true, ..task };
            self.start_monitor(&file, &task, Input::Nothing)
        });
        match started {
            Ok(started) => {
                let monitor = Monitor { file, is_removal: true };
                self.monitors.insert(started.pid.as_raw_pid(), monitor);
                self.children.add(started.pid, ChildKind::Removal, index);
            }
            Err(error) => log_error(format_args!("container {file} could not be removed: {error}")),
        }
    }
}

fn path_to_string(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}
