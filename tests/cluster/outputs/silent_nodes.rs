//! Nodes that have files of a job, and do not answer.

use std::fs;
use std::process::Stdio;

use muster_tests::{Instance, Machines, Outcome, Role, TeamCluster, until};

/// Saves a checkpoint and waits, or resumes from it.
const WITH_MODULE: &str = r#"
import os, time
import muster
node = os.environ["MUSTER_NODE"]
if resume := muster.init():
    print("resumes", (resume.folder / "shard").read_text(), "on", node)
else:
    muster.step(1)
    with muster.checkpoint(1) as checkpoint:
        checkpoint.path("shard").write_text("weights")
    print("waits on", node, flush=True)
    time.sleep(600)
"#;

/// Waits for the job, and returns the name and the machine of its node.
fn first_node(cluster: &TeamCluster) -> (&'static str, usize) {
    let logs = cluster.wait_for_logs("train", "waits on node-", 1);
    let index = usize::from(logs.contains("waits on node-2"));
    (["node-1", "node-2"][index], TeamCluster::NODES[index])
}

#[test]
#[ignore = "verify: needs root"]
fn behind_a_firewall_a_drained_job_waits_for_the_node_with_its_checkpoint() {
    let Some(cluster) = TeamCluster::up() else { return };
    let [one, other] = TeamCluster::NODES;
    cluster.machines.net.partition(&[one], &[other]);
    cluster.write("train.py", WITH_MODULE);
    cluster.shell("muster run -d --max-restarts 0 --image python -- python train.py").ok();
    let (node, _) = first_node(&cluster);

    // The script ignores the request to save, so it runs for half of the grace period.
    cluster.admin(&["nodes", "drain", node, "--force", "--grace-period", "4"]).ok();
    until("the job waits for its node", || {
        let events = cluster.muster(&["describe", "train"]).ok().stdout;
        assert!(!events.contains("JobFailed"), "{events}");
        events.contains(&format!("waits until it may use {node} again")).then_some(())
    });

    cluster.machines.net.heal(&[one], &[other]);
    cluster.admin(&["nodes", "uncordon", node]).ok();
    cluster.wait_for_phase("train", "Succeeded");
    cluster.wait_for_logs("train", &format!("resumes weights on {node}"), 1);
    let events = cluster.muster(&["describe", "train"]).ok().stdout;
    assert!(!events.contains("cannot read"), "{events}");
}

#[test]
#[ignore = "verify: needs root"]
fn a_node_that_a_job_has_left_is_named_by_every_reader_and_prevents_the_deletion() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    let script = "[ -e out ] || {
            mkdir out; echo weights >out/model; echo only >/tmp/notes
            echo waits on $MUSTER_NODE; exec sleep 600
        }
        echo has moved; until [ -e /tmp/end ]; do sleep 0.1; done";
    cluster.write("train.sh", script);
    let words = ["run", "--fetch", "got", "--rm", "--image", "busybox", "--", "sh", "train.sh"];
    let run = cluster.command(&words).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let (node, machine) = first_node(&cluster);
    cluster.admin(&["nodes", "drain", node]).ok();
    cluster.wait_for_logs("train", "has moved", 1);

    cluster.machines.kill(machine);
    cluster.muster(&["exec", "train", "--", "touch", "/tmp/end"]);
    let ended = Outcome::of(run.wait_with_output().unwrap()).ok();
    let named = format!("on node {node} cannot be read");
    assert!(ended.stderr.contains(&named) && ended.stderr.contains("--rm keeps"), "{ended:#?}");
    assert_eq!(cluster.read("got/out/model"), "weights\n");

    let added = cluster.muster(&["model", "add", "net", "train:out"]).ok();
    assert!(added.stderr.contains(&named), "{added:#?}");
    let described = cluster.muster(&["describe", "train"]).ok();
    assert!(described.stdout.contains(&named), "{described:#?}");

    cluster.machines.launch(machine);
    until("the node is back", || {
        let copied = cluster.muster(&["cp", "job://train", "got"]).ok();
        (!copied.stderr.contains(&named)).then_some(())
    });
    assert_eq!(cluster.read("got/private-tmp/worker-0/notes"), "only\n");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_copy_from_a_shared_workspace_fails_without_its_node() {
    let mut instance = Instance::up_separately();
    let project = tempfile::tempdir().unwrap();
    let mut run = instance.command(&["run", "--name", "train", "--no-install", "--", "true"]);
    Outcome::of(run.current_dir(&project).output().unwrap()).ok();

    instance.kill(Role::Agent);
    let mut copy = instance.command(&["cp", "job://train", "got"]);
    let copied = Outcome::of(copy.current_dir(&project).output().unwrap());
    assert!(copied.code == 3 && copied.stderr.contains("cannot be read"), "{copied:#?}");
}

#[test]
#[ignore = "verify: needs root"]
fn a_run_in_a_shared_workspace_keeps_its_exit_code_and_its_job_without_an_earlier_node() {
    let Some(mut machines) = Machines::start(1, 2) else { return };
    let project = machines.shared().join("project");
    fs::create_dir(&project).unwrap();
    let script = "[ -e started ] || { echo $MUSTER_NODE >started; exec sleep 600; }
        touch moved; until [ -e end ]; do sleep 0.1; done";
    fs::write(project.join("train.sh"), script).unwrap();
    let mut run = machines.client(0);
    run.args(["run", "--image", "busybox", "--fetch", "got", "--rm", "--", "sh", "train.sh"]);
    let mut run = machines.on(0, &run);
    let run = run.current_dir(&project).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();

    let started = || fs::read_to_string(project.join("started")).ok();
    let node = until("the job runs", || started().filter(|text| text.ends_with('\n')));
    let node = node.trim();
    machines.muster(&["nodes", "drain", node]).ok();
    until("the job has moved", || project.join("moved").exists().then_some(()));
    machines.kill(node.trim_start_matches("node-").parse().unwrap());
    fs::write(project.join("end"), "").unwrap();

    let ended = Outcome::of(run.unwrap().wait_with_output().unwrap()).ok();
    let named = format!("on node {node} cannot be read");
    assert!(ended.stderr.contains(&named) && ended.stderr.contains("--rm keeps"), "{ended:#?}");
    machines.muster(&["get", "train"]).ok();
}
