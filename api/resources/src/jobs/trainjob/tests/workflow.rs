use super::*;
use crate::Resource;
use crate::steps::{Outcome, StepState, Workflow};

/// A replicated job. Each dependency is `name:status`.
fn step(name: &str, after: &[&str]) -> Value {
    let dependency = |text: &&str| {
        let (name, status) = text.split_once(':').unwrap();
        json!({"name": name, "status": status})
    };
    let container = json!({"name": name, "image": "python:3", "command": ["run"]});
    json!({
        "name": name,
        "dependsOn": after.iter().map(dependency).collect::<Vec<_>>(),
        "template": {"spec": {"template": {"spec": {"containers": [container]}}}},
    })
}

fn runtime_of(steps: &[Value]) -> Value {
    runtime(&[("spec.template.spec.replicatedJobs", json!(steps))])
}

fn workflow(runtime: Value) -> Option<Workflow> {
    admit_with(runtime, &own(&[])).unwrap_or_else(|rejection| panic!("{rejection}")).workflow
}

fn roles(workflow: &Workflow) -> Vec<String> {
    let of_gang = |gang: &GangSpec| {
        let roles = gang.roles.iter().map(|role| format!("{}x{}", role.name, role.replicas));
        roles.collect::<Vec<_>>().join("+")
    };
    workflow.gangs.iter().map(|gang| of_gang(&gang.gang)).collect()
}

#[test]
fn each_job_of_a_runtime_is_a_gang_that_starts_after_its_dependencies() {
    use StepState::{Ready, Succeeded, Waiting};

    let workflow = workflow(runtime_of(&[
        step("data", &[]),
        step("cache", &[]),
        step("node", &["data:Complete", "cache:Ready"]),
        step("upload", &["node:Complete"]),
    ]));
    let workflow = workflow.unwrap();
    assert_eq!(roles(&workflow), ["datax1", "cachex1", "nodex4", "uploadx1"]);
    assert_eq!(workflow.main, 2);
    assert!(workflow.gangs.iter().all(|gang| gang.gang.roles[0].pod.init_containers.is_empty()));

    assert_eq!(workflow.awaited(2, &[Ready, Ready, Waiting, Waiting]), ["data"]);
    assert!(workflow.may_start(2, &[Succeeded, Ready, Waiting, Waiting]));
    assert!(!workflow.may_start(3, &[Succeeded, Ready, Ready, Waiting]));
    assert_eq!(workflow.outcome(&[Succeeded, Ready, Succeeded, Ready]), None);
    let done = [Succeeded, Ready, Succeeded, Succeeded];
    assert_eq!(workflow.outcome(&done), Some(Outcome::Succeeded));
}

#[test]
fn the_launcher_and_the_nodes_of_mpi_are_one_gang() {
    let label = json!({"labels": {"trainer.kubeflow.org/trainjob-ancestor-step": "trainer"}});
    let launcher = with(
        step("launcher", &["node:Ready"]),
        &[
            ("template.metadata", label),
            ("template.spec.template.spec.containers.0.name", json!("node")),
        ],
    );
    let steps = [step("data", &[]), step("node", &["data:Complete"]), launcher];
    let workflow = workflow(with(runtime_of(&steps), &[("spec.mlPolicy.mpi", json!({}))]));
    assert_eq!(roles(&workflow.unwrap()), ["datax1", "launcherx1+nodex4"]);
}

#[test]
fn a_job_beside_the_trainer_is_awaited_only_on_kubernetes() {
    let runtime = runtime_of(&[step("node", &[]), step("evaluator", &[])]);
    assert_eq!(workflow(runtime.clone()), None);

    assert_eq!(on_kubernetes(runtime).workflow.unwrap().steps.success.targets, [0, 1]);
}

fn on_kubernetes(runtime: Value) -> crate::Admitted {
    let manifest = with(own(&[]), &[("metadata.namespace", json!("team-a"))]);
    let resource = Resource::of_manifest(&manifest).unwrap();
    resource.admit_on_kubernetes(&manifest, Runtimes::with([runtime]), false).unwrap().admitted
}

#[test]
fn an_initializer_that_shares_only_an_empty_dir_stays_an_init_container() {
    let with_volumes = |volumes: Value| {
        let volumes = [("template.spec.template.spec.volumes", volumes)];
        let steps = [step("data", &[]), step("node", &["data:Complete"])];
        on_kubernetes(runtime_of(&steps.map(|step| with(step, &volumes))))
    };
    let scratch = json!({"name": "scratch", "emptyDir": {}});
    let claim = json!({"name": "rows", "persistentVolumeClaim": {"claimName": "rows"}});

    let admitted = with_volumes(json!([scratch]));
    assert_eq!(admitted.workflow, None);
    assert!(admitted.warnings[0].to_string().contains("data passes files in the emptyDir scratch"));
    assert!(with_volumes(json!([scratch, claim])).workflow.is_some());
}

#[test]
fn a_runtime_with_a_cycle_is_refused() {
    let steps = [step("data", &["node:Complete"]), step("node", &["data:Complete"])];
    let rejection = admit_with(runtime_of(&steps), &own(&[])).unwrap_err().to_string();
    assert!(rejection.contains("in a cycle (data -> node -> data)"), "{rejection}");
}

#[test]
fn a_name_that_is_too_long_for_a_step_keeps_one_gang_unless_that_would_train_twice() {
    let manifest = own(&[("metadata.name", json!("a".repeat(45)))]);
    let mut steps =
        vec![step("dataset-initializer", &[]), step("node", &["dataset-initializer:Complete"])];
    let admitted = admit_with(runtime_of(&steps), &manifest).unwrap();
    assert_eq!(admitted.workflow, None);
    assert!(admitted.warnings[0].to_string().ends_with("shorten the name of the TrainJob by 6"));

    steps.push(step("upload", &["node:Complete"]));
    assert!(admit_with(runtime_of(&steps), &manifest).is_err());
}

#[test]
fn never_in_a_runtime_does_not_prevent_restarts() {
    let job = "spec.template.spec.replicatedJobs.0.template.spec";
    let changes = [
        (&*format!("{job}.backoffLimit"), json!(0)),
        (&*format!("{job}.template.spec.restartPolicy"), json!("Never")),
        ("spec.template.spec.failurePolicy.maxRestarts", json!(5)),
    ];
    let gang = gang(runtime(&changes), &own(&[]));
    assert_eq!(gang.roles[0].restart, RestartPolicy::OnFailure);
    assert_eq!(gang.run_policy.backoff_limit, Some(5));
}
