//! `--array`, `--after`, `--notify`, `--queue`, `--priority`, `--preemptible` and `--topology`.

use std::collections::BTreeMap;

use muster_kinds::{
    PREFERRED_TOPOLOGY_ANNOTATION, PRIORITY_CLASS_LABEL, QUEUE_LABEL, REQUIRED_TOPOLOGY_ANNOTATION,
};
use muster_model::annotations::{AFTER, ARRAY, NOTIFY, PREEMPTIBLE};
use muster_model::notification::Subscription;
use muster_model::{
    ArrayIndexes, Dependency, GpuVendor, ObjectMeta, TopologyRequest, is_dns1123_subdomain,
    is_label_key, is_label_value,
};
use serde_json::Value;

use crate::nodes::LabelledNode;
use crate::options::Program;

/// What the coordinator knows about the names in the flags.
#[derive(Debug, Clone, Default)]
pub struct KnownNames {
    /// The number of GPUs that the job's queue sets for a run that does not ask for any.
    pub default_gpus: Option<String>,
    /// Whose GPUs the cluster has, for a user who may not list its nodes.
    pub gpu_vendor: GpuVendor,
    /// Whether it is known that no ready node has a GPU, for a user who may not list nodes.
    pub has_no_gpus: bool,
    /// Whether nodes have GPUs that such a user gets only by asking for them.
    pub has_unused_gpus: bool,
    /// The nodes from which such a user gets the GPUs for `--nproc-per-node`.
    pub unnamed_nodes: Vec<LabelledNode>,
    /// The GPU models of the cluster, if the flags name any. `None` if they are not known.
    pub gpu_models: Option<BTreeMap<String, GpuVendor>>,
    pub is_workload_class: bool,
    pub missing_jobs: Vec<Dependency>,
    /// The dependencies without a kind whose names belong to an experiment or a run, with its kind.
    pub object_kinds: BTreeMap<Dependency, String>,
}

/// The value of `--array`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Array {
    /// The indexes as they were written.
    indexes: String,
    pub(crate) count: u32,
    pub(crate) parallelism: u32,
}

impl Array {
    fn parse(text: &str) -> Result<Self, String> {
        let (indexes, limit) =
            text.split_once('%').map_or((text, None), |(list, limit)| (list, Some(limit)));
        let parsed = indexes.parse::<ArrayIndexes>().map_err(|error| error.to_string())?;
        if let Some(index) = parsed.first_duplicate() {
            return Err(format!("the index {index} is listed twice"));
        }
        let count = parsed.count();
        // As in Slurm, %0 sets no limit.
        let parallelism = match limit.map_or(Ok(0), str::parse::<u32>) {
            Ok(0) => count,
            Ok(limit) => limit.min(count),
            Err(_) => return Err("after %, write how many indexes may run at a time".to_owned()),
        };
        Ok(Self { indexes: indexes.to_owned(), count, parallelism })
    }
}

/// What a run asks of the scheduler.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Scheduling {
    pub(crate) array: Option<Array>,
    after: Vec<Dependency>,
    notify: Vec<String>,
    queue: Option<String>,
    priority: Option<String>,
    is_workload_class: bool,
    preemptible: bool,
    topology: Option<TopologyRequest>,
}

impl Scheduling {
    pub(crate) fn read(
        flags: &Program,
        known: &KnownNames,
        nodes: &[LabelledNode],
        problems: &mut Vec<String>,
    ) -> Self {
        let array = flags.array.as_deref().and_then(|text| {
            Array::parse(text)
                .map_err(|problem| problems.push(format!("--array {text}: {problem}")))
                .ok()
        });

        if let (Some(indexes), Some(nodes)) = (&flags.array, &flags.nodes)
            && nodes != "1"
        {
            problems.push(format!(
                "--array {indexes} with --nodes {nodes}: an index runs on one node; submit a job for \
                 each index, as in `for i in 0 1 2; do muster run -d --nodes {nodes} --name run-$i -e \
                 INDEX=$i -- PROGRAM; done`, or use --search"
            ));
        }

        let mut after = Vec::new();
        for text in &flags.after {
            match text.parse::<Dependency>() {
                Ok(dependency) if known.missing_jobs.contains(&dependency) => {
                    problems.push(format!(
                        "--after {text}: there is no such job; `muster get` lists the jobs"
                    ));
                }
                Ok(dependency) if flags.name.as_deref() == Some(dependency.name.as_str()) => {
                    problems.push(format!(
                        "--after {text}: this run has the same name; choose another --name"
                    ));
                }
                Ok(dependency) => {
                    let kind = known.object_kinds.get(&dependency).cloned().or(dependency.kind);
                    after.push(Dependency { kind, ..dependency });
                }
                Err(error) => problems.push(format!("--after: {error}")),
            }
        }

        if !flags.notify.is_empty() && !flags.search.parameters.is_empty() {
            problems.push(
                "--notify with --search: every trial would call the webhook; to be told once, \
                 submit a job that waits for the search, as in `muster run -d --after any:SEARCH \
                 --notify WEBHOOK --gpus 0 -- true`"
                    .to_owned(),
            );
        }
        for text in &flags.notify {
            if let Err(error) = text.parse::<Subscription>() {
                problems.push(format!("--notify {text}: {error}"));
            }
        }

        for (option, name) in [("--queue", &flags.queue), ("--priority", &flags.priority)] {
            if let Some(name) =
                name.as_ref().filter(|name| !is_dns1123_subdomain(name) || !is_label_value(name))
            {
                problems.push(format!(
                    "{option} {name}: write a name of at most 63 lower-case \
                    letters, digits, '-' and '.'"
                ));
            }
        }

        Self {
            array,
            after,
            notify: flags.notify.clone(),
            queue: flags.queue.clone(),
            priority: flags.priority.clone(),
            is_workload_class: known.is_workload_class,
            preemptible: flags.preemptible,
            topology: flags.topology.as_deref().map(|text| topology(text, nodes, problems)),
        }
    }

