//! A script with its own checkpoints resumes on nodes that each have a directory of its claim.

use std::fs;

use muster_tests::{Machines, TeamCluster, image_archive, skip, until};
use serde_json::{Value, json};

use super::folder_copies::{SCRIPT, reference};
use super::{apply, run};

/// Creates the claim, and the ConfigMap with the script.
fn prepare(cluster: &TeamCluster) {
    let resources = json!({"requests": {"storage": "1Gi"}});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": resources});
    let metadata = json!({"name": "train"});
    apply(
        cluster,
        &json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}),
    );
    let data = json!({"train.py": SCRIPT});
    apply(
        cluster,
        &json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}),
    );
}

/// A job with one rank on each node, which saves into the directory `sub_path` of the claim.
fn job(name: &str, sub_path: &str, variables: &[(&str, &str)]) -> Value {
    let variables = [("OUT", "/mnt/claim/out")].iter().chain(variables);
    let env: Vec<Value> =
        variables.map(|(name, value)| json!({"name": name, "value": value})).collect();
    let script = "cd /tmp; python /code/train.py; echo result $(cat result-$RANK)";
    let pod = json!({
        "containers": [{
            "name": "pytorch", "image": "python", "command": ["sh", "-ec", script], "env": env,
            "volumeMounts": [
                {"name": "code", "mountPath": "/code"},
                {"name": "claim", "mountPath": "/mnt/claim", "subPath": sub_path},
            ],
        }],
        "volumes": [
            {"name": "code", "configMap": {"name": "train"}},
            {"name": "claim", "persistentVolumeClaim": {"claimName": "train"}},
        ],
    });
    let metadata = json!({"annotations": {"muster.dev/spread": "true"}});
    let template = json!({"metadata": metadata, "spec": pod});
    let role = json!({"replicas": 1, "restartPolicy": "OnFailure", "template": template});
    let roles = json!({"Master": role, "Worker": role});
    json!({
        "apiVersion": "kubeflow.org/v1", "kind": "PyTorchJob", "metadata": {"name": name},
        "spec": {"pytorchReplicaSpecs": roles},
    })
}

#[track_caller]
fn assert_result(cluster: &TeamCluster, name: &str, resumed: u32) {
    cluster.wait_for_phase(name, "Succeeded");
    let logs = run(cluster, &format!("logs {name}")).stdout;
    let result = format!("result {} from step {resumed}", reference());
    assert_eq!(logs.matches(&result).count(), 2, "{logs}");
}

/// Starts a job that waits at step 7, and returns the machines of its ranks.
fn train_until_step_7(cluster: &TeamCluster, mut job: Value) -> [usize; 2] {
    for role in ["Master", "Worker"] {
        let template = &mut job["spec"]["pytorchReplicaSpecs"][role]["template"];
        let env = template["spec"]["containers"][0]["env"].as_array_mut().expect("a list");
        env.push(json!({"name": "DISTURB", "value": "7"}));
        env.push(json!({"name": "HOW", "value": "hold"}));
    }
    apply(cluster, &job);
    let logs = cluster.wait_for_logs("train", "waits on ", 2);
    let [one, two] = TeamCluster::NODES;
    if logs.contains("rank 0 waits on node-1") { [one, two] } else { [two, one] }
}

fn files_on(cluster: &TeamCluster, machine: usize) -> String {
    let claim = cluster.machines.data(machine).join("agent/claims/vision/train");
    cluster.shell_on(machine, &format!("cd {}; find . -type f | sort", claim.display())).ok().stdout
}

