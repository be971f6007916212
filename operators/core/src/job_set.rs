//! What JobSet and the Job controller add to the pods of a TrainJob, beyond the labels that the
//! pods also have on a Muster cluster.

use muster_kinds::ReplicatedJob;
use muster_model::{ObjectMeta, Rank};
use serde_json::Value;

use crate::job::TRAIN_JOB;
use crate::ledger::Ledger;
use crate::plan::Plan;
use crate::pod::{items, nonempty};
use crate::pod_template::list;

const PREFIX: &str = "jobset.sigs.k8s.io/";
const EXCLUSIVE_TOPOLOGY: &str = "alpha.jobset.sigs.k8s.io/exclusive-topology";
const MAX_LABEL_VALUE_LEN: usize = 63;

/// Warns about the fields of a runtime's `spec` that only JobSet acts on.
pub(crate) fn unused_fields(runtime: &Value) -> Vec<String> {
    let is_exclusive = |object: &Value| object.annotation(EXCLUSIVE_TOPOLOGY).is_some();
    let mut warnings = Vec::new();
    for job in items(&runtime["template"]["spec"]["replicatedJobs"]) {
        let mut warn = |field: &str, effect: &str| {
            let name = job["name"].as_str().unwrap_or_default();
            warnings.push(format!("runtime.{name}: {field} {effect}"));
        };
        if job["replicas"].as_u64().is_some_and(|replicas| replicas > 1) {
            warn("replicas", "creates no further Jobs; all pods have the job-index 0");
        }
        if is_exclusive(&runtime["template"]) || is_exclusive(&job["template"]) {
            warn(EXCLUSIVE_TOPOLOGY, "has no effect; use pod affinity or Kueue's topologies");
        }
        for field in ["podFailurePolicy", "successPolicy", "backoffLimitPerIndex"] {
            if !job["template"]["spec"][field].is_null() {
                warn(field, "has no effect; the pods of a job restart and end together");
            }
        }
    }
    warnings
}

impl Plan {
    fn job_set(&self) -> &Value {
        &self.runtime["template"]["spec"]
    }

    /// The name of the Service that gives the pods their DNS names.
    pub(crate) fn subdomain(&self) -> &str {
        nonempty(&self.job_set()["network"]["subdomain"]).unwrap_or(&self.job.name)
    }

    /// Completes the pod of a rank, whose containers have their variables already.
    pub(crate) fn add_job_set_fields(&self, pod: &mut Value, rank: Rank, ledger: &Ledger) {
        if self.job.kind() == TRAIN_JOB {
            self.add_job_set_metadata(pod, rank, ledger);
            self.add_to_init_containers(&mut pod["spec"], rank);
        }
    }

    fn add_job_set_metadata(&self, pod: &mut Value, rank: Rank, ledger: &Ledger) {
        let name = &self.gang.role(self.role_of(rank)).name.0;
        // Each replicated job is one Job here, whatever its `replicas`.
        let mut jobs = Vec::new();
        let mut position = 0;
        for job in items(&self.job_set()["replicatedJobs"]) {
            if job["name"] == **name {
                position = jobs.len();
            }
            let name = job["name"].as_str().unwrap_or_default();
            jobs.push(ReplicatedJob::new(name, nonempty(&job["groupName"]), 1));
        }
        // A built-in runtime is not known here, and has no groups.
        if jobs.is_empty() {
            jobs.push(ReplicatedJob::new(name, None, 1));
        }

        let mut fields = vec![
            ("jobset-uid", self.job.uid.to_string()),
            ("restart-attempt", ledger.restarts.to_string()),
        ];
        fields.extend(ReplicatedJob::numbering(&jobs, position, 0));
        fields.extend(self.coordinator().map(|host| ("coordinator", host)));
        for (key, value) in self.labels(rank) {
            if key.starts_with(PREFIX) {
                pod.set_annotation(&key, value);
            }
        }
        for (field, value) in fields {
            let key = format!("{PREFIX}{field}");
            pod.set_annotation(&key, value.as_str());
            if value.len() <= MAX_LABEL_VALUE_LEN {
                pod.set_label(&key, value);
            }
        }

        let job_name = pod.label("batch.kubernetes.io/job-name").map(str::to_owned);
        pod.set_label("job-name", job_name);
    }

    /// The DNS name of the pod that the runtime names as its coordinator. Admission has warned
    /// if there is no such pod.
    fn coordinator(&self) -> Option<String> {
        let coordinator = &self.job_set()["coordinator"];
        let name = nonempty(&coordinator["replicatedJob"])?;
        let job = items(&self.job_set()["replicatedJobs"]).find(|job| job["name"] == name)?;

        // The pods of all replicas of a job are numbered in one sequence.
        let number = |field: &str| coordinator[field].as_u64().unwrap_or(0);
        let pods = job["template"]["spec"]["parallelism"].as_u64().unwrap_or(1);
        let index = number("jobIndex").saturating_mul(pods).saturating_add(number("podIndex"));
        Some(format!("{}-{name}-0-{index}.{}", self.job.name, self.subdomain()))
    }

    /// Gives every init container the completion index, and those that `envInjection` names all
    /// variables of the role.
    fn add_to_init_containers(&self, spec: &mut Value, rank: Rank) {
        let role = self.gang.role(self.role_of(rank));
        let is_injected = |variable: &&Value| role.env.iter().any(|it| variable["name"] == it.name);
        let variables: Vec<Value> =
            items(&spec["containers"][0]["env"]).filter(is_injected).cloned().collect();
        let targets = items(&self.runtime["mlPolicy"]["torch"]["envInjection"]["targets"]);
        let named: Vec<&Value> = targets
            .filter(|target| target["jobName"] == role.name.0)
            .flat_map(|target| items(&target["containerNames"]))
            .collect();

        let containers = spec.get_mut("initContainers").and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten() {
            let is_named = named.contains(&&container["name"]);
            let env = list(&mut container["env"]);
            for variable in &variables {
                if !is_named && variable["name"] != "JOB_COMPLETION_INDEX" {
                    continue;
                }
                match env.iter().rposition(|known| known["name"] == variable["name"]) {
                    Some(position) => env[position] = variable.clone(),
                    None => env.push(variable.clone()),
                }
            }
        }
    }
}
