//! Prepares the replica and starts its processes.

use std::fs::File;
use std::io;
use std::path::Path;

use muster_agent_core::launch;
use muster_model::{GenerationContext, JobOrigin, Variable};

use super::{Phase, Supervisor};
use crate::children::Role;
use crate::collector::Collector;
use crate::driver;
use crate::events::Event;
use crate::failure::Failure;
use crate::files;
use crate::hosts;
use crate::image;
use crate::log_error;
use crate::log_line::Tags;
use crate::monitor::Bind;
use crate::mounts::{Common, Namespaces, Scratch};
use crate::ports::FreePort;
use crate::program::{self, Container, ProcessContext, Program};
use crate::protocol::Stage;
use crate::record::{REPORTS, WORK};
use crate::signals::named;
use crate::spawn::{self, Input, Start, Started, Step};
use crate::store::{self, Store};
use crate::training;

const LIBRARY_PATH: &str = "LD_LIBRARY_PATH";

impl Supervisor {
    pub(super) fn prepare(&mut self) {
        // Before the first report to the agent, which holds the environments until then.
        for users in &self.launch.environments {
            match users.note(std::process::id()) {
                Ok(user) => self.environments.push(user),
                Err(error) => return self.fail(Failure::passing(error.to_string())),
            }
        }
        for plan in self.launch.containers.iter().filter_map(|plan| plan.image.as_ref()) {
            match hold(&plan.lock) {
                Ok(lock) => self.images.push(lock),
                Err(error) => {
                    let lock = plan.lock.display();
                    return self.fail(Failure::passing(format!("{lock}: {error}")));
                }
            }
        }
        let signals = self.launch.containers.iter().enumerate().filter_map(|(index, plan)| {
            Some((index, named(plan.image.as_ref()?.stop_signal.as_deref()?)?))
        });
        self.children.stop_signals = signals.collect();
        if let Err(error) = self.training.listen(&self.directory) {
            return self.fail(Failure::passing(format!(
                "cannot make the socket for checkpoints: {error}"
            )));
        }
        self.begin_measuring();
        match self.make_namespaces() {
            Ok(namespaces) => {
                if let Some(processes) = &namespaces.processes {
                    self.children.leave_orphans_to(processes.first);
                }
                self.namespaces = namespaces;
            }
            Err(failure) => return self.fail(failure),
        }
        for notice in std::mem::take(&mut self.namespaces.notices) {
            self.control.notice(notice);
        }
        if self.launch.spec.role.main_env.iter().any(|one| one.value.mentions(Variable::ReportUrl))
        {
            let folder = self.directory.join(REPORTS);
            let events = self.events.sender();
            let report = Box::new(move |status| events.send(Event::Progress(status)));
            match self.network.serve_progress(&self.launch.spec.job, &folder, report) {
                Ok(reports) => self.launch.reports = Some(reports),
                Err(why) => {
                    self.control.notice(format!("the program cannot report its progress: {why}"))
                }
            }
        }
        if let Err(error) = self.serve_lighthouse() {
            return self.fail(Failure::passing(format!("cannot serve the lighthouse: {error}")));
        }
        self.next_init();
    }

    fn serve_lighthouse(&mut self) -> io::Result<()> {
        if let Ok(Some(spec)) = self.launch.spec.role.pod.options().lighthouse() {
            let address = self.network.serve_lighthouse(&self.launch, spec.settings)?;
            self.launch.node.agent.push(("TORCHFT_LIGHTHOUSE".into(), format!("http://{address}")));
        }
        Ok(())
    }

    fn make_namespaces(&mut self) -> Result<Namespaces, Failure> {
        program::expand_mounts(&mut self.launch)?;
        let tools = self.tools_for_images()?;
        let (launch, directory) = (&self.launch, self.directory.as_path());
        let files = files::prepare(launch, directory)?;
        let folders = files.iter().flat_map(|files| &files.all);
        let folders = folders.map(|(source, target)| Bind {
            source: source.display().to_string(),
            target: target.display().to_string(),
            read_only: true,
        });
        let common = Common {
            scratch: Some(Scratch::of(launch, directory)),
            hosts: hosts::prepare(launch, directory, self.pushes_to)?,
            for_images: tools.into_iter().chain(folders).collect(),
            files,
        };
        let mut made = Namespaces::make(launch, directory, &common)?;
        let no_hosts = made
            .no_hosts
            .take()
            .and_then(|why| hosts::missing_notice(launch, self.pushes_to, &why));
        let no_files = made.no_files.take().zip(common.files.as_ref());
        let no_files = no_files.and_then(|(why, files)| files::missing_notice(files, launch, &why));
        made.notices.extend(no_hosts.into_iter().chain(no_files).chain(image::not_applied(launch)));
        Ok(made)
    }