#[test]
#[ignore = "verify: needs root"]
fn all_ranks_resume_from_what_rank_0_has_saved_in_a_claim() {
    let Some(cluster) = TeamCluster::up() else { return };
    prepare(&cluster);
    apply(&cluster, &job("undisturbed", "undisturbed", &[]));
    assert_result(&cluster, "undisturbed", 0);

    let kills = [("DISTURB", "7:12"), ("HOW", "kill")];
    apply(&cluster, &job("whole", "", &kills));
    assert_result(&cluster, "whole", 10);
    apply(&cluster, &job("part", "runs/part", &kills));
    assert_result(&cluster, "part", 10);

    let mut files = TeamCluster::NODES.map(|machine| files_on(&cluster, machine));
    files.sort();
    let main = "./out/ckpt-20\n./runs/part/out/ckpt-20\n./undisturbed/out/ckpt-20\n";
    assert_eq!(
        files,
        ["./out/ckpt-10\n./runs/part/out/ckpt-10\n./undisturbed/out/ckpt-20\n", main]
    );

    run(&cluster, "delete undisturbed whole part");
    for machine in TeamCluster::NODES {
        let agent = cluster.machines.data(machine).join("agent");
        let find =
            format!("cd {}; find claim-merges claims/.incoming -mindepth 1", agent.display());
        let left = || cluster.shell_on(machine, &find).stdout;
        until("the records are deleted with their jobs", || left().is_empty().then_some(()));
    }
}

/// Starts a shell script in the claim on both nodes.
fn start_script(cluster: &TeamCluster, name: &str, script: &str) {
    let mut job = job(name, "", &[]);
    for role in ["Master", "Worker"] {
        let pod = &mut job["spec"]["pytorchReplicaSpecs"][role]["template"]["spec"];
        pod["containers"][0]["command"][2] = json!(format!("cd /mnt/claim; {script}"));
    }
    apply(cluster, &job);
}

/// Returns the job's logs and its description.
fn run_script(cluster: &TeamCluster, name: &str, script: &str) -> (String, String) {
    start_script(cluster, name, script);
    cluster.wait_for_phase(name, "Succeeded");
    let show = |command| run(cluster, &format!("{command} {name}")).stdout;
    (show("logs"), show("describe"))
}

/// Lets rank 1 end first, so that it is not stopped.
const PAUSE_OF_RANK_0: &str = "[ $RANK = 1 ] || sleep 1";

#[test]
#[ignore = "verify: needs root"]
fn the_node_of_a_claim_gathers_the_shards_of_a_gang_and_decides_what_the_next_one_sees() {
    let Some(cluster) = TeamCluster::up() else { return };
    prepare(&cluster);
    let save = |step| {
        format!(
            "echo same >config; mkdir step-{step}; echo $RANK >step-{step}/shard-$RANK; \
             [ $RANK = 1 ] || echo {step} >last; {PAUSE_OF_RANK_0}"
        )
    };
    run_script(&cluster, "first", &save(1));
    let whole = "./config\n./last\n./step-1/shard-0\n./step-1/shard-1\n";
    until("one node has all shards", || {
        TeamCluster::NODES.into_iter().find(|machine| files_on(&cluster, *machine) == whole)
    });
    run(&cluster, "delete first");

    let look = "echo sees $(cat last) $(echo step-*/*).";
    let rotate = format!("{look}; [ $RANK = 1 ] || rm -r step-1; {}", save(2));
    let (logs, description) = run_script(&cluster, "second", &rotate);
    let seen = logs.matches("sees 1 step-1/shard-0 step-1/shard-1.").count();
    assert_eq!(seen, 2, "{logs}{description}");

    let (logs, description) = run_script(&cluster, "third", &format!("{look}; {PAUSE_OF_RANK_0}"));
    let seen = logs.matches("sees 2 step-2/shard-0 step-2/shard-1.").count();
    assert_eq!(seen, 2, "{logs}{description}");
    assert!(description.contains("had outdated copies of"), "{description}");
}

#[test]
#[ignore = "verify: needs root"]
fn the_shards_of_a_stopped_gang_are_gathered_before_the_next_job_starts() {
    let Some(cluster) = TeamCluster::up() else { return };
    leave_shards(&cluster);

    let look = format!("echo sees $(cat shard-*); {PAUSE_OF_RANK_0}");
    let (logs, description) = run_script(&cluster, "second", &look);
    assert_eq!(logs.matches("sees 0 1").count(), 2, "{logs}{description}");
}

