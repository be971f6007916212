//! The `People` gRPC service.

use std::sync::Arc;

use muster_apiserver::{
    Caller, CredentialRequest, Guard, audit, caller, invitation_basis, issue_credential, status_of,
};
use muster_driver::{Clock, Driver, DriverError};
use muster_model::{
    AccessRole, CredentialKind, Millis, Namespace, ObjectKey, PersonFault, PersonId, PersonName,
    Reason, UserName, check_group_name,
};
use muster_proto::v1 as wire;
use muster_state::{
    Basis, Body, Mention, People, Person, PersonChange, PersonCommand, ProviderLink, State,
};
use muster_trust::{Fingerprint, PublicUrl};
use tonic::{Request, Response, Status};
use tracing::info;

use super::api::invalid;
use super::memberships::{self, remaining_work};
use super::tokens::{created_token, grants_to_wire, person_name, seed, token_info};
use crate::grpc::request_id;

/// The longest life of an invitation, and of the login for which it is exchanged.
const MAX_TTL_SECS: u64 = 30 * 86_400;

/// The implementation of the `People` gRPC service. The guard admits only admins of the cluster,
/// except to `GetMemberships`.
#[derive(Debug, Clone)]
pub(crate) struct PeopleApi {
    pub(crate) driver: Driver,
    pub(crate) guard: Arc<Guard>,
    /// The authority that tokens pin.
    pub(crate) ca: Fingerprint,
    pub(crate) public_url: Option<PublicUrl>,
}

fn refusal(reason: impl Into<Reason>) -> Status {
    status_of(&DriverError::Rejected(reason.into()))
}

impl PeopleApi {
    async fn submit(&self, request: &[u8], command: PersonCommand) -> Result<(), Status> {
        let body = Body::Person(Box::new(command));
        self.driver.submit(request_id(request)?, body).await.map_err(|error| status_of(&error))?;
        self.driver.broadcast_commit().await.map_err(|error| status_of(&error))
    }

    async fn state(&self) -> Result<State, Status> {
        self.driver.read_linearizable(State::clone).await.map_err(|error| status_of(&error))
    }

    async fn describe(&self, name: PersonName) -> Result<Response<wire::PersonInfo>, Status> {
        let people = self.state().await?.people();
        let found = people.named(name.as_str());
        let (id, person) = found.ok_or_else(|| refusal(PersonFault::NotFound { name }))?;

        let mut info = person_info(&people, id, person);
        let valid = people.credentials(id).filter(|(_, token)| !token.has_expired(Clock.now()));
        info.credentials = valid.map(|(id, token)| token_info(&people, id, token)).collect();
        if let Caller::User { grants, person, .. } =
            self.guard.user_by_name(person.name.as_str(), &[])
        {
            info.grants = grants_to_wire(&grants);
            info.provider_groups_expire = person.and_then(|person| Some(person.groups_expire?.0));
        }
        Ok(Response::new(info))
    }
}

#[tonic::async_trait]
impl wire::people_server::People for PeopleApi {
    type ListPeopleStream =
        tokio_stream::Iter<std::vec::IntoIter<Result<wire::PersonInfo, Status>>>;

    async fn add_person(
        &self,
        request: Request<wire::ChangePersonRequest>,
    ) -> Result<Response<wire::PersonInfo>, Status> {
        let change = change(request.get_ref())?;
        let name = change.name.clone();
        self.submit(&request.get_ref().request_id, PersonCommand::Add(change)).await?;
        self.describe(name).await
    }

    async fn update_person(
        &self,
        request: Request<wire::ChangePersonRequest>,
    ) -> Result<Response<wire::PersonInfo>, Status> {
        let change = change(request.get_ref())?;
        let name = change.name.clone();
        self.submit(&request.get_ref().request_id, PersonCommand::Update(change)).await?;
        self.describe(name).await
    }

