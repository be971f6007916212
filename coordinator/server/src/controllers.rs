//! The leader's controller loop. It passes each new state to the [`Manager`] and performs the
//! resulting tasks.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_apiserver::NamespaceBuckets;
use muster_controllers::{
    Answer, Concern, Controller, Experiments, InferenceGraphs, InferenceServices,
    MaintenanceWindows, Manager, Namespaces, Notebooks, Notifications, Profiles, Question,
    Recurring, Runs, Task, Tensorboards, Trials,
};
use muster_driver::{Clock, Driver, DriverError};
use muster_model::{ObjectKey, Reason, Timestamp};
use muster_sessions::{AgentCalls, Tunnels};
use muster_state::State;
use tokio::task::JoinSet;
use tracing::{debug, warn};

use crate::artifacts::{all_exist, is_complete};
use crate::checks::run_preflights;
use crate::katib::{self, stopping_rules, suggest};
use crate::notebook_activity::activity;
use crate::webhooks::Webhooks;

/// A pass that takes longer than this and finds nothing to do, as for a run with thousands of
/// steps, is followed by a pause of `PAUSE_FACTOR` times its duration, up to `MAX_PAUSE`. Otherwise
/// it would repeat at every commit and occupy a whole core.
const SLOW_PASS_THRESHOLD: Duration = Duration::from_millis(3);
const PAUSE_FACTOR: u32 = 5;
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// What the leader needs to answer the questions of controllers.
#[derive(Debug, Clone)]
pub(crate) struct Sources {
    pub(crate) agents: Arc<AgentCalls>,
    pub(crate) tunnels: Tunnels,
    pub(crate) buckets: NamespaceBuckets,
}

/// Returns all controllers.
fn controllers(
    experiments: Experiments,
    runs: Runs,
    recurring: Recurring,
    notebooks: Notebooks,
) -> Vec<Box<dyn Controller>> {
    vec![
        Box::new(Namespaces),
        Box::new(Profiles),
        Box::new(experiments),
        Box::new(Trials),
        Box::new(runs),
        Box::new(recurring),
        Box::new(InferenceServices),
        Box::new(InferenceGraphs),
        Box::new(notebooks),
        Box::new(Tensorboards),
        Box::new(MaintenanceWindows),
        Box::new(Notifications),
    ]
}

/// Runs the controllers whenever this member leads, until the coordinator stops.
pub(crate) async fn run(
    driver: Driver,
    sources: Sources,
    experiments: Experiments,
    runs: Runs,
    recurring: Recurring,
    notebooks: Notebooks,
) -> Result<Infallible, DriverError> {
    loop {
        driver.leads().await?;
        let manager = Manager::new(controllers(
            experiments.clone(),
            runs.clone(),
            recurring.clone(),
            notebooks.clone(),
        ));
        let ended = tokio::select! {
            ended = lead(&driver, &sources, manager) => ended,
            Err(error) = run_preflights(&driver, &sources.agents) => Err(error),
        };
        match ended {
            Err(DriverError::Stopping) => return Err(DriverError::Stopping),
            Err(error) => debug!(%error, "controllers wait for a leader"),
            Ok(()) => {}
        }
    }
}

type CommandResult = (Concern, Result<(), DriverError>);

/// A question with its answer.
struct Answered {
    object: ObjectKey,
    question: Question,
    answer: Answer,
}

