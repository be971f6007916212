//! Faults of GPUs, drivers and ports, and the owner's health check, against the stand-in for NVML.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use muster_tests::{Gpus, Instance, Outcome, Role, until};
use serde_json::Value;

fn start(instance: &mut Instance) {
    instance.flags = vec!["--node-name".into(), "a".into()];
    instance.start(Role::Up);
    instance.wait_until_ready();
    instance.wait_for_node();
}

fn up(gpus: &Gpus, variables: &[(&str, &str)]) -> Instance {
    let mut instance = gpus.instance();
    for (name, value) in variables {
        instance.environment.push(((*name).into(), (*value).into()));
    }
    start(&mut instance);
    instance
}

/// Runs a shell script with `muster run`. The flags are separated by spaces.
fn run(instance: &Instance, flags: &str, script: &str) -> Outcome {
    let mut arguments = vec!["run", "--image", "busybox"];
    arguments.extend(flags.split(' '));
    arguments.extend(["--", "sh", "-c", script]);
    instance.muster(&arguments)
}

/// Returns a command with which the first generation makes card 0 report an XID, and fails.
fn fail_with_xid(gpus: &Gpus, xid: u32) -> String {
    let folder = gpus.path().display();
    format!(
        "[ $MUSTER_GENERATION != 1 ] || {{ echo {xid} >{folder}/new; mv {folder}/new \
         {folder}/xid.0; exit 1; }}"
    )
}

fn status(instance: &Instance) -> Value {
    instance.muster(&["get", "node", "a", "-o", "json"]).ok().json()["status"].take()
}

