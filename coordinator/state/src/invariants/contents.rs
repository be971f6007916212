//! A gang's ConfigMap and Secret data is stored only while the gang is preparing.

use muster_model::GangPhase;

use super::{Violation, violated};
use crate::state::State;

const NAME: &str = "only preparing gangs store ConfigMap and Secret data";

pub(super) fn check(state: &State) -> Result<(), Violation> {
    for (id, _) in state.tables().contents.iter() {
        if state.gang(*id).is_none_or(|gang| gang.phase != GangPhase::Preparing) {
            return violated(NAME, format!("job {id}"));
        }
    }
    Ok(())
}
