//! The `Members` gRPC service: lists and removes members, transfers leadership, takes backups and
//! rotates the key of Secrets.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_apiserver::{audit, status_of, with_code};
use muster_consensus::{MemberId as RaftId, Role, Status as RaftStatus};
use muster_driver::Driver;
use muster_model::{ErrorCode, MemberId, RequestId};
use muster_proto::v1 as wire;
use muster_state::{Body, KeyId, Member, MemberPhase, RemoveMember, State};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

use super::apply::request_id;
use crate::backup;
use crate::encryption::KeyKeeper;
use crate::peers::DiskStatus;

/// The implementation of the `Members` gRPC service.
#[derive(Debug, Clone)]
pub(crate) struct MembersApi {
    driver: Driver,
    cluster: String,
    disk_status: DiskStatus,
    keys: Arc<KeyKeeper>,
}

impl MembersApi {
    pub(crate) fn new(
        driver: Driver,
        cluster: String,
        disk_status: DiskStatus,
        keys: Arc<KeyKeeper>,
    ) -> Self {
        Self { driver, cluster, disk_status, keys }
    }

    /// Chooses the target of a leadership transfer. A member with a full disk is refused, because
    /// it would hand leadership back. `None` lets Raft choose the most up-to-date member.
    async fn choose_successor(&self, wanted: Option<RaftId>) -> Result<Option<RaftId>, Status> {
        let refused = |reason: String| {
            Err(with_code(Code::FailedPrecondition, ErrorCode::INVALID_MEMBER_CHANGE, reason))
        };
        match wanted {
            Some(to) if self.disk_status.is_full(to.0) => {
                refused(format!("the disk of member {} is full; free some space there", to.0))
            }
            Some(to) => Ok(Some(to)),
            None => {
                let raft_status = self.driver.status().await.map_err(|error| status_of(&error))?;
                let others = raft_status.peers.iter();
                let others =
                    others.filter(|peer| peer.active && raft_status.membership.is_voter(peer.id));
                let others: Vec<_> = others.collect();
                if others.is_empty() {
                    return refused("no other member that votes can be reached".into());
                }

                let is_full = |id: &RaftId| self.disk_status.is_full(id.0);
                if !others.iter().any(|peer| is_full(&peer.id)) {
                    return Ok(None);
                }

                let candidates = others.iter().filter(|peer| !is_full(&peer.id));
                match candidates.max_by_key(|peer| peer.matched.0) {
                    Some(best) => Ok(Some(best.id)),
                    None => refused("the disks of the other members are full".into()),
                }
            }
        }
    }

    /// Starts the removal of a member, unless the others would have no majority.
    pub(crate) async fn remove(
        &self,
        id: MemberId,
        request: Option<RequestId>,
    ) -> Result<(), Status> {
        self.check_removal(id).await?;
        let body = Body::RemoveMember(RemoveMember { id });
        self.driver.submit(request, body).await.map_err(|error| status_of(&error))?;
        Ok(())
    }

