//! Checks of GPUs, against the stand-ins for CUDA and NCCL.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_tests::{Gpus, Instance, Job, Outcome, Role, environments, released_binary, until};
use serde_json::{Value, json};

const WHEEL_LIBRARY: &str = "site-packages/nvidia/nccl/lib/libnccl.so.2";

struct Node {
    instance: Instance,
    gpus: Gpus,
}

/// Nodes named a, b, c and so on. The first also runs the coordinator.
struct Cluster {
    nodes: Vec<Node>,
}

impl Node {
    /// Returns a node with a driver, but without NCCL.
    fn without_nccl(cards: u32) -> Self {
        let gpus = Gpus::new(cards);
        gpus.install("libcuda.so.1");
        Self { instance: gpus.instance(), gpus }
    }

    fn new(cards: u32) -> Self {
        let node = Self::without_nccl(cards);
        node.gpus.install("libnccl.so.2");
        node
    }

    fn env(mut self, name: &str, value: impl ToString) -> Self {
        self.instance.environment.push((name.into(), value.to_string()));
        self
    }
}

impl Cluster {
    fn start<const N: usize>(mut nodes: [Node; N]) -> Self {
        let server = nodes[0].instance.server();
        let token = nodes[0].instance.data().join("token");
        let exchange = nodes[0].gpus.path().to_owned();
        for (name, Node { instance, gpus }) in ('a'..).zip(&mut nodes) {
            symlink(&exchange, gpus.path().join("exchange")).expect("the link is new");
            instance.flags = vec!["--node-name".into(), name.into()];
            if name == 'a' {
                instance.start(Role::Up);
                instance.wait_until_ready();
            } else {
                (instance.servers, instance.token) = (Some(server.clone()), Some(token.clone()));
                instance.start(Role::Agent);
            }
        }
        let main = &nodes[0].instance;
        until("all are connected", || main.sessions().filter(|count| *count == N as u64));
        until("all are ready", || {
            let listed = main.muster(&["nodes"]).stdout;
            (listed.split_whitespace().filter(|word| *word == "Ready").count() == N).then_some(())
        });
        Self { nodes: nodes.into() }
    }

    fn main(&self) -> &Instance {
        &self.nodes[0].instance
    }

    /// Runs a check with a fixed threshold, so that a busy machine cannot fail it.
    #[track_caller]
    fn check(&self, nodes: &[&str], passes: bool, bad: &[&str], findings: &[&str]) -> Value {
        let command = ["nodes", "check", "--timeout", "100", "--min-bandwidth", "1", "-o", "json"];
        let outcome = self.main().muster(&[&command[..], nodes].concat());
        let report = outcome.json();
        let logs = || self.nodes.iter().map(|node| node.instance.logs()).collect::<String>();
        let mut blamed: Vec<String> = serde_json::from_value(report["bad"].clone()).expect("names");
        blamed.sort();
        let text = report["findings"].to_string();
        assert!(
            (outcome.code == 0) == passes
                && blamed == bad
                && findings.iter().all(|finding| text.contains(finding)),
            "expected {findings:?} in {report:#}\n{}",
            logs()
        );
        report
    }

    /// Applies a job and waits for an event of its preflight. Returns the job's description.
    fn preflight(&self, name: &str, job: Job) -> String {
        let path = job.write(self.main().data());
        self.main().muster(&["apply", "-f", &path.to_string_lossy()]).ok();
        until("the preflight has ended", || {
            let described = self.main().muster(&["describe", name]).ok().stdout;
            described.contains("Preflight: ").then_some(described)
        })
    }

    fn cordoned(&self) -> Vec<Value> {
        let nodes = self.main().muster(&["get", "nodes", "-o", "json"]).ok().json();
        let nodes = nodes["items"].as_array().expect("a list").iter();
        let cordoned = nodes.filter(|node| node["spec"]["unschedulable"] == true);
        cordoned.map(|node| node["metadata"]["name"].clone()).collect()
    }
}

/// Returns a job with a preflight that takes one GPU on each of `nodes` nodes.
fn gpu_job(name: &str, nodes: u32, script: &str) -> Job {
    Job::shell(name, nodes, script).without_master().each_template(|template| {
        template["metadata"]["annotations"] =
            json!({"muster.dev/preflight": "true", "muster.dev/spread": "true"});
        template["spec"]["containers"][0]["resources"] = json!({"limits": {"nvidia.com/gpu": 1}});
    })
}

