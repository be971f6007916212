//! Jobs that use ConfigMaps, Secrets and PersistentVolumeClaims.

pub(crate) mod without_namespaces;

use muster_tests::{Instance, Job, skip};
use serde_json::json;

/// Writes objects into one file.
fn write(instance: &Instance, name: &str, objects: &[String]) -> String {
    let path = instance.data().join(name);
    std::fs::write(&path, objects.concat()).expect("the manifest can be written");
    path.to_string_lossy().into_owned()
}

#[test]
#[ignore = "verify: needs root"]
fn a_gang_waits_for_its_secret_and_shares_a_config_map_and_a_claim() {
    let instance = Instance::up();
    let settings = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"},
        "data": {"lr": "0.1", "train.yaml": "epochs: 3\n"},
    });
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "shared"},
        "spec": {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}},
    });
    let script =
        "cat /config/train.yaml; echo lr=$lr; test \"$(cat /keys/token)\" = \"$TOKEN\" && echo a token of ${#TOKEN}
        if test $RANK = 0; then echo from rank 0 > /shared/new; mv /shared/new /shared/greeting
        else while ! test -e /shared/greeting; do sleep 0.05; done; cat /shared/greeting; fi";
    let job = Job::shell("reads", 1, script).each_template(|template| {
        let spec = &mut template["spec"];
        spec["volumes"] = json!([
            {"name": "config", "configMap": {"name": "settings"}},
            {"name": "keys", "secret": {"secretName": "token", "defaultMode": 0o400}},
            {"name": "shared", "persistentVolumeClaim": {"claimName": "shared"}},
        ]);
        let container = &mut spec["containers"][0];
        container["volumeMounts"] = json!([
            {"name": "config", "mountPath": "/config"},
            {"name": "keys", "mountPath": "/keys"},
            {"name": "shared", "mountPath": "/shared"},
        ]);
        container["envFrom"] = json!([{"configMapRef": {"name": "settings"}}]);
        let key = json!({"secretKeyRef": {"name": "token", "key": "token"}});
        container["env"] = json!([{"name": "TOKEN", "valueFrom": key}]);
    });
    let job = std::fs::read_to_string(job.write(instance.data())).expect("it was written");
    let all = write(&instance, "all.json", &[settings.to_string(), claim.to_string(), job]);
    let applied = instance.muster(&["apply", "-f", &all]).ok().stdout;
    let expected = "configmap/settings created\npersistentvolumeclaim/shared \
        created\npytorchjob/reads created\n";
    assert_eq!(applied, expected);
    assert!(
        instance
            .muster(&["apply", "-f", &all])
            .ok()
            .stdout
            .contains("configmap/settings unchanged")
    );

    let waiting = muster_tests::until("the job says what it waits for", || {
        let shown = instance.muster(&["describe", "reads"]).ok().stdout;
        shown.contains("Secret token does not exist in namespace default").then_some(shown)
    });
    assert!(waiting.contains("as soon as"), "{waiting}");

    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "token"},
        "stringData": {"token": "hunter2"},
    });
    let secret = write(&instance, "secret.json", &[secret.to_string()]);
    instance.muster(&["apply", "-f", &secret]).ok();
    let ended = muster_tests::until("the job ends", || {
        let phase = instance.muster(&["get", "pytorchjob", "reads", "-o", "json"]).ok().json();
        let conditions = phase["status"]["conditions"].as_array().cloned().unwrap_or_default();
        let holds = |kind: &str| {
            conditions
                .iter()
                .any(|condition| condition["type"] == kind && condition["status"] == "True")
        };
        (holds("Succeeded") || holds("Failed")).then(|| (holds("Succeeded"), phase))
    });
    let events = instance.muster(&["describe", "reads"]).ok().stdout;
    if events.contains("mount namespace") {
        skip!(Machine, "mount namespaces are not permitted here");
        return;
    }
    assert!(ended.0, "{events}");
    let logs = instance.wait_for_logs("reads", "from rank 0", 1);
    assert_eq!(logs.matches("epochs: 3").count(), 2, "{logs}");
    assert_eq!(logs.matches("lr=0.1").count(), 2, "{logs}");
    assert_eq!(logs.matches("a token of 7").count(), 2, "{logs}");

    // The secret must not appear in the debug bundle, the job or its events.
    let bundle = instance.data().join("bundle");
    instance.muster(&["debug", "bundle", &bundle.to_string_lossy()]).ok();
    for entry in std::fs::read_dir(&bundle).expect("the bundle is there") {
        let path = entry.expect("an entry").path();
        let text = String::from_utf8_lossy(&std::fs::read(&path).expect("a file")).into_owned();
        assert!(!text.contains("hunter2") && !text.contains("aHVudGVyMg"), "{}", path.display());
    }
    assert!(!ended.1.to_string().contains("hunter2") && !events.contains("hunter2"));
    let deleted = instance.muster(&["delete", "-f", &all]).ok().stdout;
    assert!(deleted.contains("configmap/settings deleted"), "{deleted}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_runtime_comes_with_the_job_that_refers_to_it_and_only_what_a_manifest_names_is_deleted() {
    let instance = Instance::up();
    let runtime = json!({
        "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "ClusterTrainingRuntime",
        "metadata": {"name": "own"},
        "spec": {"mlPolicy": {"numNodes": 2}, "template": {"spec": {"replicatedJobs": [{
            "name": "node",
            "template": {
                "metadata": {"labels": {"trainer.kubeflow.org/trainjob-ancestor-step": "trainer"}},
                "spec": {"template": {"spec": {"containers": [
                    {"name": "node", "image": "busybox", "command": ["true"]},
                ]}}},
            },
        }]}}},
    });

    let job = |namespace: &str| {
        let job = json!({
            "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "TrainJob",
            "metadata": {"name": "refers", "namespace": namespace},
            "spec": {"runtimeRef": {"name": "own"}, "suspend": true},
        });
        format!("\n---\n{job}")
    };

    let mistyped = runtime.to_string().replace("numNodes", "numNods").replace("command", "comand");
    let refused =
        instance.muster(&["apply", "-f", &write(&instance, "mistyped.yaml", &[mistyped])]);
    for meant in ["numNodes", "command"] {
        assert!(
            refused.code != 0 && refused.stderr.contains(&format!("did you mean {meant:?}")),
            "{refused:?}"
        );
    }

    let apart =
        |file, text: String| write(&instance, file, &[text.replace("\"own\"", "\"apart\"")]);
    let first = apart("1.yaml", runtime.to_string());
    let second = apart("2.yaml", job("apart"));
    instance.muster(&["apply", "-f", &first, "-f", &second]).ok();
    instance.muster(&["delete", "-f", &second]).ok();

    let all = write(&instance, "all.yaml", &[runtime.to_string(), job("team")]);
    let applied = instance.muster(&["apply", "-f", &all]).ok().stdout;
    assert_eq!(applied, "clustertrainingruntime/own created\ntrainjob/refers created\n");
    let other = write(&instance, "other.yaml", &[job("default")]);
    instance.muster(&["apply", "-f", &other]).ok();

    let deleted = instance.muster(&["delete", "-f", &all]).ok().stdout;
    assert_eq!(deleted, "clustertrainingruntime/own deleted\ntrainjob/refers deleted\n");
    // The job with the same name in the default namespace is not deleted.
    instance.muster(&["get", "trainjob", "refers"]).ok();
    assert_ne!(instance.muster(&["-n", "team", "get", "trainjob", "refers"]).code, 0);
}

#[test]
#[ignore = "verify: needs root"]
fn the_example_with_settings_a_key_and_data_runs_as_it_stands() {
    let instance = Instance::up();
    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/volumes/job.yaml");
    for run in ["run 2 with", "run 4 with"] {
        let outcome = instance.muster(&["run", example]);
        if outcome.stderr.contains("mount namespace") {
            skip!(Machine, "mount namespaces are not permitted here");
            return;
        }
        assert_eq!(outcome.code, 0, "{outcome:#?}");
        assert_eq!(outcome.stdout.matches("epochs: 3").count(), 2, "{outcome:#?}");
        assert_eq!(outcome.stdout.matches("a key of 10 characters").count(), 2, "{outcome:#?}");
        assert!(outcome.stdout.contains(run), "the data outlives the job: {outcome:#?}");
    }
}
