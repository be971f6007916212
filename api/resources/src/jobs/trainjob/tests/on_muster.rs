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

        let first = job.gang.at_step(0);
        assert_eq!((names(&first)[0], first.gangs().count()), ("model-initializer", 2));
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
fn another_runtime_must_have_the_initializer_that_a_job_sets() {
    let job = own(&[("spec.initializer", json!({"model": {"storageUri": "hf://a/b"}}))]);
    let rejection = admit_with(runtime(&[]), &job).unwrap_err().to_string();
    assert!(rejection.contains("the runtime has no job model-initializer"), "{rejection}");
}
