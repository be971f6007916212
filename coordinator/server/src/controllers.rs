//! The controllers' loop: shows the state to the [`Manager`] whenever it has changed, and does what follows. Only the leader
//! has one.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_controllers::{
    Answer, Concern, Controller, Experiments, Manager, Namespaces, Question, Recurring, Runs, Task,
    Trials,
};
use muster_driver::{Clock, Driver, DriverError};
use muster_katib::{stopping_rules, suggest};
use muster_model::{ObjectKey, Reason, Timestamp};
use muster_sessions::AgentCalls;
use muster_state::State;
use tokio::task::JoinSet;
use tracing::{debug, warn};

use crate::artifacts::are_there;
use crate::checks::preflights;

/// A look that takes longer than this and finds nothing to do, as at a run with thousands of steps, is followed by a pause of so
/// many times its length, up to a limit. Otherwise it would be repeated at every commit, and take a whole core.
const SLOW: Duration = Duration::from_millis(3);
const IDLE: u32 = 5;
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// Every controller that there is.
fn controllers(pipeline_root: String) -> Vec<Box<dyn Controller>> {
    let runs = Runs::new(pipeline_root);
    vec![
        Box::new(Namespaces),
        Box::new(Experiments),
        Box::new(Trials),
        Box::new(runs),
        Box::new(Recurring),
    ]
}

/// Runs the controllers whenever this member leads, until the coordinator stops. `pipeline_root` is where artifacts go.
pub(crate) async fn run(
    driver: Driver,
    agents: Arc<AgentCalls>,
    pipeline_root: String,
) -> Result<Infallible, DriverError> {
    loop {
        driver.leads().await?;
        let ended = tokio::select! {
            ended = lead(&driver, &agents, &pipeline_root) => ended,
            Err(error) = preflights(&driver, &agents) => Err(error),
        };
        match ended {
            Err(DriverError::Stopping) => return Err(DriverError::Stopping),
            Err(error) => debug!(%error, "controllers wait for a leader"),
            Ok(()) => {}
        }
    }
}

type Outcome = (Concern, Result<(), DriverError>);

/// What a service has said.
struct Answered {
    object: ObjectKey,
    question: Question,
    answer: Answer,
}

/// As long as this member leads.
async fn lead(
    driver: &Driver,
    agents: &Arc<AgentCalls>,
    pipeline_root: &str,
) -> Result<(), DriverError> {
    let mut manager = Manager::new(controllers(pipeline_root.to_owned()));
    let mut states = driver.states();
    let mut state = driver.snapshot().await?;
    // Dropped with the leadership: what is on its way then is decided, or follows again at the next leader.
    let mut commands: JoinSet<Outcome> = JoinSet::new();
    let mut questions: JoinSet<Answered> = JoinSet::new();
    loop {
        let Looked { manager: again, tasks, took } = look(manager, Arc::clone(&state)).await?;
        manager = again;
        if tasks.is_empty() && commands.is_empty() && took > SLOW {
            tokio::time::sleep((took * IDLE).min(LONGEST_PAUSE)).await;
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
                    questions.spawn(ask(Arc::clone(&state), Arc::clone(agents), object, question));
                }
            }
        }
        tokio::select! {
            changed = states.changed() => changed.map_err(|_| DriverError::Stopping)?,
            Some(done) = commands.join_next() => {
                let (concern, outcome) = done.map_err(|_| DriverError::Stopping)?;
                manager.done(concern, judged(outcome)?, Clock.now());
            }
            Some(done) = questions.join_next() => {
                let Answered { object, question, answer } =
                    done.map_err(|_| DriverError::Stopping)?;
                manager.answered(object, question, answer);
            }
            () = until(manager.wakes_at()) => {}
            deposed = driver.deposed() => return Err(deposed),
        }
        state = Arc::clone(&states.borrow_and_update());
    }
}

async fn ask(
    state: Arc<State>,
    agents: Arc<AgentCalls>,
    object: ObjectKey,
    question: Question,
) -> Answered {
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
        Question::FilesExist { uris } => {
            Answer::FilesExist(are_there(&agents, &state, namespace, uris).await)
        }
    };
    Answered { object, question, answer }
}

fn unavailable(error: muster_katib::Error) -> Answer {
    Answer::Unavailable(error.to_string())
}

struct Looked {
    manager: Manager,
    tasks: Vec<Task>,
    took: Duration,
}

/// Lets the manager look at a state, where nothing else waits: the first look is at everything.
async fn look(mut manager: Manager, state: Arc<State>) -> Result<Looked, DriverError> {
    let work = move || {
        let began = Instant::now();
        manager.observe(&state);
        let tasks = manager.work(&state, Clock.now());
        Looked { manager, tasks, took: began.elapsed() }
    };
    tokio::task::spawn_blocking(work).await.map_err(|_| DriverError::Stopping)
}

/// What the manager is told of an outcome. An error ends the leadership.
fn judged(outcome: Result<(), DriverError>) -> Result<Result<(), Option<Reason>>, DriverError> {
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

async fn until(at: Option<Timestamp>) {
    match at {
        Some(at) => tokio::time::sleep(Duration::from_millis(at.since(Clock.now()).0)).await,
        None => std::future::pending().await,
    }
}
