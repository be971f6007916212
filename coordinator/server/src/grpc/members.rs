//! The members of the coordinator.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use muster_apiserver::{status_of, with_code};
use muster_consensus::{MemberId as RaftId, Role, Status as Standing};
use muster_driver::Driver;
use muster_model::{ErrorCode, MemberId};
use muster_proto::v1 as wire;
use muster_state::{Body, Member, MemberPhase, RemoveMember, State};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

use super::apply::request_id;
use crate::backup;
use crate::peers::Room;

/// The service.
#[derive(Debug, Clone)]
pub(crate) struct MembersApi {
    driver: Driver,
    cluster: String,
    room: Room,
}

impl MembersApi {
    pub(crate) fn new(driver: Driver, cluster: String, room: Room) -> Self {
        Self { driver, cluster, room }
    }

    /// Refuses to hand leadership to a member without room for changes: it would hand it back. `None`: whoever is furthest.
    async fn successor(&self, wanted: Option<RaftId>) -> Result<Option<RaftId>, Status> {
        let refused = |why: String| {
            Err(with_code(Code::FailedPrecondition, ErrorCode::INVALID_MEMBER_CHANGE, why))
        };
        match wanted {
            Some(to) if self.room.is_full(to.0) => {
                refused(format!("the disk of member {} is full; free some space there", to.0))
            }
            Some(to) => Ok(Some(to)),
            None => {
                let standing = self.driver.status().await.map_err(|error| status_of(&error))?;
                let others = standing.peers.iter();
                let others =
                    others.filter(|one| one.active && standing.membership.is_voter(one.id));
                let others: Vec<_> = others.collect();
                if others.is_empty() {
                    return refused("no other member that votes can be reached".into());
                }
                let is_full = |one: &RaftId| self.room.is_full(one.0);
                if !others.iter().any(|one| is_full(&one.id)) {
                    return Ok(None);
                }
                let fit = others.iter().filter(|one| !is_full(&one.id));
                match fit.max_by_key(|one| one.matched.0) {
                    Some(best) => Ok(Some(best.id)),
                    None => refused("the disks of the other members are full".into()),
                }
            }
        }
    }

    /// Refuses when most of those that stay without a member are silent, and not only for a moment.
    async fn can_do_without(&self, id: MemberId) -> Result<(), Status> {
        let begin = Instant::now();
        loop {
            let standing = self.driver.status().await.map_err(|error| status_of(&error))?;
            let leaving = |state: &State| {
                let members = state.tables().members.iter();
                let leaving = members.filter(|(_, member)| member.phase == MemberPhase::Leaving);
                leaving.map(|(id, _)| RaftId(id.0)).collect::<BTreeSet<_>>()
            };
            let leaving =
                self.driver.read_linearizable(leaving).await.map_err(|error| status_of(&error))?;
            match loses_majority(&standing, RaftId(id.0), &leaving) {
                None => return Ok(()),
                Some(why) if begin.elapsed() >= SILENT_FOR => {
                    return Err(with_code(
                        Code::FailedPrecondition,
                        ErrorCode::INVALID_MEMBER_CHANGE,
                        why,
                    ));
                }
                Some(_) => tokio::time::sleep(LOOK_AGAIN).await,
            }
        }
    }
}

#[tonic::async_trait]
impl wire::members_server::Members for MembersApi {
    async fn list_members(
        &self,
        _request: Request<wire::ListMembersRequest>,
    ) -> Result<Response<wire::ListMembersReply>, Status> {
        // Whoever does not lead may be out of date, or not even a member any more. Without a leader it says what it knows.
        if let Some(elsewhere) = self.driver.led_by_another() {
            return Err(status_of(&elsewhere));
        }
        let standing = self.driver.status().await.map_err(|error| status_of(&error))?;
        let records = self.driver.read_applied(|state| {
            let members = state.tables().members.iter();
            members.map(|(id, member)| (*id, member.clone())).collect::<Vec<_>>()
        });
        let members = records.iter().map(|(id, member)| info(&standing, &self.room, *id, member));
        let members = members.collect();
        Ok(Response::new(wire::ListMembersReply {
            members,
            term: standing.leadership.term.0,
            commit: standing.commit.0,
            answered_by: standing.id.0,
        }))
    }