    async fn get_person(
        &self,
        request: Request<wire::GetPersonRequest>,
    ) -> Result<Response<wire::PersonInfo>, Status> {
        self.describe(person_name(&request.get_ref().name)?).await
    }

    async fn list_people(
        &self,
        request: Request<wire::ListPeopleRequest>,
    ) -> Result<Response<Self::ListPeopleStream>, Status> {
        let include_removed = request.get_ref().include_removed;
        let people = self.state().await?.people();
        let mut listed = Vec::new();
        for (id, person) in people.iter() {
            if include_removed || person.removed.is_none() {
                listed.push(Ok(person_info(&people, id, person)));
            }
        }
        Ok(Response::new(tokio_stream::iter(listed)))
    }

    async fn remove_person(
        &self,
        request: Request<wire::RemovePersonRequest>,
    ) -> Result<Response<wire::RemovePersonReply>, Status> {
        let request = request.into_inner();
        let name = person_name(&request.name)?;
        audit::object("users", "", name.as_str());

        let mut state = self.state().await?;
        let mut reply = removal_report(&state, &name).map_err(refusal)?;
        if request.dry_run {
            audit::dry_run();
            if !state.knows_user(&name) {
                return Err(refusal(PersonFault::NotFound { name }));
            }
        } else {
            self.submit(&request.request_id, PersonCommand::Remove(name.clone())).await?;
            info!(user = %name, "removed a user");
            state = self.state().await?;
            // After a retry, the first state was already without the person.
            if let Some((_, person)) = state.people().holders_of(name.as_str()).last() {
                reply.owner = person.owner.to_string();
            }
        }
        reply.remaining =
            remaining_work(&state, None).remove(&UserName(reply.owner.clone())).unwrap_or_default();
        Ok(Response::new(reply))
    }

    async fn get_memberships(
        &self,
        request: Request<wire::GetMembershipsRequest>,
    ) -> Result<Response<wire::GetMembershipsReply>, Status> {
        let team = Namespace::new(request.get_ref().namespace.as_str())
            .map_err(|error| invalid(format!("namespace: {error}")))?;
        caller(&request)?.require(AccessRole::Admin, Some(&team), "look at members")?;
        let state = self.state().await?;
        let memberships = memberships::describe(&self.guard, &state, &team, request.get_ref());
        Ok(Response::new(wire::GetMembershipsReply { memberships }))
    }

    async fn invite_person(
        &self,
        request: Request<wire::InvitePersonRequest>,
    ) -> Result<Response<wire::InvitePersonReply>, Status> {
        let request = request.into_inner();
        if !(1..=MAX_TTL_SECS).contains(&request.ttl_s) {
            let days = MAX_TTL_SECS / 86_400;
            return Err(invalid(format!("ttl: an invitation lives for one second to {days} days")));
        }
        let invitation = CredentialRequest {
            basis: Basis::Admin { name: person_name(&request.name)?, grants: Vec::new() },
            kind: CredentialKind::Invitation,
            ttl: Some(Millis::from_secs(request.ttl_s)),
            description: String::new(),
            seed: seed(&request.seed)?,
            ca: self.ca,
        };
        audit::detail(&request.name);

        let issued = issue_credential(&self.driver, invitation).await;
        let invitation = created_token(issued.map_err(|error| status_of(&error))?);
        let link = match &self.public_url {
            Some(url) => format!("{url}/#/invitation/{}", invitation.token),
            None => String::new(),
        };
        Ok(Response::new(wire::InvitePersonReply { invitation: Some(invitation), link }))
    }

