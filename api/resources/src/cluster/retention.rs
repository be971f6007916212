//! RetentionPolicy (`muster.dev/v1`): how long finished jobs, experiments, runs and cached results
//! are kept.

use muster_apimachinery::{Column, ResourceInfo};
use muster_model::annotations::{ValueType, duration};
use muster_model::{Millis, ObjectKey};
use serde_json::Value;

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Access, Definition, Properties};
use crate::schema::Type::Text;
use crate::schema::{Object, used};

/// The name of the only object.
pub const NAME: &str = "cluster";

static SPEC: Object = Object {
    name: "RetentionPolicySpec",
    fields: &[
        used("jobs", Text),
        used("outputs", Text),
        used("experiments", Text),
        used("runs", Text),
        used("cachedResults", Text),
    ],
};

/// How long things are kept after they have ended. `None` means for ever.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Retention {
    /// Jobs without an owner, with their logs and events.
    pub jobs: Option<Millis>,
    /// Whatever has expired and holds the only copy of a file. It is kept for the longer of the two
    /// periods.
    pub outputs: Option<Millis>,
    /// Experiments, with their trials.
    pub experiments: Option<Millis>,
    /// Pipeline runs, with their steps.
    pub runs: Option<Millis>,
    /// The entries of the cache of pipeline steps.
    pub cached_results: Option<Millis>,
}

impl Retention {
    /// The key of the object that holds the policy.
    pub fn key() -> ObjectKey {
        let resource = "retentionpolicies.muster.dev".to_owned();
        ObjectKey { resource, namespace: String::new(), name: NAME.to_owned() }
    }

    /// Reads the `spec` of an accepted RetentionPolicy.
    pub fn of_spec(spec: &Value) -> Self {
        let period = |field: &str| spec[field].as_str().and_then(duration);
        Self {
            jobs: period("jobs"),
            outputs: period("outputs"),
            experiments: period("experiments"),
            runs: period("runs"),
            cached_results: period("cachedResults"),
        }
    }
}

pub(crate) struct RetentionPolicy;

impl Definition for RetentionPolicy {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: "muster.dev",
                kind: "RetentionPolicy",
                plural: "retentionpolicies",
                singular: "retentionpolicy",
                ..ResourceInfo::CLUSTER
            },
            access: Access::Limiting,
            columns: const {
                &[
                    Column::NAME,
                    Column::at("Jobs", "/spec/jobs"),
                    Column::at("Experiments", "/spec/experiments"),
                    Column::at("Runs", "/spec/runs"),
                    Column::at("Cached Results", "/spec/cachedResults"),
                    Column::AGE,
                ]
            },
            spec: Some(&SPEC),
            ..Properties::DEFAULT
        }
    }

    fn check(&self, policy: &JsonCursor<'_>, findings: &mut Findings) {
        let name = policy.field("metadata").field("name");
        if name.text() != Some(NAME) {
            findings.not_supported(name.path(), name.text().unwrap_or_default(), &[NAME]);
        }
        for name in SPEC.names() {
            let field = policy.field("spec").field(name);
            if let Some(text) = field.text().filter(|text| duration(text).is_none()) {
                let advice = format!("use {}; omit it to keep them for ever", ValueType::Duration);
                findings.invalid(field.path(), text, advice);
            }
        }

        let outputs = policy.field("spec").field("outputs");
        if outputs.is_set() {
            let warning = "destroys the only copy of the models, checkpoints and artifacts of \
                whatever has expired";
            findings.note(outputs.path(), warning);
        }
    }
}
