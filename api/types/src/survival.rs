//! Messages that let a replica's processes outlive the failure of another replica and continue in
//! the next generation.

use serde::{Deserialize, Serialize};

use crate::ids::{Attempt, Generation};
use crate::launch::GenerationContext;

/// A replica's report on whether its processes can outlive the generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Survival {
    /// Its processes end with their generation.
    #[default]
    No,
    /// The processes can pause.
    Able,
    /// A process has caught an exception, possibly caused by a lost peer, and is waiting for the
    /// order to pause.
    Broken,
    /// All processes have left their generation and will not return to it.
    Paused {
        /// The port of the next generation's rendezvous store, if this replica hosts it.
        store_port: Option<u16>,
    },
}

/// The order for a replica while its gang restarts with survivors.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recovery {
    /// Leave this generation, and wait.
    Pause(Generation),
    /// Continue in a new generation.
    Adopt { attempt: Attempt, context: GenerationContext },
    /// Do not train yet, because not every survivor has acknowledged the generation.
    Wait,
}
