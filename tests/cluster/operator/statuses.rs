//! The API server accepts the status of a job in which a role has no pods to count any more.

use muster_tests::Kubernetes;
use serde_json::{Value, json};

use super::{is_running, kill_rank, wait_for_condition, wait_for_pods};

/// A kind whose status has no selector for its roles.
struct Kind {
    name: &'static str,
    version: &'static str,
    replica_specs: &'static str,
    container: &'static str,
    /// The role that fails, and the one that is still running then.
    roles: [&'static str; 2],
}

const KINDS: [Kind; 3] = [
    Kind {
        name: "MPIJob",
        version: "v2beta1",
        replica_specs: "mpiReplicaSpecs",
        container: "mpi",
        roles: ["Launcher", "Worker"],
    },
    Kind {
        name: "TFJob",
        version: "v1",
        replica_specs: "tfReplicaSpecs",
        container: "tensorflow",
        roles: ["Worker", "PS"],
    },
    Kind {
        name: "XGBoostJob",
        version: "v1",
        replica_specs: "xgbReplicaSpecs",
        container: "xgboost",
        roles: ["Worker", "Master"],
    },
];

impl Kind {
    /// Creates a job, waits until both roles are counted as active, and returns its path.
    fn start(&self, cluster: &Kubernetes, name: &str) -> String {
        let container = json!({
            "name": self.container, "image": Kubernetes::BUSYBOX, "command": ["sleep", "3600"],
        });
        let pod = json!({"containers": [container], "terminationGracePeriodSeconds": 1});
        let role = json!({"replicas": 1, "restartPolicy": "Never", "template": {"spec": pod}});
        let job = json!({
            "apiVersion": format!("kubeflow.org/{}", self.version),
            "kind": self.name,
            "metadata": {"name": name},
            "spec": {self.replica_specs: {self.roles[0]: role, self.roles[1]: role}},
        });

        let plural = format!("{}s", self.name.to_lowercase());
        let jobs = format!("/apis/kubeflow.org/{}/namespaces/default/{plural}", self.version);
        cluster.post(&jobs, &job).ok();

        let path = format!("{jobs}/{name}");
        cluster.wait_for(&path, |job| active_pods(&job.json()) == 2);
        path
    }
}

fn active_pods(job: &Value) -> u64 {
    let roles = job["status"]["replicaStatuses"].as_object().into_iter().flatten();
    roles.filter_map(|(_, counts)| counts["active"].as_u64()).sum()
}

#[test]
#[ignore = "long: needs root and a Kubernetes cluster"]
fn jobs_that_fail_pass_their_deadline_or_are_suspended_say_so_and_have_no_active_pods() {
    let Some(cluster) = Kubernetes::start() else { return };
    cluster.apply_generated(&["crds"]);
    cluster.install_chart(&["replicas=0"]);
    let _operator = cluster.run_operator("operator", None, &[]);

    for kind in &KINDS {
        let name = kind.name.to_lowercase();
        let path = kind.start(&cluster, &name);
        let suspend = |suspend: bool| {
            cluster.patch(&path, &json!({"spec": {"runPolicy": {"suspend": suspend}}})).ok();
        };

        suspend(true);
        wait_for_condition(&cluster, &path, "Suspended");
        cluster.wait_for(&path, |job| active_pods(&job.json()) == 0);
        suspend(false);
        cluster.wait_for(&path, |job| active_pods(&job.json()) == 2);

        let pods = wait_for_pods(&cluster, &name, 2, is_running);
        let role = kind.roles[0].to_lowercase();
        let mut names = pods.iter().filter_map(|pod| pod["metadata"]["name"].as_str());
        kill_rank(&cluster, names.find(|pod| pod.contains(&role)).expect("the role has a pod"));

        let overdue = kind.start(&cluster, &format!("{name}-overdue"));
        cluster.patch(&overdue, &json!({"spec": {"runPolicy": {"activeDeadlineSeconds": 1}}})).ok();
        for path in [&path, &overdue] {
            let job = wait_for_condition(&cluster, path, "Failed");
            assert_eq!(active_pods(&job), 0, "{:#}", job["status"]);
        }
    }
}
