//! Event (`v1`): what has happened to an object. Muster writes them.

use muster_apimachinery::{Column, ResourceInfo, Verb};
use serde_json::Value;

use crate::resource::{Definition, Properties};
use crate::source::Source;

pub(crate) struct Event;

impl Definition for Event {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "Event",
                plural: "events",
                singular: "event",
                short_names: &["ev"],
                verbs: Verb::READ,
                ..ResourceInfo::NAMESPACED
            },
            source: Source::Events,
            columns: const {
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
            },
            ..Properties::DEFAULT
        }
    }
}

fn involved(event: &Value) -> String {
    let involved = &event["involvedObject"];
    let kind = involved["kind"].as_str().unwrap_or_default().to_lowercase();
    format!("{kind}/{}", involved["name"].as_str().unwrap_or_default())
}
