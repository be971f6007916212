//! AMD GPUs, with a simulated sysfs and device files without a driver.

use std::fs;

use muster_tests::{Outcome, TeamCluster, image_archive, skip, until};
use serde_json::json;

const NODE: usize = TeamCluster::NODES[0];

/// Gives the node a `/dev` of its own, with the graphics of a processor and three cards that only
/// the group 4242 may open.
const INSTALL: &str = "
set -e
mkdir /run/dev; mount -t tmpfs -o mode=755 dev /run/dev; cd /run/dev
cp -a /dev/null /dev/zero /dev/random /dev/urandom /dev/ptmx .
ln -s /proc/self/fd fd
mkdir dri pts shm; mount --bind /dev/pts pts; mount --bind /dev/shm shm
mknod -m 660 kfd c 1 3
for node in 0 1 2 3; do
    minor=$((250 + node)) version=90402
    [ $node != 0 ] || version=100306
    mknod -m 660 dri/renderD$minor c 226 $minor
    folder=/var/lib/sysfs/class/kfd/kfd/topology/nodes/$node
    mkdir -p $folder /var/lib/sysfs/class/drm/renderD$minor/device
    printf 'simd_count 4\\ngfx_target_version %s\\ndrm_render_minor %s\\n' $version $minor \\
        >$folder/properties
done
echo AMD Instinct MI300X >/var/lib/sysfs/class/drm/renderD251/device/product_name
chgrp 4242 kfd dri/*
cd /; mount --rbind /run/dev /dev
";

/// A file without a driver answers ENXIO if the process may open it.
const INSPECT: &str = r#"
for minor in 250 251 252 253; do
    case $(cat /dev/dri/renderD$minor 2>&1) in
        *'No such device'*) files="$files open" ;;
        *'not permitted'*) files="$files closed" ;;
        *) files="$files denied" ;;
    esac
done
echo "sees $HIP_VISIBLE_DEVICES and $CUDA_VISIBLE_DEVICES:$files."
"#;

/// Like the real one, it finds AMD GPUs only if it is built for ROCm.
const TORCH: &str = "
from . import version
__version__ = '2.16.0'
class cuda:
    def is_available():
        return bool(version.hip)
";

fn run(cluster: &TeamCluster, arguments: &str) -> Outcome {
    let arguments = format!("run --rm {arguments}");
    cluster.muster(&arguments.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is missing in:\n{text}");
}

#[test]
#[ignore = "verify: needs root"]
fn a_job_gets_its_amd_cards_and_is_refused_without_a_torch_for_them() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    let archive = match image_archive(cluster.machines.shared(), json!({})) {
        Ok(archive) => archive,
        Err(reason) => return skip!(Package, "there is no image: {reason}"),
    };
    cluster.shell_on(NODE, INSTALL).ok();
    cluster.machines.kill(NODE);
    let variables = [("MUSTER_SYSFS", "/var/lib/sysfs"), ("MUSTER_RUNTIME", "auto")];
    cluster.machines.launch_with(NODE, &variables);
    let node = until("the node offers its GPUs", || {
        let node = cluster.admin(&["get", "node", "node-1", "-o", "json"]).ok().json();
        node["status"]["capacity"]["amd.com/gpu"].is_string().then_some(node)
    });
    assert_eq!(node["status"]["capacity"]["amd.com/gpu"], "3");
    assert_eq!(node["metadata"]["labels"]["amd.com/gpu.product-name"], "AMD_Instinct_MI300X");
    cluster.machines.wait_for_ready_nodes();

    cluster.write("inspect.sh", INSPECT);
    let all = run(&cluster, "--image python --gpus 3 -- sh inspect.sh").ok();
    assert_has(&all.stdout, "sees 0,1,2 and 0,1,2: closed open open open.");
    let none = run(
        &cluster,
        "--image python --node-selector kubernetes.io/hostname=node-1 -- sh inspect.sh",
    )
    .ok();
    assert_has(&none.stdout, "sees -1 and -1: ");
    assert!(!none.stdout.contains("open"), "{none:#?}");

    fs::copy(archive, cluster.path(NODE, "/var/lib/image.tar")).expect("root may");
    cluster.shell_on(NODE, "chmod 644 /var/lib/image.tar").ok();
    let in_image = run(&cluster, "--image /var/lib/image.tar --gpus 2 -- sh inspect.sh").ok();
    assert_has(&in_image.stdout, "sees 0,1 and 0,1: closed open open closed.");

    cluster.write("torch/__init__.py", TORCH);
    cluster.write("torch/version.py", "cuda = '13.2'; hip = None");
    cluster.write("train.py", "import torch; print('on a GPU:', torch.cuda.is_available())");
    let refused = run(&cluster, "--image python --gpus 1 -- python train.py");
    assert_eq!((refused.code == 0, refused.stdout.as_str()), (false, ""), "{refused:#?}");
    assert_has(&refused.stderr, "torch 2.16.0 was built without ROCm");

    cluster.write("torch/version.py", "cuda = None; hip = '7.1.0'");
    let trained = run(&cluster, "--image python --gpus 3 -- python train.py").ok();
    assert_eq!(trained.stdout.matches("on a GPU: True").count(), 3, "{trained:#?}");

    let shared = run(&cluster, "--image python --gpus 0.5 -- python train.py");
    assert_has(&shared.stderr, "AMD GPUs cannot be shared");

    // An admin sees the nodes, and so gets all GPUs of one.
    let manifest = cluster.admin(&["run", "--dry-run", "--image", "python", "--", "true"]).ok();
    assert_has(&manifest.stdout, "amd.com/gpu: 3");

    // Neither starts, because they ask for more GPUs than the node has.
    cluster.muster(&["notebook", "create", "lab", "--gpus", "4", "--detach"]).ok();
    cluster.write("model.onnx", "");
    cluster.muster(&["serve", "model.onnx", "--name", "model", "--gpus", "4", "--detach"]).ok();
    for object in ["notebook/lab", "isvc/model"] {
        assert_has(&cluster.muster(&["get", object, "-o", "yaml"]).ok().stdout, "amd.com/gpu: ");
    }
}
