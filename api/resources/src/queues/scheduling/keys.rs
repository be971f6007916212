//! The labels and annotations of other schedulers: what those mean that Muster acts on, and
//! warnings about the rest.

use std::collections::BTreeMap;

use muster_model::annotations::{AFTER, PREEMPTIBLE};
use muster_model::{RoleSpec, TopologyRequest, is_label_key};

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

/// The label that names a job's LocalQueue.
pub const QUEUE_LABEL: &str = "kueue.x-k8s.io/queue-name";
/// The label that names a job's WorkloadPriorityClass.
pub const PRIORITY_CLASS_LABEL: &str = "kueue.x-k8s.io/priority-class";
/// The annotation that names the node label whose value all pods of a template share.
pub const REQUIRED_TOPOLOGY_ANNOTATION: &str = "kueue.x-k8s.io/podset-required-topology";
/// Like [`REQUIRED_TOPOLOGY_ANNOTATION`], as far as the free resources allow.
pub const PREFERRED_TOPOLOGY_ANNOTATION: &str = "kueue.x-k8s.io/podset-preferred-topology";

/// What a key sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Meaning {
    Queue,
    PriorityClass,
    WorkloadPriorityClass,
    Preemptible,
    ExecutionLimit,
    RequiredTopology,
    PreferredTopology,
    PodSetGroup,
    /// Something that Muster does without being asked.
    Default,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Label,
    Annotation,
}

/// The keys that take effect. Of those with the same meaning, an earlier one takes precedence.
const KEYS: [(&str, Place, Meaning); 18] = [
    (QUEUE_LABEL, Place::Label, Meaning::Queue),
    ("kai.scheduler/queue", Place::Label, Meaning::Queue),
    ("scheduling.volcano.sh/queue-name", Place::Annotation, Meaning::Queue),
    ("volcano.sh/queue-name", Place::Label, Meaning::Queue),
    (PRIORITY_CLASS_LABEL, Place::Label, Meaning::WorkloadPriorityClass),
    ("priorityClassName", Place::Label, Meaning::PriorityClass),
    (PREEMPTIBLE, Place::Annotation, Meaning::Preemptible),
    ("kai.scheduler/preemptibility", Place::Label, Meaning::Preemptible),
    ("volcano.sh/preemptable", Place::Annotation, Meaning::Preemptible),
    ("volcano.sh/preemptable", Place::Label, Meaning::Preemptible),
    ("kueue.x-k8s.io/max-exec-time-seconds", Place::Label, Meaning::ExecutionLimit),
    (REQUIRED_TOPOLOGY_ANNOTATION, Place::Annotation, Meaning::RequiredTopology),
    ("kai.scheduler/topology-required-placement", Place::Annotation, Meaning::RequiredTopology),
    (PREFERRED_TOPOLOGY_ANNOTATION, Place::Annotation, Meaning::PreferredTopology),
    ("kai.scheduler/topology-preferred-placement", Place::Annotation, Meaning::PreferredTopology),
    ("kueue.x-k8s.io/podset-group-name", Place::Annotation, Meaning::PodSetGroup),
    ("kueue.x-k8s.io/podset-unconstrained-topology", Place::Annotation, Meaning::Default),
    // The placement annotations name node labels, which need no Topology object.
    ("kai.scheduler/topology", Place::Annotation, Meaning::Default),
];

/// The prefixes of other schedulers' keys, with their subdomains.
const DOMAINS: [&str; 6] =
    ["kueue.x-k8s.io", "volcano.sh", "scheduling.k8s.io", "kai.scheduler", "run.ai", "runai"];

/// Keys that put pods into a group, and KAI's own one, which has no prefix.
const GROUP_KEYS: [&str; 4] = [
    "kueue.x-k8s.io/pod-group-name",
    "scheduling.k8s.io/group-name",
    "scheduling.volcano.sh/group-name",
    "pod-group-name",
];

/// The labels and annotations of a job or of one of its roles.
#[derive(Debug, Clone, Copy)]
pub(super) struct Settings<'a> {
    pub(super) labels: &'a BTreeMap<String, String>,
    pub(super) annotations: &'a BTreeMap<String, String>,
}

