//! Carries out the moves of data between nodes.
//!
//! The target fetches, verifies and stores the files. Only then is the move committed, which marks
//! the source for deletion. So whichever node or leader dies, a recorded copy remains.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use muster_driver::DriverError;
use muster_model::NodeId;
use muster_model::data::{DataKind, DataRefusal};
use muster_proto::v1 as wire;
use muster_proto::v1::{answer, question};
use muster_state::{DataCommand, DataKey, DataPhase, Place};
use tokio::time::Instant;
use tracing::{info, warn};

use super::{DataContext, wire_name};
use crate::artifacts::copy_from_node;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The progress is committed at most this often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// A move in progress.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Move {
    key: DataKey,
    id: u64,
    from: NodeId,
    to: NodeId,
}

/// Why a move has not finished.
#[derive(Debug, thiserror::Error)]
enum MoveError {
    #[error("node {0} has become unreachable")]
    TargetLost(String),
    #[error(transparent)]
    Refused(DataRefusal),
    #[error(
        "its node serves no files to other nodes, because the cluster runs without TLS or the node \
         has only a loopback address"
    )]
    NotServed,
    #[error("the transfer to {node} has failed: {error}")]
    Transfer { node: String, error: String },
    #[error(transparent)]
    Driver(#[from] DriverError),
}

/// Runs the moves that the state lists, whenever this member leads.
pub(crate) async fn run_moves(context: DataContext) -> Result<Infallible, DriverError> {
    let mut started = BTreeSet::new();
    let mut running = FuturesUnordered::new();
    loop {
        if running.is_empty() {
            context.driver.leads().await?;
        }
        let state = context.driver.applied();
        for (key, record) in state.tables().data.iter() {
            if let (DataPhase::Moving { to, id, .. }, Place::Node(from)) = (record.phase, key.place)
            {
                let found = Move { key: key.clone(), id, from, to };
                if context.driver.role().leads && started.insert(found.clone()) {
                    running.push(run(&context, found));
                }
            }
        }

        tokio::select! {
            Some(ended) = running.next() => drop(started.remove(&ended)),
            changed = context.changed(&state) => changed?,
            _ = context.driver.deposed(), if running.is_empty() => {}
        }
    }
}

async fn run(context: &DataContext, this: Move) -> Move {
    let Move { key, id, .. } = this.clone();
    let data = context.driver.read_applied(|state| state.describe_data(&key));
    let result = tokio::select! {
        result = copy(context, &this) => result,
        error = watch(context, &this) => Err(error),
        error = context.driver.deposed() => Err(error.into()),
    };

    let command = match result {
        Ok(()) => {
            info!(data, "moved data to another node");
            Some(DataCommand::FinishMove { key, id })
        }
        Err(MoveError::Driver(_)) => None,
        Err(error) => {
            warn!(data, %error, "cannot move data");
            Some(DataCommand::FailMove { key, id, error: error.to_string() })
        }
    };
    // If the move is still recorded after this, it is started again.
    match command {
        Some(command) if context.submit(command.clone()).await.is_ok() => {}
        _ => tokio::time::sleep(PROGRESS_INTERVAL).await,
    }
    this
}

/// Returns once the move cannot go on.
async fn watch(context: &DataContext, this: &Move) -> MoveError {
    loop {
        match context.driver.read_applied(|state| state.check_move(&this.key, this.to)) {
            Ok(()) => tokio::time::sleep(POLL_INTERVAL).await,
            Err(DataRefusal::NoTarget) => return MoveError::TargetLost(name_of(context, this.to)),
            Err(refusal) => return MoveError::Refused(refusal),
        }
    }
}

async fn copy(context: &DataContext, this: &Move) -> Result<(), MoveError> {
    let failed = |error| MoveError::Transfer { node: name_of(context, this.to), error };
    if this.key.kind == DataKind::Artifacts {
        let state = context.driver.applied();
        let copied = copy_from_node(&context.calls, &state, this.from, this.to).await;
        return copied.map(|_| ()).map_err(failed);
    }

    let is_starting = || context.driver.read_applied(|state| state.is_read_by_start(&this.key));
    while is_starting() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    let request = question::About::Transfer(request(context, this).await?);
    let mut next_report = Instant::now() + PROGRESS_INTERVAL;
    loop {
        if let Some(answer::What::Transfer(transfer)) = ask(context, this.to, request.clone()).await
        {
            if let Some(error) = transfer.error {
                return Err(failed(error));
            }
            // The job may have been placed meanwhile. The target remembers the transfer for as long
            // as it is asked about it.
            if transfer.is_done && !is_starting() {
                return Ok(());
            }
            if !transfer.is_done && next_report <= Instant::now() {
                let key = this.key.clone();
                let copied = transfer.copied;
                context.submit(DataCommand::MoveProgress { key, id: this.id, copied }).await?;
                next_report = Instant::now() + PROGRESS_INTERVAL;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn request(context: &DataContext, this: &Move) -> Result<wire::DataTransfer, MoveError> {
    // Without paths, this only asks where the agent serves its files.
    let question = question::About::StepFolders(wire::StepFolders::default());
    let source_address = loop {
        if let Some(answer::What::StepFolders(found)) =
            ask(context, this.from, question.clone()).await
        {
            break found.address;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    if source_address.is_empty() {
        return Err(MoveError::NotServed);
    }

    let state = context.driver.applied();
    let account = state.tables().namespace_accounts.get(&this.key.namespace);
    let job = state.job_of_data(&this.key).and_then(|id| state.job(id));
    Ok(wire::DataTransfer {
        id: this.id,
        data: Some(wire_name(&this.key)),
        source_node: name_of(context, this.from),
        source_address,
        // Logs are always joined.
        may_nest: this.key.kind != DataKind::Logs && state.may_nest(&this.key, this.to),
        group: account.map(|account| account.id),
        submit_dir: job.and_then(|job| job.submit_dir.clone()),
    })
}

async fn ask(context: &DataContext, node: NodeId, about: question::About) -> Option<answer::What> {
    context.calls.ask_each([(node, about)].into(), ANSWER_TIMEOUT).await.remove(&node)
}

fn name_of(context: &DataContext, id: NodeId) -> String {
    let name = context.driver.read_applied(|state| Some(state.node(id)?.name.to_string()));
    name.unwrap_or_else(|| id.to_string())
}