    async fn redeem_invitation(
        &self,
        request: Request<wire::RedeemInvitationRequest>,
    ) -> Result<Response<wire::CreateTokenReply>, Status> {
        let request = request.into_inner();
        let basis = invitation_basis(&request.invitation);
        let ttl_secs = match request.ttl_s {
            0 => MAX_TTL_SECS,
            requested => requested.min(MAX_TTL_SECS),
        };
        let login = CredentialRequest {
            basis: basis.ok_or_else(|| refusal(PersonFault::InvitationInvalid))?,
            kind: CredentialKind::Login,
            ttl: Some(Millis::from_secs(ttl_secs)),
            description: request.description,
            seed: seed(&request.seed)?,
            ca: self.ca,
        };

        let issued = issue_credential(&self.driver, login).await;
        let issued = issued.map_err(|error| status_of(&error))?;
        audit::signed_in(&issued.name);
        Ok(Response::new(created_token(issued)))
    }
}

/// Validates a request, and reports all its errors at once.
fn change(request: &wire::ChangePersonRequest) -> Result<PersonChange, Status> {
    let name = person_name(&request.name);
    let mut problems =
        Vec::from_iter(name.as_ref().err().map(|status| status.message().to_owned()));
    for group in &request.add_groups {
        if let Err(error) = check_group_name(group) {
            problems.push(format!("group: {group:?} is not valid: {error}"));
        } else if request.remove_groups.contains(group) {
            problems.push(format!("group: {group:?} cannot be both added and removed"));
        }
    }
    if !problems.is_empty() {
        return Err(invalid(problems.join("\n")));
    }

    let added = request.add_groups.iter().map(|group| format!("+{group}"));
    let removed = request.remove_groups.iter().map(|group| format!("-{group}"));
    let link = request.await_provider.then(|| "link-provider".to_owned());
    let name = name?;
    audit::object("users", "", name.as_str());
    audit::detail(&added.chain(removed).chain(link).collect::<Vec<_>>().join(", "));
    Ok(PersonChange {
        name,
        add_groups: request.add_groups.clone(),
        remove_groups: request.remove_groups.clone(),
        awaits_provider: request.await_provider,
    })
}

fn person_info(people: &People, id: PersonId, person: &Person) -> wire::PersonInfo {
    let valid = people.credentials(id).filter(|(_, token)| !token.has_expired(Clock.now()));
    let identity = person.identity();
    wire::PersonInfo {
        id: id.0,
        name: person.name.to_string(),
        owner: person.owner.to_string(),
        groups: person.groups.iter().cloned().collect(),
        provider_groups: person.provider_groups.iter().cloned().collect(),
        issuer: identity.map(|identity| identity.issuer.clone()).unwrap_or_default(),
        subject: identity.map(|identity| identity.subject.clone()).unwrap_or_default(),
        awaits_provider: person.link == ProviderLink::Awaited,
        created: person.created.0,
        removed: person.removed.map(|at| at.0),
        credential_count: u32::try_from(valid.count()).unwrap_or(u32::MAX),
        credentials: Vec::new(),
        grants: Vec::new(),
        provider_groups_expire: None,
    }
}

fn qualified_name(key: &ObjectKey) -> String {
    if key.namespace.is_empty() {
        return key.name.clone();
    }
    format!("{}/{}", key.namespace, key.name)
}

/// Describes what removing a user changes in a state.
fn removal_report(state: &State, name: &PersonName) -> Result<wire::RemovePersonReply, Reason> {
    let people = state.people();
    let owner = people.owner_name(name.as_str()).to_string();
    let mut reply = wire::RemovePersonReply { owner, ..wire::RemovePersonReply::default() };
    if let Some((id, _)) = people.named(name.as_str()) {
        reply.credentials = people.credentials(id).map(|(id, _)| id.to_string()).collect();
    }
    for (key, mention) in state.mentions(name)? {
        match mention {
            Mention::Binding => reply.bindings.push(qualified_name(&key)),
            Mention::TeamOwner => reply.teams.push(key.name),
            Mention::UnixAccount => reply.had_unix_account = true,
            Mention::PriorityClass => reply.priority_classes.push(key.name),
            Mention::RecurringRun => reply.recurring_runs.push(qualified_name(&key)),
        }
    }
    Ok(reply)
}
