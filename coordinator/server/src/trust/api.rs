//! The `Trust` gRPC service: enrolment, certificates, tokens and revocation.

use std::sync::Arc;

use muster_apiserver::{Caller, OPERATOR_USER, audit, caller, status_of, with_code};
use muster_driver::{Clock, Driver, DriverError};
use muster_model::{
    AccessRole, ErrorCode, Grant, JoinRole, MemberId, Millis, NodeName, PersonName, Reason, TokenId,
};
use muster_proto::v1 as wire;
use muster_state::{
    Accepted, AddMember, Body, CreateToken, MemberPhase, PersonCommand, RemoveToken, Revoke, State,
    TokenPurpose, UseToken,
};
use muster_trust::{Fingerprint, JoinToken, Peer, RenewalProof, Subject};
use tonic::{Code, Request, Response, Status};
use tracing::{info, warn};

use super::expired;
use super::local::Trust;
use super::tokens::{self, UserTokenRequest};
use crate::grpc::{MembersApi, request_id};

/// The maximum lifetime of a join token. Creating a new token is safer than keeping an old
/// one around.
const MAX_JOIN_TTL_SECS: u64 = 30 * 86_400;
/// The maximum number of machines that may join with one token.
const MAX_TOKEN_USES: u32 = 100_000;

/// The implementation of the `Trust` gRPC service. Without TLS, `trust` is `None` and no
/// certificates are issued.
#[derive(Debug, Clone)]
pub(crate) struct TrustApi {
    driver: Driver,
    members: MembersApi,
    trust: Option<Arc<Trust>>,
}

pub(super) fn invalid(message: impl Into<String>) -> Status {
    with_code(Code::InvalidArgument, ErrorCode::INVALID_MANIFEST, message)
}

fn unauthenticated(reason: &dyn std::error::Error) -> Status {
    with_code(Code::Unauthenticated, ErrorCode::UNAUTHENTICATED, reason.to_string())
}

impl TrustApi {
    pub(crate) fn new(driver: Driver, members: MembersApi, trust: Option<Trust>) -> Self {
        Self { driver, members, trust: trust.map(Arc::new) }
    }

    /// Returns the fingerprint that tokens pin. Without TLS there is nothing to pin.
    pub(crate) fn pinned_authority(&self) -> Fingerprint {
        match &self.trust {
            Some(trust) => trust.authority().certificate().fingerprint(),
            None => Fingerprint::of(&[]),
        }
    }

    fn trust(&self) -> Result<&Trust, Status> {
        self.trust.as_deref().ok_or_else(|| {
            with_code(
                Code::FailedPrecondition,
                ErrorCode::TLS_UNAVAILABLE,
                "this coordinator listens on loopback without TLS, so other machines cannot join; \
                 start it with --tls, or with a --listen address that others can reach",
            )
        })
    }

    async fn submit(&self, body: Body) -> Result<Accepted, Status> {
        self.driver.submit(None, body).await.map_err(|error| status_of(&error))
    }

    fn issue(&self, request: &[u8], subject: &Subject) -> Result<Vec<u8>, Status> {
        let applied = self.driver.read_applied(State::applied);
        let issued = self.trust()?.issue(request, subject, applied);
        issued.map_err(|error| invalid(format!("csr: {error}")))
    }

    /// Returns the id of a node's agent.
    async fn agent_of(&self, node: String) -> Result<String, Status> {
        let name = node.clone();
        let find =
            move |state: &State| state.node(state.node_id(&name)?).map(|node| node.agent.clone());
        let found = self.driver.read_linearizable(find).await.map_err(|error| status_of(&error))?;
        found.ok_or_else(|| status_of(&DriverError::Rejected(Reason::NodeNotFound { node })))
    }

    /// Removes a member whose certificate is being revoked, since it would issue itself a new one.
    async fn remove_revoked_member(&self, id: MemberId) -> Result<(), Status> {
        let phase = |state: &State| state.member(id).map(|member| member.phase);
        let phase = self.driver.read_linearizable(phase).await;
        if phase.map_err(|error| status_of(&error))? == Some(MemberPhase::Staying) {
            self.members.remove(id, None).await?;
        }
        Ok(())
    }

