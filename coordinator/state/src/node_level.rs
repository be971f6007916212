//! What the agents of older versions can do.

use crate::level::{Feature, Level};
use crate::record::Node;

impl Node {
    /// Whether the node's agent is new enough for a feature.
    pub fn supports(&self, feature: Feature) -> bool {
        Level::of_version(&self.version).supports(feature)
    }
}
