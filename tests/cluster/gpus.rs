//! GPU discovery without a GPU, using a small fake of the NVML library.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use muster_tests::{Gpus, Instance, Job, Role, skip, until};
use serde_json::{Value, json};

/// Submits a job that prints its visible GPUs.
fn submit(instance: &Instance, name: &str, gpus: u32) {
    let job = Job::shell(name, 0, "echo gpus=$CUDA_VISIBLE_DEVICES").each_template(|template| {
        template["spec"]["containers"][0]["resources"] =
            json!({"limits": {"nvidia.com/gpu": gpus}});
    });
    let path = job.write(instance.data());
    instance.muster(&["apply", "-f", &path.to_string_lossy()]).ok();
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
fn the_gpus_of_other_jobs_cannot_be_opened() {
    if !rustix::process::geteuid().is_root() {
        return skip!(Machine, "it takes root to make device files");
    }
    let gpus = with_slices(3);
    let mut instance = gpus.instance();
    instance.environment.push(("MUSTER_ISOLATE_GPUS".into(), "1".into()));
    // The agent gets a private /dev, in which each GPU is a copy of /dev/null.
    let script = format!(
        "mkdir dev; mount -t tmpfs none dev; cp -a /dev/null /dev/urandom dev; mkdir dev/shm
         for minor in 0 1 2; do cp -a /dev/null dev/nvidia$minor; done; mount --bind dev /dev; exec {} up \"$@\"",
        muster_tests::muster_binary().display()
    );
    let wrapper = gpus.path().join("muster");
    let text =
        format!("#!/bin/sh\ncd \"${{0%/*}}\"; exec unshare --mount sh -ec '{script}' \"$@\"");
    // Write the file from another process: it could not be executed if this one forked while
    // holding it open.
    let written = Command::new("sh")
        .args(["-c", "echo \"$0\" >$1; chmod +x $1", &text])
        .arg(&wrapper)
        .status();
    assert!(written.expect("a shell").success());
    instance.binary = Some(wrapper);
    instance.start(Role::Up);
    instance.binary = None;
    instance.wait_until_ready();
    let start = |name: &str, workers: u32| {
        let script = "cd /dev; echo gpus=$CUDA_VISIBLE_DEVICES open $(for one in nvidia?; do cat $one && echo $one; done).; sleep 1000";
        let job = Job::shell(name, workers, script).each_template(|template| {
            template["spec"]["containers"][0]["resources"] =
                json!({"limits": {"nvidia.com/gpu": 1}});
        });
        instance.muster(&["apply", "-f", &job.write(instance.data()).to_string_lossy()]).ok();
        instance.wait_for_logs(name, "gpus=", workers as usize + 1)
    };
    let first = start("first", 0);
    assert!(first.contains("gpus=0 open nvidia2."), "{first}");
    // The second card is this gang's first device.
    let gang = start("gang", 1);
    assert!(gang.contains("gpus=0 open nvidia0 nvidia1."), "{gang}");
    assert!(gang.contains("gpus=MIG-2-0 open nvidia0 nvidia1."), "{gang}");
}

#[test]
fn slices_are_offered_and_lost_gpus_are_not() {
    let gpus = with_slices(3);
    let mut instance = gpus.instance();
    instance.start(Role::Up);
    instance.wait_until_ready();
    let offered = || -> Option<Value> {
        let nodes = instance.muster(&["get", "nodes", "-o", "json"]).ok().json();
        Some(nodes["items"][0]["status"]["capacity"]["nvidia.com/gpu"].clone())
    };
    until("two cards and two slices are offered", || offered().filter(|count| count == "4"));
    let used =
        instance.muster(&["top", "-o", "json"]).ok().json()["nodes"][0]["usage"]["gpus"].clone();
    let busy: Vec<_> = (0..4).map(|gpu| used[gpu]["percent"].as_u64()).collect();
    assert_eq!(busy, [Some(87), Some(87), None, None], "{used:#}");
    assert_eq!(used[3]["memoryBytes"], 7_u64 << 30);
    // A job that leaves the GPUs idle gets a warning, unless it asked for `--gpus 0`.
    let plain = Job::shell("plain", 0, "true").write(instance.data());
    let program = ["run", "--gpus", "0", "--image", "busybox", "--", "sh", "-c", "true"];
    let warned = |words: &[&str]| {
        instance.muster(words).ok().stderr.matches("no replica requests a GPU").count()
    };
    assert_eq!(warned(&["run", &plain.to_string_lossy()]), 1);
    assert_eq!(warned(&program), 0);
    submit(&instance, "all", 4);
    assert!(logs_after_success(&instance, "all").contains("gpus=0,1,MIG-2-0,MIG-2-2"));

    let holder = Job::shell("holder", 0, "echo gpus=$CUDA_VISIBLE_DEVICES.; sleep 1000")
        .each_template(|template| {
            template["spec"]["containers"][0]["resources"] =
                json!({"limits": {"nvidia.com/gpu": 4}});
        });
    instance.muster(&["apply", "-f", &holder.write(instance.data()).to_string_lossy()]).ok();
    instance.wait_for_logs("holder", "gpus=", 1);
    gpus.set("nvml.1", 15);
    until("the lost card is withdrawn", || offered().filter(|count| count == "3"));
    // The job has lost a card, and no longer fits on the node.
    instance.wait_for_phase("holder", "Queued");
    submit(&instance, "rest", 3);
    assert!(logs_after_success(&instance, "rest").contains("gpus=0,MIG-2-0,MIG-2-2"));
}

/// Writes a fake sysfs: two cards per PCIe switch, four per NUMA node, InfiniBand with one port
/// down, and slower Ethernet.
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
        ["4: ACTIVE", "InfiniBand", "400 Gb/sec (4X NDR)"],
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
fn a_replica_gets_gpus_that_are_close_and_none_after_a_fatal_xid() {
    let gpus = with_slices(8);
    gpus.set("nvlink.5", 1);
    gpus.set("nvlink.7", 1);
    let (mut instance, root) = (gpus.instance(), gpus.path());
    write_sysfs(root);
    instance.environment.push(("MUSTER_SYSFS".into(), root.display().to_string()));
    instance.start(Role::Up);
    instance.wait_until_ready();
    let status = || {
        instance.muster(&["get", "nodes", "-o", "json"]).ok().json()["items"][0]["status"].take()
    };
    let topology = until("the topology is shown", || status().get("topology").cloned());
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
    for (job, expected) in [(hca.clone(), "=mlx5_0:1"), (hca.env("NCCL_IB_HCA", "mine"), "mine")] {
        let ran =
            instance.muster(&["run", "--rm", &job.write(instance.data()).to_string_lossy()]).ok();
        assert!(ran.stdout.contains(&format!("ports:{expected}.")), "{ran:?}");
    }
    submit(&instance, "bridged", 2);
    assert!(logs_after_success(&instance, "bridged").contains("gpus=5,7\n"));

    // Xid 13 is an application error and not fatal. Card 2 has two slices.
    gpus.set("xid.0", 13);
    gpus.set("xid.2", 95);
    gpus.set("xid.7", 48);
    gpus.set("nvml.1", 15);
    until("five are left", || (status()["capacity"]["nvidia.com/gpu"] == "5").then_some(()));
    submit(&instance, "switched", 2);
    assert!(logs_after_success(&instance, "switched").contains("gpus=4,5\n"));
}
