//! The copier's main loop. It carries out the shim's latest order, and exits when its standard
//! input is closed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::future::pending;
use std::io::{self, Write as _};
use std::num::NonZeroU32;
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use muster_agent_core::training::{CopierOrder, CopierReport};
use muster_host::socket;
use muster_model::copies::{Committed, CopiesReport, FirstCopier};
use muster_model::{Ack, CheckpointId, Shards, host_of};
use muster_service::Backoff;
use muster_trust::Group;
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::{TcpListener, UnixStream};
use tokio::sync::watch;

use crate::error::{Error, Result};
use crate::peers::{Registration, receive, send};
use crate::store::Store;

pub(crate) const MIN_RETRY_INTERVAL: Duration = Duration::from_millis(100);
pub(crate) const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The command's argument, which is JSON.
#[derive(Debug, Deserialize)]
pub(crate) struct Setup {
    /// The shim's training socket.
    socket: PathBuf,
    node: String,
    /// The job's checkpoint folder on this node.
    pub(crate) folder: PathBuf,
    /// The job's folder in the storage, as a path or an S3 URI. Without one, shards are only copied
    /// between nodes.
    upload: Option<String>,
    /// The ranks of this replica's processes.
    pub(crate) ranks: Range<u32>,
    /// The number of processes in the gang.
    pub(crate) world_size: NonZeroU32,
}

/// The place to which checkpoints are uploaded.
pub(crate) struct Storage {
    pub(crate) location: String,
    pub(crate) store: Store,
}

pub(crate) struct Copier {
    pub(crate) setup: Setup,
    /// The address, node and ranks with which this copier registers with the first copier.
    pub(crate) identity: Registration,
    pub(crate) local: Store,
    pub(crate) storage: Option<Storage>,
    pub(crate) order: watch::Sender<CopierOrder>,
    pub(crate) report: watch::Sender<CopierReport>,
    /// The copiers that have registered, by their first rank. This is empty except in the first
    /// copier, which belongs to rank 0.
    pub(crate) members: RefCell<BTreeMap<u32, Registration>>,
}

/// Runs `muster copier SETUP` until its standard input or the shim's socket is closed.
pub fn run(setup: &str) -> ExitCode {
    match run_until_stdin_closes(setup) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            warn(format_args!("checkpoints cannot be copied: {error}"));
            ExitCode::FAILURE
        }
    }
}

fn run_until_stdin_closes(setup: &str) -> Result<()> {
    let setup: Setup = serde_json::from_str(setup)?;
    let runtime = muster_service::current_thread_runtime()?;
    let (close, closed) = tokio::sync::oneshot::channel();
    std::thread::spawn(|| close.send(io::copy(&mut io::stdin(), &mut io::sink())));
    let result = runtime.block_on(async {
        tokio::select! {
            result = Box::pin(serve_shim(setup)) => result,
            _ = closed => Ok(()),
        }
    });
    // Do not wait for blocking tasks: they may hang in a network file system.
    runtime.shutdown_background();
    result
}

/// Connects to the shim, then receives its orders and sends it reports.
async fn serve_shim(setup: Setup) -> Result<()> {
    let name = setup.socket.file_name().unwrap_or_default().to_string_lossy();
    let shim = socket::connect(&setup.socket.with_file_name(""), &name)?;
    shim.set_nonblocking(true)?;
    let (orders, mut reports) = UnixStream::from_std(shim)?.into_split();
    let mut orders = BufReader::new(orders);
    send(&mut reports, &serde_json::json!({"copier": {}})).await?;

    let order: CopierOrder = receive(&mut orders).await?;
    let listener = listen(&order.address).await?;
    let address = format!("{}:{}", host_of(&order.address), listener.local_addr()?.port());
    let mut report = CopierReport::default();
    if setup.ranks.start == 0 {
        report.copies.first =
            Some(FirstCopier { address: address.clone(), key: Group::new_key()? });
    }

    let copier = Copier {
        identity: Registration { address, node: setup.node.clone(), ranks: setup.ranks.clone() },
        local: Store::Folder(setup.folder.clone()),
        storage: match setup.upload.clone() {
            Some(location) => Some(Storage {
                store: Store::open(&location, muster_buckets::Location::for_job)?,
                location,
            }),
            None => None,
        },
        order: watch::Sender::new(order),
        report: watch::Sender::new(report),
        members: RefCell::default(),
        setup,
    };

    let mut changes = copier.report.subscribe();
    let send_reports = async {
        loop {
            let report = changes.borrow_and_update().clone();
            send(&mut reports, &report).await?;
            let _ = changes.changed().await;
        }
    };

    let receive_orders = async {
        // The shim closes the connection when the generation ends.
        while orders.fill_buf().await.is_ok_and(|buffer| !buffer.is_empty()) {
            copier.order.send_replace(receive(&mut orders).await?);
        }
        Ok(())
    };

    tokio::select! {
        result = send_reports => result,
        result = receive_orders => result,
        never = Box::pin(copier.execute_orders(&listener)) => never,
    }
}

