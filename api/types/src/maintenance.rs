//! Maintenance windows: periods in which no job may run on some nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::node_rules::has_node_label;
use crate::time::{Millis, Timestamp};

/// The stored name of the resource of MaintenanceWindows.
pub const MAINTENANCE_WINDOWS: &str = "maintenancewindows.muster.dev";

/// A period in which some nodes are not available.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MaintenanceWindow {
    pub start: Timestamp,
    pub end: Timestamp,
    /// The names of the nodes. If it is empty, the selector alone decides.
    pub nodes: BTreeSet<String>,
    /// Labels that the nodes have.
    pub selector: BTreeMap<String, String>,
}

impl MaintenanceWindow {
    /// Whether the window applies to a node.
    pub fn covers(&self, name: &str, labels: &BTreeMap<String, String>) -> bool {
        let is_named = self.nodes.is_empty() || self.nodes.contains(name);
        is_named && self.selector.iter().all(|(key, value)| has_node_label(labels, key, value))
    }
}

/// The window that keeps a job from starting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceWait {
    pub window: String,
    /// The start and the end of the window, in RFC 3339.
    pub start: String,
    pub end: String,
    /// The time until the window starts, in whole minutes. `None` once it is less than a minute.
    pub gap: Option<Millis>,
}

impl fmt::Display for MaintenanceWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { window, start, end, gap } = self;
        write!(f, "its nodes are in the maintenance window {window} from {start} to {end}")?;
        match gap {
            Some(gap) => write!(
                f,
                ", and it would not end in time; with a time limit (--time) below {}m it can start \
                 before the window",
                gap.0 / 60_000
            ),
            None => f.write_str("; it can start after the window"),
        }
    }
}
