//! Revokes a subject's certificates. The subject can join again with a token.

use crate::command::{Accepted, Revoke};
use crate::draft::Draft;
use crate::record::Revocation;

pub(super) fn decide(draft: &mut Draft<'_>, revoke: &Revoke) -> Accepted {
    // Certificate times have a resolution of one second, so those issued in the current second are
    // revoked too.
    let before = draft.now.max(revoke.clock).plus(muster_model::Millis::from_secs(1));
    draft.revoke(revoke.subject.clone(), Revocation { before });
    Accepted::Done
}