async fn listen(address: &str) -> io::Result<TcpListener> {
    match TcpListener::bind((address, 0)).await {
        // The node is behind NAT, so its address is not that of a local interface.
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
            TcpListener::bind((if address.contains(':') { "::" } else { "0.0.0.0" }, 0)).await
        }
        bound => bound,
    }
}

impl Copier {
    /// Works on all parts of the order concurrently.
    async fn execute_orders(&self, listener: &TcpListener) -> ! {
        let serve = async |first: FirstCopier| self.serve_peers(listener, &first).await;
        let copy = async |checkpoint: Committed| {
            let attempt = async || self.copy_to_neighbor(checkpoint).await;
            self.transfer(checkpoint.id, |report| &mut report.copied, attempt).await;
        };
        let upload = async |checkpoint: Committed| {
            let Some(storage) = &self.storage else { return };
            let attempt = async || self.upload(storage, checkpoint).await;
            self.transfer(checkpoint.id, |report| &mut report.uploaded, attempt).await;
        };
        let fetch = async |checkpoint: Committed| {
            let shards = self.fetch(checkpoint).await.map_err(|damage| damage.to_string());
            if shards.is_ok() {
                self.fetch_pinned().await;
            }
            let ack = Ack { checkpoint: checkpoint.id, shards };
            self.report.send_modify(|report| report.fetched = Some(ack));
        };
        let retain = async |retention| self.apply_retention(retention).await;
        let retention = |order: &CopierOrder| (!order.must_search).then(|| order.into());
        let search = async |()| self.report_inventory().await;
        tokio::select! {
            never = self.on_change(|order| order.must_search.then_some(()), search) => never,
            never = self.on_change(|order| order.copies.first.clone(), serve) => never,
            never = self.on_change(|order| order.copies.copy, copy) => never,
            never = self.on_change(|order| order.copies.upload, upload) => never,
            never = self.on_change(|order| order.fetch, fetch) => never,
            never = self.on_change(retention, retain) => never,
        }
    }

    /// Runs `task` for one part of the order. When that part changes, the task is cancelled and
    /// started again.
    async fn on_change<T: Clone + PartialEq>(
        &self,
        select: fn(&CopierOrder) -> Option<T>,
        task: impl AsyncFn(T),
    ) -> ! {
        let mut orders = self.order.subscribe();
        loop {
            let current = select(&orders.borrow());
            let running = async {
                if let Some(part) = current.clone() {
                    Box::pin(task(part)).await;
                }
                pending::<()>().await;
            };
            tokio::select! {
                () = running => {}
                _ = orders.wait_for(|order| select(order) != current) => {}
            }
        }
    }

    /// Retries a transfer until it succeeds. Only its first failure is reported, because reports
    /// enter the replicated log.
    async fn transfer(
        &self,
        checkpoint: CheckpointId,
        field: fn(&mut CopiesReport) -> &mut Option<Ack>,
        attempt: impl AsyncFn() -> Result<Shards>,
    ) {
        let report = |shards| {
            let ack = Some(Ack { checkpoint, shards });
            self.report.send_modify(|report| *field(&mut report.copies) = ack);
        };
        report(Ok(retry(attempt, |error| report(Err(error.to_string()))).await));
    }

    /// Returns the shards that this replica copies and uploads: those that its processes have
    /// written or verified.
    pub(crate) fn own_shards(&self, checkpoint: Committed) -> Vec<u32> {
        let is_own = |shard: &u32| self.setup.ranks.contains(&(*shard % self.setup.world_size));
        (0..checkpoint.shards.count).filter(is_own).collect()
    }

    /// Renames the staging folder of a committed checkpoint. The training processes do the same,
    /// but perhaps later.
    pub(crate) async fn publish(&self, id: CheckpointId) {
        let folder = &self.setup.folder;
        let staging = folder.join(format!(".staging-{id}"));
        // After the rename, the processes leave a link under the staging name.
        if tokio::fs::symlink_metadata(&staging).await.is_ok_and(|metadata| metadata.is_dir()) {
            let _ = tokio::fs::rename(staging, folder.join(id.to_string())).await;
        }
    }
}

/// Retries an operation until it succeeds.
pub(crate) async fn retry<T>(
    attempt: impl AsyncFn() -> Result<T>,
    on_first_failure: impl Fn(Error),
) -> T {
    let mut backoff = Backoff::new(MIN_RETRY_INTERVAL, MAX_RETRY_INTERVAL);
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) if backoff.failures() == 0 => on_first_failure(error),
            Err(_) => {}
        }
        backoff.wait().await;
    }
}

/// Writes a line to the replica's log. Unlike `eprintln!`, it does not panic if the log is closed.
pub(crate) fn warn(message: impl Display) {
    let _ = writeln!(io::stderr().lock(), "muster: {message}");
}
