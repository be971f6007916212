//! Releases of Slurm, and the ways in which sites set it up.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use muster_tests::{Gpus, SlurmSite};

use super::contains;

#[test]
#[ignore = "long: downloads and starts Slurm"]
fn the_ranks_have_all_resources_of_a_job_with_several_tasks() {
    let Some(site) = SlurmSite::recent(&["--conf", "TaskPluginParam=OOMKillStep"]) else { return };
    // The stand-in has no driver, so a program that may open it is told that there is no device.
    let show = r#"echo "$(env -u OMP_NUM_THREADS nproc) CPUs, $SLURM_CPUS_PER_TASK for each task"
        cat /run/site/gpu/nic0
        grep -z ^SLURM_OOM /proc/$(pgrep -of '^[^ ]*muster slurm-task')/environ | xargs -0"#;
    fs::write(site.path("show.sh"), show).unwrap();
    let script = "muster run -- sh show.sh; muster run --export training -- sh show.sh";
    let options = "--nodes=1 --ntasks-per-node=2 --cpus-per-task=1 --gres=gpu:1,nic:1";
    let output = site.wait_for_end(&site.submit(options, script));

    for line in ["2 CPUs, 1 for each task", "No such device or address", "SLURM_OOM_KILL_STEP=0"] {
        assert_eq!(output.matches(line).count(), 2, "{line}:\n{output}");
    }
    assert!(!output.contains("but Muster gets"), "{output}");

    let script = r#"mkdir bin; printf '#!/bin/sh\nexec /usr/bin/srun -c1 "$@"' > bin/srun
        chmod +x bin/srun; PATH=$PWD/bin:$PATH muster run -- true"#;
    let output = site.wait_for_end(&site.submit(options, script));
    contains(&output, "has 2 CPUs on each node, but Muster gets 1");
}

#[test]
#[ignore = "long: downloads and starts Slurm"]
fn a_heterogeneous_job_trains_on_its_first_component() {
    let Some(site) = SlurmSite::recent(&[]) else { return };
    let components = "-w n1 --gres=gpu:2 : -w n2";
    let command = "muster run --nodes all -- hostname";
    let interactive = site.sh(&format!("salloc {components} {command} 2>&1")).ok().stdout;
    let batch = site.wait_for_end(&site.submit(components, command));
    for output in [interactive, batch] {
        contains(&output, "Muster uses only its first component, on n1;");
        contains(&output, "[worker-0] n1\n");
        assert!(!output.contains("[worker-1]"), "{output}");
    }
}

#[test]
#[ignore = "long: downloads and starts Slurm"]
fn gpus_that_slurm_does_not_manage_belong_to_a_job_with_the_whole_node() {
    let gpus = Gpus::new(4);
    fs::set_permissions(gpus.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let options = ["--no-gres", "--share", gpus.path().to_str().unwrap()];
    let Some(site) = SlurmSite::recent(&options) else { return };
    fs::write(site.path("show.py"), "import os; print(os.environ['WORLD_SIZE'], 'ranks')").unwrap();
    for (options, variable, processes) in
        [("--exclusive", "", 4), ("-c1", "", 1), ("-c1", "CUDA_VISIBLE_DEVICES=2,3", 2)]
    {
        let script = format!(
            "export LD_LIBRARY_PATH={} {variable}; muster run -- python3 show.py",
            gpus.libraries().display()
        );
        let output = site.wait_for_end(&site.submit(options, &script));
        contains(&output, &format!("] {processes} ranks\n"));
        assert_eq!(output.contains("nodes are hidden"), processes == 1, "{output}");
    }
}

#[test]
#[ignore = "long: starts Slurm"]
fn folders_are_stored_and_unpacked_in_a_home_with_the_rules_of_nfs() {
    let Some(site) = SlurmSite::start(&[]) else { return };
    let lock = r#"python3 -c 'import fcntl; fcntl.flock(open("lock", "w"), fcntl.LOCK_SH)'"#;
    contains(&site.sh(lock).stderr, "Bad file descriptor");
    let rename =
        "from ctypes import *; print(CDLL(None).renameat2(-100, b'lock', -100, b'new', 1))";
    assert_eq!(site.sh(&format!("python3 -c \"{rename}\"")).ok().stdout, "-1\n");

    let script = "echo 'print(6 * 7)' > train.py
        muster run --workspace private -- python3 train.py";
    contains(&site.wait_for_end(&site.submit("", script)), "[worker-0] 42\n");
    site.sh("muster cp code://train ../recorded && cmp train.py ../recorded/train.py").ok();
}
