//! Builds the pod of a rank: its author's whole template, plus what upstream's operators add.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_kinds::replica_labels;
use muster_model::annotations::{GENERATION, RANK};
use muster_model::{EnvTemplate, MetaField, ObjectMeta, Part, Rank, RoleIndex, Roster, Variable};
use serde_json::{Value, json};

use crate::job::TRAIN_JOB;
use crate::ledger::Ledger;
use crate::plan::Plan;
use crate::pod::{GATE, OPERATOR_LABEL, Pod, items, nonempty};
use crate::sidecar;

/// The label that has the name of a pod's job.
pub const JOB_NAME_LABEL: &str = "training.kubeflow.org/job-name";
const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";

/// Placeholders that only an agent can fill. Variables that use them are not set.
const AGENT_PLACEHOLDERS: [Variable; 3] =
    [Variable::Threads, Variable::ReportUrl, Variable::ReportFolder];

/// The list in a field, which is created if the field is not set.
pub(crate) fn list(field: &mut Value) -> &mut Vec<Value> {
    if !field.is_array() {
        *field = json!([]);
    }
    field.as_array_mut().expect("was made a list")
}

/// Checks the types of the fields to which the operator adds. The API server checks all others when
/// it gets the pod.
pub(crate) fn wrong_types(template: &Value) -> Vec<String> {
    let mut objects: Vec<String> =
        ["", "/metadata", "/metadata/labels", "/metadata/annotations", "/spec", "/spec/dnsConfig"]
            .map(str::to_owned)
            .into();
    let mut lists: Vec<String> =
        ["volumes", "schedulingGates", "hostAliases", "dnsConfig/searches"]
            .map(|field| format!("/spec/{field}"))
            .into();
    for field in ["containers", "initContainers"] {
        lists.push(format!("/spec/{field}"));
        for index in 0..items(&template["spec"][field]).count() {
            let container = format!("/spec/{field}/{index}");
            lists.extend(
                ["env", "ports", "volumeMounts"].map(|field| format!("{container}/{field}")),
            );
            objects.extend([format!("{container}/lifecycle"), container]);
        }
    }
    let check = |pointers: Vec<String>, fits: fn(&Value) -> bool, expected: &'static str| {
        pointers.into_iter().filter_map(move |pointer| {
            template.pointer(&pointer).filter(|value| !value.is_null() && !fits(value))?;
            Some(format!("template{} must be {expected}", pointer.replace('/', ".")))
        })
    };
    check(objects, Value::is_object, "an object")
        .chain(check(lists, Value::is_array, "a list"))
        .collect()
}

/// One rank in one generation.
struct Replica<'a> {
    rank: Rank,
    role: RoleIndex,
    index: u32,
    ledger: &'a Ledger,
}

impl Plan {
    /// The pod of a rank in the ledger's generation. `pods` are the job's other pods.
    pub fn pod(&self, rank: Rank, ledger: &Ledger, pods: &[Arc<Pod>]) -> Value {
        let Some((role, index)) = self.gang.place(rank) else { return Value::Null };
        let replica = Replica { rank, role, index, ledger };
        let mut spec = self.templates[role.0]["spec"].clone();
        spec["restartPolicy"] = json!(self.pod_restart_policy(rank));
        // Kubernetes allows no gate on a pod that names its node.
        if nonempty(&spec["nodeName"]).is_none() {
            list(&mut spec["schedulingGates"]).push(json!({"name": GATE}));
        }
        // Without a grace period, the name of a deleted pod would be free while its rank still
        // runs.
        if spec["terminationGracePeriodSeconds"] == 0 {
            spec["terminationGracePeriodSeconds"] = json!(1);
        }
        self.add_names(&mut spec, rank);
        self.add_mpi(&mut spec, role, pods);
        self.add_to_containers(&mut spec, &replica);
        let mut pod = json!({"apiVersion": "v1", "kind": "Pod"});
        pod["metadata"] = self.metadata(&replica);
        pod["spec"] = spec;
        self.add_job_set_fields(&mut pod, rank, ledger);
        self.placement.add_to(&mut pod, &self.group_name, self.gang.role(role));
        self.add_sidecar(&mut pod, &replica);
        pod
    }

    pub(crate) fn labels(&self, rank: Rank) -> BTreeMap<String, String> {
        let mut labels = replica_labels(&self.key, &self.gang, rank);
        // JobSet's labels lack the ones by which the operator watches pods.
        if self.job.kind() == TRAIN_JOB {
            labels.insert(OPERATOR_LABEL.to_owned(), "trainjob-controller".to_owned());
            labels.insert(JOB_NAME_LABEL.to_owned(), self.job.name.clone());
        }
        labels
    }

    fn metadata(&self, replica: &Replica<'_>) -> Value {
        let written = &self.templates[replica.role.0];
        let mut annotations = written.meta(MetaField::Annotations).clone();
        annotations[GENERATION] = json!(replica.ledger.generation.to_string());
        annotations[RANK] = json!(replica.rank.to_string());
        if self.job.kind() == TRAIN_JOB {
            annotations[COMPLETION_INDEX] = json!(replica.index.to_string());
        }
        json!({
            "name": self.pod_name(replica.rank),
            "namespace": self.job.namespace,
            "labels": self.labels(replica.rank),
            "annotations": annotations,
            "finalizers": written.meta(MetaField::Finalizers),
            "ownerReferences": self.job.owner_references(),
        })
    }