    /// What containers that have an image as their root see of the machine besides: the remote shell, the driver of GPUs and
    /// the Python module. Their variables are set accordingly.
    fn tools_for_images(&mut self) -> Result<Vec<Bind>, Failure> {
        if self.launch.containers.iter().all(|plan| plan.image.is_none()) {
            return Ok(Vec::new());
        }
        let shell = self.remote_shell()?;
        let driver = if self.launch.node.has_gpus { driver::binds() } else { Vec::new() };
        for plan in &mut self.launch.containers {
            let Some(image) = &mut plan.image else { continue };
            for (name, value) in &shell.variables {
                image.variables.push(((*name).into(), value.clone()));
            }
            if !driver.is_empty() {
                let path = launch::value_of(&plan.toolbox.variables, LIBRARY_PATH);
                let path = path.map_or_else(String::new, |path| format!(":{path}"));
                image.variables.push((LIBRARY_PATH.into(), format!("{}{path}", driver::FOLDER)));
            }
        }
        Ok([shell.binds, driver, vec![training::bind(&self.directory)]].concat())
    }

    /// Starts the next init container; when none is left, gets the replica ready.
    pub(super) fn next_init(&mut self) {
        let Phase::Preparing { started } = self.phase else {
            return;
        };
        let all = &self.launch.spec.role.pod.init_containers;
        let Some(next) = all.get(started) else {
            return self.ready();
        };
        let step = format!("init container {} ({} of {})", next.name, started + 1, all.len());
        self.control.stage(Stage::Preparing { step });
        self.phase = Phase::Preparing { started: started + 1 };
        let process = ProcessContext { opened: None, local_rank: 0 };
        if let Err(failure) = self.launch_one(started, Role::Init, process) {
            self.fail(failure);
        }
    }

    fn ready(&mut self) {
        let checked = self.check().and_then(|()| self.reserve());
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

    /// Checks that every container can be started, as far as that is known before the generation is open.
    fn check(&mut self) -> Result<(), Failure> {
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
        }
        Ok(())
    }

    /// Reserves the port of the next generation's store, if this replica holds that.
    pub(super) fn reserve_store(&mut self) -> Result<Option<u16>, Failure> {
        if self.launch.spec.holds_store {
            let new =
                Store::reserve(&self.launch.node.address).map_err(store::plain).map_err(no_port)?;
            if let Some(old) = self.store.replace(new) {
                old.close();
            }
        }
        Ok(self.store.as_ref().map(Store::port))
    }

    fn reserve(&mut self) -> Result<(Option<u16>, Option<u16>), Failure> {
        let store_port = self.reserve_store()?;
        if self.launch.spec.id.rank.0 == 0 || self.launch.spec.reserves_port {
            self.free_port = Some(FreePort::reserve().map_err(no_port)?);
        }
        Ok((store_port, self.free_port.as_ref().map(|port| port.number)))
    }

    pub(super) fn start(&mut self, context: &GenerationContext) {
        if context.generation != self.launch.spec.fence.generation {
            log_error(format_args!(
                "an order to start generation {} is not for this replica",
                context.generation
            ));
            return;
        }
        match self.start_all(context) {
            Ok(()) => {
                self.opened = Some(context.clone());
                self.phase = Phase::Running;
                self.control.stage(Stage::Running);
                self.begin_probing();
                self.plan_early_signal();
            }
            Err(failure) => self.fail(failure),
        }
    }

    pub(super) fn start_store(&mut self) -> Result<(), Failure> {
        let spec = &self.launch.spec;
        let processes = spec.gang_size.saturating_mul(spec.role.processes.max(1));
        if let Some(store) = &mut self.store {
            store.start(processes).map_err(|error| {
                Failure::passing(format!("cannot start the rendezvous store: {error}"))
            })?;
        }
        Ok(())
    }

    fn start_all(&mut self, context: &GenerationContext) -> Result<(), Failure> {
        self.start_store()?;
        let first = self.launch.spec.role.pod.init_containers.len();
        let main = self.container(first + self.launch.spec.role.pod.main);
        let in_place = self.namespaces.show_files();
        files::write(&self.launch, main, context, &self.directory.join(WORK), in_place)?;
        hosts::write_names(&self.launch, &self.directory, context, self.pushes_to)?;
        self.close_other_gpus()?;
        // From now on the program may bind the port.
        self.free_port = None;
        let pod = &self.launch.spec.role.pod;
        let (first, main, count) = (pod.init_containers.len(), pod.main, pod.containers.len());
        for index in 0..count {
            let (role, processes) = match index == main {
                true => (Role::Main, self.launch.spec.role.processes.max(1)),
                false => (Role::Side, 1),
            };
            for local_rank in 0..processes {
                let process = ProcessContext { opened: Some(context), local_rank };
                self.launch_one(first + index, role, process)?;
            }
        }
        Ok(())
    }

