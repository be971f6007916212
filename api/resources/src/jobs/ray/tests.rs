use muster_model::annotations::PACKAGES;
use muster_model::{Condition, ConditionType, Conditions, Roster, Timestamp};

use super::*;
use crate::testing::{admit, admitted, context, errors, job_view, warnings, with, yaml};
use crate::{AdmitContext, RoleCounts};

const HEAD_GROUP: &str = "spec.rayClusterSpec.headGroupSpec";
const WORKERS: &str = "spec.rayClusterSpec.workerGroupSpecs.0";

fn job() -> Value {
    yaml(
        "
apiVersion: ray.io/v1
kind: RayJob
metadata: {name: train}
spec:
  entrypoint: python train.py
  rayClusterSpec:
    headGroupSpec:
      template: {spec: {containers: [{name: ray, image: 'rayproject/ray:2.53.0-py311'}]}}
    workerGroupSpecs:
    - groupName: gpu
      replicas: 2
      template:
        spec:
          containers:
          - name: ray
            image: example.org/trainer
            resources: {requests: {cpu: 1500m}, limits: {memory: 1Gi, nvidia.com/gpu: 4}}
",
    )
}

fn changed(parent: &str, field: &str, value: Value) -> Value {
    with(job(), &[(&format!("{parent}.{field}"), value)])
}

/// Returns what the launcher of a role reads about its group.
fn settings(manifest: &Value, role: usize) -> Value {
    let role = admitted(manifest).gang.roles.remove(role);
    let file = role.files.iter().find(|file| file.path == SETTINGS_PATH).unwrap();
    let text = file.content.fill(&Roster::empty(), |_| "1".to_owned());
    serde_json::from_str::<Value>(&text).unwrap()["group"].take()
}

#[test]
fn the_head_decides_and_the_workers_serve() {
    let gang = admitted(&job()).gang;
    let roles: Vec<_> =
        gang.roles.iter().map(|role| (role.name.0.as_str(), role.replicas, role.serves)).collect();
    assert_eq!(roles, [("Head", 1, false), ("gpu", 2, true)]);
    assert_eq!(gang.success, SuccessRule::All(RoleIndex(0)));
    assert_eq!(gang.roles[1].pod.main_container().args, ["python", "train.py", "--"]);
    assert_eq!(settings(&job(), 0)["head"]["size"], 3);
    assert_eq!(warnings(&job()), [""; 0]);
}

#[test]
fn a_token_in_the_manifest_gets_a_warning_that_does_not_show_it() {
    let variables = json!([{"name": "RAY_AUTH_TOKEN", "value": "hunter2"}]);
    for group in [HEAD_GROUP, WORKERS] {
        let found = warnings(&changed(group, "template.spec.containers.0.env", variables.clone()));
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].contains("RAY_AUTH_TOKEN has no effect"), "{found:?}");
        assert!(!found[0].contains("hunter2"), "{found:?}");
    }
}

