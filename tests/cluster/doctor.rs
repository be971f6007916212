//! `muster doctor`, with stand-ins for NVIDIA's libraries and a simulated sysfs.

use std::fs;
use std::path::Path;

use muster_tests::{Gpus, Instance, Outcome, write_executable};
use serde_json::Value;

/// Runs the doctor with the variables that the instance's agent would have.
fn doctor(instance: &Instance, format: &str) -> Outcome {
    let mut command = instance.command(&["doctor", "-o", format]);
    Outcome::of(command.envs(instance.environment.clone()).output().expect("muster runs"))
}

/// Runs the doctor, checks its exit code against its findings, and returns those of one check.
fn findings(instance: &Instance, check: &str) -> Vec<Value> {
    let outcome = doctor(instance, "json");
    let all = outcome.json().as_array().expect("a list").clone();
    let has_problem = all.iter().any(|finding| finding["status"] == "Problem");
    assert_eq!(outcome.code == 1, has_problem, "{}", outcome.stdout);
    for finding in &all {
        let needs_fix = finding["status"] == "Problem" || finding["status"] == "Warning";
        assert_eq!(finding["fix"].is_string(), needs_fix, "{finding}");
    }
    all.into_iter().filter(|finding| finding["check"] == check).collect()
}

fn statuses(instance: &Instance, check: &str) -> Vec<Value> {
    findings(instance, check).iter().map(|finding| finding["status"].clone()).collect()
}

fn write(root: &Path, file: &str, text: &str) {
    let path = root.join(file);
    fs::create_dir_all(path.parent().expect("a folder")).expect("the file system is writable");
    fs::write(path, text).expect("the file system is writable");
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn the_doctor_finds_the_libraries_and_a_lost_card() {
    let gpus = Gpus::new(2);
    let instance = gpus.instance();
    assert_eq!(statuses(&instance, "driver"), ["Ok"]);
    gpus.install("libcuda.so.1");
    gpus.install("libnccl.so.2");
    assert_eq!(statuses(&instance, "cuda"), ["Ok"]);
    assert_eq!(statuses(&instance, "nccl"), ["Ok"]);
    assert_eq!(statuses(&instance, "gpu"), ["Ok", "Ok"]);
    gpus.set("events.0", 999);
    assert_eq!(statuses(&instance, "xid"), ["Warning"]);
    gpus.set("cuda-init", 802);
    let cuda = findings(&instance, "cuda").remove(0);
    assert_eq!(cuda["message"], "cuInit fails with error 802");
    assert_eq!(cuda["fix"], "Start nvidia-fabricmanager, in the same version as the driver.");
    gpus.set("lost.1", 15);
    assert_eq!(statuses(&instance, "gpu"), ["Ok", "Problem"]);
    let table = doctor(&instance, "table").stdout;
    assert!(table.contains("GPU 1: ") && table.contains("Fix: Reset the card"), "{table}");
}

#[test]
#[ignore = "verify: compiles a stand-in for the GPU driver"]
fn the_doctor_finds_the_compilers_of_gpu_programs() {
    let gpus = Gpus::new(1);
    let mut instance = gpus.instance();
    let tools = tempfile::tempdir().expect("a temporary folder");
    let folder = tools.path().display().to_string();
    instance.environment.extend([
        ("PATH".into(), format!("{folder}/bin")),
        ("CC".into(), "gcc".into()),
        ("CUDA_HOME".into(), folder.clone()),
    ]);
    fs::create_dir(tools.path().join("bin")).expect("a folder");
    write_executable(&tools.path().join("bin/python3"), &format!("#!/bin/sh\necho {folder}"));
    let all = || ["cc", "python-headers", "nvcc"].map(|check| statuses(&instance, check)).concat();
    assert_eq!(all(), ["Warning"; 3]);

    write(tools.path(), "Python.h", "");
    for program in ["bin/gcc", "bin/nvcc"] {
        write_executable(&tools.path().join(program), "#!/bin/sh");
    }
    assert_eq!(all(), ["Ok"; 3]);
}

#[test]
#[ignore = "verify: starts daemons"]
fn the_doctor_checks_ports_and_interface_variables() {
    let sysfs = tempfile::tempdir().expect("a temporary directory");
    let mut instance = Instance::new();
    instance.environment.push(("MUSTER_SYSFS".into(), sysfs.path().display().to_string()));
    assert_eq!(statuses(&instance, "infiniband"), ["Skipped"]);
    assert_eq!(statuses(&instance, "memlock"), ["Ok"]);

    write(sysfs.path(), "class/infiniband/mlx5_0/ports/1/state", "2: INIT\n");
    write(sysfs.path(), "class/infiniband/mlx5_1/ports/1/state", "1: DOWN\n");
    let ports = findings(&instance, "infiniband");
    assert_eq!(ports[0]["message"], "mlx5_0:1 has a link, but no subnet manager has set it up");
    assert_eq!(ports[1]["message"], "mlx5_1:1 has no link");

    instance.environment.push(("NCCL_SOCKET_IFNAME".into(), "missing".into()));
    assert_eq!(statuses(&instance, "interfaces")[1], "Problem");
}
