//! A member's job on a GPU that breaks.

use muster_tests::{Gpus, TeamCluster};

use super::gpu_sites::install;

#[test]
#[ignore = "verify: needs root"]
fn a_job_moves_off_a_broken_gpu_and_only_an_admin_clears_the_fault() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    let gpus = Gpus::new(2);
    install(&mut cluster, &gpus, &[]);
    let script = "echo on $CUDA_VISIBLE_DEVICES.; [ $MUSTER_GENERATION = 2 ] || sleep 1000";
    cluster.write("train.sh", script);
    super::run(&cluster, "run -d --name train --image busybox --gpus 1 -- sh train.sh");
    cluster.wait_for_logs("train", "on ", 1);

    let folder = gpus.path().display();
    let report_xid = format!("cd {folder}; echo 48 >new; mv new xid.0");
    cluster.shell_on(TeamCluster::NODES[0], &report_xid).ok();
    cluster.wait_for_phase("train", "Succeeded");
    cluster.wait_for_logs("train", "on GPU-1.", 1);
    let job = super::run(&cluster, "describe train").stdout;
    assert!(job.contains("(0 restarts)") && job.contains("GPU 0 has reported XID 48"), "{job}");

    let clear = ["nodes", "uncordon", "node-1", "--clear-faults"];
    assert_ne!(cluster.muster(&clear).code, 0);
    assert!(cluster.admin(&["nodes"]).ok().stdout.contains("GpuFault"));
    cluster.admin(&clear).ok();
    muster_tests::until("the fault is gone", || {
        (!cluster.admin(&["nodes"]).ok().stdout.contains("GpuFault")).then_some(())
    });
}