/// Starts a gang that saves a shard on each node. Returns the machine of rank 1.
fn save_shards(cluster: &TeamCluster) -> usize {
    prepare(cluster);
    start_script(cluster, "first", "echo $RANK >shard-$RANK; echo has saved; sleep 1000");
    cluster.wait_for_logs("first", "has saved", 2);
    let has_shard = |machine: &usize| files_on(cluster, *machine) == "./shard-1\n";
    TeamCluster::NODES.into_iter().find(has_shard).expect("rank 1 has its own node")
}

/// Like [`save_shards`], and stops the gang.
fn leave_shards(cluster: &TeamCluster) -> usize {
    let further = save_shards(cluster);
    run(cluster, "suspend first");
    cluster.wait_for_phase("first", "Suspended");
    further
}

fn wait_for_all_shards(cluster: &TeamCluster, further: usize) {
    let main = TeamCluster::NODES.into_iter().find(|machine| *machine != further);
    let main = main.expect("there are two nodes");
    until("the claim's node has all shards", || {
        files_on(cluster, main).ends_with("./shard-0\n./shard-1\n").then_some(())
    });
}

#[test]
#[ignore = "verify: needs root"]
fn the_shards_of_a_stopped_gang_are_gathered_when_it_is_deleted() {
    let Some(cluster) = TeamCluster::up() else { return };
    let further = leave_shards(&cluster);
    run(&cluster, "delete first");
    wait_for_all_shards(&cluster, further);
}

#[test]
#[ignore = "verify: needs root"]
fn the_shards_of_a_running_gang_are_gathered_when_it_is_deleted() {
    let Some(cluster) = TeamCluster::up() else { return };
    let further = save_shards(&cluster);
    run(&cluster, "delete first");
    wait_for_all_shards(&cluster, further);
}

#[test]
#[ignore = "verify: needs root"]
fn the_shards_of_a_stopped_gang_are_gathered_when_their_node_is_drained() {
    let Some(cluster) = TeamCluster::up() else { return };
    let further = leave_shards(&cluster);
    cluster.admin(&["nodes", "drain", &format!("node-{further}"), "--move-data"]).ok();
    wait_for_all_shards(&cluster, further);
}

#[test]
#[ignore = "verify: needs root"]
fn a_new_job_does_not_start_from_files_that_each_node_has_written_under_one_name() {
    let Some(cluster) = TeamCluster::up() else { return };
    prepare(&cluster);
    let save = format!("echo $RANK >shard; echo $RANK >train.log; {PAUSE_OF_RANK_0}");
    run_script(&cluster, "first", &save);

    start_script(&cluster, "second", "echo has started");
    until("the start is refused", || {
        run(&cluster, "describe second").stdout.find("has written shard, which the claim's own")
    });
    assert!(!cluster.muster(&["logs", "second"]).stdout.contains("has started"));
}

#[test]
#[ignore = "long: needs root"]
fn no_rank_starts_until_its_node_has_the_files_of_a_claim() {
    let Some(cluster) = TeamCluster::up() else { return };
    prepare(&cluster);
    let [_, second] = train_until_step_7(&cluster, job("train", "", &[]));

    // The job's account cannot put the checkpoint there.
    let out = cluster.machines.data(second).join("agent/claims/vision/train/out");
    cluster.shell_on(second, &format!("mkdir -m 755 {}", out.display())).ok();
    run(&cluster, "suspend train");
    cluster.wait_for_phase("train", "Suspended");
    run(&cluster, "resume train");
    until("the start has failed", || {
        run(&cluster, "describe train").stdout.find("different files in claim train")
    });
    assert!(!cluster.muster(&["logs", "train"]).stdout.contains("starts after step 5"));

    cluster.shell_on(second, &format!("chmod 777 {}", out.display())).ok();
    assert_result(&cluster, "train", 5);
}