#[test]
#[ignore = "long: compiles a stand-in for the GPU driver"]
fn a_faulty_gpu_is_found_on_its_own_and_a_faulty_network_in_pairs() {
    let verbose = Node::new(1).env("NCCL_DEBUG", "INFO");
    let cluster = Cluster::start([Node::new(1), Node::new(2), verbose, Node::new(0)]);
    let gpus = |node: usize| &cluster.nodes[node].gpus;
    let both = ["the all-reduce passed over TCP", "of a, b, c passed over NCCL on 4 GPUs, at"];
    cluster.check(&[], true, &[], &both);
    until("NCCL's log is in the agent's", || cluster.nodes[2].instance.logs().find("NCCL INFO"));

    gpus(0).set("cuda.0", 214);
    gpus(1).set("wrong.1", 1);
    gpus(2).set("launch.0", 719);
    let faults = [
        "node a fails on its own (GPU 0: CUDA_ERROR_ECC_UNCORRECTABLE)",
        "node b fails on its own (GPU 1: the sums are wrong)",
        "node c fails on its own (GPU 0: CUDA_ERROR_LAUNCH_FAILED)",
    ];
    cluster.check(&[], false, &["a", "b", "c"], &faults);
    cluster.check(&["b"], false, &["b"], &faults[1..2]);
    until("the node has an event", || {
        let events = cluster.main().muster(&["get", "events"]).ok().stdout;
        events.find("A check of the node has failed (GPU 1: the sums are wrong)")
    });
    gpus(0).unset("cuda.0");
    gpus(1).unset("wrong.1");
    gpus(2).unset("launch.0");

    gpus(0).set("cuda-init", 802);
    let fault = "node a fails on its own (CUDA does not start: CUDA_ERROR_SYSTEM_NOT_READY)";
    cluster.check(&["a"], false, &["a"], &[fault]);
    gpus(0).unset("cuda-init");

    // The other ranks wait forever, so they have no error to quote.
    gpus(2).set("network", 6);
    let error = "failed (c: GPU 0: ncclRemoteError: NET/IB : Got completion with status=12)";
    cluster.check(&[], false, &["c"], &[error]);
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn differences_in_configuration_blame_no_node() {
    let cluster = Cluster::start([Node::new(1), Node::new(1), Node::new(2)]);
    let gpus = |node: usize| &cluster.nodes[node].gpus;
    gpus(2).set("nccl-version", 22_705);
    gpus(2).set("full.1", 300);
    let notes = [
        "of a, b passed over NCCL on 2 GPUs",
        "2.30.7 on a, b and 2.27.5 on c",
        "c: GPU 1 is not checked: only 300 MiB of its memory are free",
    ];
    cluster.check(&[], true, &[], &notes);

    gpus(1).set("join", 5);
    let rejected = "NCCL rejects the nodes' settings (b: GPU 0: ncclInvalidUsage: Error: network";
    cluster.check(&["a", "b"], false, &[], &[rejected]);

    gpus(0).set("cuda-init", 100);
    gpus(1).set("driver-major", 470);
    gpus(2).set("nccl-crash", 1);
    let notes = [
        "a: its GPUs are not checked: CUDA does not start: CUDA error 100",
        "b: its GPUs are not checked: GPU 0: ncclUnhandledCudaError: CUDA driver version is",
        "c: its GPUs are not checked: the process has crashed",
    ];
    cluster.check(&[], true, &[], &notes);
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn a_node_fails_if_a_suitable_nccl_does_not_start_among_its_gpus() {
    let cluster = Cluster::start([Node::new(2)]);
    let gpus = &cluster.nodes[0].gpus;
    // This version would write straight into the buffers of the other GPU.
    gpus.set("nccl-version", 22_105);
    cluster.check(&[], true, &[], &["passed over NCCL on 2 GPUs"]);

    gpus.set("capability.1", 100);
    cluster.check(&[], true, &[], &["a: its GPUs are not checked: GPU 1"]);
    gpus.unset("capability.1");

    // An error of the system is no proof of broken GPUs.
    gpus.set("nccl-init", 2);
    cluster.check(&[], false, &[], &["ncclSystemError"]);
    gpus.set("nccl-init", 1);
    cluster.check(&[], false, &["a"], &["ncclUnhandledCudaError"]);
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn a_check_names_the_network_and_warns_about_sockets_beside_rdma_ports() {
    let with_port = |has_verbs: bool| {
        let node = Node::new(1);
        node.gpus.set("rdma", 1);
        node.gpus.provide_verbs(has_verbs);
        let sysfs = node.gpus.sysfs_with_infiniband();
        node.env("MUSTER_SYSFS", sysfs.display())
    };
    let cluster = Cluster::start([with_port(true), with_port(false), Node::new(1)]);
    let networks = [
        "\"a: NCCL's network is IB\"",
        "\"b: NCCL's network is Socket, which is much slower",
        "\"c: NCCL's network is Socket\"",
    ];
    cluster.check(&[], true, &[], &networks);
    assert!(!cluster.main().logs().contains("NCCL INFO"));

    let warnings = |node: &Node| {
        let mut doctor = node.instance.command(&["doctor", "-o", "json"]);
        let output = doctor.envs(node.instance.environment.clone()).output();
        Outcome::of(output.expect("muster runs")).stdout.matches("libibverbs cannot").count()
    };
    assert_eq!([warnings(&cluster.nodes[0]), warnings(&cluster.nodes[1])], [0, 1]);
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn a_preflight_tests_what_the_job_uses_and_keeps_it_from_wrong_sums() {
    let cluster = Cluster::start([Node::new(2), Node::new(2)]);
    let gpus = |node: usize| &cluster.nodes[node].gpus;
    gpus(0).set("needs-gid", 3);
    gpus(1).set("wrong.1", 1);
    let started = cluster.main().data().join("started");
    let job = |name, script: &str| gpu_job(name, 2, script).env("NCCL_IB_GID_INDEX", "3");
    let described = cluster.preflight("healthy", job("healthy", "sleep 1000"));
    assert!(described.contains("the all-reduce passed over NCCL on 2 GPUs"), "{described}");
    cluster.main().wait_for_phase("healthy", "Running");
    cluster.check(
        &["a"],
        true,
        &[],
        &["NCCL on 1 GPU", "a: GPU 0 is not checked: in use by a job"],
    );

    // The following jobs get the second GPU of each node.
    let touch = format!("touch {}", started.display());
    gpus(1).unset("wrong.1");
    gpus(1).set("wrong-network", 1);
    let described = cluster.preflight("unsure", job("unsure", &touch));
    assert!(described.contains("not known which node computes wrong sums"), "{described}");
    cluster.main().wait_for_phase("unsure", "Failed");
    assert_eq!(cluster.cordoned(), [] as [&str; 0]);

    gpus(1).set("wrong.1", 1);
    let described = cluster.preflight("wrong", job("wrong", &touch));
    assert!(described.contains("node b fails on its own (GPU 1: the sums"), "{described}");
    assert_eq!(cluster.cordoned(), ["b"]);
    assert!(!started.exists());
}

#[test]
#[ignore = "long: waits for the other ranks after each of many failed all-reduces"]
fn a_preflight_cordons_a_node_only_if_it_also_fails_without_the_jobs_variables() {
    let node = |index: u32| {
        let node = Node::new(2).env("NCCL_IB_GID_INDEX", index);
        node.gpus.set("needs-gid", index);
        node
    };
    let cluster = Cluster::start([node(3), node(3), node(5)]);
    let job = |name| gpu_job(name, 3, "sleep 1000").env("NCCL_IB_GID_INDEX", "3");
    let described = cluster.preflight("setting", job("setting"));
    assert!(described.contains("node c is not cordoned"), "{described}");
    assert_eq!(cluster.cordoned(), [] as [&str; 0]);

    cluster.nodes[2].gpus.set("needs-gid", 7);
    let described = cluster.preflight("network", job("network"));
    assert!(described.contains("node c fails with nodes that pass"), "{described}");
    assert_eq!(cluster.cordoned(), ["c"]);
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn a_stall_during_the_measurement_does_not_lower_the_bandwidth() {
    const STALL_SECONDS: u64 = 3;
    let cluster = Cluster::start([Node::new(1), Node::new(1)]);
    cluster.nodes[1].gpus.set("stall", STALL_SECONDS * 1000);
    let report = cluster.check(&[], true, &[], &["the all-reduce passed over NCCL on 2 GPUs"]);
    // The batch that stalls cannot reach this.
    let five_iterations = 5 * (256 << 20);
    assert!(report["bandwidth"].as_u64() > Some(five_iterations / STALL_SECONDS), "{report}");
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn nccl_is_found_in_environments_and_the_driver_is_preferred_to_a_stub() {
    let node = Node::without_nccl(1);
    let stub = Gpus::new(1);
    let own = Gpus::new(1);
    stub.install("libcuda.so");
    stub.set("cuda-init", 34);
    own.install("libnccl.so.2");
    own.set("nccl-version", 21_212);
    let root = node.gpus.path().join("environments");
    let venv = node.gpus.path().join("venv");
    let install = |environment: &Path, library: PathBuf| {
        let link = environment.join("lib/python3.12").join(WHEEL_LIBRARY);
        fs::create_dir_all(link.parent().expect("it has one")).expect("it is writable");
        symlink(library, link).expect("the link is new");
    };
    let stand_in = node.gpus.libraries().join("libcuda.so.1");
    let path = format!("{}:{}", node.gpus.libraries().display(), stub.libraries().display());
    let node = node.env("LD_LIBRARY_PATH", path).env("MUSTER_ENVIRONMENTS", root.display());
    fs::create_dir_all(venv.join("bin")).expect("it is writable");
    fs::write(venv.join("bin/python"), "").expect("it is writable");
    let cluster = Cluster::start([node]);

    install(&venv, stand_in.clone());
    let job = gpu_job("own", 1, "true").each_template(|template| {
        template["metadata"]["annotations"]["muster.dev/environment"] = "host".into();
        template["metadata"]["annotations"]["muster.dev/virtual-environment"] = json!(venv);
    });
    let described = cluster.preflight("own", job);
    assert!(described.contains("passed over NCCL on 1 GPU"), "{described}");
    cluster.main().wait_for_phase("own", "Succeeded");

    // A copy that is too old is passed over.
    install(&root.join("torch"), stand_in);
    install(&root.join("older-torch"), own.libraries().join("libnccl.so.2"));
    cluster.check(&[], true, &[], &["passed over NCCL on 1 GPU"]);
}

fn wheel_library() -> Option<PathBuf> {
    let entries = |directory: PathBuf| fs::read_dir(directory).into_iter().flatten().flatten();
    let pythons = entries(environments()).flat_map(|entry| entries(entry.path().join("lib")));
    pythons.map(|python| python.path().join(WHEEL_LIBRARY)).find(|file| file.exists())
}

fn nccl_functions(library: &Path) -> BTreeSet<String> {
    let listed = Command::new("nm").args(["-D", "--defined-only", "-j"]).arg(library).output();
    let listed = Outcome::of(listed.expect("binutils are installed")).ok().stdout;
    listed.lines().filter(|name| name.starts_with("nccl")).map(str::to_owned).collect()
}

#[test]
#[ignore = "long: downloads NCCL's wheel"]
fn the_real_nccl_loads_from_its_wheel_and_says_why_it_cannot_start() {
    let cluster = Cluster::start([Node::without_nccl(1).env("NCCL_SOCKET_IFNAME", "lo")]);
    if wheel_library().is_none() {
        let job = Job::shell("wheel", 0, "true").image("python:3.11").each_template(|template| {
            template["metadata"]["annotations"] =
                json!({"muster.dev/packages": "nvidia-nccl-cu13"});
        });
        cluster.main().muster(&["run", &job.write(cluster.main().data()).to_string_lossy()]).ok();
    }
    let real = nccl_functions(&wheel_library().expect("the wheel is installed"));
    let stand_in = nccl_functions(&cluster.nodes[0].gpus.libraries().join("libcuda.so.1"));
    assert!(stand_in.contains("ncclAllReduce") && stand_in.is_subset(&real), "{stand_in:?}");
    // NCCL's built-in CUDA runtime refuses the stand-in for the driver. That counts as a fault
    // unless the driver is too old for the version of CUDA that the library names.
    let error = "ncclUnhandledCudaError: Cuda";
    cluster.check(&[], false, &["a"], &[error]);
    cluster.nodes[0].gpus.set("driver-major", 470);
    cluster.check(&[], true, &[], &["a: its GPUs are not checked: ", error]);
}

#[test]
#[ignore = "long: needs the binary of the last release"]
fn nodes_are_checked_while_agents_and_the_leader_differ_in_version() {
    let Some(released) = released_binary() else { return };
    let old = || {
        let mut node = Node::new(1);
        node.instance.binary = Some(released.clone());
        node
    };
    let cluster = Cluster::start([old(), Node::new(1), Node::new(1)]);
    cluster.check(&[], true, &[], &["passed over NCCL on 3 GPUs"]);
    cluster.nodes[2].gpus.set("wrong.0", 1);
    cluster.check(&[], false, &["c"], &["the sums are wrong"]);

    let cluster = Cluster::start([Node::new(1), old(), old()]);
    cluster.check(&[], true, &[], &["passed over NCCL on 3 GPUs"]);
}