impl<'a> Settings<'a> {
    pub(super) fn of(role: &'a RoleSpec) -> Self {
        Self { labels: &role.pod.labels, annotations: &role.pod.annotations }
    }

    /// The values of the keys with a meaning, in the order of their precedence.
    pub(super) fn values(self, wanted: Meaning) -> impl Iterator<Item = &'a str> {
        let keys = KEYS.into_iter().filter(move |(.., meaning)| *meaning == wanted);
        let values = keys.filter_map(move |(key, place, _)| match place {
            Place::Label => self.labels.get(key),
            Place::Annotation => self.annotations.get(key),
        });
        values.map(|value| value.trim()).filter(|value| !value.is_empty())
    }

    pub(super) fn topology(self) -> Option<TopologyRequest> {
        let level = |meaning| self.values(meaning).find(|key| is_label_key(key)).map(str::to_owned);
        let required = level(Meaning::RequiredTopology).map(TopologyRequest::Required);
        required.or_else(|| level(Meaning::PreferredTopology).map(TopologyRequest::Preferred))
    }
}

pub(super) fn seconds(value: &str) -> Option<u64> {
    value.parse().ok().filter(|seconds| *seconds > 0)
}

pub(super) fn is_preemptible(value: &str) -> Option<bool> {
    match &*value.to_ascii_lowercase() {
        "true" | "preemptible" => Some(true),
        "false" | "non-preemptible" => Some(false),
        _ => None,
    }
}

fn is_of_other_scheduler(key: &str) -> bool {
    let prefix = key.split_once('/').map_or("", |(prefix, _)| prefix);
    let is_in = |domain: &&str| {
        prefix.strip_suffix(*domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    DOMAINS.iter().any(is_in) || GROUP_KEYS.contains(&key)
}

pub(super) fn concerns_scheduler(key: &str) -> bool {
    key == AFTER || is_of_other_scheduler(key) || KEYS.iter().any(|(known, ..)| *known == key)
}

/// Warns about the keys of other schedulers that have no effect in the `metadata` of a job or a pod
/// template.
pub(crate) fn check(metadata: &JsonCursor<'_>, findings: &mut Findings) {
    for (map, place) in [("labels", Place::Label), ("annotations", Place::Annotation)] {
        for (key, value) in
            metadata.field(map).entries().filter(|(key, _)| is_of_other_scheduler(key))
        {
            check_key(key, place, &value, findings);
        }
    }
    let labels = BTreeMap::new();
    let annotations = metadata.field("annotations");
    let settings = Settings { labels: &labels, annotations: &annotations.text_map() };
    let has = |meaning| settings.values(meaning).next().is_some();
    if has(Meaning::RequiredTopology) && has(Meaning::PreferredTopology) {
        findings
            .note(annotations.path(), "only the required topology applies, not the preferred one");
    }
}

fn check_key(key: &str, place: Place, field: &JsonCursor<'_>, findings: &mut Findings) {
    let value = field.text().unwrap_or_default().trim();
    let mut known = KEYS.into_iter().filter(|(known, ..)| *known == key).peekable();
    if known.peek().is_none() {
        let advice = if GROUP_KEYS.contains(&key) {
            "; the replicas of one job form a gang, and separate jobs or Pods do not"
        } else {
            ""
        };
        return findings.note(field.path(), format!("accepted, but not acted on{advice}"));
    }
    let Some((.., meaning)) = known.find(|(_, known, _)| *known == place) else {
        let other = if place == Place::Label { "an annotation" } else { "a label" };
        return findings.note(field.path(), format!("has no effect here; it is {other}"));
    };
    let expected = match meaning {
        Meaning::ExecutionLimit if seconds(value).is_none() => {
            "a whole number of seconds, at least 1"
        }
        Meaning::Preemptible if is_preemptible(value).is_none() && key.starts_with("kai.") => {
            "preemptible or non-preemptible"
        }
        Meaning::Preemptible if is_preemptible(value).is_none() => "true or false",
        Meaning::RequiredTopology | Meaning::PreferredTopology if !is_label_key(value) => {
            "the key of a node label"
        }
        _ => return,
    };
    findings.unusable(field.path(), value, format!("use {expected}"));
}