    /// Fails if removing the member would leave no responsive majority, and that is still so after
    /// a grace period.
    async fn check_removal(&self, id: MemberId) -> Result<(), Status> {
        let started = Instant::now();
        loop {
            let raft_status = self.driver.status().await.map_err(|error| status_of(&error))?;
            let leaving = |state: &State| {
                let members = state.tables().members.iter();
                let leaving = members.filter(|(_, member)| member.phase == MemberPhase::Leaving);
                leaving.map(|(id, _)| RaftId(id.0)).collect::<BTreeSet<_>>()
            };
            let leaving =
                self.driver.read_linearizable(leaving).await.map_err(|error| status_of(&error))?;
            match loses_majority(&raft_status, RaftId(id.0), &leaving) {
                None => return Ok(()),
                Some(reason) if started.elapsed() >= UNRESPONSIVE_GRACE_PERIOD => {
                    return Err(with_code(
                        Code::FailedPrecondition,
                        ErrorCode::INVALID_MEMBER_CHANGE,
                        reason,
                    ));
                }
                Some(_) => tokio::time::sleep(POLL_INTERVAL).await,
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
        // A follower may be out of date or even removed, so it redirects. If there is no leader, it
        // answers from its own state.
        if let Some(redirect) = self.driver.redirect_to_leader() {
            return Err(status_of(&redirect));
        }
        let raft_status = self.driver.status().await.map_err(|error| status_of(&error))?;
        let records = self.driver.read_applied(|state| {
            let members = state.tables().members.iter();
            members.map(|(id, member)| (*id, member.clone())).collect::<Vec<_>>()
        });
        let members = records
            .iter()
            .map(|(id, member)| member_info(&raft_status, &self.disk_status, *id, member));
        let members = members.collect();
        Ok(Response::new(wire::ListMembersReply {
            members,
            term: raft_status.leadership.term.0,
            commit: raft_status.commit.0,
            answered_by: raft_status.id.0,
        }))
    }

    async fn remove_member(
        &self,
        request: Request<wire::RemoveMemberRequest>,
    ) -> Result<Response<wire::RemoveMemberReply>, Status> {
        let wire::RemoveMemberRequest { member, request_id: request } = request.into_inner();
        audit::object("members", "", &member.to_string());
        self.remove(MemberId(member), request_id(&request)?).await?;
        Ok(Response::new(wire::RemoveMemberReply {}))
    }

    type BackupStream = ReceiverStream<Result<wire::BackupPiece, Status>>;

    async fn backup(
        &self,
        _request: Request<wire::BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        let term = self.driver.role().term;
        let state = self.driver.snapshot().await.map_err(|error| status_of(&error))?;
        let (pieces, stream) = mpsc::channel(BACKUP_CHANNEL_CAPACITY);
        let cluster = self.cluster.clone();
        tokio::task::spawn_blocking(move || {
            let mut total = 0;
            for data in backup::encode_chunks(&state.decrypted(), &cluster, term) {
                total += data.len() as u64;
                let piece = wire::BackupPiece { data, ..wire::BackupPiece::default() };
                if pieces.blocking_send(Ok(piece)).is_err() {
                    return;
                }
            }

            let unreadable_secrets = state.unreadable_secrets().count() as u64;
            let last = wire::BackupPiece {
                data: Vec::new(),
                total: Some(total),
                secrets: Some(state.secrets().count() as u64 - unreadable_secrets),
                unreadable_secrets,
            };
            let _ = pieces.blocking_send(Ok(last));
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn get_encryption(
        &self,
        _request: Request<wire::GetEncryptionRequest>,
    ) -> Result<Response<wire::EncryptionStatus>, Status> {
        self.keys.status().await.map(Response::new)
    }

    async fn rotate_key(
        &self,
        request: Request<wire::RotateKeyRequest>,
    ) -> Result<Response<wire::RotateKeyReply>, Status> {
        let replaces = request.into_inner().replaces;
        audit::object("encryptionkeys", "", replaces.as_deref().unwrap_or_default());
        self.keys.rotate(replaces.map(KeyId)).await?;
        Ok(Response::new(wire::RotateKeyReply {}))
    }

    async fn reset_time(
        &self,
        request: Request<wire::ResetTimeRequest>,
    ) -> Result<Response<wire::ResetTimeReply>, Status> {
        super::cluster_time::reset(&self.driver, request.into_inner()).await.map(Response::new)
    }

    async fn transfer_leader(
        &self,
        request: Request<wire::TransferLeaderRequest>,
    ) -> Result<Response<wire::TransferLeaderReply>, Status> {
        let to = request.into_inner().to;
        audit::object("members", "", &to.to_string());
        let to = (to != 0).then_some(RaftId(to));
        let role = self.driver.role();
        if role.leads && to == Some(RaftId(role.member)) {
            return Ok(Response::new(wire::TransferLeaderReply { led: true }));
        }
        let to = self.choose_successor(to).await?;
        self.driver.transfer_leader(to).await.map_err(|error| status_of(&error))?.map_err(
            |reason| {
                with_code(
                    Code::FailedPrecondition,
                    ErrorCode::INVALID_MEMBER_CHANGE,
                    reason.to_string(),
                )
            },
        )?;
        Ok(Response::new(wire::TransferLeaderReply { led: false }))
    }
}

/// Returns an error message if removing `id` would leave no responsive majority of voters. Only the
/// leader can tell. A member that is already leaving passes, because the request may be a retry.
fn loses_majority(
    raft_status: &RaftStatus,
    id: RaftId,
    leaving: &BTreeSet<RaftId>,
) -> Option<String> {
    let voters = &raft_status.membership.voters;
    if raft_status.leadership.role != Role::Leader || !voters.contains(&id) || leaving.contains(&id)
    {
        return None;
    }
    let is_silent =
        |id: &RaftId| raft_status.peers.iter().any(|peer| peer.id == *id && !peer.active);
    let remaining = voters.iter().filter(|voter| **voter != id && !leaving.contains(voter));
    let (silent, responsive): (Vec<RaftId>, Vec<RaftId>) = remaining.copied().partition(is_silent);
    (!silent.is_empty() && responsive.len() <= silent.len()).then(|| {
        let silent: Vec<String> = silent.iter().map(|id| id.0.to_string()).collect();
        format!(
            "without member {} too few would be left to decide anything, because member {} is not \
             responding; remove that member first, or bring it back",
            id.0,
            silent.join(" and ")
        )
    })
}

/// A healthy member can be unresponsive this long, after an election or under load.
const UNRESPONSIVE_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// How often unresponsive members are checked during the grace period.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The number of backup chunks buffered for the network.
const BACKUP_CHANNEL_CAPACITY: usize = 4;

fn member_info(
    raft_status: &RaftStatus,
    disk_status: &DiskStatus,
    id: MemberId,
    member: &Member,
) -> wire::MemberInfo {
    let raft = RaftId(id.0);
    let leads = raft_status.leadership.role == Role::Leader;
    let is_own = raft_status.id == raft;
    let peer = raft_status.peers.iter().find(|peer| peer.id == raft);

    let membership = &raft_status.membership;
    let role = if member.phase == MemberPhase::Leaving {
        "Leaving"
    } else if raft_status.leadership.leader == Some(raft) {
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
            Some(raft_status.durable.0)
        } else {
            peer.map(|peer| peer.matched.0)
        },
        disk_full: leads.then(|| disk_status.is_full(id.0)),
        active: if leads && is_own { Some(true) } else { peer.map(|peer| peer.active) },
    }
}
