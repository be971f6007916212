//! `muster copier SETUP`: copies a replica's shards to another node and to the storage, and fetches what its node lacks.
//!
//! The Python module starts one in each replica, so it has the program's user, mounts and keys. It does what the shim's
//! latest order says, and ends with its standard input. See docs/checkpoint-storage.md.

mod fetch;
mod peers;
mod server;
pub(crate) mod shard;
pub(crate) mod store;
mod upload;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use muster_agent_core::training::{CopierOrder, CopierReport};
use muster_model::copies::{Committed, CopiesReport, FirstCopier};
use muster_model::{Ack, CheckpointId, Shards, host_of};
use muster_service::Backoff;
use muster_shim::machine::socket;
use muster_trust::Group;
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::{TcpListener, UnixStream};
use tokio::sync::watch;

use crate::output::say;
use peers::{Member, receive, send};
use store::{Error, Result, Store};

/// The pauses between attempts double from the first to the last.
const PAUSES: Range<Duration> = Duration::from_millis(100)..Duration::from_secs(10);
const RETRY_BACKOFF: Backoff = Backoff::new(PAUSES.start, PAUSES.end);

/// The argument, as JSON.
#[derive(Debug, Deserialize)]
struct Setup {
    /// The shim's.
    socket: PathBuf,
    node: String,
    /// The job's folders on this node and in the storage.
    folder: PathBuf,
    upload: String,
    /// The processes of this replica, and how many the gang has.
    ranks: Range<u32>,
    world_size: std::num::NonZeroU32,
}

struct Copier {
    setup: Setup,
    own: Member,
    local: Store,
    storage: Store,
    order: watch::Sender<CopierOrder>,
    report: watch::Sender<CopierReport>,
    /// Those who have joined this copier, if it is the first, by their first rank.
    members: RefCell<BTreeMap<u32, Member>>,
}

pub(crate) fn run(setup: &str) -> ExitCode {
    let done = muster_service::current_thread_runtime().map(|runtime| {
        let (close, closed) = tokio::sync::oneshot::channel();
        std::thread::spawn(|| close.send(io::copy(&mut io::stdin(), &mut io::sink())));
        let done = runtime.block_on(async {
            tokio::select! {
                done = Box::pin(start(setup)) => done,
                _ = closed => Ok(()),
            }
        });
        // A thread may hang in a network file system.
        runtime.shutdown_background();
        done
    });
    match done.unwrap_or_else(|error| Err(error.into())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            say(format!("muster: checkpoints cannot be copied: {error}"));
            ExitCode::FAILURE
        }
    }
}

async fn start(setup: &str) -> Result<()> {
    let setup: Setup = serde_json::from_str(setup).map_err(io::Error::from)?;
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
        own: Member { address, node: setup.node.clone(), ranks: setup.ranks.clone() },
        local: Store::Folder(setup.folder.clone()),
        storage: Store::open(&setup.upload)?,
        order: watch::Sender::new(order),
        report: watch::Sender::new(report),
        members: RefCell::default(),
        setup,
    };
    let mut changes = copier.report.subscribe();
    let tell = async {
        loop {
            let report = changes.borrow_and_update().clone();
            send(&mut reports, &report).await?;
            let _ = changes.changed().await;
        }
    };
    let hear = async {
        // The shim hangs up when the generation is over.
        while orders.fill_buf().await.is_ok_and(|more| !more.is_empty()) {
            copier.order.send_replace(receive(&mut orders).await?);
        }
        Ok(())
    };
    tokio::select! {
        ended = tell => ended,
        ended = hear => ended,
        never = Box::pin(copier.work(&listener)) => match never {},
    }
}

async fn listen(address: &str) -> io::Result<TcpListener> {
    match TcpListener::bind((address, 0)).await {
        // The node is behind a translation of addresses.
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
            TcpListener::bind((if address.contains(':') { "::" } else { "0.0.0.0" }, 0)).await
        }
        bound => bound,
    }
}

impl Copier {
    async fn work(&self, listener: &TcpListener) -> Infallible {
        let serve = async |first: FirstCopier| self.serve(listener, &first).await;
        let copy = async |what: Committed| {
            self.transfer(what.id, |all| &mut all.copied, async || self.copy(what).await).await;
        };
        let upload = async |what: Committed| {
            self.transfer(what.id, |all| &mut all.uploaded, async || self.upload(what).await).await;
        };
        let fetch = async |what: Committed| {
            let ack = Ack { checkpoint: what.id, shards: self.fetch(what).await };
            self.report.send_modify(|report| report.fetched = Some(ack));
        };
        let tidy = async |retention| self.tidy(retention).await;
        tokio::select! {
            never = self.follow(|order| order.copies.first.clone(), serve) => never,
            never = self.follow(|order| order.copies.copy, copy) => never,
            never = self.follow(|order| order.copies.upload, upload) => never,
            never = self.follow(|order| order.fetch, fetch) => never,
            never = self.follow(|order| Some(order.into()), tidy) => never,
        }
    }

    /// Works on a part of the order. When that part changes, the work is dropped and begun anew.
    async fn follow<T: Clone + PartialEq>(
        &self,
        part: fn(&CopierOrder) -> Option<T>,
        work: impl AsyncFn(T),
    ) -> Infallible {
        let mut orders = self.order.subscribe();
        loop {
            let current = part(&orders.borrow());
            let working = async {
                if let Some(what) = current.clone() {
                    Box::pin(work(what)).await;
                }
                pending::<()>().await;
            };
            tokio::select! {
                () = working => {}
                _ = orders.wait_for(|order| part(order) != current) => {}
            }
        }
    }

    /// Tries until it succeeds. Only the first failure is reported: reports enter the replicated log.
    async fn transfer(
        &self,
        checkpoint: CheckpointId,
        field: fn(&mut CopiesReport) -> &mut Option<Ack>,
        attempt: impl AsyncFn() -> Result<Shards>,
    ) {
        let tell = |shards| {
            let ack = Some(Ack { checkpoint, shards });
            self.report.send_modify(|report| *field(&mut report.copies) = ack);
        };
        tell(Ok(retry(attempt, |error| tell(Err(error.to_string()))).await));
    }

    /// The shards that this replica copies and uploads: those that its processes have written, or verified.
    fn own_shards(&self, checkpoint: Committed) -> Vec<u32> {
        let is_own = |shard: &u32| self.setup.ranks.contains(&(*shard % self.setup.world_size));
        (0..checkpoint.shards.count).filter(is_own).collect()
    }

    /// Gives a committed checkpoint its name. The training processes do so, too, but perhaps later.
    async fn publish(&self, id: CheckpointId) {
        let folder = &self.setup.folder;
        let staging = folder.join(format!(".staging-{id}"));
        let _ = tokio::fs::rename(staging, folder.join(id.to_string())).await;
    }
}

async fn retry<T>(attempt: impl AsyncFn() -> Result<T>, first_failure: impl Fn(Error)) -> T {
    let mut backoff = RETRY_BACKOFF;
    loop {
        match attempt().await {
            Ok(done) => return done,
            Err(error) if backoff.failures() == 0 => first_failure(error),
            Err(_) => {}
        }
        backoff.wait().await;
    }
}