    async fn create_join_token(
        &self,
        join: &wire::JoinPurpose,
        ttl_s: u64,
        token: JoinToken,
    ) -> Result<wire::CreateTokenReply, Status> {
        self.trust()?;
        let role = match &*join.role {
            "agent" => JoinRole::Agent,
            "member" => JoinRole::Member,
            other => return Err(invalid(format!("role: {other:?} is neither agent nor member"))),
        };
        if !(1..=MAX_JOIN_TTL_SECS).contains(&ttl_s) {
            return Err(invalid(format!(
                "ttl: a join token lives for one second to {} days",
                MAX_JOIN_TTL_SECS / 86_400
            )));
        }
        if !(1..=MAX_TOKEN_USES).contains(&join.uses) {
            return Err(invalid(format!(
                "uses: 1 to {MAX_TOKEN_USES} machines may join with a token"
            )));
        }

        let id = format!("join-{}", token.id);
        audit::object("tokens", "", &id);
        audit::detail(&role.to_string());
        let create = CreateToken {
            id: TokenId(id.clone()),
            hash: token.hash().0,
            purpose: TokenPurpose::Join { role, uses: join.uses, used_by: Vec::new() },
            ttl: Some(Millis::from_secs(ttl_s)),
        };
        self.submit(Body::CreateToken(create)).await?;
        self.driver.broadcast_commit().await.map_err(|error| status_of(&error))?;
        Ok(wire::CreateTokenReply {
            id,
            token: token.expose(),
            ..wire::CreateTokenReply::default()
        })
    }

    /// Adds a joining member to the cluster, and returns its id.
    async fn add_member(&self, join: wire::JoinRequest) -> Result<u64, Status> {
        let id = request_id(&join.request_id)?;
        let add = AddMember { address: join.address, version: join.version };
        let added = self.driver.submit(id, Body::AddMember(add)).await;
        match added.map_err(|error| status_of(&error))? {
            Accepted::Member(MemberId(member)) => Ok(member),
            _ => Err(Status::internal("unexpected result of adding a member")),
        }
    }
}

