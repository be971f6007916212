//! The controller of maintenance windows, which deletes those that have ended.

use muster_kinds::timestamp;
use muster_model::maintenance::MAINTENANCE_WINDOWS;
use muster_state::{Owned, Step};

use crate::controller::{Controller, Outcome, Reconciled, View};

/// The controller of maintenance windows.
#[derive(Debug)]
pub struct MaintenanceWindows;

impl Controller for MaintenanceWindows {
    fn resource(&self) -> &'static str {
        MAINTENANCE_WINDOWS
    }

    fn reconcile(&self, view: &View<'_>) -> Reconciled {
        let manifest = view.manifest()?;

        let end = manifest.0["spec"]["end"].as_str().and_then(timestamp);
        Ok(match end {
            Some(end) if end > view.now => Outcome { wake: Some(end), ..Outcome::default() },
            Some(_) if view.object.deleting.is_none() => {
                let step =
                    Step { delete: vec![Owned::Object(view.key.clone())], ..Step::default() };
                Outcome { step, ..Outcome::default() }
            }
            _ => Outcome::finished(),
        })
    }
}
