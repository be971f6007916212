use super::*;

#[test]
fn a_built_in_runtime_adds_its_framework_only_to_another_image() {
    let packages = |manifest: &Value| {
        admitted(manifest).gang.roles[0].pod.options().packages().map(str::to_owned)
    };
    let manifest = job("jax-distributed");
    assert_eq!(packages(&manifest), None);
    let replaced = with(manifest, &[("spec.trainer.image", json!("python:3.12"))]);
    assert_eq!(packages(&replaced).as_deref(), Some("jax"));
}

#[test]
fn mpi_nodes_learn_that_the_launchers_command_names_the_home() {
    let command = json!(["mpirun", "bash", "-c", "python \"/home/mpiuser/train.py\""]);
    let manifest = with(mpi(), &[("spec.trainer.command", command)]);
    assert!(environment(&manifest, 1).contains("=/home/mpiuser"));
    assert!(!environment(&mpi(), 1).contains("=/home/mpiuser"));
}

#[test]
fn a_command_that_reads_the_number_of_nodes_learns_where_they_meet() {
    let command = json!(["llamafactory-cli", "train", "a.yaml"]);
    let variables = environment(&with(torch(), &[("spec.trainer.command", command)]), 1);
    for line in ["*NNODES?=2", "*NODE_RANK?=1", "*MASTER_ADDR?=10.0.0.0", "*MASTER_PORT?=4000"] {
        assert!(variables.lines().any(|found| found == line), "{variables}");
    }
}
