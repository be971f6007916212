//! Adds a member to the coordinator. Raft adds it as a learner and promotes it to a voter once it
//! has caught up.

use muster_model::Reason;

use crate::command::{Accepted, AddMember};
use crate::draft::Draft;
use crate::record::{Member, MemberPhase};

/// More members only slow down commits (Raft thesis, section 2.1: five members tolerate two
/// failures).
const MAX_MEMBERS: usize = 9;

pub(super) fn decide(draft: &mut Draft<'_>, add: &AddMember) -> Result<Accepted, Reason> {
    let members = &draft.base.tables().members;
    if let Some((id, _)) = members.iter().find(|(_, member)| member.address == add.address) {
        return Err(Reason::MemberAddressTaken { member: *id, address: add.address.clone() });
    }
    if members.iter().count() >= MAX_MEMBERS {
        return Err(Reason::TooManyMembers { limit: MAX_MEMBERS });
    }
    draft.check_member_version(&add.version)?;
    let id = draft.new_member_id();
    let member = Member {
        address: add.address.clone(),
        version: add.version.clone(),
        joined: draft.now,
        phase: MemberPhase::Staying,
        gateway: None,
    };
    draft.set_member(id, Some(member));
    Ok(Accepted::Member(id))
}