#[test]
fn ray_is_told_the_resources_of_its_container() {
    let expected = json!({"memory": "1073741824", "num-cpus": "2", "num-gpus": "4"});
    assert_eq!(settings(&job(), 1)["options"], expected);
    assert_eq!(settings(&job(), 0)["options"], json!({"num-gpus": "0"}));

    let manifest = changed(WORKERS, "resources", json!({"CPU": "0", "licence": "500m"}));
    let options = &settings(&manifest, 1)["options"];
    assert_eq!(options["num-cpus"], "0");
    assert_eq!(options["resources"], r#"{"licence":0.5}"#);
}

#[test]
fn only_the_image_of_ray_gets_its_packages() {
    let gang = admitted(&job()).gang;
    assert_eq!(gang.roles[0].pod.annotations[PACKAGES], "ray[data,default,train,tune]==2.53.0");
    assert!(!gang.roles[1].pod.annotations.contains_key(PACKAGES));
}

#[test]
fn the_time_to_live_of_the_cluster_does_not_delete_the_job() {
    let manifest = changed("spec", "ttlSecondsAfterFinished", json!(10));
    assert_eq!(admitted(&manifest).gang.run_policy.ttl_after_finished, None);
    assert_eq!(warnings(&manifest).len(), 1);

    let rule = |result| json!({"policy": "DeleteSelf", "condition": {"jobStatus": result}});
    let strategy = |rules| changed("spec", "deletionStrategy", json!({"deletionRules": rules}));
    let both = admitted(&strategy(vec![rule("SUCCEEDED"), rule("FAILED")]));
    assert_eq!(both.gang.run_policy.ttl_after_finished, Some(Millis(0)));
    assert!(both.warnings.is_empty());
    let one = admitted(&strategy(vec![rule("SUCCEEDED")]));
    assert_eq!(one.gang.run_policy.ttl_after_finished, None);
    assert_eq!(one.warnings.len(), 1);
}

#[test]
fn what_cannot_work_is_refused_by_name() {
    let command = "template.spec.containers.0.args";
    let quoted_delay = json!({"deletionRules": [{"condition": {"ttlSeconds": "600"}}]});
    for (parent, field, value, expected) in [
        ("spec.rayClusterSpec", "enableInTreeAutoscaling", json!(true), "autoscaler"),
        ("spec.rayClusterSpec", "rayVersion", json!("2.9.0"), "token authentication"),
        ("spec.rayClusterSpec", "headGroupSpec", Value::Null, "describe the head"),
        ("spec", "clusterSelector", json!({"ray.io/cluster": "a"}), "a cluster of its own"),
        ("spec", "submissionMode", json!("InteractiveMode"), "K8sJobMode"),
        ("spec", "deletionStrategy", quoted_delay, "whole number"),
        ("spec", "entrypoint", json!(" "), "command of the driver"),
        ("spec", "runtimeEnvYAML", json!("pip: ["), "one YAML mapping"),
        ("spec", "jobId", json!("team/run"), "in its URLs"),
        ("spec", "jobId", json!("run?"), "in its URLs"),
        ("spec", "jobId", json!("run#1"), "in its URLs"),
        ("spec", "entrypointResources", json!("[1]"), "JSON object"),
        (HEAD_GROUP, "rayStartParams", json!({"autoscaling-config": "a"}), "autoscaler"),
        (HEAD_GROUP, command, json!(["ray start --head"]), "Muster starts Ray"),
        (WORKERS, "groupName", json!("head"), "has this name"),
        (WORKERS, "groupName", json!("a_b"), "use letters"),
        (WORKERS, "replicas", json!(-1), "negative"),
        (WORKERS, "numOfHosts", json!(i32::MAX), "replicas in one job"),
    ] {
        let errors = errors(&changed(parent, field, value));
        assert!(errors.len() == 1 && errors[0].contains(expected), "{field}: {errors:?}");
    }

    for kind in ["RayService", "RayCluster", "RayCronJob"] {
        let errors = errors(&with(job(), &[("kind", json!(kind))]));
        assert!(errors[0].starts_with(&format!("kind {kind} of ray.io/v1 is not supported; ")));
        assert!(!errors[0].contains("did you mean"), "{errors:?}");
    }
}

#[test]
fn pod_defaults_reach_the_workers() {
    let default = json!({
        "metadata": {"name": "hub"},
        "spec": {"selector": {"matchLabels": {"hub": "on"}}, "env": [{"name": "A", "value": "b"}]},
    });
    let context = AdmitContext { pod_defaults: vec![default], ..context() };
    let manifest = changed(WORKERS, "template.metadata", json!({"labels": {"hub": "on"}}));
    let gang = admit(&manifest, &context).unwrap().gang;
    assert_eq!(gang.roles[1].pod.main_container().env[0].name, "A");
}

#[test]
fn the_status_has_the_states_of_kuberay() {
    let job = admitted(&job());
    for (kind, overdue, expected) in [
        (ConditionType::Created, false, json!(["PENDING", "Initializing", null])),
        (ConditionType::Running, false, json!(["RUNNING", "Running", null])),
        (ConditionType::Restarting, false, json!(["PENDING", "Retrying", null])),
        (ConditionType::Suspended, false, json!([null, "Suspended", null])),
        (ConditionType::Succeeded, false, json!(["SUCCEEDED", "Complete", null])),
        (ConditionType::Failed, false, json!(["FAILED", "Failed", "AppFailed"])),
        (ConditionType::Failed, true, json!(["FAILED", "Failed", "DeadlineExceeded"])),
    ] {
        let conditions = Conditions::from_iter([Condition {
            kind,
            status: true,
            reason: String::new(),
            message: String::new(),
            updated: Timestamp(0),
            transitioned: Timestamp(0),
            overdue,
        }]);
        let role = job.gang.roles[0].name.clone();
        let view = JobView {
            roles: vec![RoleCounts { role, pending: 1, active: 0, succeeded: 0, failed: 0 }],
            ..job_view(&job, &conditions)
        };
        let status = Value::Object(status::of(&view, &Map::new()));
        let shown = json!([status["jobStatus"], status["jobDeploymentStatus"], status["reason"]]);
        assert_eq!(shown, expected, "{kind:?}");
    }
}
