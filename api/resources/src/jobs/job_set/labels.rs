//! The labels that JobSet gives to its pods, which it repeats as annotations.

use muster_model::steps::{RESTART_ATTEMPT, SUBDOMAIN};
use muster_model::{PodSpec, is_dns1035_label};

use crate::jobs::kind::Job;
use crate::jobs::steps::Steps;
use crate::parse::findings::Findings;

const PREFIX: &str = "jobset.sigs.k8s.io";

/// What the labels of a JobSet's pods are made from.
pub(super) struct Labels {
    set: String,
    replicated: Vec<ReplicatedJob>,
    /// `network.subdomain`.
    subdomain: Option<String>,
    /// The host name of the pod that `coordinator` names.
    coordinator: Option<String>,
}

/// A replicated job, as far as the numbering of Jobs depends on it.
#[derive(Debug, Clone)]
pub struct ReplicatedJob {
    name: String,
    group: String,
    jobs: u32,
}

impl ReplicatedJob {
    /// `jobs` is the number of its Jobs, and `group` its `groupName`.
    pub fn new(name: &str, group: Option<&str>, jobs: u32) -> Self {
        Self { name: name.to_owned(), group: group.unwrap_or("default").to_owned(), jobs }
    }

    /// Returns the labels, without their prefix, that number one Job of the replicated job at
    /// `position` among all Jobs and among those of its group.
    pub fn numbering(all: &[Self], position: usize, job_index: u32) -> [(&'static str, String); 5] {
        let own = &all[position];
        let earlier = &all[..position];
        let all_jobs = |list: &[Self]| list.iter().map(|other| other.jobs).sum::<u32>();
        let group_jobs = |list: &[Self]| -> u32 {
            list.iter().filter(|other| other.group == own.group).map(|other| other.jobs).sum()
        };
        [
            ("global-replicas", all_jobs(all).to_string()),
            ("job-global-index", (all_jobs(earlier) + job_index).to_string()),
            ("group-name", own.group.clone()),
            ("group-replicas", group_jobs(all).to_string()),
            ("job-group-index", (group_jobs(earlier) + job_index).to_string()),
        ]
    }
}

impl Labels {
    /// `sizes` has the number of pods in a Job of each replicated job.
    pub(super) fn read(
        job: &Job<'_>,
        steps: &Steps,
        sizes: &[u32],
        findings: &mut Findings,
    ) -> Self {
        let mut replicated = Vec::new();
        for (written, step) in job.spec.field("replicatedJobs").items().zip(&steps.steps) {
            let group = written.field("groupName").nonempty();
            replicated.push(ReplicatedJob::new(&step.name, group, step.jobs));
        }

        let field = job.spec.field("network").field("subdomain");
        let subdomain = field.nonempty();
        if let Some(text) = subdomain.filter(|text| !is_dns1035_label(text)) {
            let advice =
                "use at most 63 lower-case letters, digits and '-', and start with a letter";
            findings.invalid(field.path(), text, advice);
        }

        let pod = coordinator(job, steps, sizes, findings);
        Self {
            set: job.name.to_owned(),
            replicated,
            subdomain: subdomain.map(str::to_owned),
            coordinator: pod.map(|pod| format!("{pod}.{}", subdomain.unwrap_or(job.name))),
        }
    }

    /// Labels the pods of one Job of the replicated job at `position`.
    pub(super) fn add(&self, pod: &mut PodSpec, position: usize, job_index: u32) {
        let own = &self.replicated[position];
        let mut values = vec![
            ("jobset-name", self.set.clone()),
            ("replicatedjob-name", own.name.clone()),
            ("replicatedjob-replicas", own.jobs.to_string()),
            ("job-index", job_index.to_string()),
        ];
        values.extend(ReplicatedJob::numbering(&self.replicated, position, job_index));
        values.extend(self.coordinator.clone().map(|name| ("coordinator", name)));
        let values = values.into_iter().map(|(key, value)| (format!("{PREFIX}/{key}"), value));
        // The coordinator replaces the attempt at each start.
        for (key, value) in values.chain([(RESTART_ATTEMPT.to_owned(), "0".to_owned())]) {
            pod.labels.insert(key.clone(), value.clone());
            pod.annotations.insert(key, value);
        }

        for key in ["batch.kubernetes.io/job-name", "job-name"] {
            pod.labels.insert(key.to_owned(), format!("{}-{}-{job_index}", self.set, own.name));
        }
        if let Some(subdomain) = &self.subdomain {
            pod.annotations.insert(SUBDOMAIN.to_owned(), subdomain.clone());
        }
    }
}

/// Returns the name of the pod that `coordinator` names.
fn coordinator(
    job: &Job<'_>,
    steps: &Steps,
    sizes: &[u32],
    findings: &mut Findings,
) -> Option<String> {
    let coordinator = job.spec.field("coordinator");
    if !coordinator.is_set() {
        return None;
    }
    let field = coordinator.field("replicatedJob");
    let name = field.text().unwrap_or_default();
    let Some(step) = steps.index_of(name) else {
        findings.invalid(field.path(), name, "name one of replicatedJobs");
        return None;
    };

    let mut index = |key: &str, count: u32| {
        let field = coordinator.field(key);
        let index = field.int().unwrap_or(0);
        if !(0..i64::from(count)).contains(&index) {
            findings.invalid(field.path(), index, format!("must be at least 0 and below {count}"));
        }
        index
    };
    let job_index = index("jobIndex", steps.steps[step].jobs);
    let pod_index = index("podIndex", sizes[step]);
    Some(format!("{}-{name}-{job_index}-{pod_index}", job.name))
}
