//! Prepares the replica and starts its processes.

use std::io;
use std::os::fd::AsFd;
use std::time::Instant;

use muster_agent_core::launch;
use muster_model::{Generation, GenerationContext, GpuVendor, JobOrigin, Variable};

use super::{Phase, Supervisor};
use crate::children::ChildKind;
use crate::collector::Collector;
use crate::deletions::Deletions;
use crate::driver::{Driver, LIBRARY_PATH};
use crate::events::Event;
use crate::failure::{Failure, OrFailure};
use crate::files;
use crate::hosts;
use crate::image;
use crate::keeper;
use crate::leases::CacheLeases;
use crate::log_error;
use crate::log_line::Tags;
use crate::machine::cgroup::InheritedKills;
use crate::monitor::Bind;
use crate::mounts::{self, CommonMounts, Namespaces, Project, Protection, Scratch};
use crate::nccl_config;
use crate::output::Readers;
use crate::ports::FreePort;
use crate::program::{self, Container, ProcessContext, Program};
use crate::protocol::Stage;
use crate::record::{GpuIsolation, REPORTS_DIR, WORK_DIR};
use crate::signals::parse_signal;
use crate::spawn::{self, Input, SpawnOptions, SpawnStage, Started};
use crate::standby::{PortUse, preferred_port};
use crate::start_directory::SubstituteDirectory;
use crate::store::{self, Store};
use crate::store_access;

impl Supervisor {
    pub(super) fn prepare(&mut self) {
        // Register before the first report to the agent, which holds the environments until then.
        if self.keeper.is_none() {
            match CacheLeases::take(&self.launch) {
                Ok(leases) => self._cache_leases = leases,
                Err(failure) => return self.fail(failure),
            }
        }

        let signals = self.launch.containers.iter().enumerate().filter_map(|(index, plan)| {
            Some((index, parse_signal(plan.image.as_ref()?.stop_signal.as_deref()?)?))
        });
        self.children.stop_signals = signals.collect();

        let command = &self.launch.spec.role.pod.main_container().command;
        if let Err(error) = self.training.listen(&self.directory, command) {
            return self.fail(Failure::transient(format!(
                "cannot create the socket for checkpoints: {error}"
            )));
        }

        self.observe_files();
        if crate::training::is_observed(&self.launch.spec.role.pod)
            && let Err(error) =
                crate::training::install_observer(&self.directory, &self.launch.spec)
        {
            self.control.notice(format!("the training is not observed: {error}"));
        }

        let metrics_listener = self.start_metrics();
        self.output.last_output = self.launch.spec.role.pod.is_service().then(Default::default);
        let namespaces = self.make_namespaces();
        if self.keeper.is_some()
            && !keeper::has_user_namespace(&self.launch)
            && let Err(error) = muster_privileges::drop_capabilities()
        {
            return self.fail(Failure::transient(format!("cannot drop privileges: {error}")));
        }

        match namespaces {
            Ok(namespaces) => {
                if let Some(processes) = &namespaces.pid_namespace {
                    self.children.leave_orphans_to(processes.init_pid);
                }
                self.namespaces = namespaces;
            }
            Err(failure) => return self.fail(failure),
        }

        for notice in std::mem::take(&mut self.namespaces.notices) {
            self.control.notice(notice);
        }
        if let Err(failure) = self.prepare_mpi_launcher() {
            return self.fail(failure);
        }
        if let Some(listener) = metrics_listener {
            self.serve_metrics(listener);
        }

        if self
            .launch
            .spec
            .role
            .main_env
            .iter()
            .any(|variable| variable.value.mentions(Variable::ReportUrl))
        {
            let folder = self.directory.join(REPORTS_DIR);
            let events = self.events.sender();
            let report = Box::new(move |status| events.send(Event::Progress(status)));
            match self.network.serve_progress(&self.launch.spec.job, &folder, report) {
                Ok(reports) => self.launch.reports = Some(reports),
                Err(reason) => {
                    self.control.notice(format!("the program cannot report its progress: {reason}"))
                }
            }
        }

        if let Err(error) = self.serve_lighthouse() {
            return self.fail(Failure::transient(format!("cannot serve the lighthouse: {error}")));
        }
        if !self.launch.is_standby {
            self.next_init();
        }
    }

    fn serve_lighthouse(&mut self) -> io::Result<()> {
        if let Ok(Some(spec)) = self.launch.spec.role.pod.options().lighthouse() {
            let address = self.network.serve_lighthouse(&self.launch, spec.settings)?;
            let name = store_access::LIGHTHOUSE_VARIABLE.into();
            self.launch.node.agent.push((name, format!("http://{address}")));
        }
        Ok(())
    }

