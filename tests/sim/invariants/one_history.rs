//! Committed entries are never lost or changed, no member skips one or applies one twice, and
//! members at an equal index have equal states (State Machine Safety and Leader Completeness, Raft
//! paper section 5.4.3).

use muster_state::Digest;

use crate::history::{Applied, History};
use crate::violation::{Violation, ensure};

const INVARIANT: &str = "all members have one history";

/// Checks that an entry follows the member's previous one. Call this before it is added to the
/// history.
pub(crate) fn continues(history: &mut History, applied: &Applied<'_>) -> Result<(), Violation> {
    let member = applied.member;
    let index = applied.at.index.0;
    if let Some(last) = history.reached.insert(member, index) {
        ensure(index == last + 1, INVARIANT, || {
            format!("member {member} applies {index} after {last}")
        })?;
    }
    let known = history.state.applied().0;
    ensure(index <= known + 1, INVARIANT, || {
        format!("member {member} applies {index}, and nobody has applied {}", known + 1)
    })
}

/// Checks that an entry matches the history. Call this after it was added.
pub(crate) fn agrees(history: &History, applied: &Applied<'_>) -> Result<(), Violation> {
    let own = (applied.at.term.0, applied.digest);
    let first = history.entries.get(&applied.at.index.0);
    ensure(first == Some(&own), INVARIANT, || {
        let member = applied.member;
        let at = applied.at;
        format!("member {member} has {own:?} at {at}, the first one there had {first:?}")
    })
}

/// Checks that an installed snapshot matches the history.
pub(crate) fn installed(
    history: &mut History,
    member: u64,
    index: u64,
    digest: Digest,
) -> Result<(), Violation> {
    history.reached.insert(member, index);
    history.installs += 1;
    let first = history.entries.get(&index).map(|(_, digest)| *digest);
    ensure(first == Some(digest), INVARIANT, || {
        format!("member {member} has {digest} in a snapshot at {index}, the history {first:?}")
    })
}
