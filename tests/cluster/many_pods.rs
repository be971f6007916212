//! A small job whose pods would take gigabytes if each had a copy of their template.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use muster_tests::{Instance, Role, until};
use serde_json::{Value, json};

use crate::kubernetes::Clients;

const REPLICAS: usize = 2_000;
const VALUE_BYTES: usize = 100_000;
/// A copy of the template for each pod would take 600 MB.
const MAX_GROWTH_MIB: u64 = 80;

fn wide_job() -> Value {
    let env = ["A", "B", "C"].map(|name| json!({"name": name, "value": "x".repeat(VALUE_BYTES)}));
    let container = json!({
        "name": "c",
        "image": "busybox",
        "command": ["true"],
        "resources": {"requests": {"cpu": 10_000}},
        "env": env,
    });
    let template = json!({
        "metadata": {"labels": {"shared": "yes"}, "annotations": {"note": "shared"}},
        "spec": {"restartPolicy": "Never", "containers": [container]},
    });
    let spec = json!({"parallelism": REPLICAS, "completions": REPLICAS, "template": template});
    json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "wide"}, "spec": spec})
}

fn peak_memory_mib(instance: &mut Instance) -> u64 {
    let pid = instance.daemon(Role::Up).pid();
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("it has memory");
    let kib: u64 = line.trim().trim_end_matches(" kB").parse().expect("a number");
    kib >> 10
}

/// Runs a command until it has printed a line that contains `text`.
fn read_until(mut command: Command, text: &str) {
    let mut child = command.stdout(Stdio::piped()).spawn().expect("it starts");
    let output = BufReader::new(child.stdout.take().expect("a pipe"));
    let is_found = output.lines().map_while(Result::ok).any(|line| line.contains(text));
    let _ = child.kill();
    child.wait().expect("it was started");
    assert!(is_found, "{command:?} did not print {text}");
}

#[test]
#[ignore = "long: needs kubectl"]
fn lists_and_watches_of_thousands_of_large_pods_take_little_memory() {
    let Some(mut clients) = Clients::of(Instance::up()) else { return };
    clients.instance.apply("job.json", &wide_job().to_string()).ok();

    let limit = peak_memory_mib(&mut clients.instance) + MAX_GROWTH_MIB;

    let table = clients.run(&["get", "pods", "--no-headers", "-l", "shared=yes"]).ok().stdout;
    assert_eq!(table.lines().count(), REPLICAS);
    let page = clients.run(&["get", "--raw", "/api/v1/pods?limit=10"]).ok().json();
    let pod = &page["items"][9];
    let value = pod["spec"]["containers"][0]["env"][2]["value"].as_str().expect("a variable");
    assert_eq!(value.len(), VALUE_BYTES);
    assert_eq!(pod["metadata"]["annotations"]["note"], "shared");

    // The Kubernetes API serves from its cache what the native API renders from the state.
    let name = pod["metadata"]["name"].as_str().expect("a name");
    let native = clients.instance.get("pod", name);
    assert_eq!(pod["spec"], native["spec"]);
    assert_eq!(pod["metadata"]["labels"], native["metadata"]["labels"]);

    read_until(clients.kubectl(&["get", "--raw", "/api/v1/pods?watch=true"]), "ADDED");
    let peak = peak_memory_mib(&mut clients.instance);
    assert!(peak < limit, "{peak} MiB, against a limit of {limit}");

    clients.instance.kill(Role::Up);
    clients.instance.start(Role::Up);
    let selected =
        ["get", "pods", "--no-headers", "--field-selector", &format!("metadata.name={name}")];
    until("the pod is listed again", || clients.run(&selected).stdout.contains(name).then_some(()));
    let peak = peak_memory_mib(&mut clients.instance);
    assert!(peak < limit, "{peak} MiB, against a limit of {limit}");
}