    fn make_namespaces(&mut self) -> Result<Namespaces, Failure> {
        self.prepare_amd_cards();
        if self.keeper.is_some() || self.launch.gpu_isolation == GpuIsolation::DeviceCgroup {
            // Init containers can open only the replica's own cards.
            let gpus = self.launch.gpus();
            mounts::number_cards(&mut self.launch, &gpus);
        }

        program::expand_mounts(&mut self.launch)?;
        let has_images = self.launch.containers.iter().any(|plan| plan.image.is_some());
        let library_path = launch::value_of(&self.launch.node.host, LIBRARY_PATH);
        let node = &self.launch.node;
        let needs_driver = has_images && node.has_gpus && node.gpu_vendor == GpuVendor::Nvidia;
        let driver = needs_driver.then(|| Driver::find(library_path)).flatten();
        let mut tools = if has_images { self.tools_for_images()? } else { Vec::new() };
        tools.extend(self.prepare_endpoint()?);
        tools.extend(driver.iter().flat_map(Driver::binds));

        let directory = self.directory.as_path();
        let scratch = Scratch::of(&self.launch, directory);
        let protection = Protection::of(&mut self.launch, directory, &scratch);
        let launch = &self.launch;
        let files = files::prepare(launch, directory)?;
        let folders = files.iter().flat_map(|files| &files.mounts);
        let folders = folders.map(|(source, target)| Bind::read_only(source, target));

        let common = CommonMounts {
            scratch: Some(scratch),
            protection,
            project: Project::of(launch, directory),
            hosts: hosts::prepare(launch, directory, self.metrics_address)?,
            for_images: tools.into_iter().chain(folders).collect(),
            files,
        };

        let mut namespaces = Namespaces::create(launch, directory, &common)?;
        let hosts_error = namespaces
            .hosts_error
            .take()
            .and_then(|reason| hosts::missing_notice(launch, self.metrics_address, &reason));
        let files_error = namespaces.files_error.take().zip(common.files.as_ref());
        let files_error =
            files_error.and_then(|(reason, files)| files::missing_notice(files, launch, &reason));

        let project_notice =
            common.project.as_ref().and_then(|project| project.notice(namespaces.project_view));
        namespaces.project = common.project;
        let scratch = common.scratch.as_ref();
        namespaces.notices.extend(
            hosts_error
                .into_iter()
                .chain(scratch.and_then(|scratch| scratch.sharing_notice(launch, directory)))
                .chain(scratch.and_then(|scratch| scratch.restart_notice(launch, directory)))
                .chain(scratch.and_then(|scratch| scratch.hiding_notice(directory)))
                .chain(project_notice)
                .chain(files_error)
                .chain(image::security_context_notice(launch)),
        );

        if namespaces.ruleset.is_some()
            && !common.protection.iter().all(Protection::allows_machine_tmp)
        {
            let own = directory.join("tmp");
            std::fs::create_dir_all(&own).or_transient("cannot create a temporary directory")?;
            self.launch.node.agent.push(("TMPDIR".into(), own.display().to_string()));
        }
        mounts::relocate(&mut self.launch.spec.role.pod, &namespaces.relocations);

        if let Some(driver) = &driver {
            self.install_driver(driver, &namespaces)
                .or_transient("cannot enter the mount namespace")?;
        }

        Ok(namespaces)
    }

    /// Makes the GPU driver loadable in the containers that have an image as their root.
    fn install_driver(&mut self, driver: &Driver, namespaces: &Namespaces) -> io::Result<()> {
        for (index, plan) in self.launch.containers.iter_mut().enumerate() {
            if let (Some(image), Some(_)) = (&mut plan.image, namespaces.of(index)) {
                let directories = namespaces.within(index, || driver.install())?;
                image.variables.push((LIBRARY_PATH.into(), directories));
            }
        }
        Ok(())
    }

    /// Returns the additional host mounts for containers that have an image as their root: the
    /// remote shell, the Python module, NCCL's files and the kernels. Also sets their variables.
    fn tools_for_images(&mut self) -> Result<Vec<Bind>, Failure> {
        let shell = self.remote_shell()?;
        if let Some(notice) = shell.notice {
            self.control.notice(notice);
        }
        for plan in &mut self.launch.containers {
            let Some(image) = &mut plan.image else { continue };
            for (name, value) in &shell.variables {
                image.variables.push(((*name).into(), value.clone()));
            }
        }
        let nccl = nccl_config::binds(&self.launch.node.portable);
        let kernels = crate::kernels::cache_of(&self.directory).map(|cache| {
            let path = cache.display().to_string();
            Bind { source: path.clone(), target: path, read_only: false }
        });
        Ok([shell.binds, self.agent_folders(), nccl, kernels.into_iter().collect()].concat())
    }

