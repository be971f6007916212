//! `muster doctor --gpu-test`, with gloo in place of NCCL.

use std::process::Stdio;

use muster_tests::{Gpus, Outcome, TeamCluster, until};
use serde_json::{Value, json};

use super::gpu_sites::install;
use super::run;

const NODE: usize = TeamCluster::NODES[0];
const TORCH_IMAGE: &str = "pytorch/pytorch:latest";
const REPORT: &str = "muster-gpu-test.json";

/// Gives a machine its own `/dev`, with the files of three cards that have no driver behind them.
const CREATE_CARDS: &str = "
mkdir /run/dev; mount -t tmpfs -o mode=755 dev /run/dev; cd /run/dev
cp -a /dev/null /dev/zero /dev/random /dev/urandom /dev/fd /dev/std* .
mkdir shm; mount --bind /dev/shm shm
for minor in 0 1 2; do mknod -m 666 nvidia$minor c 195 $minor; done
mount --make-rprivate /dev; mount --rbind /run/dev /dev
";

fn read_report(cluster: &TeamCluster) -> Value {
    serde_json::from_str(&cluster.read(REPORT)).expect("the report is JSON")
}

/// Returns the steps of a report that have a status.
fn steps<'a>(report: &'a Value, status: &str) -> Vec<&'a str> {
    let all = report["steps"].as_array().expect("a list of steps").iter();
    all.filter(|step| step["status"] == status).filter_map(|step| step["step"].as_str()).collect()
}

#[track_caller]
fn assert_no_job_is_left(cluster: &TeamCluster) {
    assert_eq!(run(cluster, "get pytorchjobs -o json").json()["items"], json!([]));
}

#[test]
#[ignore = "long: imports torch six times"]
fn the_gpu_test_proves_isolation_a_warm_restart_and_equal_weights() {
    let Some(mut cluster) = TeamCluster::up_with(&[TORCH_IMAGE], &[]) else { return };
    cluster.shell_on(NODE, CREATE_CARDS).ok();
    install(&mut cluster, &Gpus::new(3), &[("MUSTER_STANDBY_AFTER", "1")]);

    // With gloo, the ranks hold cards only if the user may see that a node has some.
    let command = format!(
        "doctor --gpu-test -n {} --backend gloo --image {TORCH_IMAGE} --standby-timeout 4m -o json \
         --report /tmp/{REPORT}",
        TeamCluster::TEAM
    );
    let report = cluster.admin(&command.split(' ').collect::<Vec<_>>()).ok().json();
    let proven = ["training", "isolation", "restart", "warm-start", "checkpoint", "weights"];
    assert_eq!(steps(&report, "Passed"), proven, "{report:#}");
    assert_eq!(steps(&report, "NotProven"), ["transport"]);
    assert_eq!(report["status"], "NotProven");
    assert_eq!(report["nodes"]["node-1"]["capacity"]["nvidia.com/gpu"], "3");
    let written = cluster.shell_on(TeamCluster::COORDINATOR, &format!("cat /tmp/{REPORT}"));
    assert_eq!(written.ok().json(), report);

    assert_no_job_is_left(&cluster);
    until("the checkpoints are deleted", || {
        let found = cluster.shell_on(NODE, "find / -xdev -name 'state-?.pt'").stdout;
        found.is_empty().then_some(())
    });
}

#[test]
#[ignore = "long: imports torch six times"]
fn the_gpu_test_on_two_nodes_does_not_pass_a_cold_restart() {
    let Some(cluster) = TeamCluster::up_with(&[TORCH_IMAGE], &[]) else { return };
    let options = format!("--backend gloo --image {TORCH_IMAGE} --nodes 2 --standby-timeout 0");
    let table = run(&cluster, &format!("doctor --gpu-test {options}")).stdout;
    assert!(table.contains("of node-1 and node-2"), "{table}");

    let report = read_report(&cluster);
    assert_eq!(steps(&report, "Passed"), ["training", "restart", "checkpoint", "weights"]);
    assert_eq!(steps(&report, "NotProven"), ["transport", "isolation", "warm-start"]);
}

#[test]
#[ignore = "verify: needs root"]
fn a_gpu_test_that_fails_or_is_interrupted_leaves_a_report_and_no_job() {
    let Some(cluster) = TeamCluster::up() else { return };
    let refused = cluster.admin(&["doctor", "--gpu-test", "--report", "/tmp/report.json"]);
    assert_eq!(refused.code, 2, "{refused:#?}");
    assert!(refused.stderr.contains("no suitable node has a GPU"), "{refused:#?}");

    // This image has no torch. Python quotes the invalid option, here in the role of a secret.
    let arguments = ["doctor", "--gpu-test", "--backend", "gloo", "--image", "python"];
    let mut command = cluster.command(&arguments);
    command.env("HF_TOKEN", "hf_not_for_reports").env("PYTHONWARNINGS", "hf_not_for_reports");
    let failed = Outcome::of(command.output().expect("muster runs"));
    assert_eq!(failed.code, 1, "{failed:#?}");
    let report = read_report(&cluster);
    assert_eq!(steps(&report, "Failed"), ["training"]);
    assert_eq!(steps(&report, "NotProven").len(), 6);
    let text = cluster.read(REPORT);
    assert!(text.contains("No module named 'torch'") && text.contains("(left out)"), "{text}");
    assert!(!text.contains("hf_not_for_reports"), "{text}");
    assert_no_job_is_left(&cluster);

    // Without a node, the job cannot fail before the interruption.
    for node in ["node-1", "node-2"] {
        cluster.admin(&["nodes", "cordon", node]).ok();
    }
    let mut command = cluster.command(&arguments);
    let waiting = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs");
    until("the job waits for a node", || {
        run(&cluster, "get pytorchjobs").stdout.contains("gpu-test-").then_some(())
    });
    let find = "grep -l -e '--gpu-tes[t]' /proc/[0-9]*/cmdline | cut -d/ -f3";
    cluster.shell(&format!("kill -INT $({find})")).ok();
    let interrupted = Outcome::of(waiting.wait_with_output().expect("muster ends"));
    assert_eq!(interrupted.code, 130, "{interrupted:#?}");
    assert_eq!(steps(&read_report(&cluster), "NotProven").len(), 7);
    assert_no_job_is_left(&cluster);
}
