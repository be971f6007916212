//! `muster run` in the allocation of a Slurm job: it continues the run of an earlier attempt, and
//! keeps the script from going on after a run that has not finished.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use muster_client::{Client, JobPhases, api};
use muster_launch::manifest::TrainingSpec;
use muster_model::AllocationEnd;
use muster_runs::earlier::EarlierRun;
use muster_slurm::{Attempt, GpusPerNode, step};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

use super::args::Run;
use super::{attach_to_resumed, earlier_run, resume, submit_program};
use crate::args::Global;
use crate::cluster::recording::Recording;
use crate::connect::{Reconnect, ask_briefly};
use crate::exit::Failure;
use crate::jobs::follow::Ended;
use crate::jobs::{reopen, training};
use crate::output::print_message;
use crate::runs::is_earlier_run;
use crate::slurm::choice::{self, Work};
use crate::slurm::ledger::{Entry, Ledger};
use crate::slurm::session::Session;
use crate::slurm::stop::wait_until_saved;

const ANNOUNCEMENT_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Chooses the daemons for a command, and warns of options that Slurm would defeat.
pub(super) fn select(global: &Global, args: &Run, work: Work<'_>) -> Result<Global, Failure> {
    let global = choice::select(global, work)?;
    let Some(session) = &global.slurm else {
        if args.requeue {
            print_message("warning: --requeue has no effect outside the allocation of a Slurm job");
        }
        return Ok(global);
    };

    let allocation = &session.allocation;
    if allocation.tasks > 1 {
        let text = format!("srun runs this command {} times, each on its own", allocation.tasks);
        let advice = "for one training, remove srun and use --nodes all or --nproc-per-node";
        if args.program.nodes.as_deref() == Some("all") {
            return Err(Failure::usage(format!("--nodes all: {text}; {advice}")));
        }
        print_message(format!("warning: {text}, and all write to the same folder; {advice}"));
    }
    if args.detach {
        print_message(
            "warning: the run ends with the Slurm job; without --detach, the script waits for it",
        );
    }
    Ok(global)
}

/// Says how the login node knows a run.
pub(super) fn announce(session: &Session, job: &api::Ref, number: u32) {
    let name = session.directory.run_name(&job.name, number);
    print_message(format!("this is {name}, on {}", session.allocation.node_list));
}

/// Submits a program. It continues the run that the same command had in an earlier attempt.
pub(super) async fn submit(
    session: &Session,
    client: &Client,
    global: &Global,
    args: &Run,
    training: TrainingSpec,
    recording: &Recording,
) -> Result<Vec<api::Ref>, Failure> {
    warn_of_unused_tasks(session, args, &training);
    warn_of_unused_resources(session, &training)?;
    let (ledger, _lock) = Ledger::lock(session)?;
    let (mut entry, earlier) = ledger.next(session, &identity(global, args, &training));
    let attachments = training.attachments.clone();
    let continued = match earlier {
        Some(earlier) => find_run(client, global, &ledger, earlier, &mut entry).await?,
        None => None,
    };
    let jobs = match earlier.zip(continued) {
        Some((earlier, run)) => {
            let jobs = continue_run(client, global, args, training, &earlier.run, run).await?;
            attach_to_resumed(client, &jobs, &attachments, recording).await?;
            jobs
        }
        None => submit_program(client, global, args, training, recording).await?,
    };

    for job in &jobs {
        let number = reopen::summary(client, job).await?.run_number;
        entry.run = number.map_or(job.name.clone(), |number| format!("{}@{number}", job.name));
        ledger.append(&entry)?;
    }
    Ok(jobs)
}

/// Warns if `srun` would have started more processes on each node. Many scripts ask for tasks only
/// to get cores, so those do not set the default.
fn warn_of_unused_tasks(session: &Session, args: &Run, training: &TrainingSpec) {
    let allocation = &session.allocation;
    let Some(tasks) = allocation.requested_tasks else { return };
    let per_node = tasks / allocation.nodes.max(1);
    let is_default = args.program.nproc_per_node.is_none() && !training.is_launcher;
    if is_default && per_node > training.processes {
        print_message(format!(
            "warning: the Slurm job has {per_node} tasks on each node, but the run starts {}; for \
             one process per task, add --nproc-per-node {per_node}",
            training.processes
        ));
    }
}

