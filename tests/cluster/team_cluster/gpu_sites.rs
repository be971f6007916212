//! Whether a member's job can use its GPUs, and what it gets of the site's setup.

use std::fs;

use muster_tests::{Gpus, Job, Outcome, TeamCluster, until};
use serde_json::json;

const NODE: usize = TeamCluster::NODES[0];

/// Like the real one, it finds a GPU only if the driver runs its version of CUDA.
const TORCH: &str = "
import ctypes
from . import version
__version__ = '2.16.0'
class cuda:
    def is_available():
        driver = ctypes.c_int()
        ctypes.CDLL('libcuda.so.1').cuDriverGetVersion(ctypes.byref(driver))
        return bool(version.cuda) and int(version.cuda.split('.')[0]) <= driver.value // 1000
";

/// Gives the first node these GPUs, with a driver that is only in the agent's `LD_LIBRARY_PATH`.
pub(super) fn install(cluster: &mut TeamCluster, gpus: &Gpus, variables: &[(&str, &str)]) {
    gpus.install("libcuda.so.1");
    let archive = cluster.path(NODE, "/tmp/gpus.tar");
    let mut pack = std::process::Command::new("tar");
    Outcome::of(pack.arg("-cPf").arg(archive).arg(gpus.path()).output().expect("tar runs")).ok();
    let folder = gpus.path().display();
    cluster.shell_on(NODE, &format!("tar -xPf /tmp/gpus.tar; chmod -R a+rX {folder}")).ok();

    let path = format!("/usr/lib/other:{}", gpus.libraries().display());
    cluster.machines.kill(NODE);
    cluster.machines.launch_with(NODE, &[&[("LD_LIBRARY_PATH", &*path)], variables].concat());
    until("the node offers its GPUs", || {
        let node = cluster.admin(&["get", "node", "node-1", "-o", "json"]).ok().json();
        node["status"]["capacity"]["nvidia.com/gpu"].is_string().then_some(())
    });
}

/// Runs a command with one GPU in a built environment.
fn run(cluster: &TeamCluster, arguments: &str) -> Outcome {
    let arguments = format!("run --rm --image python --gpus 1 {arguments}");
    cluster.muster(&arguments.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is missing in:\n{text}");
}

#[test]
#[ignore = "verify: needs root"]
fn a_job_that_cannot_use_its_gpus_is_refused_with_the_fix() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    let gpus = Gpus::new(1);
    gpus.set("driver-major", 550);
    install(&mut cluster, &gpus, &[]);
    cluster.write("torch/__init__.py", TORCH);
    cluster.write("torch/version.py", "cuda = '13.2'");
    cluster.write("model.py", "import torch");
    cluster.write("train.py", "import model; print('on a GPU:', model.torch.cuda.is_available())");
    cluster.write("other.py", "print('without torch')");

    let refused = run(&cluster, "-- python train.py");
    assert_eq!((refused.code == 0, refused.stdout.as_str()), (false, ""), "{refused:#?}");
    assert_has(&refused.stderr, "torch 2.16.0 was built for CUDA 13.2 and finds no GPU on node");
    assert_has(&refused.stderr, "install a build for CUDA 12, such as torch<2.11");

    let other = run(&cluster, "-- python other.py").ok();
    assert_has(&other.stderr, "the job may not be able to use its GPUs");
    let forced = run(&cluster, "--env MUSTER_GPU_PROBE=0 -- python train.py").ok();
    assert_has(&forced.stdout, "on a GPU: False");

    cluster.write("torch/version.py", "cuda = '12.8'");
    assert_has(&run(&cluster, "-- python train.py").ok().stdout, "on a GPU: True");
    // The probe's own output is then larger than a pipe.
    run(&cluster, "--env PYTHONVERBOSE=2 -- true").ok();
    let hidden = run(&cluster, "--env LD_LIBRARY_PATH=/opt -- python train.py");
    assert_ne!(hidden.code, 0);
    assert_has(&hidden.stderr, "cannot load the GPU driver's library on node node-1");

    // Each probe loads this file, and the program does not.
    let log = "/var/lib/probes";
    cluster.shell_on(NODE, &format!("install -m 666 /dev/null {log}")).ok();
    cluster.write("torch/version.py", &format!("cuda = '12.8'; open('{log}', 'a').write('x')"));
    cluster.write("crash.sh", "[ $MUSTER_GENERATION = 2 ] || kill -9 $$");
    run(&cluster, "-- sh crash.sh").ok();
    assert_eq!(fs::read_to_string(cluster.path(NODE, log)).expect("the file exists"), "x");
}

/// Prints the cards that it can open, and then waits for the other rank's file in `/dev/shm`.
const INSPECT: &str = "
cd /var/lib/cards
echo open $(for card in *; do cat $card 2>&1 | grep -q 'not permitted' || echo $card; done).
echo settings $NCCL_SOCKET_IFNAME $OFI_NCCL_PROTOCOL.
touch /dev/shm/rank$RANK
until [ -e /dev/shm/rank0 -a -e /dev/shm/rank1 ]; do sleep 0.05; done
";

#[test]
#[ignore = "verify: needs root"]
fn a_gang_shares_its_cards_and_memory_and_keeps_the_settings_of_the_site() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    let setup = "echo NCCL_SOCKET_IFNAME=site >/etc/nccl.conf; mkdir /var/lib/cards
        for minor in 0 1 2 255; do mknod -m 666 /var/lib/cards/$minor c 195 $minor; done";
    cluster.shell_on(NODE, setup).ok();
    let run_gang = |cluster: &TeamCluster, name: &str| {
        let job = Job::shell(name, 1, INSPECT).each_template(|template| {
            let pod = &mut template["spec"];
            pod["volumes"] = json!([{"name": "shm", "emptyDir": {"medium": "Memory"}}]);
            pod["volumes"][0]["emptyDir"]["sizeLimit"] = json!("64Mi");
            let container = &mut pod["containers"][0];
            container["volumeMounts"] = json!([{"name": "shm", "mountPath": "/dev/shm"}]);
            container["resources"] = json!({"limits": {"nvidia.com/gpu": 1}});
        });
        let manifest = job.write(cluster.machines.shared());
        cluster.apply("job.json", &fs::read_to_string(manifest).expect("it was written")).ok();
        cluster.wait_for_phase(name, "Succeeded");
        // The job succeeds with its master, which may be before the worker's output is stored.
        cluster.wait_for_logs(name, "settings", 2)
    };

    install(&mut cluster, &Gpus::new(3), &[("OFI_NCCL_PROTOCOL", "RDMA")]);
    let logs = run_gang(&cluster, "closed");
    assert_eq!(logs.matches("open 1 2 255.").count(), 2, "{logs}");
    assert_has(&logs, "settings RDMA.");
    let events = cluster.muster(&["get", "events"]).ok().stdout;
    assert_has(&events, "the sizeLimit of volume shm is not enforced");
    until("the gang's shared memory is removed", || {
        let left = cluster.shell_on(NODE, "find /dev/shm -name 'muster-gang-*'").stdout;
        left.is_empty().then_some(())
    });

    install(&mut cluster, &Gpus::new(3), &[("MUSTER_ISOLATE_GPUS", "0")]);
    assert_has(&run_gang(&cluster, "open"), "open 0 1 2 255.");
}