    /// Starts the next init container, or marks the replica ready if none is left.
    pub(super) fn next_init(&mut self) {
        let Phase::Preparing { started } = self.phase else {
            return;
        };
        let init_containers = &self.launch.spec.role.pod.init_containers;
        let Some(next) = init_containers.get(started) else {
            if !self.start_gpu_probe() {
                self.become_ready();
            }
            return;
        };
        let step =
            format!("init container {} ({} of {})", next.name, started + 1, init_containers.len());
        self.control.stage(Stage::Preparing { step });
        self.phase = Phase::Preparing { started: started + 1 };
        let process = ProcessContext { opened: None, local_rank: 0 };
        if let Err(failure) = self.start_process(started, ChildKind::Init, process) {
            self.fail(failure);
        }
    }

    pub(super) fn become_ready(&mut self) {
        let checked = self.check_programs().and_then(|()| self.reserve_ports());
        let (store_port, free_port) = match checked {
            Ok(ports) => ports,
            Err(failure) => return self.fail(failure),
        };
        self.phase = Phase::Ready;
        self.control.stage(Stage::Ready { store_port, free_port });
        if let Some(context) = self.early_start.take() {
            self.start(&context);
        }
    }

    /// Checks that every container can be started, as far as that is known before the generation is
    /// open.
    fn check_programs(&mut self) -> Result<(), Failure> {
        let first = self.launch.spec.role.pod.init_containers.len();
        let count = self.launch.spec.role.pod.containers.len();
        let process = ProcessContext { opened: None, local_rank: 0 };
        for index in first..first + count {
            if self.launch.containers[index].engine.is_some() {
                continue;
            }
            let program = self.resolve(index, process)?;
            if let Some(notice) = program.notice {
                self.control.notice(notice);
            }
            if let Some(warning) = program.directory_warning {
                let directory = SubstituteDirectory::new(program.directory.into(), warning);
                self.substitute_directory.get_or_insert(directory);
            }
        }
        Ok(())
    }

    /// Reserves the port of the next generation's store, if this replica hosts it.
    pub(super) fn reserve_store(&mut self) -> Result<Option<u16>, Failure> {
        if self.launch.spec.holds_store {
            let new =
                Store::reserve(&self.launch.node.address, self.preferred_port(PortUse::Store))
                    .map_err(store::to_io_error)
                    .map_err(port_failure)?;
            if let Some(old) = self.store.replace(new) {
                old.close();
            }
        }
        Ok(self.store.as_ref().map(Store::port))
    }

    fn reserve_ports(&mut self) -> Result<(Option<u16>, Option<u16>), Failure> {
        let store_port = self.reserve_store()?;
        if self.launch.spec.id.rank.0 == 0 || self.launch.spec.reserves_port {
            let preferred = self.preferred_port(PortUse::Program(self.launch.spec.id.rank));
            let reserved = preferred.and_then(|port| FreePort::bind(port).ok());
            self.free_port =
                Some(reserved.map_or_else(FreePort::reserve, Ok).map_err(port_failure)?);
        }
        Ok((store_port, self.free_port.as_ref().map(|port| port.number)))
    }

    /// Returns the port that standbys expect in the generation that this replica joins next.
    fn preferred_port(&self, port_use: PortUse) -> Option<u16> {
        let spec = &self.launch.spec;
        let generation = match &self.opened {
            Some(survived) => Generation(survived.generation.0 + 1),
            None => spec.fence.generation,
        };
        (generation.0 > 1).then(|| preferred_port(&spec.job_uid, generation, port_use))
    }

    pub(super) fn start(&mut self, context: &GenerationContext) {
        if context.generation != self.launch.spec.fence.generation {
            log_error(format_args!(
                "an order to start generation {} is not for this replica",
                context.generation
            ));
            return;
        }
        self.deletions = Deletions::watch(&self.launch.spec);
        match self.start_all(context) {
            Ok(()) => {
                self.opened = Some(context.clone());
                self.phase = Phase::Running;
                self.control.stage(Stage::Running);
                self.report_software();
                self.begin_probing();
                self.schedule_early_signal();
                self.schedule_forecast(context);
            }
            Err(failure) => self.fail(failure),
        }
    }

