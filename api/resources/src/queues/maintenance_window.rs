//! MaintenanceWindow (`muster.dev/v1`): a period in which no job may run on some nodes.

use muster_apimachinery::{Column, ResourceInfo};
use muster_model::Timestamp;
use muster_model::maintenance::MaintenanceWindow;

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::parse::rfc3339::timestamp;
use crate::resource::{Access, Definition, Properties};
use crate::schema::Type::{List, Map, Text};
use crate::schema::{Object, used};

const TIME_ADVICE: &str = "write a time with its zone, such as 2026-01-31T08:00:00+01:00";

static SPEC: Object = Object {
    name: "MaintenanceWindowSpec",
    fields: &[
        used("start", Text),
        used("end", Text),
        used("nodes", List(&Text)),
        used("nodeSelector", Map(&Text)),
    ],
};

pub(crate) struct Window;

impl Definition for Window {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: "muster.dev",
                kind: "MaintenanceWindow",
                plural: "maintenancewindows",
                singular: "maintenancewindow",
                ..ResourceInfo::CLUSTER
            },
            access: Access::Public,
            columns: const {
                &[
                    Column::NAME,
                    Column::at("Start", "/spec/start"),
                    Column::at("End", "/spec/end"),
                    Column::AGE,
                ]
            },
            spec: Some(&SPEC),
            ..Properties::DEFAULT
        }
    }

    fn check(&self, window: &JsonCursor<'_>, findings: &mut Findings) {
        read(window, findings);
    }
}

pub(super) fn read(window: &JsonCursor<'_>, findings: &mut Findings) -> MaintenanceWindow {
    let spec = window.field("spec");
    let start = time(&spec.field("start"), findings);
    let end_field = spec.field("end");
    let end = time(&end_field, findings);
    if start.zip(end).is_some_and(|(start, end)| end <= start) {
        findings.invalid(end_field.path(), end_field.text(), "must be later than the start");
    }

    MaintenanceWindow {
        start: start.unwrap_or_default(),
        end: end.unwrap_or_default(),
        nodes: spec.field("nodes").texts().into_iter().collect(),
        selector: spec.field("nodeSelector").text_map(),
    }
}

fn time(field: &JsonCursor<'_>, findings: &mut Findings) -> Option<Timestamp> {
    let Some(text) = field.text() else {
        findings.required(field.path(), TIME_ADVICE);
        return None;
    };
    let time = timestamp(text);
    if time.is_none() {
        findings.invalid(field.path(), text, TIME_ADVICE);
    }
    time
}
