use muster_model::{Volume, VolumeSource};

use super::*;

#[test]
fn claims_of_a_runtime_come_with_the_job() {
    let template = |name: &str| json!({"templates": [{"metadata": {"name": name}}]});
    let mut targeted = template("scratch");
    targeted["targetReplicatedJobs"] = json!(["node"]);
    let container = "spec.template.spec.replicatedJobs.0.template.spec.template.spec.containers.0";
    let mounted = |name: &str| {
        let mounts = json!([{"name": name, "mountPath": "/workspace"}]);
        let policies = json!([template("initializer"), template("unused"), targeted]);
        runtime(&[
            ("spec.template.spec.volumeClaimPolicies", policies),
            (&format!("{container}.volumeMounts"), mounts),
        ])
    };
    let found = gang(mounted("initializer"), &own(&[]));
    let pod = &found.role(RoleIndex(0)).pod;
    let name = "initializer-train".to_owned();
    let source = VolumeSource::Claim { name, read_only: false, of_job: true };
    assert_eq!(pod.volumes, [Volume { name: "initializer".into(), source }]);
    assert_eq!(pod.references(), []);
    // Each pod would have one of its own.
    let refused = admit_with(mounted("scratch"), &own(&[])).unwrap_err().to_string();
    assert!(refused.contains("the pod has no volume of that name"), "{refused}");
}
