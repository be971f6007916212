//! What the copiers of a gang ask each other. A connection has one request and its answer, each a line of JSON; the bytes of
//! a file follow. Nobody writes to another's disk: a copy is made by the one who is to have it.

use std::io;
use std::ops::Range;
use std::time::Duration;

use futures_util::StreamExt as _;
use muster_model::copies::Committed;
use muster_model::{CheckpointId, Shards};
use muster_trust::{Group, GroupStream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _,
    BufReader,
};

use super::store::{Error, Pieces, Result, Source, pieces};
use super::{Copier, retry};

/// How long a connection may take to be made, and copiers to find each other.
pub(super) const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// How long a copier may be silent.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
const LONGEST_LINE: u64 = 16 << 20;

/// A copier.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Member {
    pub(super) address: String,
    pub(super) node: String,
    pub(super) ranks: Range<u32>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// To the first copier: note this one.
    Join(Member),
    /// To the first copier: who follows on this one? Answered once all have joined.
    Others(Member),
    /// The same, but only the next one on another node.
    Neighbour(Member),
    List(String),
    Read(String),
    /// Make a copy of these shards.
    Pull {
        from: String,
        checkpoint: CheckpointId,
        shards: Vec<u32>,
    },
}

/// Another copier.
pub(super) struct Peer {
    pub(super) group: Group,
    pub(super) address: String,
}

impl Peer {
    async fn open(&self, request: &Request) -> Result<BufReader<GroupStream>> {
        let connect = async { Ok(self.group.connect(&self.address).await?) };
        let mut stream = within(CONNECT_WITHIN, Box::pin(connect)).await.map_err(|error| {
            Error::Unavailable(format!("cannot reach the copier at {}: {error}", self.address))
        })?;
        send(&mut stream, request).await?;
        Ok(BufReader::new(stream))
    }

    pub(super) async fn ask<T: DeserializeOwned>(&self, request: &Request) -> Result<T> {
        let mut stream = self.open(request).await?;
        within(PATIENCE, receive(&mut stream)).await?
    }

    pub(super) fn at(&self, address: String) -> Self {
        Self { group: self.group.clone(), address }
    }
}

impl Source for Peer {
    async fn list(&self, folder: &str) -> Result<Vec<String>> {
        self.ask(&Request::List(folder.into())).await
    }

    async fn read(&self, name: &str) -> Result<Pieces<'static>> {
        let mut stream = self.open(&Request::Read(name.into())).await?;
        within(PATIENCE, receive::<Result<()>>(&mut stream)).await??;
        let timed = tokio_stream::StreamExt::timeout(pieces(stream), PATIENCE);
        Ok(timed.map(|piece| piece.map_err(io::Error::from)?).boxed_local())
    }
}

impl Copier {
    /// Asks the first copier for others. They start at slightly different times, so this waits a little.
    pub(super) async fn peers(&self, request: fn(Member) -> Request) -> Result<Vec<Peer>> {
        let attempt = async || {
            let first = self.order.borrow().copies.first.clone();
            let absent = || Error::Unavailable("rank 0 has not called muster.init()".into());
            let first = first.ok_or_else(absent)?;
            let first = Peer { group: Group::of(&first.key)?, address: first.address };
            let addresses: Vec<String> = first.ask(&request(self.own.clone())).await?;
            Ok(addresses.into_iter().map(|address| first.at(address)).collect())
        };
        match tokio::time::timeout(CONNECT_WITHIN, retry(&attempt, drop)).await {
            Ok(peers) => Ok(peers),
            Err(_) => attempt().await,
        }
    }

    /// Has the next node copy this replica's shards, however long that takes.
    pub(super) async fn copy(&self, what: Committed) -> Result<Shards> {
        let neighbour = self.peers(Request::Neighbour).await?.pop();
        let neighbour = neighbour.ok_or_else(|| Error::Unavailable("there is none".into()))?;
        let (from, shards) = (self.own.address.clone(), self.own_shards(what));
        let request = Request::Pull { from, checkpoint: what.id, shards };
        receive(&mut neighbour.open(&request).await?).await?
    }
}

pub(super) async fn within<T>(span: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(span, work).await.map_err(io::Error::from)?
}

pub(super) async fn send(to: &mut (impl AsyncWrite + Unpin), what: &impl Serialize) -> Result<()> {
    let mut line = serde_json::to_vec(what).map_err(io::Error::from)?;
    line.push(b'\n');
    to.write_all(&line).await?;
    Ok(to.flush().await?)
}

pub(super) async fn receive<T: DeserializeOwned>(
    from: &mut (impl AsyncBufRead + Unpin),
) -> Result<T> {
    let mut line = Vec::new();
    if from.take(LONGEST_LINE).read_until(b'\n', &mut line).await? == 0 {
        return Err(Error::Unavailable("the connection was closed".into()));
    }
    Ok(serde_json::from_slice(&line).map_err(io::Error::from)?)
}
