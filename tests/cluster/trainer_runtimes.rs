//! Functions of Kubeflow's SDK on the built-in training runtimes.

use muster_tests::Instance;

use crate::kubernetes::Clients;
use crate::volumes::without_namespaces::up_without;

/// Runs a function on two nodes of each of these runtimes.
fn train_on(instance: Instance, runtimes: &[&str]) {
    let Some(clients) = Clients::of(instance) else { return };
    clients.python_script("trainer_runtimes.py", runtimes);
}

#[test]
#[ignore = "long: needs the SDKs and MPI"]
fn a_function_runs_on_the_mpi_runtime() {
    train_on(Instance::up(), &["mpi-distributed"]);
}

#[test]
#[ignore = "long: needs root, the SDKs and MPI"]
fn a_function_runs_on_the_mpi_runtime_without_namespaces() {
    let Some(instance) = up_without("user") else { return };
    train_on(instance, &["mpi-distributed"]);
}

#[test]
#[ignore = "long: installs the packages of every runtime"]
fn a_function_runs_on_every_runtime_that_takes_one() {
    train_on(Instance::up(), &[]);
}