#[tonic::async_trait]
impl wire::trust_server::Trust for TrustApi {
    async fn enrol(
        &self,
        request: Request<wire::EnrolRequest>,
    ) -> Result<Response<wire::EnrolReply>, Status> {
        use wire::enrol_request::As;
        let (token, hash) = caller(&request)?.require_joiner()?;
        let trust = self.trust()?;
        let wire::EnrolRequest { csr, r#as } = request.into_inner();
        let key = csr_fingerprint(&csr);

        let role = match &r#as {
            Some(As::Agent(agent)) => {
                audit::object("nodes", "", &agent.node);
                NodeName::new(agent.node.clone())
                    .map_err(|error| invalid(format!("agent.node: {error}")))?;
                JoinRole::Agent
            }
            Some(As::Member(join)) => {
                audit::object("members", "", &join.address);
                JoinRole::Member
            }
            None => return Err(invalid("as: must be an agent or a member")),
        };

        // Validate the CSR first, so that an invalid request does not use up the token.
        self.issue(&csr, &Subject::Member { id: 1 })?;
        self.submit(Body::UseToken(UseToken { id: token.clone(), hash, role, key })).await?;
        let mut reply = wire::EnrolReply {
            cluster: trust.authority().cluster().to_owned(),
            ca: trust.authority().certificate().pem(),
            ..wire::EnrolReply::default()
        };

        let subject = match r#as {
            Some(As::Agent(wire::EnrolAgent { node, agent })) => Subject::Agent { node, agent },
            Some(As::Member(join)) => {
                reply.member = self.add_member(join).await?;
                reply.ca_key = trust.authority().key_pem().to_owned();
                let known = self.driver.members().borrow().clone();
                let address = |(member, address)| wire::PeerAddress { member, address };
                reply.members = known.into_iter().map(address).collect();
                Subject::Member { id: reply.member }
            }
            None => return Err(invalid("as: must be an agent or a member")),
        };
        reply.certificate = self.issue(&csr, &subject)?;
        info!(%subject, %token, "a machine joined with a token");
        Ok(Response::new(reply))
    }

    async fn renew(
        &self,
        request: Request<wire::RenewRequest>,
    ) -> Result<Response<wire::RenewReply>, Status> {
        let caller = caller(&request)?;
        let token_name = caller.credential().and_then(TokenId::user_token_name).map(str::to_owned);
        let subject = match caller {
            Caller::Agent { node, agent } => Subject::Agent { node, agent },
            // Users must present their token. Otherwise a stolen certificate could be
            // renewed forever.
            Caller::User { name, .. } if !has_certificate(&request) => {
                Subject::User { name: token_name.unwrap_or(name) }
            }
            _ => {
                return Err(invalid(
                    "agents renew their certificates here, and users get one for their token: \
                     `muster login --certificate`",
                ));
            }
        };
        audit::object("certificates", "", &subject.to_string());
        let authority = self.trust()?.authority();
        let certificate = self.issue(&request.into_inner().csr, &subject)?;
        info!(%subject, "issued a certificate");
        Ok(Response::new(wire::RenewReply {
            certificate,
            cluster: authority.cluster().to_owned(),
            ca: authority.certificate().pem(),
        }))
    }

    async fn renew_expired(
        &self,
        request: Request<wire::RenewExpiredRequest>,
    ) -> Result<Response<wire::RenewReply>, Status> {
        let wire::RenewExpiredRequest { csr, certificate, signature } = request.into_inner();
        let authority = self.trust()?.authority();
        let proof = RenewalProof { certificate, signature };
        let proven = proof.verify(authority, &csr).map_err(|error| unauthenticated(&error))?;
        let subject = &proven.subject;
        audit::object("certificates", "", &subject.to_string());

        // The certificate is dated before the check, so a revocation that the check misses covers
        // it. The read is linearizable, because a member that was down may lack a revocation.
        let certificate = self.issue(&csr, subject)?;
        let verdict = self.driver.read_linearizable(|state| expired::check(state, &proven)).await;
        verdict.map_err(|error| status_of(&error))?.map_err(|error| unauthenticated(&error))?;

        if let Subject::Agent { node, agent } = subject.clone() {
            audit::caller(&Caller::Agent { node, agent });
        }
        info!(%subject, "renewed an expired certificate");
        Ok(Response::new(wire::RenewReply {
            certificate,
            cluster: authority.cluster().to_owned(),
            ca: authority.certificate().pem(),
        }))
    }

    async fn create_token(
        &self,
        request: Request<wire::CreateTokenRequest>,
    ) -> Result<Response<wire::CreateTokenReply>, Status> {
        use wire::create_token_request::Purpose;
        let caller = caller(&request)?;
        let has_certificate = has_certificate(&request);
        let wire::CreateTokenRequest { ttl_s, purpose, seed } = request.into_inner();
        let seed = tokens::seed(&seed)?;
        let ca = self.pinned_authority();
        let ttl = (ttl_s > 0).then(|| Millis::from_secs(ttl_s));

        let reply = match purpose {
            Some(Purpose::Join(join)) => {
                caller.require(AccessRole::Admin, None, "create join tokens")?;
                self.create_join_token(&join, ttl_s, JoinToken::new(&seed, ca)).await?
            }
            Some(Purpose::User(user)) => {
                let request = UserTokenRequest { caller, has_certificate, user, ttl, seed, ca };
                tokens::create(&self.driver, request).await?
            }
            None => return Err(invalid("purpose: a token is for joining or for a user")),
        };
        info!(token = %reply.id, "created a token");
        Ok(Response::new(reply))
    }

    async fn list_tokens(
        &self,
        request: Request<wire::ListTokensRequest>,
    ) -> Result<Response<wire::ListTokensReply>, Status> {
        let caller = caller(&request)?;
        let tokens = self.driver.read_linearizable(|state| tokens::list(state, &caller)).await;
        let tokens = tokens.map_err(|error| status_of(&error))?;
        Ok(Response::new(wire::ListTokensReply { tokens }))
    }

    async fn remove_token(
        &self,
        request: Request<wire::RemoveTokenRequest>,
    ) -> Result<Response<wire::RemoveTokenReply>, Status> {
        let caller = caller(&request)?;
        let wire::RemoveTokenRequest { id, request_id: request } = request.into_inner();
        let id = TokenId(id);
        let people = self.driver.read_linearizable(State::people).await;
        let people = people.map_err(|error| status_of(&error))?;
        let holder = people.holder_of(&id);
        // A user may paste a whole token where its id belongs.
        if holder.is_some() || people.token(&id).is_some() {
            audit::object("tokens", "", &id.0);
        }

        let is_own = caller.person().is_some_and(|person| holder == Some(person.id));
        let body = if is_own {
            Body::Person(Box::new(PersonCommand::Retire(id)))
        } else {
            caller.require(AccessRole::Admin, None, "remove tokens other than their own")?;
            Body::RemoveToken(RemoveToken { id })
        };
        let result = self.driver.submit(request_id(&request)?, body).await;
        result.map_err(|error| status_of(&error))?;
        self.driver.broadcast_commit().await.map_err(|error| status_of(&error))?;
        Ok(Response::new(wire::RemoveTokenReply {}))
    }

    async fn revoke(
        &self,
        request: Request<wire::RevokeRequest>,
    ) -> Result<Response<wire::RevokeReply>, Status> {
        let mut subject = request.into_inner().subject;
        let node = subject.strip_prefix("agent/").filter(|rest| !rest.contains('/'));
        if let Some(node) = node.map(ToOwned::to_owned) {
            subject = format!("agent/{node}/{}", self.agent_of(node.clone()).await?);
        }
        let parsed = parse_subject(&subject)?;
        audit::object("certificates", "", &subject);

        let known = self.driver.read_linearizable(|state| is_known(state, &parsed)).await;
        let known = known.map_err(|error| status_of(&error))?;
        if let Subject::Member { id } = parsed
            && let Err(refusal) = self.remove_revoked_member(MemberId(id)).await
        {
            // The revocation must not be lost, so it goes ahead.
            warn!(
                reason = refusal.message(),
                "member {id} is being revoked but was not removed, so it can issue itself a new \
                 certificate; remove it with `muster members remove {id}`"
            );
        }

        self.submit(Body::Revoke(Revoke { subject: subject.clone(), clock: Clock.wall() })).await?;
        Ok(Response::new(wire::RevokeReply { known, subject }))
    }

    async fn who_am_i(
        &self,
        request: Request<wire::WhoAmIRequest>,
    ) -> Result<Response<wire::WhoAmIReply>, Status> {
        let caller = caller(&request)?;
        let grants: Vec<Grant> = match &caller {
            Caller::Owner => vec![Grant::everything()],
            Caller::User { grants, .. } => grants.to_vec(),
            _ => Vec::new(),
        };
        let who = match &caller {
            Caller::User { name, .. } => name.clone(),
            other => other.to_string(),
        };
        let kind = caller
            .credential()
            .and_then(|id| self.driver.read_applied(|state| state.tables().tokens.get(id)?.kind()));
        Ok(Response::new(wire::WhoAmIReply {
            who,
            grants: tokens::grants_to_wire(&grants),
            groups: caller.groups().to_vec(),
            credential: caller.credential().map(ToString::to_string).unwrap_or_default(),
            credential_kind: kind.map(|kind| kind.name().to_owned()).unwrap_or_default(),
        }))
    }
}