    /// Serves the generation's store, or confirms this replica's connections to it.
    pub(super) fn start_store(&mut self, context: &GenerationContext) -> Result<(), Failure> {
        let failure =
            |error| Failure::transient(format!("cannot start the rendezvous store: {error}"));
        let launch = &self.launch;
        let Some(store) = &mut self.store else {
            self.store_verifier =
                store_access::start_verifier(launch, context, self.network).map_err(failure)?;
            return Ok(());
        };

        let processes = launch.spec.gang_size.saturating_mul(launch.spec.role.processes.max(1));
        let notice = |text| self.control.notice(text);
        let access = store_access::rules(launch, context, self.network, notice);

        // A launcher gets a free port instead, and hosts the rendezvous itself.
        let meets_at_store = launch.spec.role.env.iter().any(|variable| {
            variable.name == "MASTER_PORT" && variable.value.mentions(Variable::StorePort)
        });
        if processes > 1 && meets_at_store {
            store.await_ranks(Instant::now());
        }
        store.start(processes, access).map_err(failure)
    }

    /// Writes the files that the job kind provides.
    pub(super) fn write_job_files(&self, context: &GenerationContext) -> Result<(), Failure> {
        let main = self.container(self.main_index());
        let are_mounted = self.namespaces.has_job_files();
        files::write(&self.launch, main, context, &self.directory.join(WORK_DIR), are_mounted)
    }

    /// Writes the files that name the replicas of a generation.
    pub(super) fn write_generation_files(
        &self,
        context: &GenerationContext,
    ) -> Result<(), Failure> {
        self.write_job_files(context)?;
        hosts::write_names(&self.launch, &self.directory, context, self.metrics_address)
    }

    /// A container cannot write the journal, because it has Muster's folder read-only.
    fn observe_files(&mut self) {
        let spec = &self.launch.spec;
        let plan = &self.launch.containers[self.main_index()];
        if let Some(submitted) = &spec.submit_dir
            && spec.observes_run()
            && plan.image.is_none()
            && plan.engine.is_none()
            && let Err(error) = crate::training::install_file_observer(&self.directory, submitted)
        {
            self.control.notice(format!("the opened files are not observed: {error}"));
        }
    }

    fn start_all(&mut self, context: &GenerationContext) -> Result<(), Failure> {
        // A standby has waited while the previous generation ran.
        self.inherited_kills = self.inherited_kills.take().and_then(InheritedKills::restart);
        self.start_store(context)?;
        self.write_generation_files(context)?;
        self.resolve_patterns()?;
        self.close_other_gpus()?;
        if let Some(interpreters) = &mut self.interpreters {
            interpreters.open();
        } else if self.launch.standby_after.is_some()
            && let Err(error) = crate::training::install_import_observer(&self.directory)
        {
            log_error(format_args!("cannot observe the program's imports: {error}"));
        }

        // From now on the program may bind the port.
        self.free_port = None;
        self.make_ports_private()?;
        self.start_curves();
        let pod = &self.launch.spec.role.pod;
        let first = pod.init_containers.len();
        let main = pod.main;

        let count = pod.containers.len();
        for index in 0..count {
            let collector = self.launch.spec.role.pod.options().metrics_collector();
            let is_collector = collector == Some(self.container(first + index).spec.name.as_str());
            let (role, processes) = if index == main {
                (ChildKind::Main, self.launch.spec.role.processes.max(1))
            } else if is_collector {
                // The other replicas of the role have nobody to report to.
                (ChildKind::Collector, u32::from(self.metrics.is_some()))
            } else {
                (ChildKind::Sidecar, 1)
            };
            for local_rank in 0..processes {
                let process = ProcessContext { opened: Some(context), local_rank };
                self.start_process(first + index, role, process)?;
            }
        }

        Ok(())
    }

    /// Blocks the replica's access to the GPUs of other jobs, or reports a notice if that is not
    /// possible.
    fn close_other_gpus(&mut self) -> Result<(), Failure> {
        if self.launch.cards.is_empty() {
            return Ok(());
        }
        if let Some(keeper) = &self.keeper {
            let gpus = keeper.open_gang_gpus().or_transient("cannot open the GPUs of the gang")?;
            mounts::number_cards(&mut self.launch, &gpus);
            return Ok(());
        }
        let closed = self.namespaces.close_other_gpus(&mut self.launch, &self.directory);
        if !closed.or_transient("cannot close other jobs' GPUs")? {
            self.control.notice(
                "only CUDA_VISIBLE_DEVICES hides other jobs' GPUs from this \
                replica: the agent may not create mount namespaces"
                    .into(),
            );
        }
        Ok(())
    }

