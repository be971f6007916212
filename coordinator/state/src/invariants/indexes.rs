//! The indexes and the digest match the tables: exporting and importing a state reproduces it.

use super::{Violation, violated};
use crate::state::State;

pub(super) fn check(state: &State) -> Result<(), Violation> {
    let mut imported = State::import(state.applied(), state.export());
    if let Ok(imported) = &mut imported {
        imported.set_keys(state.keys().clone());
    }
    match imported {
        Ok(imported) if imported == *state => Ok(()),
        Ok(imported) => violated(
            "indexes follow from the tables",
            format!(
                "digest {} and, recomputed, {}; indexes equal: {}",
                state.digest(),
                imported.digest(),
                state.indexes() == imported.indexes()
            ),
        ),
        Err(error) => violated("indexes follow from the tables", error.to_string()),
    }
}
