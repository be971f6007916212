use muster_model::ModelLocation;

use super::*;

fn names(gang: &GangSpec) -> Vec<&str> {
    gang.gangs().map(|step| step.roles[0].name.0.as_str()).collect()
}

fn with_built_in(runtime: &str, initializer: &Value) -> Value {
    json!({
        "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "TrainJob",
        "metadata": {"name": "tune"},
        "spec": {"runtimeRef": {"name": runtime}, "initializer": initializer},
    })
}

#[test]
fn a_runtime_without_further_jobs_has_no_steps() {
    assert_eq!(gang(runtime(&[]), &own(&[])).steps, None);
}

#[test]
fn initializers_are_steps_before_the_nodes() {
    let gang = gang(with_initializers(), &own(&[]));
    assert_eq!(names(&gang), ["dataset-initializer", "model-initializer", "node"]);
    assert_eq!(gang.step(), 2);
    assert_eq!(gang.clone().at_step(0).at_step(2), gang);
}

#[test]
fn every_built_in_runtime_gets_an_initializer_that_muster_runs() {
    let model = json!({"storageUri": "hf://a/b", "secretRef": {"name": "token"}});
    for runtime in Runtimes::shipped().iter() {
        let name = runtime["metadata"]["name"].as_str().unwrap();
        let job = crate::testing::admitted(&with_built_in(name, &json!({"model": model})));
        assert!(job.gang.roles.iter().all(|role| role.pod.claims()["initializer-tune"]), "{name}");

        let position = names(&job.gang).iter().position(|step| *step == "model-initializer");
        let first = job.gang.at_step(position.expect("it is a step"));
        assert_eq!(first.run_policy.backoff_limit, Some(6));
        let pod = &first.roles[0].pod;
        let location = &pod.models().next().unwrap().location;
        assert!(matches!(location, ModelLocation::Remote { uri, .. } if uri == "hf://a/b"));
        assert!(pod.main_container().env.iter().any(|variable| variable.name == "HF_TOKEN"));
    }
}

#[test]
fn an_initializer_that_shares_an_empty_dir_with_the_nodes_stays_their_init_container() {
    let volumes = "spec.template.spec.replicatedJobs.2.template.spec.template.spec.volumes";
    let runtime =
        with(with_initializers(), &[(volumes, json!([{"name": "data", "emptyDir": {}}]))]);
    let job = admit_with(runtime, &own(&[])).unwrap();
    assert_eq!((&job.gang.steps, job.gang.roles[0].pod.init_containers.len()), (&None, 2));
    assert!(job.warnings.iter().any(|warning| warning.to_string().contains("the emptyDir data")));
}

#[test]
fn all_containers_of_an_initializer_run_before_the_nodes() {
    let admit_with_second = |job: usize, list: &str, second: &Value| {
        let mut runtime = with_initializers();
        let job = &mut runtime["spec"]["template"]["spec"]["replicatedJobs"][job];
        let list = &mut job["template"]["spec"]["template"]["spec"][list];
        *list = list.as_array().into_iter().flatten().chain([second]).cloned().collect();
        let job = admit_with(runtime, &own(&[])).unwrap();
        let warnings: Vec<String> = job.warnings.iter().map(ToString::to_string).collect();
        (job.gang, warnings.join("\n"))
    };

    let mut second = json!({"name": "second", "image": "python:3", "command": ["fetch"]});
    let (gang, warnings) = admit_with_second(0, "containers", &second);
    let first = gang.at_step(0);
    let pod = &first.roles[0].pod;
    assert_eq!(pod.init_containers[0].name, "dataset-initializer");
    assert_eq!((pod.containers.len(), &*pod.main_container().name), (1, "second"));
    assert!(warnings.contains("dataset-initializer run one after the other"), "{warnings}");

    let (gang, warnings) = admit_with_second(2, "containers", &second);
    assert_eq!(gang.step(), 2);
    assert!(warnings.contains("the pods of node end with their container node"), "{warnings}");

    second["restartPolicy"] = json!("Always");
    let first = admit_with_second(0, "initContainers", &second).0.at_step(0);
    assert_eq!(first.roles[0].pod.main_container().name, "dataset-initializer");
}

#[test]
fn another_runtime_must_have_the_initializer_that_a_job_sets() {
    let job = own(&[("spec.initializer", json!({"model": {"storageUri": "hf://a/b"}}))]);
    let rejection = admit_with(runtime(&[]), &job).unwrap_err().to_string();
    assert!(rejection.contains("the runtime has no job model-initializer"), "{rejection}");
}

#[test]
fn an_initializer_that_writes_to_a_host_path_stays_an_init_container_also_before_a_later_step() {
    let jobs = "spec.template.spec.replicatedJobs";
    let volumes = format!("{jobs}.1.template.spec.template.spec.volumes");
    let host_path = json!([{"name": "data", "hostPath": {"path": "/data"}}]);
    let mut runtime = with(with_initializers(), &[(&volumes, host_path)]);
    let flat = gang(runtime.clone(), &own(&[]));
    assert_eq!((&flat.steps, flat.roles[0].pod.init_containers.len()), (&None, 2));

    let list = runtime["spec"]["template"]["spec"]["replicatedJobs"].as_array_mut().unwrap();
    let after = json!([{"name": "node", "status": "Complete"}]);
    list.push(with(list[0].clone(), &[("name", json!("export")), ("dependsOn", after)]));
    let gang = gang(runtime, &own(&[]));
    assert_eq!(names(&gang), ["node", "export"]);
    assert_eq!((gang.main_step(), gang.roles[0].pod.init_containers.len()), (0, 2));
}

#[test]
fn an_initializer_without_a_claim_stays_an_init_container_if_the_job_has_a_folder() {
    let digest = format!("sha256:{}", "ab".repeat(32));
    let mut job = own(&[]);
    job["metadata"]["annotations"][muster_model::annotations::FOLDER] = digest.into();
    let job = admit_with(with_initializers(), &job).unwrap();
    assert_eq!((&job.gang.steps, job.gang.roles[0].pod.init_containers.len()), (&None, 2));
    assert!(job.warnings.iter().any(|warning| warning.to_string().contains("the job's folder")));
}

#[test]
fn a_download_replaces_the_files_of_another_source() {
    let manifest =
        with_built_in("torch-distributed", &json!({"model": {"storageUri": "hf://a/b"}}));
    let first = crate::testing::admitted(&manifest).gang.at_step(0);
    let script = &first.roles[0].pod.main_container().command[2];

    let root = std::env::temp_dir().join(format!("muster-download-{}", std::process::id()));
    for name in ["old", "new"] {
        std::fs::create_dir_all(root.join(name)).unwrap();
        let mut touch = std::process::Command::new("touch");
        assert!(touch.arg(root.join(name).join(name)).status().unwrap().success());
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", script, "sh", name, "model", &format!("hf://a/{name}")]);
        assert!(shell.current_dir(&root).output().unwrap().status.success());
    }
    let found = ["old", "new"].map(|name| root.join("model").join(name).exists());
    std::fs::remove_dir_all(root).unwrap();
    assert_eq!(found, [false, true]);
}