    pub(super) fn container(&self, index: usize) -> Container<'_> {
        let pod = &self.launch.spec.role.pod;
        let mut containers = pod.init_containers.iter().chain(&pod.containers);
        Container {
            index,
            spec: containers.nth(index).expect("only indices of the pod are used"),
            plan: &self.launch.containers[index],
        }
    }

    pub(super) fn resolve(
        &self,
        index: usize,
        process: ProcessContext<'_>,
    ) -> Result<Program, Failure> {
        let work_dir = self.directory.join(WORK_DIR);
        program::resolve(&self.launch, self.container(index), &self.namespaces, &work_dir, process)
    }

    fn start_process(
        &mut self,
        index: usize,
        role: ChildKind,
        process: ProcessContext<'_>,
    ) -> Result<(), Failure> {
        let started = match self.launch.containers[index].engine.clone() {
            Some(engine) => self.start_container(index, engine, process)?,
            None => self.start_program(index, process)?,
        };
        let name = self.container(index).spec.name.clone();
        self.children.add(started.pid, role, index);
        let has_several_processes = role == ChildKind::Main && self.launch.spec.role.processes > 1;
        let tags = Tags::new(
            (role != ChildKind::Main).then_some(name.as_str()),
            has_several_processes.then_some(process.local_rank),
        );
        let is_main = role == ChildKind::Main;
        let readers = Readers {
            metrics: is_main && self.metrics.as_ref().is_some_and(Collector::reads_output),
            curves: is_main && process.local_rank == 0,
            local_rank: process.local_rank,
        };
        self.output
            .add(started.stdout, started.stderr, &tags, readers)
            .or_transient("cannot read its output")
    }

    /// Starts a program in a container.
    pub(super) fn spawn(
        &self,
        index: usize,
        program: &Program,
        input: Input<'_>,
    ) -> Result<Started, (SpawnStage, io::Error)> {
        spawn::spawn(&SpawnOptions {
            program: &program.file,
            argv: &program.argv,
            environment: &program.environment,
            directory: &program.directory,
            user: program.user.as_ref(),
            namespace: self.namespaces.of(index),
            pid_namespace: self.namespaces.pid_namespace_of(self.container(index).plan),
            ruleset: self.namespaces.ruleset.as_ref().map(AsFd::as_fd),
            join: &self.launch.groups.join(index),
            input,
        })
    }

    fn start_program(
        &mut self,
        index: usize,
        process: ProcessContext<'_>,
    ) -> Result<Started, Failure> {
        let program = self.resolve(index, process)?;
        if let Some(user) = &program.user {
            self.chown_output_dirs(user);
        }
        if index == self.main_index() && process.local_rank == 0 {
            self.main_program = Some(program.clone());
        }
        let started = self.spawn(index, &program, Input::Nothing);
        started.map_err(|(step, error)| {
            let origin = self.launch.spec.role.pod.options().origin();
            not_started(origin, &self.container(index).spec.name, &program, step, &error)
        })
    }
}

fn port_failure(error: io::Error) -> Failure {
    Failure::transient(format!("cannot reserve a port: {error}"))
}

/// Describes why a container's program could not be started at `step`.
pub(super) fn not_started(
    origin: JobOrigin,
    name: &str,
    program: &Program,
    step: SpawnStage,
    error: &io::Error,
) -> Failure {
    let file = program.file.display();
    match step {
        SpawnStage::Fork => Failure::transient(format!(
            "cannot start a process for container {name}: {error}; the node is short of processes \
             or memory"
        )),
        SpawnStage::Join => {
            Failure::transient(format!("container {name} cannot join its control group: {error}"))
        }
        SpawnStage::Namespace => Failure::transient(format!(
            "container {name} cannot enter its mount namespace: {error}"
        )),
        SpawnStage::Directory => Failure::permanent(format!(
            "container {name} cannot start in {}: {error}",
            program.directory
        )),
        SpawnStage::User => {
            Failure::permanent(format!("container {name} cannot run as its image's user: {error}"))
        }
        SpawnStage::Execute => {
            let in_container = origin.container_phrase("in", name);
            Failure::permanent(format!("cannot run {file}{in_container}: {error}"))
        }
    }
}
