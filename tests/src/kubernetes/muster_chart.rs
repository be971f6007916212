//! What Muster's own chart needs in a cluster: its image, volumes, and Python environments.

use serde_json::{Value, json};

use super::Kubernetes;
use super::images::copy_program;
use crate::binary::muster_binary;
use crate::cache::cache;

/// The chart's default image.
const IMAGE: &str = concat!("muster:", env!("CARGO_PKG_VERSION"));
/// The directory on the node that has a copy of the tests' environments for each pod.
const ENVIRONMENTS: &str = "/run/environments";

/// Returns the path of Muster's own Helm chart.
pub fn muster_chart() -> &'static str {
    concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/helm/muster")
}

impl Kubernetes {
    /// Loads Muster's image, with the files and settings that `cargo xtask image` gives it.
    pub fn load_muster_image(&self) {
        let config = json!({"Entrypoint": ["/usr/bin/muster"], "Env": ["PATH=/usr/bin"]});
        self.load_files(IMAGE, config, |root| copy_program(muster_binary(), root));
    }

    /// Adds empty volumes for claims without a class. The kubelet applies `fsGroup` to them, as it
    /// does to disks.
    pub fn add_local_volumes(&self, count: usize) {
        for index in 0..count {
            let path = format!("/run/volumes/{index}");
            self.sandbox.run(&["mkdir", "-p", &path]).expect("the node is writable");

            let node = json!({"key": "kubernetes.io/hostname", "operator": "Exists"});
            let spec = json!({
                "capacity": {"storage": "1Ti"},
                "accessModes": ["ReadWriteOnce"],
                "local": {"path": path},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [node]}]}},
            });
            let volume = json!({"metadata": {"name": format!("local-{index}")}, "spec": spec});
            self.post("/api/v1/persistentvolumes", &volume).ok();
        }
    }

    /// Gives each of these agents its own view of the tests' environments, since they cannot
    /// download any. Returns the values of their pool that mount it.
    pub fn share_environments(&self, pods: &[&str]) -> Value {
        // An agent keeps its images beside its environments, so it gets the whole cache.
        let path = cache().canonicalize().expect("Kubernetes is installed there");
        let path = path.to_string_lossy();
        for pod in pods {
            let target = format!("{ENVIRONMENTS}/{pod}");
            let upper = format!("{target}.upper");
            let work = format!("{target}.work");
            let options = format!("lowerdir={path},upperdir={upper},workdir={work}");
            self.sandbox.run(&["mkdir", "-p", &target, &upper, &work]).expect("it is writable");
            let mount = ["mount", "-t", "overlay", "-o", &options, "overlay", &target];
            self.sandbox.run(&mount).expect("the kernel has overlays");
        }

        json!({
            "env": [
                {"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
                {"name": "MUSTER_ENVIRONMENTS", "value": format!("{path}/environments")},
                {"name": "MUSTER_DISK_BUDGET", "value": "1TB"},
                {"name": "UV_PYTHON_DOWNLOADS", "value": "never"},
            ],
            "volumes": [{"name": "environments", "hostPath": {"path": ENVIRONMENTS}}],
            "volumeMounts": [{"name": "environments", "mountPath": path, "subPathExpr": "$(POD_NAME)"}],
        })
    }
}