/// Waits until the node offers this many GPUs and has exactly these conditions besides `Ready`.
/// Returns their messages.
#[track_caller]
fn wait_for_health(instance: &Instance, gpus: u32, expected: &[&str]) -> String {
    until(&format!("the node has {gpus} GPUs and the conditions {expected:?}"), || {
        let status = status(instance);
        let faults = &status["conditions"].as_array().expect("a list")[1..];
        let offered = status["capacity"]["nvidia.com/gpu"].as_str().unwrap_or("0");
        let is_expected = faults.iter().map(|fault| &fault["type"]).eq(expected);
        let messages = faults.iter().map(|fault| fault["message"].to_string());
        (is_expected && offered == gpus.to_string()).then(|| messages.collect())
    })
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is missing in:\n{text}");
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn an_xid_costs_an_uncounted_restart_and_is_remembered_until_it_is_cleared() {
    let gpus = Gpus::new(2);
    let mut instance = up(&gpus, &[]);

    // An illegal address is the program's own bug.
    assert_eq!(run(&instance, "--name bug --gpus 1", &fail_with_xid(&gpus, 13)).code, 1);
    wait_for_health(&instance, 2, &[]);

    let script = format!("{}; echo on $CUDA_VISIBLE_DEVICES", fail_with_xid(&gpus, 48));
    assert_has(&run(&instance, "--name ecc --gpus 1", &script).ok().stdout, "on GPU-1");
    let job = instance.muster(&["describe", "ecc"]).ok().stdout;
    assert_has(&job, "(0 restarts)");
    assert_has(&job, "node a has a fault (GPU 0 has reported XID 48)");
    assert_has(&instance.muster(&["nodes"]).ok().stdout, "Ready,GpuFault");
    assert_has(&instance.muster(&["get", "events"]).ok().stdout, "XID 48. Reboot the node");
    let metrics = instance.get_http("/metrics").expect("the coordinator answers");
    assert_has(&metrics, r#"muster_nodes_with_fault{condition="GpuFault"} 1"#);

    until("the agent has stored the fault", || {
        fs::read_to_string(instance.data().join("agent/faults.json")).ok()?.find("XID 48")
    });
    instance.kill(Role::Up);
    start(&mut instance);
    assert_has(&wait_for_health(&instance, 1, &["GpuFault"]), "XID 48");

    // The agent reconnects when it finds this fault, and cannot be asked meanwhile.
    gpus.set("recovery.1", 1);
    until("both cards have a fault", || wait_for_health(&instance, 0, &["GpuFault"]).find("GPU 1"));
    let cleared = instance.muster(&["nodes", "uncordon", "a", "--clear-faults"]).ok();
    assert_has(&cleared.stderr, "still has a fault: GPU 1: the driver asks for a reset");
    assert!(!wait_for_health(&instance, 1, &["GpuFault"]).contains("XID"));
    let after = run(&instance, "--name after --gpus 1", "echo on $CUDA_VISIBLE_DEVICES").ok();
    assert_has(&after.stdout, "on GPU-0");
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn a_rank_on_a_broken_card_gets_only_sigkill() {
    let gpus = Gpus::new(2);
    let instance = up(&gpus, &[]);
    // The first fatal signal decides the status, however soon another follows.
    let script = fail_with_xid(&gpus, 48).replace("exit 1", "exec sleep 1000");
    run(&instance, "--name job --gpus 1", &script).ok();
    assert_has(&instance.muster(&["describe", "job"]).ok().stdout, "signal 9 (SIGKILL)");
}

#[test]
#[ignore = "long: a periodic check may kill the rank before it exits, so it tries again"]
fn a_rank_that_succeeds_after_a_fatal_xid_causes_a_warning() {
    until("a rank exits before the agent finds its XID", || {
        let gpus = Gpus::new(2);
        let instance = up(&gpus, &[]);
        let script = fail_with_xid(&gpus, 48).replace("exit 1", "exit 0");
        let outcome = run(&instance, "--gpus 1", &script).ok();
        outcome.stderr.find("succeeded on a broken GPU (GPU 0 has reported XID 48)")
    });
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn a_job_saves_before_its_card_is_drained_and_resumes_after_the_reset() {
    let gpus = Gpus::new(1);
    let mut instance = up(&gpus, &[]);
    let script = "[ $MUSTER_GENERATION = 1 ] || exit 0; trap 'sleep 0.5; echo saved; exit' USR1; \
                  echo training; while :; do sleep 0.1; done";
    run(&instance, "-d --name job --signal USR1@60 --time 60", script).ok();
    instance.wait_for_logs("job", "training", 1);

    gpus.set("recovery.0", 4);
    instance.wait_for_phase("job", "Queued");
    assert_has(&instance.muster(&["logs", "job"]).ok().stdout, "saved");
    assert_has(&instance.muster(&["logs", "job", "--previous"]).ok().stdout, "saved");
    until("the job names the fault", || {
        instance.muster(&["explain", "job"]).stdout.contains("repair node a (GPU 0").then_some(())
    });

    // The end of the driver's request proves a reset, which also clears the card's XID.
    gpus.set("xid.0", 95);
    instance.muster(&["nodes", "uncordon", "a", "--clear-faults"]).ok();
    assert_has(&wait_for_health(&instance, 0, &["GpuFault"]), "XID 95");
    instance.stop(Role::Up);
    gpus.unset("recovery.0");
    start(&mut instance);
    wait_for_health(&instance, 1, &[]);
    instance.wait_for_phase("job", "Succeeded");
    assert_has(&instance.muster(&["describe", "job"]).ok().stdout, "(0 restarts)");
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn a_run_does_not_take_the_cores_because_of_a_broken_driver() {
    let mismatched = Gpus::new(2);
    mismatched.set("init", 18);
    let without_fabric = Gpus::new(2);
    without_fabric.install("libcuda.so.1");
    without_fabric.set("cuda-init", 802);

    for (gpus, condition) in [(mismatched, "GpuDriverFault"), (without_fabric, "CudaFault")] {
        let instance = up(&gpus, &[]);
        wait_for_health(&instance, 0, &[condition]);
        let refused = run(&instance, "--nproc-per-node 2", "true");
        assert_ne!(refused.code, 0);
        assert_has(&refused.stderr, "the GPUs cannot be used on node a");
        run(&instance, "--gpus 0", "true").ok();
    }
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn a_failed_rank_reveals_that_cuda_no_longer_starts() {
    let gpus = Gpus::new(1);
    gpus.install("libcuda.so.1");
    let instance = up(&gpus, &[]);
    let script = fail_with_xid(&gpus, 803).replace("xid.0", "cuda-init");
    run(&instance, "-d --name job --gpus 1", &script).ok();
    assert_has(&wait_for_health(&instance, 0, &["CudaFault"]), "error 803");
}

#[test]
#[ignore = "long: waits for the timeout of a blocked call"]
fn a_blocked_driver_closes_the_node_and_hides_no_xid() {
    let gpus = Gpus::new(2);
    let mut instance = up(&gpus, &[]);
    gpus.set("xid.0", 119);
    gpus.set("block.0", 1);
    assert_has(&wait_for_health(&instance, 1, &["GpuFault"]), "XID 119");
    // This query blocks in the driver too.
    instance.muster(&["top"]).ok();
    assert_has(&wait_for_health(&instance, 0, &["GpuFault", "GpuDriverFault"]), "not answered");
    assert!(!instance.logs().contains("a whole lease"), "{}", instance.logs());

    gpus.unset("block.0");
    wait_for_health(&instance, 1, &["GpuFault"]);

    // The agent can be stopped while a call is blocked.
    gpus.set("block.0", 1);
    instance.muster(&["top"]).ok();
    instance.stop(Role::Up);

    // It also starts, and offers the healthy card once the driver answers.
    start(&mut instance);
    wait_for_health(&instance, 0, &["GpuFault", "GpuDriverFault"]);
    run(&instance, "--gpus 0", "true").ok();
    gpus.unset("block.0");
    wait_for_health(&instance, 1, &["GpuFault"]);
    let after = run(&instance, "--name after --gpus 1", "echo on $CUDA_VISIBLE_DEVICES").ok();
    assert_has(&after.stdout, "on GPU-1");
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn a_port_has_a_fault_while_it_has_no_link() {
    let gpus = Gpus::new(1);
    let sysfs = gpus.path().join("sys");
    let pci = sysfs.join("devices/pci0000:00/0000:10:00.0");
    let adapter = sysfs.join("class/infiniband/mlx5_0");
    for (port, state) in [("1", "4: ACTIVE"), ("2", "1: DOWN")] {
        let port = adapter.join("ports").join(port);
        fs::create_dir_all(&port).unwrap();
        fs::write(port.join("state"), state).unwrap();
        fs::write(port.join("link_layer"), "InfiniBand").unwrap();
    }
    fs::create_dir_all(&pci).unwrap();
    symlink(pci, adapter.join("device")).unwrap();
    let instance = up(&gpus, &[("MUSTER_SYSFS", &sysfs.to_string_lossy())]);
    let wait_for_ports = |count: usize| {
        until("the topology has the ports with a link", || {
            (status(&instance)["topology"]["nics"].as_array()?.len() == count).then_some(())
        });
    };
    wait_for_ports(1);
    wait_for_health(&instance, 1, &[]);

    gpus.set("sys/class/infiniband/mlx5_0/ports/1/state", "1: DOWN");
    assert_has(&wait_for_health(&instance, 1, &["NetworkPortFault"]), "mlx5_0:1 has lost its link");
    wait_for_ports(0);

    gpus.set("sys/class/infiniband/mlx5_0/ports/1/state", "4: ACTIVE");
    // A failed exit makes the agent check at once.
    assert_eq!(run(&instance, "--gpus 0", "exit 1").code, 1);
    wait_for_health(&instance, 1, &[]);
    wait_for_ports(1);
}

#[test]
fn a_node_takes_no_jobs_while_its_owners_check_fails() {
    let mut instance = Instance::new();
    let script = instance.data().join("check");
    let text =
        "#!/bin/sh\n[ -e $0.ok ] || { echo checking; echo /data is not mounted >&2; exit 1; }";
    // A file cannot be executed if this process has forked while it had the file open.
    let mut write = Command::new("sh");
    write.args(["-c", r#"printf %s "$0" >"$1"; chmod +x "$1""#, text]).arg(&script);
    assert!(write.status().unwrap().success());
    instance.environment.push(("MUSTER_HEALTH_CHECK".into(), script.display().to_string()));
    instance.environment.push(("MUSTER_HEALTH_CHECK_SECONDS".into(), "1".into()));
    instance.environment.push(("CUDA_VISIBLE_DEVICES".into(), String::new()));
    start(&mut instance);

    let message = wait_for_health(&instance, 0, &["HealthCheckFailed"]);
    assert_has(&message, "has failed: /data is not mounted.");
    run(&instance, "-d --name job", "true").ok();
    until("the job waits for the check", || {
        instance.muster(&["explain", "job"]).stdout.contains("health-check-failed").then_some(())
    });

    fs::write(script.with_extension("ok"), "").unwrap();
    instance.wait_for_phase("job", "Succeeded");
    wait_for_health(&instance, 0, &[]);
}
