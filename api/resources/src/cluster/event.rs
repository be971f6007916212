//! Event (`v1`): what has happened to an object. Muster writes them.

use muster_apimachinery::{Column, ResourceInfo, Verb};
use serde_json::Value;

use crate::resource::Definition;
use crate::source::Source;

pub(crate) struct Event;

impl Definition for Event {
    fn info(&self) -> ResourceInfo {
        ResourceInfo {
            kind: "Event",
            plural: "events",
            singular: "event",
            short_names: &["ev"],
            verbs: Verb::READ,
            ..ResourceInfo::NAMESPACED
        }
    }

    fn source(&self) -> Source {
        Source::Events
    }

    fn columns(&self) -> &'static [Column] {
        const {
            &[
                Column::since("Last Seen", "/lastTimestamp"),
                Column::at("Type", "/type"),
                Column::at("Reason", "/reason"),
                Column::text("Object", |event, _| involved(event).into()),
                Column::at("Source", "/source/component").wide(),
                Column::at("Message", "/message"),
                Column::since("First Seen", "/firstTimestamp").wide(),
                Column::at("Count", "/count").wide(),
                Column::at("Name", "/metadata/name").wide(),
            ]
        }
    }
}

fn involved(event: &Value) -> String {
    let involved = &event["involvedObject"];
    let kind = involved["kind"].as_str().unwrap_or_default().to_lowercase();
    format!("{kind}/{}", involved["name"].as_str().unwrap_or_default())
}