/// Warns if the nodes offer less than Slurm has allocated.
fn warn_of_unused_resources(session: &Session, training: &TrainingSpec) -> Result<(), Failure> {
    // The tasks of `srun muster run` divide the job's resources among themselves.
    if session.allocation.key.task.is_some() {
        return Ok(());
    }
    let Some(details) = session.directory.attempt()?.and_then(|attempt| attempt.details) else {
        return Ok(());
    };
    if details.is_heterogeneous {
        print_message(format!(
            "warning: the Slurm job is heterogeneous, and Muster uses only its first component, on \
             {}; to train on all nodes, ask for them in one component",
            session.allocation.node_list
        ));
    }
    if let Some(&allocated) = details.cpus.values().min()
        && let Some(found) = training.node_sizes.iter().map(|node| node.cores).min()
        && found < allocated
    {
        print_message(format!(
            "warning: the Slurm job has {allocated} CPUs on each node, but Muster gets {found}; \
             step.log in {} may say why",
            session.directory.path.display()
        ));
    }
    if let GpusPerNode::Equal(allocated) = details.gpus
        && let Some(found) = training.node_sizes.iter().map(|node| node.gpus).min()
        && found < u64::from(allocated)
    {
        print_message(format!(
            "warning: the Slurm job has {allocated} GPUs on each node, but Muster finds {found}; \
             `muster doctor` in the job shows what the driver reports"
        ));
    }
    Ok(())
}

/// Returns what must be equal for a command to continue a run.
fn identity(global: &Global, args: &Run, training: &TrainingSpec) -> String {
    let flags = &args.program;
    let mut given = flags.given_variables();
    given.sort();
    let place = (&global.namespace, &flags.name, &training.directory);
    serde_json::json!([place, &training.command, given, &flags.array, flags.ray]).to_string()
}

/// Returns the run of an earlier entry if the `current` command continues it, and then notes there
/// which variables have changed.
async fn find_run(
    client: &Client,
    global: &Global,
    ledger: &Ledger,
    earlier: &Entry,
    current: &mut Entry,
) -> Result<Option<EarlierRun>, Failure> {
    let job = earlier_run::program_job(global, earlier.run.clone());
    let Some(run) = earlier_run::fetch(client, job).await? else { return Ok(None) };
    let is_unfinished = run.summary.is_suspended() && !is_earlier_run(&run.job);
    if !run.has_checkpoint() && !is_unfinished {
        return Ok(None);
    }

    let differing = earlier.differing_variables(current);
    let names = differing.join(", ");
    if !is_unfinished && !differing.iter().all(|name| ledger.is_volatile(name)) {
        print_message(format!(
            "this run starts from the beginning, because {} has ended and had other values of \
             {names}; unset a variable that the program does not need",
            earlier.run
        ));
        return Ok(None);
    }
    if !differing.is_empty() {
        print_message(format!(
            "warning: {} continues with other values of {names}; a variable in --env would start \
             another run when it changes",
            run.job.name
        ));
    }
    current.changed = differing.into_iter().map(str::to_owned).collect();
    Ok(Some(run))
}

/// Continues the run that is named `id`, such as `train@1`.
async fn continue_run(
    client: &Client,
    global: &Global,
    args: &Run,
    training: TrainingSpec,
    id: &str,
    run: EarlierRun,
) -> Result<Vec<api::Ref>, Failure> {
    let request = args.workspace_request();
    let cause = resume::Cause::Requeue;
    if run.has_checkpoint() {
        let name = args.program.name.as_deref();
        return resume::program(client, global, training, Some(id), name, request, cause).await;
    }
    // Unlike `--resume`, the command also wants a run that was stopped before its first checkpoint.
    reopen::wait_until_stopped(client, &run.job).await?;
    resume::run_again(client, global, training, run, request, cause).await
}

/// Says what a signal before the time limit does. Slurm may send it only to the daemons.
async fn explain_announcement(session: Arc<Session>) {
    let is_announced = |attempt: Attempt| attempt.is_announced;
    while !session.directory.attempt().is_ok_and(|attempt| attempt.is_some_and(is_announced)) {
        tokio::time::sleep(ANNOUNCEMENT_POLL_INTERVAL).await;
    }
    print_message(
        "the time limit is near: a run with checkpoints or --signal is saved, and any other goes \
         on; Trainer and Lightning need --auto-resume --requeue",
    );
}

/// Handles the end of the allocation for a command that follows its runs.
pub(super) struct Stop {
    session: Arc<Session>,
    /// The latest checkpoint of each job when it was submitted.
    checkpoints: Vec<Option<String>>,
    /// Whether Slurm has sent SIGTERM to this process, as it does under `srun muster run`.
    is_terminated: Arc<AtomicBool>,
    _listener: JoinSet<()>,
}

