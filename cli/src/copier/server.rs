//! Answers the other copiers of the generation.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use muster_model::CheckpointId;
use muster_model::copies::FirstCopier;
use muster_trust::Group;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::peers::{CONNECT_WITHIN, Member, PATIENCE, Peer, Request, receive, send, within};
use super::shard::{Existing, copy_lacking, is_within};
use super::store::{Error, Result, Source as _};
use super::{Copier, retry};

const MOST_CONNECTIONS: usize = 128;

impl Copier {
    pub(super) async fn serve(&self, listener: &TcpListener, first: &FirstCopier) {
        // Whoever needs the others tells what is wrong with the key.
        let Ok(group) = Group::of(&first.key) else { return };
        let first = &Peer { group, address: first.address.clone() };
        let join = retry(async || first.ask::<()>(&Request::Join(self.own.clone())).await, drop);
        let accept = |()| retry(async || Ok(listener.accept().await?.0), drop);
        let accepted = stream::repeat(()).then(accept);
        let answers = accepted.for_each_concurrent(MOST_CONNECTIONS, |stream| async move {
            // The other side tries again.
            let _ = Box::pin(self.answer(stream, first)).await;
        });
        tokio::join!(join, answers);
    }

    async fn answer(&self, stream: TcpStream, first: &Peer) -> Result<()> {
        let accept = async { Ok(first.group.accept(stream).await?) };
        let stream = &mut BufReader::new(within(CONNECT_WITHIN, accept).await?);
        match within(PATIENCE, receive(stream)).await? {
            Request::Join(member) => {
                self.members.borrow_mut().insert(member.ranks.start, member);
                send(stream, &Result::Ok(())).await?;
            }
            Request::Others(of) => send(stream, &self.after(&of, usize::MAX, |_| true)).await?,
            Request::Neighbour(of) => {
                send(stream, &self.after(&of, 1, |other| other.node != of.node)).await?;
            }
            Request::List(folder) => {
                self.admit(&folder).await?;
                send(stream, &self.local.list(&folder).await).await?;
            }
            Request::Read(name) => {
                self.admit(&name).await?;
                let pieces = self.local.read(&name).await;
                send(stream, &pieces.as_ref().map(drop)).await?;
                let mut pieces = pieces?;
                while let Some(piece) = pieces.try_next().await? {
                    within(PATIENCE, async { Ok(stream.write_all(&piece).await?) }).await?;
                }
            }
            Request::Pull { from, checkpoint, shards } => {
                self.publish(checkpoint).await;
                let from = first.at(from);
                let pull = copy_lacking(&from, &self.local, checkpoint, &shards, Existing::Protect);
                tokio::select! {
                    pulled = pull => send(stream, &pulled).await?,
                    // It is not wanted any more.
                    _ = stream.read_u8() => {}
                }
            }
        }
        // Only this tells the end of a file from a broken connection.
        Ok(stream.shutdown().await?)
    }

    /// Only what lies in a checkpoint is served.
    async fn admit(&self, name: &str) -> Result<()> {
        let top = name.split('/').next().filter(|_| is_within(name));
        let id = top.and_then(CheckpointId::of_folder);
        let refusal = || Error::Unavailable(format!("{name} is in no checkpoint"));
        self.publish(id.ok_or_else(refusal)?).await;
        Ok(())
    }

    /// The addresses of the copiers that follow on one, around the ring of ranks.
    fn after(
        &self,
        one: &Member,
        most: usize,
        wanted: impl Fn(&Member) -> bool,
    ) -> Result<Vec<String>> {
        let members = self.members.borrow();
        let joined: usize = members.values().map(|member| member.ranks.len()).sum();
        if joined < self.setup.world_size.get() as usize {
            return Err(Error::Unavailable(
                "not all ranks have reached the copier of rank 0".into(),
            ));
        }
        let ring = members.range(one.ranks.end..).chain(members.range(..one.ranks.start));
        let chosen = ring.filter(|(_, other)| wanted(other)).take(most);
        Ok(chosen.map(|(_, other)| other.address.clone()).collect())
    }
}
