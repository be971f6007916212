//! The routes that controllers publish, and the replica counts that the autoscaler decides.

use std::collections::BTreeMap;

use muster_model::routes::{BackendName, Routing, Scaling};
use muster_model::{MemberId, ObjectKey, Reason, Severity};

use crate::command::{Accepted, Notice};
use crate::draft::Draft;
use crate::record::{Member, MemberPhase};
use crate::state::State;

/// The replica counts that the autoscaler has decided for the backends of one object.
pub type Scales = BTreeMap<BackendName, u32>;

/// See [`Body::Scale`](crate::Body::Scale).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scale {
    pub object: ObjectKey,
    pub backend: BackendName,
    pub replicas: u32,
    /// Which load gave this count. It is recorded as an event of the object.
    pub message: String,
}

/// See [`Body::AnnounceGateway`](crate::Body::AnnounceGateway).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnnounceGateway {
    pub member: MemberId,
    /// See [`Member::gateway`]. It is empty if the leader withdraws the URL of a silent member.
    pub url: String,
}

impl State {
    /// Returns what an object's controller has published for the gateway.
    pub fn routing(&self, object: &ObjectKey) -> Option<&Routing> {
        self.tables().routings.get(object)
    }

    /// Returns how many replicas a backend should have. The backend need not be published yet.
    pub fn desired_replicas(
        &self,
        object: &ObjectKey,
        backend: &BackendName,
        scaling: &Scaling,
    ) -> u32 {
        let scales = self.tables().scales.get(object);
        scaling.replicas(scales.and_then(|scales| scales.get(backend)).copied())
    }

    /// Returns the URL of the gateway to show to users, which is that of the oldest member.
    pub fn gateway_url(&self) -> Option<&str> {
        let members = self.tables().members.iter().map(|(_, member)| member);
        let mut staying = members.filter(|member| member.phase == MemberPhase::Staying);
        staying.find_map(|member| member.gateway.as_deref())
    }
}

/// Replaces an object's routing, and forgets the counts of backends that are gone.
pub(crate) fn publish(draft: &mut Draft<'_>, object: &ObjectKey, routing: &Routing) {
    let mut scales = draft.base.tables().scales.get(object).cloned().unwrap_or_default();
    scales.retain(|backend, _| routing.backends.contains_key(backend));
    draft.set_scales(object.clone(), (!scales.is_empty()).then_some(scales));
    draft.set_routing(object.clone(), (!routing.is_empty()).then(|| routing.clone()));
}

pub(crate) fn scale(draft: &mut Draft<'_>, scale: &Scale) -> Result<Accepted, Reason> {
    let Scale { object: key, backend, replicas, message } = scale;
    let state = draft.base;
    let published = state.routing(key).and_then(|routing| routing.backends.get(backend));
    let Some((object, published)) = state.tables().objects.get(key).zip(published) else {
        return Err(Reason::StalePlan { reason: format!("{key} has no backend {backend}") });
    };
    let before = state.desired_replicas(key, backend, &published.scaling);
    let replicas = published.scaling.replicas(Some(*replicas));
    if replicas == before {
        return Ok(Accepted::Done);
    }
    let mut scales = state.tables().scales.get(key).cloned().unwrap_or_default();
    scales.insert(backend.clone(), replicas);
    draft.set_scales(key.clone(), Some(scales));
    let notice = Notice {
        severity: Severity::Normal,
        reason: if replicas > before { "ScaledUp" } else { "ScaledDown" }.into(),
        message: format!("Scaled {backend} from {before} to {replicas}: {message}"),
    };
    draft.object_event(key, &object.uid, &notice);
    Ok(Accepted::Done)
}

pub(crate) fn announce_gateway(
    draft: &mut Draft<'_>,
    announce: &AnnounceGateway,
) -> Result<Accepted, Reason> {
    let id = announce.member;
    let member = draft.member(id).cloned().ok_or(Reason::MemberNotFound { member: id })?;
    let gateway = Some(announce.url.clone()).filter(|url| !url.is_empty());
    draft.set_member(id, Some(Member { gateway, ..member }));
    Ok(Accepted::Done)
}
