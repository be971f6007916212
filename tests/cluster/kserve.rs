//! KServe's manifests, with kubectl and KServeClient. The scenarios are in `kserve_clients.py`.

use std::path::Path;
use std::process::Command;

use muster_tests::{Instance, Outcome, free_port, muster_binary};

use crate::kubernetes::{clients, programs, script};
use crate::pipelines::Minio;

/// Runs a scenario with the clients in `programs`, on a node with made-up CPUs and GPUs.
fn run(programs: &Path, arguments: &[&str]) {
    // A transformer's image runs without an engine.
    let flags =
        ["--capacity=cpu=16,memory=64Gi,nvidia.com/gpu=4", "--runtime=auto", "--engine=/none"];
    let instance = Instance::up_with(&flags);
    let config = instance.data().join("kubeconfig");
    std::fs::write(&config, instance.muster(&["kubeconfig"]).ok().stdout)
        .expect("the data directory is writable");
    let muster = instance.command(&[]);
    let done = Command::new(programs.join("python"))
        .arg(script("kserve_clients.py"))
        .arg(config)
        .args(arguments)
        .envs(muster.get_envs().filter_map(|(name, value)| Some((name, value?))))
        .env("MUSTER", muster_binary())
        .env("HOME", instance.data())
        .output();
    let outcome = Outcome::of(done.expect("python is installed"));
    assert_eq!(outcome.code, 0, "{}{}", outcome.stdout, outcome.stderr);
}

/// Like [`run`], with KServe's SDK and a bucket.
fn run_with_bucket(scenario: &str, more: &[&str]) {
    let Some(programs) = clients("kserve-clients") else { return };
    let folder = tempfile::tempdir().expect("the file system is writable");
    let server = format!("127.0.0.1:{}", free_port());
    let Some(_minio) = Minio::start(folder.path(), &server) else { return };
    run(&programs, &[&[scenario, &server], more].concat());
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn kubectl_rolls_a_service_out_without_losing_a_request() {
    let Some(programs) = programs() else { return };
    run(&programs, &["rollouts"]);
}

#[test]
#[ignore = "long: KServeClient and scikit-learn"]
fn a_scikit_learn_model_is_served_from_a_bucket() {
    run_with_bucket("scikit_learn", &[]);
}

#[test]
#[ignore = "long: TensorFlow and a transformer's image"]
fn a_tensorflow_model_behind_a_transformer_gets_a_canary() {
    let Some(tensorflow) = clients("tensorflow-2.13") else { return };
    run_with_bucket("tensorflow", &[&tensorflow.join("python").to_string_lossy()]);
}
