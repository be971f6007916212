//! The repository's examples and Kubeflow's SDKs, unmodified.

use std::fs;
use std::path::Path;

use muster_tests::{Image, Kubernetes, Outcome, is_long_run};

use super::{PODS, TORCH_IMAGE, items, wait_for_condition};
use crate::kinds::example;
use crate::kubernetes::{programs, script};

struct Example {
    manifest: &'static str,
    /// The image that the manifest names, and the packages that a user would install in it.
    image: &'static str,
    packages: &'static str,
    /// What one of the pods prints.
    result: &'static str,
}

fn start() -> Option<Kubernetes> {
    if !is_long_run("examples and SDKs on Kubernetes") {
        return None;
    }
    let cluster = Kubernetes::start()?;
    cluster.install_operator(&[]);
    Some(cluster)
}

/// Applies an example with its folder in the image, waits for its result, and deletes it.
fn run(cluster: &Kubernetes, Example { manifest, image, packages, result }: Example) {
    let manifest = example(manifest);
    let folder = fs::read_dir(Path::new(&manifest).parent().expect("a folder")).expect("a folder");
    let files = folder.flatten().map(|entry| entry.path()).filter(|path| path.is_file());
    cluster.load_image(&files.fold(Image::python(image, packages), Image::with_file));
    let applied = cluster.kubectl(&["apply", "--filename", &manifest, "--output=json"]).ok().json();
    let job = items(&applied).last().unwrap_or(&applied);
    let text =
        |pointer: &str| job.pointer(pointer).and_then(|text| text.as_str()).expect("a field");
    let plural = format!("{}s", text("/kind").to_lowercase());
    let path = format!(
        "/apis/{}/namespaces/default/{plural}/{}",
        text("/apiVersion"),
        text("/metadata/name")
    );
    wait_for_condition(
        cluster,
        &path,
        if plural == "trainjobs" { "Complete" } else { "Succeeded" },
    );
    let log = |pod: &serde_json::Value| {
        cluster
            .get(&format!("{PODS}/{}/log", pod["metadata"]["name"].as_str().expect("a name")))
            .body
    };
    let logs: String = cluster.list(PODS).iter().map(log).collect();
    assert!(logs.contains(result), "{manifest}: {logs}");
    cluster.delete(&path).ok();
    cluster.delete(&format!("{PODS}?gracePeriodSeconds=0")).ok();
    eprintln!("{manifest} has run");
}

fn python(manifest: &'static str, packages: &'static str, result: &'static str) -> Example {
    Example { manifest, image: "python:3", packages, result }
}

#[test]
fn the_examples_of_torch_and_both_sdks_run() {
    let Some(cluster) = start() else { return };
    let torch = |manifest, result| Example { manifest, image: TORCH_IMAGE, packages: "", result };
    run(&cluster, torch("pytorch-ddp/pytorchjob.yaml", "test accuracy"));
    run(&cluster, torch("trainjob/trainjob.yaml", "rank 3 of 4: the sum is 10"));

    let Some(programs) = programs() else { return };
    cluster.apply_generated(&["runtimes"]);
    cluster.load_image(&Image::python(TORCH_IMAGE, "").named("none"));
    for sdk in ["training", "trainer"] {
        let mut client = cluster.command(programs.join("python"));
        client.arg(script("kubernetes_clients.py")).arg(cluster.kubeconfig()).arg(sdk);
        Outcome::of(client.output().expect("python is installed")).ok();
    }
}

#[test]
fn the_examples_of_the_other_kinds_run() {
    let Some(cluster) = start() else { return };
    let line = "of 2: y = 3.00 x + 1.00";
    run(&cluster, python("tfjob/tfjob.yaml", "", "met 3 tasks"));
    run(&cluster, python("mxjob/mxjob.yaml", "", "registered: server 0, worker 0, worker 1"));
    run(&cluster, python("xgboostjob/xgboostjob.yaml", "xgboost-cpu", "rank 0 of 3: loss"));
    run(&cluster, python("jaxjob/jaxjob.yaml", "jax", line));
    let image = "tensorflow/tensorflow:latest";
    run(&cluster, Example { manifest: "tfjob/strategy.yaml", image, packages: "", result: line });
    run(&cluster, python("paddlejob/paddlejob.yaml", "paddlepaddle, setuptools", line));
}