impl Stop {
    /// From now on, SIGUSR1 and SIGUSR2 announce the time limit. Returns `None` outside of Slurm.
    pub(super) fn listen(global: &Global, args: &Run) -> Result<Option<Self>, Failure> {
        let Some(session) = global.slurm.clone() else { return Ok(None) };
        let mut first = signal(SignalKind::user_defined1())?;
        let mut second = signal(SignalKind::user_defined2())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let is_terminated = Arc::new(AtomicBool::new(false));

        let mut listener = JoinSet::new();
        let own_session = Arc::clone(&session);
        let flag = Arc::clone(&is_terminated);
        if !args.program.auto_resume {
            listener.spawn(explain_announcement(Arc::clone(&session)));
        }
        listener.spawn(async move {
            loop {
                tokio::select! {
                    _ = first.recv() => {}
                    _ = second.recv() => {}
                    _ = terminate.recv() => {
                        flag.store(step::is_task(), Ordering::Relaxed);
                        continue;
                    }
                }
                if let Err(failure) = own_session.announce_time_limit() {
                    print_message(format!("warning: the signal has no effect: {failure}"));
                }
            }
        });
        Ok(Some(Self { session, checkpoints: Vec::new(), is_terminated, _listener: listener }))
    }

    /// Remembers from which checkpoints the jobs start.
    pub(super) async fn note_checkpoints(
        &mut self,
        client: &Client,
        jobs: &[api::Ref],
    ) -> Result<(), Failure> {
        for job in jobs {
            self.checkpoints
                .push(training::latest_checkpoint(client, job).await?.map(|it| it.name));
        }
        Ok(())
    }

    /// Returns whether a job was suspended because the allocation ends. Does not return if Slurm
    /// is about to kill the script.
    pub(super) async fn handle(
        self,
        reconnect: &Reconnect,
        client: &Client,
        jobs: &[api::Ref],
        ended: &[Ended],
        requeues: bool,
    ) -> Result<bool, Failure> {
        let end_of = |ended: &Ended| match ended {
            Ended::Displaced(end) => Some(*end),
            Ended::Interrupted if self.is_terminated.load(Ordering::Relaxed) => {
                Some(AllocationEnd::Terminated)
            }
            _ => None,
        };
        let Some(end) = ended.iter().find_map(end_of) else { return Ok(false) };
        let cause = match end {
            AllocationEnd::TimeLimit => "before Slurm's time limit",
            AllocationEnd::NodeLost => "before a node was lost",
            AllocationEnd::Terminated | AllocationEnd::Requeued => "before Slurm stops the job",
        };

        let report = |step: Option<u64>| match step {
            Some(step) => print_message(format!("saved step {step} {cause}")),
            None => print_message(format!("no new checkpoint was saved {cause}")),
        };

        // `#SBATCH --signal=TERM` only announces the time limit.
        if end == AllocationEnd::Terminated && self.session.is_being_stopped() {
            // The coordinator stops as soon as the runs have.
            let step = async |client: &Client| self.saved_step(client, jobs).await;
            if let Some(Ok(step)) = ask_briefly(client.clone(), step).await {
                report(step);
            }
            return Err(self.session.wait_to_be_killed());
        }

        // This starts the daemons again if the signal has ended them.
        let client = &reconnect.client().await?;
        let step = self.saved_step(client, jobs).await?;
        report(step);
        let has_saved = step.is_some();
        if requeues && self.requeue(client, has_saved).await? {
            return Err(self.session.wait_to_be_killed());
        }
        if !requeues && has_saved {
            print_message(
                "--resume continues the run in another Slurm job, and --requeue would have asked \
                 Slurm to repeat this one",
            );
        }
        Ok(true)
    }

    /// Returns the step of a checkpoint that a job has committed since it was submitted.
    async fn saved_step(&self, client: &Client, jobs: &[api::Ref]) -> Result<Option<u64>, Failure> {
        for (job, before) in jobs.iter().zip(&self.checkpoints) {
            if let Some(latest) = training::latest_checkpoint(client, job).await?
                && Some(&latest.name) != before.as_ref()
            {
                return Ok(Some(latest.step));
            }
        }
        Ok(None)
    }

    /// Asks Slurm to run the script again, or says why not. Returns whether Slurm will.
    async fn requeue(&self, client: &Client, has_progressed: bool) -> Result<bool, Failure> {
        let details = self.session.directory.attempt()?.and_then(|attempt| attempt.details);
        let obstacle = if !has_progressed {
            Some(
                "Muster has committed no new checkpoint, so it might repeat the same steps"
                    .to_owned(),
            )
        } else if details.is_some_and(|details| !details.may_requeue) {
            Some("Slurm does not allow it; submit it with `sbatch --requeue`".to_owned())
        } else {
            // The script's other runs may still be saving.
            wait_until_saved(client).await?;
            print_message("requeueing");
            self.session.allocation.requeue().err().map(|error| error.to_string())
        };
        if let Some(obstacle) = &obstacle {
            print_message(format!("warning: the Slurm job is not requeued: {obstacle}"));
        }
        Ok(obstacle.is_none())
    }
}
