//! How the launcher of an MPI job reaches its workers.
//!
//! The images decide: those of `kubeflow.org/v2beta1` and of TrainJobs run sshd, and those of
//! `kubeflow.org/v1` only sleep, so they are entered with `kubectl exec`. Either way a launcher can
//! enter the workers of its own job only.

use std::sync::Arc;

use muster_model::{EnvTemplate, GangSpec, HOSTFILE, Part, Rank, RoleIndex, Roster};
use serde_json::{Map, Value, json};

use crate::dependents::{Dependent, IfExists};
use crate::job::{Job, MPI_JOB};
use crate::plan::Plan;
use crate::pod::{Pod, items, nonempty};
use crate::pod_template::list;

const FOLDER: &str = "/etc/mpi/";
const REMOTE_SHELL: &str = "/etc/mpi/kubexec.sh";
const KUBECTL_FOLDER: &str = "/opt/kube";
const ROOT_SSH_FOLDER: &str = "/root/.ssh";
const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

/// The way into the workers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Transport {
    /// With a key pair of the job, which is mounted in `folder`.
    Ssh { folder: String },
    /// With `kubectl exec` into this container.
    Exec { container: String },
}

impl Transport {
    /// Returns `None` if the job does not use MPI.
    pub(crate) fn of(job: &Job, gang: &GangSpec, runtime: &Value) -> Option<Self> {
        gang.roles.first()?.files.iter().find(|file| file.path == HOSTFILE)?;
        let spec = &job.manifest["spec"];
        if job.kind() == MPI_JOB && job.resource.info().version == "v1" {
            let first = gang.roles.last()?.pod.containers.first()?;
            let container = nonempty(&spec["mainContainer"]).unwrap_or(&first.name);
            return Some(Self::Exec { container: container.to_owned() });
        }
        let named = [spec, &runtime["mlPolicy"]["mpi"]]
            .into_iter()
            .find_map(|fields| nonempty(&fields["sshAuthMountPath"]));
        Some(Self::Ssh { folder: named.unwrap_or(ROOT_SSH_FOLDER).to_owned() })
    }

    /// Whether one of the kind's variables applies. With ssh, those that serve Muster's remote
    /// shell do not.
    pub(crate) fn uses(&self, variable: &EnvTemplate) -> bool {
        let names_hostfile = variable
            .value
            .0
            .iter()
            .any(|part| matches!(part, Part::Text(text) if text == HOSTFILE));
        matches!(self, Self::Exec { .. }) || !variable.user_wins || names_hostfile
    }
}

impl Plan {
    fn config_name(&self) -> String {
        format!("{}-config", self.job.name)
    }

    /// The name has a part of the job's uid, because the operator may not read Secrets to find out
    /// whose they are.
    fn key_name(&self) -> String {
        let suffix: String = self.job.uid.0.chars().take(8).collect();
        format!("{}-ssh-{suffix}", self.job.name)
    }

    fn launcher_name(&self) -> String {
        format!("{}-launcher", self.job.name)
    }

    fn own_account(&self) -> Option<&str> {
        nonempty(&self.templates[0]["spec"]["serviceAccountName"])
    }

    /// The files in `/etc/mpi`, and the key pair or the launcher's permission.
    pub(crate) fn mpi_dependents(&self) -> Vec<Dependent> {
        let Some(transport) = &self.transport else { return Vec::new() };
        let roster = Roster { roles: &self.peers, own_role: RoleIndex(0), own_index: 0 };
        let mut data = Map::new();
        for file in &self.gang.roles[0].files {
            let content = match (file.path == REMOTE_SHELL, transport) {
                (true, Transport::Ssh { .. }) => continue,
                (true, Transport::Exec { container }) => exec_script(container),
                (false, _) => file.content.fill(&roster, |_| String::new()),
            };
            data.insert(file.path.trim_start_matches(FOLDER).to_owned(), content.into());
        }

        let config = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": data});
        let update = IfExists::Patch(json!({"data": data}));
        let mut dependents = vec![Dependent::new(&self.job, &self.config_name(), config, update)];
        match transport {
            Transport::Ssh { .. } => {
                let secret = json!({
                    "apiVersion": "v1",
                    "kind": "Secret",
                    "type": "kubernetes.io/ssh-auth",
                    "immutable": true,
                });
                dependents.push(Dependent::new(
                    &self.job,
                    &self.key_name(),
                    secret,
                    IfExists::KeepSshKey,
                ));
            }
            // A rule without resource names would cover all pods.
            Transport::Exec { .. } if !self.has_late_launcher() => {}
            Transport::Exec { .. } => dependents.extend(self.exec_permission()),
        }

        dependents
    }

