//! Lease (`coordination.k8s.io/v1`): used by programs for leader election.

use muster_apimachinery::{Column, ResourceInfo, parse_time};

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Definition, Properties};
use crate::schema::{
    Object,
    Type::{Int32, Text},
    used,
};

static SPEC: Object = Object {
    name: "LeaseSpec",
    fields: &[
        used("holderIdentity", Text),
        used("leaseDurationSeconds", Int32),
        used("acquireTime", Text),
        used("renewTime", Text),
        used("leaseTransitions", Int32),
        used("strategy", Text),
        used("preferredHolder", Text),
    ],
};

const COLUMNS: &[Column] =
    &[Column::NAME, Column::at("Holder", "/spec/holderIdentity"), Column::AGE];

pub(crate) struct Lease;

impl Definition for Lease {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: "coordination.k8s.io",
                kind: "Lease",
                plural: "leases",
                singular: "lease",
                ..ResourceInfo::NAMESPACED
            },
            columns: COLUMNS,
            spec: Some(&SPEC),
            ..Properties::DEFAULT
        }
    }

    fn check(&self, lease: &JsonCursor<'_>, findings: &mut Findings) {
        let seconds = lease.field("spec").field("leaseDurationSeconds");
        if let Some(given) = seconds.int().filter(|given| *given < 1) {
            findings.invalid(seconds.path(), given, "must be greater than 0");
        }
        for name in ["acquireTime", "renewTime"] {
            let field = lease.field("spec").field(name);
            if let Some(text) = field.nonempty().filter(|text| parse_time(text).is_none()) {
                findings.invalid(field.path(), text, "write a time as 2026-01-31T12:00:00.000000Z");
            }
        }
    }
}