    async fn remove_member(
        &self,
        request: Request<wire::RemoveMemberRequest>,
    ) -> Result<Response<wire::RemoveMemberReply>, Status> {
        let wire::RemoveMemberRequest { member, request_id: request } = request.into_inner();
        let (id, request) = (MemberId(member), request_id(&request)?);
        self.can_do_without(id).await?;
        let body = Body::RemoveMember(RemoveMember { id });
        self.driver.submit(request, body).await.map_err(|error| status_of(&error))?;
        Ok(Response::new(wire::RemoveMemberReply {}))
    }

    type BackupStream = ReceiverStream<Result<wire::BackupPiece, Status>>;

    async fn backup(
        &self,
        _request: Request<wire::BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        let term = self.driver.role().term;
        let state = self.driver.snapshot().await.map_err(|error| status_of(&error))?;
        let (pieces, stream) = mpsc::channel(WAITING);
        let cluster = self.cluster.clone();
        tokio::task::spawn_blocking(move || {
            let mut total = 0;
            for data in backup::pieces(&state, &cluster, term) {
                total += data.len() as u64;
                let piece = wire::BackupPiece { data, total: None };
                if pieces.blocking_send(Ok(piece)).is_err() {
                    return;
                }
            }
            let last = wire::BackupPiece { data: Vec::new(), total: Some(total) };
            let _ = pieces.blocking_send(Ok(last));
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn transfer_leader(
        &self,
        request: Request<wire::TransferLeaderRequest>,
    ) -> Result<Response<wire::TransferLeaderReply>, Status> {
        let to = request.into_inner().to;
        let to = (to != 0).then_some(RaftId(to));
        let role = self.driver.role();
        if role.leads && to == Some(RaftId(role.member)) {
            return Ok(Response::new(wire::TransferLeaderReply { led: true }));
        }
        let to = self.successor(to).await?;
        self.driver.transfer_leader(to).await.map_err(|error| status_of(&error))?.map_err(
            |why| {
                with_code(
                    Code::FailedPrecondition,
                    ErrorCode::INVALID_MEMBER_CHANGE,
                    why.to_string(),
                )
            },
        )?;
        Ok(Response::new(wire::TransferLeaderReply { led: false }))
    }
}

/// Why a member must not be removed now: most of the voters that are left are silent, so that nothing could be decided any
/// more. Only the leader knows. One that leaves already was let go before; who asks again has perhaps only lost the answer.
fn loses_majority(standing: &Standing, id: RaftId, leaving: &BTreeSet<RaftId>) -> Option<String> {
    let voters = &standing.membership.voters;
    if standing.leadership.role != Role::Leader || !voters.contains(&id) || leaving.contains(&id) {
        return None;
    }
    let is_silent = |id: &RaftId| standing.peers.iter().any(|peer| peer.id == *id && !peer.active);
    let left = voters.iter().filter(|one| **one != id && !leaving.contains(one));
    let (silent, heard): (Vec<RaftId>, Vec<RaftId>) = left.copied().partition(is_silent);
    (!silent.is_empty() && heard.len() <= silent.len()).then(|| {
        let silent: Vec<String> = silent.iter().map(|id| id.0.to_string()).collect();
        format!(
            "without member {} too few would be left to decide anything, because nothing is heard of member {}; remove that one \
             first, or bring it back",
            id.0,
            silent.join(" and ")
        )
    })
}

/// A member may be silent for a moment without being lost: after an election, or when it has much to do.
const SILENT_FOR: Duration = Duration::from_secs(1);
/// How often it is looked at meanwhile.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// How many pieces of a backup may wait for the network.
const WAITING: usize = 4;

fn info(standing: &Standing, room: &Room, id: MemberId, member: &Member) -> wire::MemberInfo {
    let raft = RaftId(id.0);
    let leads = standing.leadership.role == Role::Leader;
    let is_own = standing.id == raft;
    let peer = standing.peers.iter().find(|peer| peer.id == raft);
    let membership = &standing.membership;
    let role = if member.phase == MemberPhase::Leaving {
        "Leaving"
    } else if standing.leadership.leader == Some(raft) {
        "Leader"
    } else if membership.is_voter(raft) {
        "Voter"
    } else if membership.contains(raft) {
        "Learner"
    } else {
        "Joining"
    };
    wire::MemberInfo {
        member: id.0,
        address: member.address.clone(),
        version: member.version.clone(),
        role: role.into(),
        matched: if leads && is_own {
            Some(standing.durable.0)
        } else {
            peer.map(|peer| peer.matched.0)
        },
        disk_full: leads.then(|| room.is_full(id.0)),
        active: if leads && is_own { Some(true) } else { peer.map(|peer| peer.active) },
    }
}