    fn exec_permission(&self) -> Vec<Dependent> {
        let name = self.launcher_name();
        let workers: Vec<String> =
            (1..self.gang.size()).map(|rank| self.pod_name(Rank(rank))).collect();
        let rules = json!([
            {"apiGroups": [""], "resources": ["pods"], "verbs": ["get"], "resourceNames": workers},
            {
                "apiGroups": [""],
                "resources": ["pods/exec"],
                "verbs": ["get", "create"],
                "resourceNames": workers,
            },
        ]);
        let account = self.own_account().unwrap_or(&name);
        let subjects =
            json!([{"kind": "ServiceAccount", "name": account, "namespace": self.job.namespace}]);

        let api_version = format!("{RBAC_GROUP}/v1");
        let role = json!({"apiVersion": api_version, "kind": "Role", "rules": rules});
        let binding = json!({
            "apiVersion": api_version,
            "kind": "RoleBinding",
            "roleRef": {"apiGroup": RBAC_GROUP, "kind": "Role", "name": name},
            "subjects": subjects,
        });

        let mut dependents = vec![
            Dependent::new(&self.job, &name, role, IfExists::Patch(json!({"rules": rules}))),
            Dependent::new(
                &self.job,
                &name,
                binding,
                IfExists::Patch(json!({"subjects": subjects})),
            ),
        ];

        if self.own_account().is_none() {
            let account = json!({"apiVersion": "v1", "kind": "ServiceAccount"});
            // The empty patch only demands that the account is the job's.
            dependents.push(Dependent::new(&self.job, &name, account, IfExists::Patch(json!({}))));
        }

        dependents
    }

    /// Adds the volumes and defaults of MPI to the `spec` of a pod. `pods` are the job's other
    /// pods.
    pub(crate) fn add_mpi(&self, spec: &mut Value, role: RoleIndex, pods: &[Arc<Pod>]) {
        let Some(transport) = &self.transport else { return };
        let main = self.gang.role(role).pod.main;
        let mount = |spec: &mut Value, path: &str, volume: Value| {
            let mount = json!({"name": volume["name"], "mountPath": path});
            list(&mut spec["containers"][main]["volumeMounts"]).push(mount);
            list(&mut spec["volumes"]).push(volume);
        };

        if let Transport::Ssh { folder } = transport {
            // ssh refuses a private key that others can read, but only if its user owns the file.
            // Root owns it here.
            let mode = if folder == ROOT_SSH_FOLDER { 0o600 } else { 0o644 };
            let files = json!([
                {"key": "ssh-privatekey", "path": "id_rsa"},
                {"key": "ssh-publickey", "path": "id_rsa.pub"},
                {"key": "ssh-publickey", "path": "authorized_keys"},
            ]);
            let secret =
                json!({"secretName": self.key_name(), "defaultMode": mode, "items": files});
            mount(spec, folder, json!({"name": "ssh-auth", "secret": secret}));
        }

        // Open MPI checks on the workers too that its remote shell exists.
        if role == RoleIndex(0) || matches!(transport, Transport::Exec { .. }) {
            let config = json!({"name": self.config_name(), "defaultMode": 0o555});
            mount(
                spec,
                FOLDER.trim_end_matches('/'),
                json!({"name": "mpi-job-config", "configMap": config}),
            );
        }

        if role != RoleIndex(0) {
            let container = &mut spec["containers"][main];
            let has_command =
                items(&container["command"]).chain(items(&container["args"])).next().is_some();
            if !has_command && self.job.kind() == MPI_JOB {
                container["command"] = match transport {
                    Transport::Ssh { .. } => json!(["/usr/sbin/sshd", "-De"]),
                    Transport::Exec { .. } => json!(["sleep", "365d"]),
                };
            }
            return;
        }

        match transport {
            // A worker that is replaced alone gets another address.
            Transport::Ssh { .. } if self.restart_choice() == Some(false) => {}
            // DNS may still have the addresses of the previous generation, and mpirun does not try
            // again.
            Transport::Ssh { .. } => {
                let aliases = pods.iter().filter_map(|pod| {
                    let names = [self.host(self.rank_of(pod)?), pod.name.clone()];
                    Some(json!({"ip": pod.address.as_ref()?, "hostnames": names}))
                });
                list(&mut spec["hostAliases"]).extend(aliases);
            }
            Transport::Exec { .. } if !self.has_late_launcher() => {}
            Transport::Exec { .. } => {
                mount(spec, KUBECTL_FOLDER, json!({"name": "mpi-job-kubectl", "emptyDir": {}}));
                let resources = json!({"cpu": "100m", "memory": "256Mi"});
                let delivery = json!({
                    "name": "kubectl-delivery",
                    "image": self.settings.kubectl_image,
                    "imagePullPolicy": "IfNotPresent",
                    "command": [
                        "sh",
                        "-c",
                        format!("cp \"$(command -v kubectl)\" {KUBECTL_FOLDER}/"),
                    ],
                    "volumeMounts": [{"name": "mpi-job-kubectl", "mountPath": KUBECTL_FOLDER}],
                    "resources": {"requests": resources, "limits": resources},
                    "securityContext": spec["containers"][main]["securityContext"],
                });
                list(&mut spec["initContainers"]).push(delivery);
                if self.own_account().is_none() {
                    spec["serviceAccountName"] = json!(self.launcher_name());
                }
            }
        }
    }
}

/// The remote shell that `mpirun` calls with options, a host and a command.
fn exec_script(container: &str) -> String {
    let container = container.replace('\'', "");
    format!(
        "#!/bin/sh\n\
         while [ \"${{1#-}}\" != \"$1\" ]; do shift; done\n\
         pod=$1\n\
         shift\n\
         exec {KUBECTL_FOLDER}/kubectl exec \"$pod\" --container '{container}' -- /bin/sh -c \
         \"$*\"\n"
    )
}
