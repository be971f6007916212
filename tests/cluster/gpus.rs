//! The discovery, assignment and health of GPUs, against the stand-in for NVML.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use muster_tests::{
    Gpus, Instance, Job, Outcome, Role, image_archive, skip, until, write_executable,
};
use serde_json::{Value, json};

const GPU: &str = "nvidia.com/gpu";
const SLICE: &str = "nvidia.com/mig-1g.18gb";
const PRINT_GPUS: &str = "echo gpus=$CUDA_VISIBLE_DEVICES.";

fn with_limits(job: Job, limits: &Value) -> Job {
    job.each_template(|template| {
        template["spec"]["containers"][0]["resources"] = json!({"limits": limits});
    })
}

fn apply(instance: &Instance, job: &Job) {
    instance.submit(job.clone()).ok();
}

/// Runs a job with these limits, and returns its `CUDA_VISIBLE_DEVICES`.
fn visible(instance: &Instance, name: &str, limits: &Value) -> String {
    apply(instance, &with_limits(Job::shell(name, 0, PRINT_GPUS), limits));
    let logs = logs_after_success(instance, name);
    logs.split_once("gpus=").and_then(|(_, rest)| rest.split('.').next()).expect("a list").into()
}

/// Starts a job that prints its GPUs and keeps them, and returns its logs.
fn hold(instance: &Instance, name: &str, gpus: u32) -> String {
    let job = Job::shell(name, 0, &format!("{PRINT_GPUS}; sleep 1000"));
    apply(instance, &with_limits(job, &json!({GPU: gpus})));
    instance.wait_for_logs(name, "gpus=", 1)
}

fn start(mut instance: Instance) -> Instance {
    instance.start(Role::Up);
    instance.wait_until_ready();
    instance
}

fn node(instance: &Instance) -> Value {
    instance.muster(&["get", "nodes", "-o", "json"]).ok().json()["items"][0].take()
}

/// Waits until the node offers this amount of a resource, and returns the node.
fn wait_for_capacity(instance: &Instance, resource: &str, amount: u32) -> Value {
    until(&format!("the node offers {amount} of {resource}"), || {
        let node = node(instance);
        let offered = node["status"]["capacity"][resource].as_str().unwrap_or("0");
        (offered == amount.to_string()).then_some(node)
    })
}

/// Returns the usage of each GPU. `top` leaves out a node that is slow to answer.
fn gpu_usage(instance: &Instance) -> Vec<Value> {
    until("the node reports its usage in time", || {
        let top = instance.muster(&["top", "-o", "json"]).ok().json();
        top["nodes"][0]["usage"]["gpus"].as_array().cloned()
    })
}

fn logs_after_success(instance: &Instance, name: &str) -> String {
    instance.wait_for_phase(name, "Succeeded");
    instance.muster(&["logs", &format!("pytorchjob/{name}")]).ok().stdout
}

/// Returns a node whose third card is split into two MIG slices.
fn with_slices(cards: u32) -> Gpus {
    let gpus = Gpus::new(cards);
    gpus.set("mig.2", 2);
    gpus
}

#[test]
#[ignore = "verify: needs root"]
fn the_gpus_of_other_jobs_cannot_be_opened() {
    if !rustix::process::geteuid().is_root() {
        return skip!(Machine, "it takes root to make device files");
    }

    check_isolation(&[], "not permitted");
    check_isolation(&["--no-cgroups"], "denied");
}