#[test]
#[ignore = "long: needs root"]
fn the_files_of_a_job_are_found_in_a_claim_that_was_moved() {
    let Some(cluster) = TeamCluster::up() else { return };
    prepare(&cluster);
    let [first, second] = train_until_step_7(&cluster, job("train", "", &[]));
    run(&cluster, "suspend train");
    cluster.wait_for_phase("train", "Suspended");

    let target = format!("node-{second}");
    cluster.admin(&["disk", "delete", "claim/train", "-n", "vision", "--node", &target]).ok();
    cluster.admin(&["disk", "move", "claim/train", "-n", "vision", "--to", &target]).ok();
    run(&cluster, "resume train");
    assert_result(&cluster, "train", 5);
    assert_eq!(files_on(&cluster, first), "./out/ckpt-05\n");
}

/// Starts three nodes, and a job in an image whose two ranks say what the claim has at each start.
/// Rank 0 writes `file` there. Returns the machines of the ranks.
fn start_in_image(file: &str) -> Option<(Machines, [usize; 2])> {
    let machines = Machines::start_with(1, &[], 3, &["--runtime", "auto"])?;
    let archive = image_archive(machines.shared(), json!({"Env": ["PATH=/bin"]}));
    let archive =
        archive.inspect_err(|reason| skip!(Package, "there is no image: {reason}")).ok()?;
    let script = format!(
        "seen=$(cat /claim/last || echo nothing); [ $RANK = 1 ] || echo saved >/claim/{file}; \
         echo rank $RANK on $MUSTER_NODE sees $seen in $MUSTER_GENERATION; sleep 1000"
    );
    let image = archive.to_string_lossy();
    let options = ["run", "-d", "--name", "train", "--nodes", "2", "--volume", "train:/claim"];
    machines.muster(&[&options[..], &["--image", &image, "--", "sh", "-c", &script]].concat()).ok();

    let logs = wait_for_ranks(&machines, "sees nothing in 1");
    let machine_of = |rank| {
        let has_rank = |machine: &usize| logs.contains(&format!("rank {rank} on node-{machine}"));
        machines.agents().find(has_rank).expect("the rank names its node")
    };
    let ranks = [machine_of(0), machine_of(1)];
    assert_ne!(ranks[0], ranks[1]);
    Some((machines, ranks))
}

#[track_caller]
fn wait_for_ranks(machines: &Machines, text: &str) -> String {
    until(&format!("both ranks print {text:?}"), || {
        let logs = machines.muster(&["logs", "train"]).stdout;
        (logs.matches(text).count() == 2).then_some(logs)
    })
}

fn restart(machines: &Machines) {
    machines.muster(&["suspend", "train"]).ok();
    machines.wait_for_phase("train", "Suspended");
    machines.muster(&["resume", "train"]).ok();
}

#[test]
#[ignore = "long: needs root, and waits until a node counts as lost"]
fn the_node_that_replaces_a_lost_one_gets_the_files_of_a_claim() {
    let Some((machines, [_, lost])) = start_in_image("last") else { return };
    let others: Vec<usize> = (0..machines.workstation()).filter(|other| *other != lost).collect();
    machines.net.partition(&[lost], &others);

    let logs = wait_for_ranks(&machines, "sees saved");
    let spare = machines.agents().find(|machine| logs.contains(&format!("1 on node-{machine}")));
    assert_ne!(spare, Some(lost));
    let claim = machines.data(spare.expect("rank 1 runs")).join("agent/claims/default/train");
    assert_eq!(fs::read_to_string(claim.join("last")).expect("it has arrived"), "saved\n");
}

#[test]
#[ignore = "long: needs root, and waits for agents that do not answer"]
fn a_firewall_between_the_nodes_holds_back_only_a_job_with_more_than_logs_in_its_claim() {
    for (file, saves) in [("train.log", false), ("last", true)] {
        let Some((machines, [first, _])) = start_in_image(file) else { return };
        let others: Vec<usize> = machines.agents().filter(|other| *other != first).collect();
        machines.net.partition(&[first], &others);
        restart(&machines);
        if saves {
            until("the start has failed", || {
                machines.muster(&["describe", "train"]).stdout.find("different files in claim")
            });
            machines.net.heal(&[first], &others);
        }
        wait_for_ranks(&machines, if saves { "sees saved" } else { "sees nothing in 2" });
    }
}