/// Runs the controllers until this member loses the leadership.
async fn lead(driver: &Driver, sources: &Sources, mut manager: Manager) -> Result<(), DriverError> {
    let webhooks = Arc::new(Webhooks::new(driver.clone()));
    let mut states = driver.states();
    let mut state = driver.snapshot().await?;

    // These are dropped with the leadership. A command in flight is either committed or computed
    // again by the next leader.
    let mut commands: JoinSet<CommandResult> = JoinSet::new();
    let mut questions: JoinSet<Answered> = JoinSet::new();
    loop {
        let Pass { manager: returned, tasks, elapsed } =
            run_pass(manager, Arc::clone(&state)).await?;
        manager = returned;
        if tasks.is_empty() && commands.is_empty() && elapsed > SLOW_PASS_THRESHOLD {
            tokio::time::sleep((elapsed * PAUSE_FACTOR).min(MAX_PAUSE)).await;
        }

        for task in tasks {
            match task {
                Task::Submit { concern, body } => {
                    let driver = driver.clone();
                    commands.spawn(async move {
                        let outcome = driver.submit(None, *body).await.map(drop);
                        (concern, outcome)
                    });
                }
                Task::Ask { object, question } => {
                    questions.spawn(ask(
                        Arc::clone(&state),
                        sources.clone(),
                        Arc::clone(&webhooks),
                        object,
                        question,
                    ));
                }
            }
        }

        tokio::select! {
            changed = states.changed() => changed.map_err(|_| DriverError::Stopping)?,
            Some(done) = commands.join_next() => {
                let (concern, outcome) = done.map_err(|_| DriverError::Stopping)?;
                manager.done(concern, classify_outcome(outcome)?, Clock.now());
            }
            Some(done) = questions.join_next() => {
                let Answered { object, question, answer } =
                    done.map_err(|_| DriverError::Stopping)?;
                manager.answered(object, question, answer);
            }
            () = sleep_until(manager.wakes_at()) => {}
            deposed = driver.deposed() => return Err(deposed),
        }

        // The commands of one commit end together, and need only one pass.
        while let Some(done) = commands.try_join_next() {
            let (concern, outcome) = done.map_err(|_| DriverError::Stopping)?;
            manager.done(concern, classify_outcome(outcome)?, Clock.now());
        }

        state = Arc::clone(&states.borrow_and_update());
    }
}

async fn ask(
    state: Arc<State>,
    sources: Sources,
    webhooks: Arc<Webhooks>,
    object: ObjectKey,
    question: Question,
) -> Answered {
    let Sources { agents, tunnels, buckets } = sources;
    let namespace = &object.namespace;
    let answer = match &question {
        Question::Suggestions { .. } => {
            suggest(state, object.clone()).await.map_or_else(unavailable, Answer::Suggestions)
        }
        Question::StoppingRules { experiment } => {
            stopping_rules(state, namespace.clone(), experiment.clone())
                .await
                .map_or_else(unavailable, Answer::StoppingRules)
        }
        Question::Activity { job, base_path, .. } => {
            let replica = state.ready_replica(*job);
            drop(state);
            activity(&tunnels, &agents, replica, base_path).await
        }
        Question::FilesExist { uris, folder, sizes } => Answer::FilesExist(
            all_exist(&agents, &buckets, &state, namespace, uris).await
                && is_complete(&agents, &state, namespace, folder, sizes).await,
        ),
        Question::Delivery { deadline } => {
            // A call may wait for an hour, and must not keep an old state in memory.
            drop(state);
            webhooks.deliver(&object, *deadline).await
        }
    };
    Answered { object, question, answer }
}

fn unavailable(error: katib::Error) -> Answer {
    Answer::Unavailable(error.to_string())
}

struct Pass {
    manager: Manager,
    tasks: Vec<Task>,
    elapsed: Duration,
}

/// Runs one pass of the manager. It may take long, so it gets a blocking thread, unless it has
/// nothing to do, as after the submission of a job.
async fn run_pass(mut manager: Manager, state: Arc<State>) -> Result<Pass, DriverError> {
    let is_observed = manager.is_quick_to_observe(&state);
    if is_observed {
        manager.observe(&state);
        let now = Clock.now();
        if !manager.has_due_work(&state, now) {
            let tasks = manager.work(&state, now);
            return Ok(Pass { manager, tasks, elapsed: Duration::ZERO });
        }
    }

    let work = move || {
        let started = Instant::now();
        if !is_observed {
            manager.observe(&state);
        }
        let tasks = manager.work(&state, Clock.now());
        Pass { manager, tasks, elapsed: started.elapsed() }
    };
    tokio::task::spawn_blocking(work).await.map_err(|_| DriverError::Stopping)
}

/// Converts the result of a command for [`Manager::done`]. Returns `Err` if the leadership has
/// ended.
fn classify_outcome(
    outcome: Result<(), DriverError>,
) -> Result<Result<(), Option<Reason>>, DriverError> {
    match outcome {
        Ok(()) => Ok(Ok(())),
        Err(DriverError::Rejected(reason)) => {
            debug!(%reason, "a controller's step was refused");
            Ok(Err(Some(reason)))
        }
        Err(error @ (DriverError::NotLeader { .. } | DriverError::Stopping)) => Err(error),
        Err(error) => {
            warn!(%error, "a controller's step was not committed; trying again");
            Ok(Err(None))
        }
    }
}

async fn sleep_until(at: Option<Timestamp>) {
    match at {
        Some(at) => tokio::time::sleep(Duration::from_millis(at.since(Clock.now()).0)).await,
        None => std::future::pending().await,
    }
}