fn has_certificate<T>(request: &Request<T>) -> bool {
    request.extensions().get::<Peer>().is_some_and(|peer| peer.subject.is_some())
}

/// Parses the subject of a revocation. A person's name need not be valid in a certificate.
fn parse_subject(subject: &str) -> Result<Subject, Status> {
    if let Some(Ok(name)) = subject.strip_prefix("user/").map(PersonName::new) {
        return Ok(Subject::User { name: name.to_string() });
    }
    let cluster = "any";
    Subject::parse(&format!("muster://{cluster}/{subject}"), cluster).map_err(|_| {
        invalid(format!(
            "subject: {subject:?} is invalid; write it as agent/NODE, agent/NODE/AGENT, member/ID \
             or user/NAME"
        ))
    })
}

/// Returns whether the subject exists in the state.
fn is_known(state: &State, subject: &Subject) -> bool {
    match subject {
        Subject::Member { id } => state.member(MemberId(*id)).is_some(),
        Subject::Agent { node, agent } => {
            let node = state.node_id(node).and_then(|id| state.node(id));
            node.is_some_and(|node| node.agent == *agent)
        }
        Subject::User { name } => {
            name == OPERATOR_USER
                || state.people().named(name).is_some()
                || state.tables().tokens.get(&TokenId::of_user_token(name)).is_some()
        }
    }
}

/// Returns the fingerprint that distinguishes one machine's request from another's.
fn csr_fingerprint(csr: &[u8]) -> [u8; 32] {
    Fingerprint::of(csr).bytes()
}