    /// Gives the pod its name below the job's Service, and lets it find the others by their short
    /// names.
    fn add_names(&self, spec: &mut Value, rank: Rank) {
        if spec["hostNetwork"] == true && nonempty(&spec["dnsPolicy"]).is_none() {
            spec["dnsPolicy"] = json!("ClusterFirstWithHostNet");
        }
        if self.has_subdomain() {
            spec["hostname"] = json!(self.pod_name(rank));
            spec["subdomain"] = json!(self.subdomain());
            let domain = &self.settings.cluster_domain;
            let search = format!("{}.{}.svc.{domain}", self.subdomain(), self.job.namespace);
            list(&mut spec["dnsConfig"]["searches"]).push(search.into());
        }
    }

    fn add_to_containers(&self, spec: &mut Value, replica: &Replica<'_>) {
        let role = self.gang.role(replica.role);
        for field in ["initContainers", "containers"] {
            let containers =
                spec.get_mut(field).and_then(Value::as_array_mut).into_iter().flatten();
            for container in
                containers.filter(|container| container["terminationMessagePolicy"].is_null())
            {
                // The kubelet then puts the end of the log into the status, where a failure is read
                // from.
                container["terminationMessagePolicy"] = json!("FallbackToLogsOnError");
            }
        }

        for (index, container) in list(&mut spec["containers"]).iter_mut().enumerate() {
            let is_main = index == role.pod.main;
            let main_env: &[EnvTemplate] = if is_main { &role.main_env } else { &[] };
            let env = list(&mut container["env"]);
            for template in role.env.iter().chain(main_env) {
                let Some(variable) = self.variable(template, replica) else { continue };
                match env.iter().rposition(|known| known["name"] == template.name) {
                    Some(_) if template.user_wins => {}
                    Some(position) => env[position] = variable,
                    None => env.push(variable),
                }
            }

            if let Some(port) = self.port(role)
                && is_main
            {
                let ports = list(&mut container["ports"]);
                if ports.iter().all(|known| known["name"] != port.name) {
                    ports.push(json!({"name": port.name, "containerPort": port.port}));
                }
            }
        }
    }

    /// An entry of a container's `env`, or `None` if the variable does not apply on Kubernetes.
    fn variable(&self, template: &EnvTemplate, replica: &Replica<'_>) -> Option<Value> {
        let EnvTemplate { name, value, .. } = template;
        if AGENT_PLACEHOLDERS.iter().any(|placeholder| value.mentions(*placeholder))
            || self.transport.as_ref().is_some_and(|transport| !transport.uses(template))
        {
            return None;
        }

        if matches!(value.0[..], [Part::Hole(Variable::NodeAddress)]) {
            return Some(
                json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}),
            );
        }

        let roster =
            Roster { roles: &self.peers, own_role: replica.role, own_index: replica.index };
        let text = value.fill(&roster, |placeholder| match placeholder {
            Variable::Rank | Variable::ProcessRank => replica.rank.to_string(),
            Variable::LocalRank => "0".to_owned(),
            Variable::RoleIndex => replica.index.to_string(),
            // Paddle's launcher becomes the master only if this is its own address.
            Variable::LeaderHost if name == "PADDLE_MASTER" && replica.rank == Rank(0) => {
                "$(POD_IP_DUMMY)".to_owned()
            }
            Variable::LeaderAddress | Variable::LeaderHost => self.leader_host.clone(),
            Variable::NodeAddress => self.host(replica.rank),
            Variable::StorePort | Variable::FreePort => self.leader_port().to_string(),
            Variable::RestartCount => replica.ledger.generation.0.saturating_sub(1).to_string(),
            Variable::Generation => replica.ledger.generation.to_string(),
            Variable::JobUid => self.job.uid.to_string(),
            Variable::FilesRoot
            | Variable::Threads
            | Variable::ReportUrl
            | Variable::ReportFolder => String::new(),
        });

        Some(json!({"name": name, "value": text}))
    }

    fn add_sidecar(&self, pod: &mut Value, replica: &Replica<'_>) {
        let Some(image) = self.settings.sidecar_image.as_deref() else {
            return;
        };
        if !self.has_sidecar {
            return;
        }
        let variables = &self.gang.role(replica.role).env;
        let expects_store =
            variables.iter().any(|variable| variable.name == "TORCHELASTIC_USE_AGENT_STORE");
        let replica = sidecar::Replica {
            image,
            pull_policy: self.settings.sidecar_pull_policy.as_deref(),
            key: &replica.ledger.run.key,
            job: &self.job.name,
            job_uid: &self.job.uid.0,
            gang: &self.gang,
            rank: replica.rank,
            generation: replica.ledger.generation,
            leader_host: &self.host(Rank(0)),
            store_port: expects_store.then(|| self.leader_port()),
        };
        sidecar::add(pod, &replica);
    }
}