    /// Whether the run waits for a job with this name, which it therefore must not replace.
    pub fn depends_on(&self, name: &str) -> bool {
        self.after.iter().any(|dependency| dependency.name.as_str() == name)
    }

    /// Returns the names of the jobs that must end first.
    pub fn awaited_jobs(&self) -> impl Iterator<Item = &str> {
        let jobs = self.after.iter().filter(|dependency| dependency.object_resource().is_none());
        jobs.map(|dependency| dependency.name.as_str())
    }

    /// Adds the settings that belong to the job's own `metadata`.
    pub(crate) fn add_to_metadata(&self, metadata: &mut impl ObjectMeta) {
        if let Some(queue) = &self.queue {
            metadata.set_label(QUEUE_LABEL, queue.as_str());
        }
        if let Some(class) = self.priority.as_ref()
            && self.is_workload_class
        {
            metadata.set_label(PRIORITY_CLASS_LABEL, class.as_str());
        }
        if self.preemptible {
            metadata.set_annotation(PREEMPTIBLE, "true");
        }
        if !self.after.is_empty() {
            let jobs: Vec<String> = self.after.iter().map(ToString::to_string).collect();
            metadata.set_annotation(AFTER, jobs.join(","));
        }
        if !self.notify.is_empty() {
            metadata.set_annotation(NOTIFY, self.notify.join(","));
        }
    }

    /// Adds the settings that belong to the pod template.
    pub(crate) fn add_to_template(&self, template: &mut Value) {
        if let Some(class) = self.priority.as_ref()
            && !self.is_workload_class
        {
            template["spec"]["priorityClassName"] = class.as_str().into();
        }
        let topology = self.topology.as_ref().map(|request| match request {
            TopologyRequest::Required(label) => (REQUIRED_TOPOLOGY_ANNOTATION, label),
            TopologyRequest::Preferred(label) => (PREFERRED_TOPOLOGY_ANNOTATION, label),
        });
        let array = self.array.as_ref().map(|array| (ARRAY, &array.indexes));
        for (key, value) in topology.into_iter().chain(array) {
            template.set_annotation(key, value.as_str());
        }
    }
}

fn topology(text: &str, nodes: &[LabelledNode], problems: &mut Vec<String>) -> TopologyRequest {
    let preferred = text.strip_prefix("preferred:");
    let label = preferred.or_else(|| text.strip_prefix("required:")).unwrap_or(text);
    let are_labels_known = nodes.iter().any(|node| !node.labels.is_empty());
    if !is_label_key(label) {
        problems.push(format!(
            "--topology {text}: write the key of a node label, such as rack or preferred:rack"
        ));
    } else if are_labels_known && nodes.iter().all(|node| !node.labels.contains_key(label)) {
        problems.push(format!(
            "--topology {text}: no ready node has the label {label}; set it with `muster nodes \
             label NODE {label}=VALUE`"
        ));
    }
    match preferred {
        Some(_) => TopologyRequest::Preferred(label.to_owned()),
        None => TopologyRequest::Required(label.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_array_is_written_as_for_slurm() {
        let size = |text: &str| Array::parse(text).map(|array| (array.count, array.parallelism));
        for (text, expected) in [
            ("0-99%8", (100, 8)),
            ("7", (1, 1)),
            ("1,3,10-20:5", (5, 5)),
            ("0-3%9", (4, 4)),
            ("0-3%0", (4, 4)),
        ] {
            assert_eq!(size(text), Ok(expected), "{text}");
        }
        for (text, expected) in [
            ("0-9%", "after %"),
            ("%2", "not a number or a range"),
            ("0-9,5", "5 is listed twice"),
            ("1-1000000", "at most 100000 indexes"),
        ] {
            assert!(size(text).unwrap_err().contains(expected), "{text}");
        }
    }

    #[test]
    fn all_problems_are_reported_at_once() {
        let flags = Program {
            array: Some("9-3".into()),
            after: vec!["later:a".into(), "self".into()],
            name: Some("self".into()),
            queue: Some("My Queue".into()),
            topology: Some("near:rack".into()),
            ..Program::default()
        };
        let mut problems = Vec::new();
        Scheduling::read(&flags, &KnownNames::default(), &[], &mut problems);
        assert_eq!(problems.len(), 5, "{problems:?}");
    }

    #[test]
    fn a_webhook_is_refused_for_a_search() {
        let mut flags = Program { notify: vec!["chat".into()], ..Program::default() };
        let mut problems = Vec::new();
        Scheduling::read(&flags, &KnownNames::default(), &[], &mut problems);
        assert!(problems.is_empty(), "{problems:?}");

        flags.search.parameters.push("lr=1,2".into());
        Scheduling::read(&flags, &KnownNames::default(), &[], &mut problems);
        assert!(matches!(&problems[..], [only] if only.contains("--after any:")), "{problems:?}");
    }
}
