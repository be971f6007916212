//! How the processes of a replica outlive the failure of another one, and go on in the next generation.

use serde::{Deserialize, Serialize};

use crate::ids::{Attempt, Generation};
use crate::launch::GenerationContext;

/// What a replica says of itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Survival {
    /// Its processes end with their generation.
    #[default]
    No,
    /// They can pause.
    Able,
    /// One has caught an exception, its own or from the loss of a peer, and waits for the order to pause.
    Broken,
    /// All have left their generation for good.
    Paused {
        /// The port of the next generation's rendezvous store, if it holds that.
        store_port: Option<u16>,
    },
}

/// What a replica is told while its gang restarts with survivors.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recovery {
    /// Leave this generation, and wait.
    Pause(Generation),
    /// Go on in this one.
    Adopt {
        /// Its placement.
        attempt: Attempt,
        /// Its addresses.
        context: GenerationContext,
    },
    /// Do not step yet: not every survivor has acknowledged the generation.
    Wait,
}
