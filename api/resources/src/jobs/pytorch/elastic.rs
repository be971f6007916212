//! `spec.elasticPolicy`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use muster_model::{FieldError, FieldPath, Problem};
use serde_json::Value;

use super::{MASTER, SPECS, WORKER};
use crate::jobs::roles::{self, ReplicaSpec};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::schema::{
    Object,
    Type::{Any, Flag, Int32, List, Object as Obj, Text},
    ignored_with_advice, used,
};

pub(super) static SCHEMA: Object = Object {
    name: "ElasticPolicy",
    fields: &[
        used("minReplicas", Int32),
        used("maxReplicas", Int32),
        used("maxRestarts", Int32),
        used("nProcPerNode", Int32),
        used("rdzvBackend", Text),
        used("rdzvConf", List(&Obj(&CONF))),
        used("rdzvHost", Text),
        used("rdzvId", Text),
        used("rdzvPort", Int32),
        used("standalone", Flag),
        ignored_with_advice(
            "metrics",
            List(&Any),
            "the gang grows to Worker.replicas when there is room",
        ),
    ],
};

static CONF: Object =
    Object { name: "RDZVConf", fields: &[used("key", Text), used("value", Text)] };

/// The elastic policy of a job, with its defaults.
#[derive(Debug)]
pub(super) struct Elastic<'m> {
    pub(super) min: i64,
    pub(super) max: i64,
    pub(super) max_restarts: Option<i64>,
    /// Deprecated form of `spec.nprocPerNode`.
    pub(super) nproc: Option<i64>,
    pub(super) backend: Option<&'m str>,
    pub(super) conf: Vec<(&'m str, &'m str)>,
    pub(super) host: Option<&'m str>,
    pub(super) id: Option<&'m str>,
    pub(super) port: Option<i64>,
    pub(super) standalone: bool,
}

impl Elastic<'_> {
    /// Whether the policy configures the rendezvous.
    pub(super) fn chooses_rendezvous(&self) -> bool {
        self.backend.is_some_and(|backend| backend != "c10d")
            || self.host.is_some()
            || self.port.is_some()
            || self.standalone
    }

    /// Returns the allowed number of Workers, if the gang can be resized. The policy's bounds
    /// include the Master.
    pub(super) fn sizes(
        &self,
        replica_specs: &[ReplicaSpec<'_>],
        variables: BTreeMap<String, u32>,
    ) -> Option<muster_model::Elastic> {
        let total = roles::total(replica_specs);
        let wanted = replica_specs.iter().find(|replica_spec| replica_spec.role == WORKER)?.count();
        let least = u32::try_from(self.min).ok()?.saturating_sub(total.saturating_sub(wanted));
        (self.min < self.max && (self.min..=self.max).contains(&i64::from(total)))
            .then_some(muster_model::Elastic { min: least, desired: wanted, variables })
    }
}

/// The field that scaling changes.
pub(crate) const WORKERS: &str = "spec.pytorchReplicaSpecs.Worker.replicas";

/// The numbers of Workers that the policy of an accepted manifest allows, if it has a range.
fn allowed_workers(manifest: &Value) -> Option<RangeInclusive<i64>> {
    let policy = &manifest["spec"]["elasticPolicy"];
    let roles = manifest["spec"].get(SPECS)?;
    let min = policy["minReplicas"].as_i64()?;
    let max = policy["maxReplicas"].as_i64()?;
    let masters = i64::from(roles[MASTER].is_object());
    (min < max).then(|| (min - masters).max(1)..=max - masters)
}

fn workers(manifest: &Value) -> i64 {
    manifest["spec"][SPECS][WORKER]["replicas"].as_i64().unwrap_or(1)
}

/// Whether the number of Workers may change while the job runs.
pub(crate) fn scales(manifest: &Value) -> bool {
    allowed_workers(manifest).is_some_and(|range| range.contains(&workers(manifest)))
}

/// Refuses to scale a job out of its range.
pub(crate) fn check_scale(stored: &Value, new: &Value) -> Option<FieldError> {
    let range =
        allowed_workers(stored).filter(|range| scales(stored) && !range.contains(&workers(new)))?;
    let path = WORKERS.split('.').fold(FieldPath::root(), |path, name| path.field(name));
    let advice = format!("elasticPolicy allows {} to {} Workers", range.start(), range.end());
    Some(FieldError::new(path, Problem::Forbidden, advice))
}

