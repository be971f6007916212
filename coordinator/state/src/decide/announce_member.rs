//! Records a member's address and version. Sent by the first member of a new cluster, and by any
//! member that starts with a different address or version.

use muster_model::Reason;

use crate::command::{Accepted, AnnounceMember};
use crate::draft::Draft;
use crate::record::{Member, MemberPhase};

pub(super) fn decide(draft: &mut Draft<'_>, announce: &AnnounceMember) -> Result<Accepted, Reason> {
    let id = announce.id;
    let old = draft.member(id).cloned();
    // Only the first member of a new cluster may announce itself without having been added.
    let is_first = draft.base.tables().members.iter().next().is_none();
    if old.is_none() && !is_first {
        return Err(Reason::MemberNotFound { member: id });
    }
    let mut others = draft.base.tables().members.iter().filter(|(other, _)| **other != id);
    if let Some((other, _)) = others.find(|(_, member)| member.address == announce.address) {
        let address = announce.address.clone();
        return Err(Reason::MemberAddressTaken { member: *other, address });
    }
    draft.check_member_version(&announce.version)?;
    let member = Member {
        address: announce.address.clone(),
        version: announce.version.clone(),
        joined: old.as_ref().map_or(draft.now, |old| old.joined),
        gateway: old.as_ref().and_then(|old| old.gateway.clone()),
        phase: old.map_or(MemberPhase::Staying, |old| old.phase),
    };
    draft.set_member(id, Some(member));
    draft.reserve_member_id(id);
    draft.raise_level();
    Ok(Accepted::Member(id))
}