/// Checks that the cards of other jobs answer with `error` on an agent with these flags.
fn check_isolation(flags: &[&str], error: &str) {
    let gpus = Gpus::new(3);
    let mut instance = gpus.instance();
    instance.flags.extend(flags.iter().map(ToString::to_string));
    instance.environment.push(("MUSTER_ISOLATE_GPUS".into(), "1".into()));

    // The agent gets a private /dev, with device files that have no driver behind them.
    let script = format!(
        "mkdir dev; mount -t tmpfs none dev; cp -a /dev/null /dev/urandom dev; mkdir dev/shm
         for minor in 0 1 2; do mknod -m 666 dev/nvidia$minor c 195 $minor; done; mount --bind dev /dev; exec {} up \"$@\"",
        muster_tests::muster_binary().display()
    );

    let wrapper = gpus.path().join("muster");
    let text =
        format!("#!/bin/sh\ncd \"${{0%/*}}\"; exec unshare --mount sh -ec '{script}' \"$@\"");
    write_executable(&wrapper, &text);

    instance.binary = Some(wrapper);
    instance.start(Role::Up);
    instance.binary = None;
    instance.wait_until_ready();

    let start = |name: &str, workers: u32| {
        let script = format!(
            "cd /dev; echo gpus=$CUDA_VISIBLE_DEVICES open $(for one in nvidia?; do cat $one 2>&1 \
             | grep -q '{error}' || echo $one; done).; sleep 1000"
        );
        let job = Job::shell(name, workers, &script).each_template(|template| {
            template["spec"]["containers"][0]["resources"] =
                json!({"limits": {"nvidia.com/gpu": 1}});
        });
        instance.submit(job).ok();
        instance.wait_for_logs(name, "gpus=", workers as usize + 1)
    };

    let first = start("first", 0);
    assert!(first.contains("gpus=0 open nvidia2."), "{first}");
    // The second card is this gang's first device.
    let gang = start("gang", 1);
    assert!(gang.contains("gpus=0 open nvidia0 nvidia1."), "{gang}");
    assert!(gang.contains("gpus=1 open nvidia0 nvidia1."), "{gang}");
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn a_job_moves_to_a_node_whose_driver_runs_its_torch() {
    const TORCH: &str = "from . import version\n__version__ = '2.16.0'\n\
        class cuda: is_available = lambda: False";
    let [old, new] = [Gpus::new(1), Gpus::new(2)];
    old.set("driver-major", 550);
    // The agent then concludes the version of CUDA from that of the driver.
    new.set("cuda-version", 12);
    let [mut cluster, mut other] = [(&old, "old"), (&new, "new")].map(|(gpus, name)| {
        gpus.install("libcuda.so.1");
        let mut instance = gpus.instance();
        instance.flags.push(format!("--node-name={name}"));
        instance
    });
    cluster = start(cluster);
    other.servers = Some(cluster.server());
    other.token = Some(cluster.data().join("token"));
    other.start(Role::Agent);
    for (name, driver, cuda) in [("old", "550", "12.4"), ("new", "580", "13.0")] {
        let labels = until("the node has published its driver", || {
            let found = cluster.muster(&["get", "node", name, "-o", "json"]);
            let labels = (found.code == 0).then(|| found.json()["metadata"]["labels"].take())?;
            (labels["nvidia.com/cuda.driver-version.major"] == driver).then_some(labels)
        });
        assert_eq!(labels["nvidia.com/cuda.runtime-version.full"], cuda);
    }

    let packages = tempfile::tempdir().expect("a temporary folder");
    fs::create_dir(packages.path().join("torch")).expect("a folder");
    fs::write(packages.path().join("torch/__init__.py"), TORCH).expect("a file");
    fs::write(packages.path().join("torch/version.py"), "cuda = '13.2'").expect("a file");
    let program = "import torch, os; print('on', os.environ['MUSTER_NODE'])";
    let job = Job::new("new-torch", 0, &["python3", "-c", program]).restart_policy("Never");
    let job = with_limits(job, &json!({GPU: 1})).each_template(|template| {
        let path = json!({"name": "PYTHONPATH", "value": packages.path()});
        template["spec"]["containers"][0]["env"] = json!([path]);
    });
    // The scheduler fills the smaller node first.
    apply(&cluster, &job);
    assert!(logs_after_success(&cluster, "new-torch").contains("on new"));
    let description = cluster.muster(&["describe", "new-torch"]).ok().stdout;
    assert!(description.contains("CUDA 13"), "{description}");
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn slices_beside_whole_cards_are_offered_under_their_profile() {
    let gpus = with_slices(3);
    let instance = start(gpus.instance());
    let node = wait_for_capacity(&instance, SLICE, 2);
    assert_eq!(node["status"]["capacity"][GPU], "2");
    assert_eq!(node["metadata"]["labels"]["nvidia.com/gpu.count"], "2");
    let used = gpu_usage(&instance);
    let busy: Vec<_> = (0..4).map(|gpu| used[gpu]["percent"].as_u64()).collect();
    assert_eq!(busy, [Some(87), Some(87), None, None], "{used:#?}");
    assert_eq!(used[3]["memoryBytes"], 7_u64 << 30);
    // A job that leaves the GPUs idle gets a warning, unless it asked for `--gpus 0`.
    let plain = Job::shell("plain", 0, "true").write(instance.data());
    let program = ["run", "--gpus", "0", "--image", "busybox", "--", "sh", "-c", "true"];
    let warned = |words: &[&str]| {
        instance.muster(words).ok().stderr.matches("no replica requests a GPU").count()
    };
    assert_eq!(warned(&["run", &plain.to_string_lossy()]), 1);
    assert_eq!(warned(&program), 0);
    assert_eq!(visible(&instance, "cards", &json!({GPU: 2})), "GPU-0,GPU-1");
    assert_eq!(visible(&instance, "slice", &json!({SLICE: 1})), "MIG-2-0");

    // The second slice is destroyed.
    gpus.set("mig.2", 1);
    assert_eq!(wait_for_capacity(&instance, SLICE, 1)["status"]["capacity"][GPU], "2");
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn equal_slices_are_gpus_and_each_process_can_use_its_own() {
    for (driver, expected) in [
        (550, ["gpus=0:MIG-0-0.", "gpus=1:MIG-0-2."]),
        (570, ["gpus=0:MIG-0-0,MIG-0-2.", "gpus=1:MIG-0-0,MIG-0-2."]),
    ] {
        let gpus = Gpus::new(2);
        gpus.set("driver-major", driver);
        gpus.set("mig.0", 2);
        gpus.set("mig.1", -1);
        let instance = start(gpus.instance());
        let labels = wait_for_capacity(&instance, GPU, 2)["metadata"]["labels"].take();
        assert_eq!(labels["nvidia.com/gpu.product"], "NVIDIA-H200-MIG-1g.18gb");
        assert_eq!(labels["nvidia.com/gpu.memory"], "16384");
        let job = Job::shell("pair", 0, "echo gpus=$LOCAL_RANK:$CUDA_VISIBLE_DEVICES.")
            .with("/spec/nprocPerNode", json!("gpu"))
            .each_template(|template| {
                template["metadata"]["annotations"] = json!({"muster.dev/launcher": "agent"});
            });
        apply(&instance, &with_limits(job, &json!({GPU: 2})));
        let logs = instance.wait_for_logs("pair", "gpus=", 2);
        assert!(expected.iter().all(|line| logs.contains(line)), "{logs}");

        let plan = |flags: &[&str]| {
            let command = ["--dry-run", "--image", "python", "--", "python", "-c", "pass"];
            instance.muster(&[&["run"], flags, &command].concat()).ok().stderr
        };
        let default = plan(&[]);
        assert!(default.contains("GPUs: 1 MIG slice") && !default.contains("warning"), "{default}");
        assert!(plan(&["--gpus", "2"]).contains("warning: these GPUs are MIG slices"));
    }
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn a_lost_card_closes_its_node_and_stops_no_other_job() {
    let gpus = Gpus::new(4);
    let mut instance = start(gpus.instance());
    assert!(hold(&instance, "victim", 2).contains("gpus=0,1."));
    assert!(hold(&instance, "bystander", 2).contains("gpus=2,3."));
    gpus.set("lost.1", 15);
    wait_for_capacity(&instance, GPU, 0);
    instance.wait_for_phase("victim", "Queued");
    let used = gpu_usage(&instance);
    assert_eq!(used.len(), 3, "{used:#?}");
    let described = instance.muster(&["describe", "bystander"]).ok().stdout;
    assert!(described.contains("(0 restarts)"), "{described}");
    instance.wait_for_phase("bystander", "Running");

    instance.muster(&["delete", "victim"]).ok();
    instance.muster(&["delete", "bystander"]).ok();
    instance.stop(Role::Up);
    let mut instance = start(instance);
    assert_eq!(node(&instance)["status"]["capacity"][GPU].as_str().unwrap_or("0"), "0");

    instance.stop(Role::Up);
    gpus.unset("lost.1");
    let instance = start(instance);
    wait_for_capacity(&instance, GPU, 4);
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn cards_that_need_a_reset_are_not_offered() {
    let gpus = Gpus::new(11);
    gpus.set("recovery.0", 1);
    gpus.set("fabric.1", 3);
    gpus.set("fabric-status.1", 999);
    gpus.set("events.10", 3);
    // Without all device files, GPUs are not isolated but still offered.
    gpus.set("minor.10", 3);
    gpus.set("driver", 999);
    let mut instance = gpus.instance();
    instance.environment.push(("MUSTER_FATAL_XIDS".into(), "109,-74".into()));
    instance.environment.push(("MUSTER_ISOLATE_GPUS".into(), "1".into()));
    instance.environment.push(("CUDA_VISIBLE_DEVICES".into(), "0,2,3,4,5,6,7,8,10".into()));
    let instance = start(instance);
    wait_for_capacity(&instance, GPU, 8);
    // The harmless XIDs come first, so that they have been read when the capacity changes.
    for (card, xid) in [(2, 13), (3, 74), (4, 62), (5, 109)] {
        gpus.set(&format!("xid.{card}"), xid);
    }
    gpus.set("nvml.6", 16);
    gpus.set("nvml.7", 999);
    gpus.set("recovery.8", 4);
    wait_for_capacity(&instance, GPU, 3);
    assert_eq!(visible(&instance, "rest", &json!({GPU: 3})), "GPU-2,GPU-3,GPU-10");

    // A request to reboot closes the node.
    gpus.set("recovery.8", 2);
    wait_for_capacity(&instance, GPU, 0);
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn gpus_are_offered_once_the_driver_and_the_fabric_work() {
    let without_driver = Gpus::new(2);
    let without_fabric = Gpus::new(2);
    without_driver.set("init", 9);
    without_fabric.set("fabric.1", 2);
    let instances = [&without_driver, &without_fabric].map(|gpus| start(gpus.instance()));
    for instance in &instances {
        assert_eq!(node(instance)["status"]["capacity"][GPU], Value::Null);
    }
    without_driver.unset("init");
    without_fabric.set("fabric.1", 3);
    for instance in &instances {
        let node = wait_for_capacity(instance, GPU, 2);
        assert_eq!(node["metadata"]["labels"]["nvidia.com/gpu.product"], "NVIDIA-H200");
        assert_eq!(visible(instance, "late", &json!({GPU: 2})), "0,1");
    }
    without_driver.set("xid.0", 48);
    wait_for_capacity(&instances[0], GPU, 1);
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn a_run_avoids_a_busy_card_and_gets_the_one_that_its_shell_names() {
    let gpus = Gpus::new(3);
    gpus.set("full.0", 100);
    let instance = start(gpus.instance());
    wait_for_capacity(&instance, GPU, 3);
    assert_eq!(visible(&instance, "idle", &json!({GPU: 1})), "1");

    let mut run = instance.command(&["run", "--", "sh", "-c", PRINT_GPUS]);
    let ran = Outcome::of(run.env("CUDA_VISIBLE_DEVICES", "2").output().expect("muster runs")).ok();
    assert!(ran.stdout.contains("gpus=2."), "{ran:#?}");
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn efa_adapters_huge_pages_and_the_nvlink_clique_are_offered() {
    let gpus = Gpus::new(1);
    gpus.set("fabric.0", 3);
    gpus.set("clique", 7);
    let sysfs = gpus.path();
    for (adapter, driver) in [("rdmap16s0", "efa"), ("rdmap17s0", "efa"), ("mlx5_0", "mlx5_core")] {
        let device = sysfs.join(format!("class/infiniband/{adapter}/device"));
        fs::create_dir_all(&device).expect("the file system is writable");
        symlink(format!("../drivers/{driver}"), device.join("driver")).expect("the link is new");
    }
    let pages = sysfs.join("kernel/mm/hugepages/hugepages-2048kB");
    fs::create_dir_all(&pages).expect("the file system is writable");
    fs::write(pages.join("nr_hugepages"), "32\n").expect("the file system is writable");
    let mut instance = gpus.instance();
    instance.environment.push(("MUSTER_SYSFS".into(), sysfs.display().to_string()));

    let instance = start(instance);
    let node = wait_for_capacity(&instance, "vpc.amazonaws.com/efa", 2);
    let clique = &node["metadata"]["labels"]["nvidia.com/gpu.clique"];
    assert_eq!(clique, "abababab-abab-abab-abab-abababababab.7");
    let limits =
        json!({GPU: 1, "vpc.amazonaws.com/efa": 2, "hugepages-2Mi": "64Mi", "memory": "64Mi"});
    assert_eq!(visible(&instance, "efa", &limits), "0");
}

/// Writes an empty libcuda of this version to a directory.
fn write_libcuda(directory: &Path, version: &str) {
    let file = format!("libcuda.so.{version}");
    fs::create_dir_all(directory).expect("the file system is writable");
    fs::write(directory.join(&file), "").expect("the file system is writable");
    symlink(file, directory.join("libcuda.so.1")).expect("the file system is writable");
}

#[test]
#[ignore = "verify: needs root"]
fn an_image_gets_the_driver_and_the_network_settings_of_the_node() {
    if !rustix::process::geteuid().is_root() {
        return skip!(Machine, "images cannot be tested here: it takes root");
    }

    let gpus = Gpus::new(1);
    write_libcuda(&gpus.libraries(), "550.54.15");
    fs::write(gpus.libraries().join("libdxcore.so"), "").expect("the file system is writable");
    let nccl_file = gpus.path().join("nccl.conf");
    fs::write(&nccl_file, "NCCL_IB_TC=41\n").expect("the file system is writable");
    let mut instance = gpus.instance();
    instance.environment.push(("NCCL_CONF_FILE".into(), nccl_file.display().to_string()));
    instance.flags = ["--runtime", "auto", "--engine", "/none"].map(String::from).into();
    instance.environment.push(("NCCL_IB_GID_INDEX".into(), "3".into()));

    let instance = start(instance);
    let script = "echo $NCCL_IB_GID_INDEX $LD_LIBRARY_PATH $(readlink /usr/lib/libcuda.so.1).
        cat $NCCL_CONF_FILE /usr/lib/libdxcore.so";
    let host = "/.muster/nvidia";
    let compat = "/usr/local/cuda/compat";
    for (name, version, expected) in [
        ("older", "535.54.03", format!("3 /opt/efa:{host} {host}/libcuda.so.1.")),
        ("newer", "580.65.06", format!("3 /opt/efa:{compat}:{host} {compat}/libcuda.so.1.")),
    ] {
        let folder = gpus.path().join(name);
        write_libcuda(&folder.join(format!("image{compat}")), version);
        fs::create_dir(folder.join("image/usr/lib")).expect("the file system is writable");
        let config = json!({"Env": ["PATH=/bin", "LD_LIBRARY_PATH=/of/image"]});
        let archive = match image_archive(&folder, config) {
            Ok(archive) => archive.display().to_string(),
            Err(reason) => return skip!(Package, "there is no image: {reason}"),
        };
        let job = Job::shell(name, 0, script).image(&archive).env("LD_LIBRARY_PATH", "/opt/efa");
        apply(&instance, &with_limits(job, &json!({GPU: 1})));
        let logs = logs_after_success(&instance, name);
        assert!(logs.contains(&expected) && logs.contains("NCCL_IB_TC=41"), "{logs}");
    }
}

/// Writes a fake sysfs: two cards per PCIe switch, four per NUMA node, InfiniBand with one port
/// that waits for the subnet manager and one that is down, and slower Ethernet.
fn write_sysfs(root: &Path) {
    let write = |path: &str, text: &str| {
        let path = root.join(path);
        fs::create_dir_all(path.parent().expect("a folder")).expect("the file system is writable");
        fs::write(path, format!("{text}\n")).expect("the file system is writable");
    };

    let plug = |link: &str, switch: u32, address: &str| {
        let device =
            format!("devices/pci0000:00/0000:00:0{switch}.0/0000:1{switch}:00.0/{address}");
        write(&format!("{device}/numa_node"), &(switch / 2).to_string());
        fs::create_dir_all(root.join(link).parent().expect("a folder"))
            .expect("the file system is writable");
        symlink(root.join(device), root.join(link)).expect("the file system is writable");
    };

    for card in 0..8 {
        let address = format!("0000:a{card}:00.0");
        plug(&format!("bus/pci/devices/{address}"), card / 2, &address);
    }

    let ports = [
        ["2: INIT", "InfiniBand", "400 Gb/sec (4X NDR)"],
        ["1: DOWN", "InfiniBand", "10 Gb/sec (4X SDR)"],
        ["4: ACTIVE", "Ethernet", "100 Gb/sec (4X EDR)"],
    ];

    for (number, port) in (0..).zip(ports) {
        let device = format!("class/infiniband/mlx5_{number}");
        plug(&format!("{device}/device"), number, &format!("0000:b{number}:00.0"));
        for (file, text) in ["state", "link_layer", "rate"].into_iter().zip(port) {
            write(&format!("{device}/ports/1/{file}"), text);
        }
    }

    plug("class/net/eth0/device", 2, "0000:b2:00.0");
    write("class/net/eth0/speed", "-1");
    write("class/net/eth0/operstate", "up");
    write("class/net/docker0/operstate", "up");
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn a_replica_gets_gpus_that_are_close_and_none_after_a_fatal_xid() {
    let gpus = with_slices(8);
    gpus.set("nvlink.5", 1);
    gpus.set("nvlink.7", 1);
    let mut instance = gpus.instance();
    let root = gpus.path();
    write_sysfs(root);
    instance.environment.push(("MUSTER_SYSFS".into(), root.display().to_string()));
    instance.start(Role::Up);
    instance.wait_until_ready();
    let topology =
        until("the topology is shown", || node(&instance)["status"].get("topology").cloned());
    let pci = json!({"address": "0000:a5:00.0", "rootPort": "0000:00:02.0", "numa": 1});
    assert_eq!(topology["gpus"][5], json!({"index": 5, "pci": pci, "nvlink": [7]}));
    let nics = topology["nics"].as_array().expect("a list").iter();
    let nics: Value =
        nics.map(|nic| json!([nic["name"], nic["mbps"], nic["pci"]["numa"]])).collect();
    assert_eq!(
        nics,
        json!([["eth0", null, 1], ["mlx5_0:1", 400_000, 0], ["mlx5_2:1", 100_000, 1]])
    );

    let hca = Job::shell("hca", 0, "echo ports:$NCCL_IB_HCA.");
    for (job, expected) in [(hca.clone(), "^=mlx5_2:1"), (hca.env("NCCL_IB_HCA", "mine"), "mine")] {
        let ran =
            instance.muster(&["run", "--rm", &job.write(instance.data()).to_string_lossy()]).ok();
        assert!(ran.stdout.contains(&format!("ports:{expected}.")), "{ran:?}");
    }
    assert_eq!(visible(&instance, "bridged", &json!({GPU: 2})), "GPU-5,GPU-7");

    // Xid 13 is an application error and not fatal. Card 2 has two slices.
    gpus.set("xid.0", 13);
    gpus.set("xid.2", 95);
    gpus.set("xid.7", 48);
    gpus.set("nvml.1", 16);
    wait_for_capacity(&instance, GPU, 5);
    wait_for_capacity(&instance, SLICE, 0);
    assert_eq!(visible(&instance, "switched", &json!({GPU: 2})), "GPU-4,GPU-5");
}

#[test]
#[ignore = "verify: needs root"]
fn a_gang_in_a_rented_container_is_told_only_that_it_has_the_machines_shared_memory() {
    let gpus = Gpus::new(2);
    let Some(instance) = crate::notebooks::up_in_container(gpus.instance()) else { return };
    let job = Job::shell("gang", 1, "true").each_template(|template| {
        let pod = &mut template["spec"];
        pod["volumes"] = json!([{"name": "shm", "emptyDir": {"medium": "Memory"}}]);
        pod["volumes"][0]["emptyDir"]["sizeLimit"] = json!("64Mi");
        pod["containers"][0]["volumeMounts"] = json!([{"name": "shm", "mountPath": "/dev/shm"}]);
    });
    instance.submit(with_limits(job, &json!({GPU: 1}))).ok();

    let events = until("the job has the notice", || {
        let events = instance.muster(&["get", "events"]).ok().stdout;
        events.contains("is the machine's own /dev/shm").then_some(events)
    });
    assert!(!events.contains("NCCL"), "{events}");
}