/// Reads the policy; `None` when the job has none.
pub(super) fn read<'m>(
    spec: &JsonCursor<'m>,
    replica_specs: &[ReplicaSpec<'_>],
    findings: &mut Findings,
) -> Option<Elastic<'m>> {
    let node = spec.field("elasticPolicy");
    node.value()?;
    let worker = replica_specs.iter().find(|replica_spec| replica_spec.role == WORKER);
    if worker.is_none() {
        findings.required(
            spec.field(SPECS).field(WORKER).path(),
            "must be configured if elasticPolicy is used",
        );
    }

    let (min, max) = range(&node, replica_specs, findings);
    if let Some(worker) = worker {
        warn_about_count(worker, replica_specs, min, max, findings);
    }

    let port = node.field("rdzvPort");
    if let Some(value) = port.int().filter(|value| !(1..=65_535).contains(value)) {
        findings.invalid(port.path(), value, "a port is between 1 and 65535");
    }

    let restarts = node.field("maxRestarts");
    if let Some(value) = restarts.int().filter(|value| *value < 0) {
        findings.invalid(restarts.path(), value, "must not be negative");
    }

    let standalone = node.field("standalone");
    if standalone.flag() {
        findings.note(standalone.path(), "every replica trains alone, without the others");
    }

    Some(Elastic {
        min,
        max,
        max_restarts: restarts.int(),
        nproc: node.field("nProcPerNode").int(),
        backend: node.field("rdzvBackend").nonempty(),
        conf: conf(&node.field("rdzvConf"), findings),
        host: node.field("rdzvHost").nonempty(),
        id: node.field("rdzvId").nonempty(),
        port: port.int(),
        standalone: standalone.flag(),
    })
}

/// Returns the minimum and maximum. Each defaults to the other, and both default to the number
/// of replicas.
fn range(
    node: &JsonCursor<'_>,
    replica_specs: &[ReplicaSpec<'_>],
    findings: &mut Findings,
) -> (i64, i64) {
    let low = node.field("minReplicas");
    let high = node.field("maxReplicas");
    // torchrun counts the Master, too.
    let total = replica_specs
        .iter()
        .map(|replica_spec| i64::from(replica_spec.count()))
        .sum::<i64>()
        .max(1);
    let min = low.int().or(high.int()).unwrap_or(total);
    let max = high.int().unwrap_or(min);
    if let Some(value) = low.int().filter(|value| *value < 1) {
        findings.invalid(low.path(), value, "must be at least 1");
    }
    if let Some(value) = high.int().filter(|value| *value < min.max(1)) {
        let advice = format!("must be at least minReplicas, {}", min.max(1));
        findings.invalid(high.path(), value, advice);
    }
    (min, max)
}

/// Warns if the replica count is out of range: torchrun waits for the minimum, and keeps nodes
/// beyond the maximum waiting.
fn warn_about_count(
    worker: &ReplicaSpec<'_>,
    replica_specs: &[ReplicaSpec<'_>],
    min: i64,
    max: i64,
    findings: &mut Findings,
) {
    let total: i64 = replica_specs.iter().map(|replica_spec| i64::from(replica_spec.count())).sum();
    if (min..=max).contains(&total) {
        return;
    }
    let subject = if replica_specs.iter().any(|replica_spec| replica_spec.role == MASTER) {
        "the Master and the Workers are"
    } else {
        "the Workers are"
    };
    findings.note(
        worker.node.field("replicas").path(),
        format!("{subject} {total} nodes to torchrun, but elasticPolicy allows {min} to {max}"),
    );
}

fn conf<'m>(list: &JsonCursor<'m>, findings: &mut Findings) -> Vec<(&'m str, &'m str)> {
    let mut pairs = Vec::new();
    for entry in list.items() {
        let key = entry.field("key");
        let value = entry.field("value");
        let Some(name) = key.nonempty() else {
            if key.text().is_some() || !key.is_set() {
                findings.required(key.path(), "name the setting");
            }
            continue;
        };
        let text = value.text().unwrap_or_default();
        for (node, part, separators) in [(&key, name, [',', '=']), (&value, text, [',', ','])] {
            if part.contains(separators) {
                findings.invalid(
                    node.path(),
                    part,
                    "torchrun splits its settings at ',' and '=', so they cannot be part of one",
                );
            }
        }
        pairs.push((name, text));
    }
    pairs
}
