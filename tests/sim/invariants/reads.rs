//! Reads are linearizable: a read sees everything that any client saw before it began, and nothing
//! uncommitted.

use muster_state::Index;

use crate::history::History;
use crate::violation::{Violation, ensure};
use crate::wire::Read;

const INVARIANT: &str = "reads are linearizable";

pub(crate) fn is_fresh(history: &History, read: &Read, floor: Index) -> Result<(), Violation> {
    ensure(read.index >= floor, INVARIANT, || {
        format!(
            "a read was answered as of {}, and {floor} had been acknowledged before it began",
            read.index
        )
    })?;
    let committed = history.entries.get(&read.index.0).map(|(_, digest)| *digest);
    ensure(committed == Some(read.digest), INVARIANT, || {
        format!(
            "a read saw {} at {}, and {committed:?} is committed there",
            read.digest, read.index
        )
    })
}