    fn close_other_gpus(&mut self) -> Result<(), Failure> {
        if self.launch.cards.is_empty() {
            return Ok(());
        }
        let closed = self.namespaces.close_other_gpus(&mut self.launch, &self.directory);
        if !closed
            .map_err(|error| Failure::passing(format!("cannot close other jobs' GPUs: {error}")))?
        {
            self.control.notice("only CUDA_VISIBLE_DEVICES keeps it from other jobs' GPUs: the agent may not make mount namespaces".into());
        }
        Ok(())
    }

    pub(super) fn container(&self, index: usize) -> Container<'_> {
        let pod = &self.launch.spec.role.pod;
        let mut all = pod.init_containers.iter().chain(&pod.containers);
        Container {
            index,
            spec: all.nth(index).expect("only indices of the pod are used"),
            plan: &self.launch.containers[index],
        }
    }

    fn resolve(&self, index: usize, process: ProcessContext<'_>) -> Result<Program, Failure> {
        let own = self.directory.join(WORK);
        program::resolve(&self.launch, self.container(index), &self.namespaces, &own, process)
    }

    fn launch_one(
        &mut self,
        index: usize,
        role: Role,
        process: ProcessContext<'_>,
    ) -> Result<(), Failure> {
        let started = match self.launch.containers[index].engine.clone() {
            Some(engine) => self.start_container(index, engine, process)?,
            None => self.start_program(index, process)?,
        };
        let name = self.container(index).spec.name.clone();
        self.children.add(started.pid, role, index);
        let several = role == Role::Main && self.launch.spec.role.processes > 1;
        let tags = Tags::new(
            (role != Role::Main).then_some(name.as_str()),
            several.then_some(process.local_rank),
        );
        let measured =
            role == Role::Main && self.metrics.as_ref().is_some_and(Collector::reads_output);
        self.output
            .add(started.stdout, started.stderr, &tags, measured)
            .map_err(|error| Failure::passing(format!("cannot read its output: {error}")))
    }

    /// Starts a program in a container.
    pub(super) fn spawn(
        &self,
        index: usize,
        program: &Program,
        input: Input<'_>,
    ) -> Result<Started, (Step, io::Error)> {
        spawn::spawn(&Start {
            program: &program.file,
            argv: &program.argv,
            environment: &program.environment,
            directory: &program.directory,
            user: program.user.as_ref(),
            namespace: self.namespaces.of(index),
            processes: self.namespaces.processes_of(self.container(index).plan),
            join: &self.launch.groups.join(index),
            input,
        })
    }

    fn start_program(&self, index: usize, process: ProcessContext<'_>) -> Result<Started, Failure> {
        let program = self.resolve(index, process)?;
        if let Some(user) = &program.user {
            self.hand_over_folders(user);
        }
        let started = self.spawn(index, &program, Input::Nothing);
        started.map_err(|(step, error)| {
            let origin = self.launch.spec.role.pod.options().origin();
            not_started(origin, &self.container(index).spec.name, &program, step, &error)
        })
    }
}

fn no_port(error: io::Error) -> Failure {
    Failure::passing(format!("cannot reserve a port: {error}"))
}

/// Keeps an image as long as this process lives.
fn hold(lock: &Path) -> io::Result<File> {
    let lock = File::open(lock)?;
    rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockShared)?;
    Ok(lock)
}

pub(super) fn not_started(
    origin: JobOrigin,
    name: &str,
    program: &Program,
    step: Step,
    error: &io::Error,
) -> Failure {
    let file = program.file.display();
    match step {
        Step::Fork => Failure::passing(format!(
            "cannot start a process for container {name}: {error}; the node is short of processes or memory"
        )),
        Step::Join => {
            Failure::passing(format!("container {name} cannot join its control group: {error}"))
        }
        Step::Namespace => {
            Failure::passing(format!("container {name} cannot enter its mount namespace: {error}"))
        }
        Step::Directory => Failure::permanent(format!(
            "container {name} cannot start in {}: {error}",
            program.directory
        )),
        Step::User => {
            Failure::permanent(format!("container {name} cannot run as its image's user: {error}"))
        }
        Step::Execute => {
            let in_container = origin.container_phrase("in", name);
            Failure::permanent(format!("cannot run {file}{in_container}: {error}"))
        }
    }
}
