//! Claims, homes and outputs on nodes that share no files.

use std::fs;
use std::path::PathBuf;
use std::process::Stdio;

use muster_tests::{Machines, Outcome, ShellPipeline, TeamCluster, until};
use serde_json::{Value, json};

use super::{apply, run};

/// Lists everything in a claim that a move must keep.
const LISTING: &str =
    "cd /out; find . -printf '%p %y %U %G %m %l\\n' | sort; find . -type f | sort | xargs cksum";

/// A job that runs a script with the claim `results` at `/out`.
fn job(name: &str, script: &str) -> Value {
    let pod = json!({
        "restartPolicy": "OnFailure",
        "volumes": [{"name": "out", "persistentVolumeClaim": {"claimName": "results"}}],
        "containers": [{
            "name": "c",
            "image": "python",
            "command": ["sh", "-ec", script],
            "volumeMounts": [{"name": "out", "mountPath": "/out"}],
        }],
    });
    let spec = json!({"template": {"spec": pod}});
    json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name}, "spec": spec})
}

fn create_claim(cluster: &TeamCluster) {
    let spec =
        json!({"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}});
    let metadata = json!({"name": "results"});
    apply(
        cluster,
        &json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}),
    );
}

/// Runs a job to its end, and returns its output.
#[track_caller]
fn output_of(cluster: &TeamCluster, name: &str, script: &str) -> String {
    apply(cluster, &job(name, script));
    cluster.wait_for_phase(name, "Succeeded");
    run(cluster, &format!("logs {name}")).stdout
}

/// Runs `muster` as the admin. The arguments are separated by spaces.
fn admin(cluster: &TeamCluster, arguments: &str) -> Outcome {
    cluster.admin(&arguments.split(' ').collect::<Vec<_>>())
}

/// Runs a job without claims on one node.
fn run_on(cluster: &TeamCluster, node: usize, name: &str, script: &str) {
    let mut job = job(name, script);
    let pod = &mut job["spec"]["template"]["spec"];
    pod["volumes"] = json!([]);
    pod["containers"][0]["volumeMounts"] = json!([]);
    pod["nodeSelector"] = json!({"kubernetes.io/hostname": format!("node-{node}")});
    apply(cluster, &job);
    cluster.wait_for_phase(name, "Succeeded");
}

/// The items of one kind that the member sees.
fn items(cluster: &TeamCluster, kind: &str) -> Vec<Value> {
    let nodes = run(cluster, "disk -o json").json();
    let all = nodes.as_array().expect("a list").iter().flat_map(|node| node["data"].as_array());
    all.flatten().filter(|item| item["kind"] == kind).cloned().collect()
}

#[track_caller]
fn wait_for_size(cluster: &TeamCluster, kind: &str, bytes: u64) {
    until(&format!("the {kind} has at least {bytes} bytes"), || {
        items(cluster, kind).into_iter().find(|item| item["size"].as_u64() >= Some(bytes))
    });
}

/// Returns the machine that has the claim, and the other node.
fn machines_of_claim(cluster: &TeamCluster) -> [usize; 2] {
    let [first, second] = TeamCluster::NODES;
    if claim_on(cluster, first).exists() { [first, second] } else { [second, first] }
}

fn claim_on(cluster: &TeamCluster, machine: usize) -> PathBuf {
    cluster.path(machine, cluster.machines.data(machine).join("agent/claims/vision/results"))
}

#[track_caller]
fn wait_for_reason(cluster: &TeamCluster, name: &str, text: &str) -> String {
    until(&format!("{name} waits because {text:?}"), || {
        let explanation = run(cluster, &format!("explain {name}")).stdout;
        explanation.contains(text).then_some(explanation)
    })
}

#[test]
#[ignore = "verify: needs root"]
fn jobs_follow_their_claim_and_a_drain_moves_the_only_copies() {
    let Some(cluster) = TeamCluster::up() else { return };
    admin(&cluster, "nodes cordon node-2").ok();
    create_claim(&cluster);
    let write = "mkdir -m 750 /out/sub; head -c 3M /dev/urandom >/out/sub/model; \
                 ln -s sub/model /out/best; head -c 2M /dev/zero >$HOME/cache";
    let written = output_of(&cluster, "write", &format!("{write}; {LISTING}"));
    cluster.write("train.sh", "echo trained; echo weights >model.pt");
    run(&cluster, "run --name train --image python -- sh train.sh");

    // The member sees the sizes of the team's data, and nothing else.
    admin(&cluster, "nodes uncordon node-2").ok();
    let [claim] = &items(&cluster, "claim")[..] else { panic!("there is one claim") };
    assert_eq!((&claim["node"], &claim["owner"]), (&json!("node-1"), &json!("ada")), "{claim}");
    wait_for_size(&cluster, "claim", 3 << 20);
    wait_for_size(&cluster, "home", 2 << 20);
    until("the caches are measured", || {
        admin(&cluster, "disk --cluster -o wide").ok().stdout.find("cache/environments")
    });
    assert!(!run(&cluster, "disk -o wide").stdout.contains("cache/"));

    let drained = admin(&cluster, "nodes drain node-1").ok();
    for name in ["claim/results", "home", "outputs/train", "logs/write"] {
        assert!(drained.stderr.contains(&format!("{name} of vision on node-1")), "{drained:?}");
    }
    apply(&cluster, &job("read", LISTING));
    wait_for_reason(&cluster, "read", "its claim results is on node node-1, which is cordoned");

    let node = admin(&cluster, "nodes drain node-1 --move-data -o json").ok().json();
    assert_eq!(node["status"]["movedData"].as_array().map(Vec::len), Some(4), "{node:#}");
    cluster.wait_for_phase("read", "Succeeded");
    assert_eq!(run(&cluster, "logs read").stdout, written);
    until("the source of the claim is deleted", || (!claim_on(&cluster, 1).exists()).then_some(()));
    assert!(run(&cluster, "logs train").stdout.contains("trained"));
    run(&cluster, "cp train:model.pt model.pt");
    assert_eq!(cluster.read("model.pt"), "weights\n");

    wait_for_size(&cluster, "home", 2 << 20);
    run(&cluster, "disk delete home");
    // The source of the move is deleted in the background.
    assert!(items(&cluster, "home").iter().all(|home| home["node"] == "node-1"));
    until("no home is left", || items(&cluster, "home").is_empty().then_some(()));
    let foreign = cluster.muster(&["disk", "--team", "default"]);
    assert!(foreign.code != 0 && foreign.stderr.contains("M1014"), "{foreign:?}");
}

#[test]
#[ignore = "verify: needs root"]
fn the_log_and_curves_of_a_job_without_outputs_follow_each_drain() {
    let Some(cluster) = TeamCluster::up() else { return };
    run_on(&cluster, 1, "fit", "for n in $(seq 2000); do echo step=$n loss=$n; done");
    let read = || ["logs fit", "curves fit --csv"].map(|command| run(&cluster, command).stdout);
    let before = read();

    for (from, to) in [("node-1", "node-2"), ("node-2", "node-1")] {
        admin(&cluster, &format!("nodes uncordon {to}")).ok();
        admin(&cluster, &format!("nodes drain {from} --move-data --to {to}")).ok();
        until("the source is deleted", || {
            items(&cluster, "logs").iter().all(|logs| logs["node"] == to).then_some(())
        });
        assert_eq!(read(), before);
    }

    // No node can take them now.
    let node = admin(&cluster, "nodes drain node-1 --move-data --to node-2 -o json").ok().json();
    assert_eq!(node["status"]["onlyCopies"][0]["kind"], "logs", "{node:#}");
    assert_eq!(read(), before);
}

#[test]
#[ignore = "long: waits until a node counts as unreachable"]
fn a_claim_on_a_lost_node_is_missing_until_its_loss_is_accepted() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    create_claim(&cluster);
    output_of(&cluster, "write", "echo weights >/out/model");
    let [holder, other] = machines_of_claim(&cluster);

    // The directory disappears, as with a disk that is not mounted.
    let aside = claim_on(&cluster, holder).with_file_name(".aside");
    assert_eq!(items(&cluster, "claim")[0]["state"], "present");
    fs::rename(claim_on(&cluster, holder), &aside).expect("root may");
    assert_eq!(items(&cluster, "claim")[0]["state"], "missing");
    apply(&cluster, &job("early", "cat /out/model"));
    wait_for_reason(&cluster, "early", "its claim results is missing from node");
    fs::rename(aside, claim_on(&cluster, holder)).expect("root may");
    assert_eq!(items(&cluster, "claim")[0]["state"], "present");
    cluster.wait_for_phase("early", "Succeeded");

    cluster.machines.kill(holder);
    apply(&cluster, &job("read", "echo files: $(ls /out)"));
    wait_for_reason(&cluster, "read", "which is unreachable");
    let refused = admin(&cluster, &format!("nodes remove node-{holder} --move-data"));
    assert!(refused.code != 0 && refused.stderr.contains("M2015"), "{refused:?}");
    let removed = admin(&cluster, &format!("nodes remove node-{holder}")).ok();
    assert!(removed.stderr.contains("claim/results of vision"), "{removed:?}");
    assert!(run(&cluster, "disk").stdout.contains("missing"));
    assert_eq!(run(&cluster, "get pvc results -o json").json()["status"]["phase"], "Lost");

    let accept = format!("disk delete claim/results --node node-{holder} -n vision");
    wait_for_reason(&cluster, "read", &format!("`muster {accept}`"));
    run(&cluster, &accept);
    cluster.wait_for_logs("read", "files:\n", 1);
    assert!(claim_on(&cluster, other).exists());
}

#[test]
#[ignore = "long: moves 300 MB, and waits until nodes count as unreachable"]
fn a_node_that_dies_during_a_move_loses_nothing() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    create_claim(&cluster);
    let write = "head -c 1M /dev/urandom >/tmp/x; for i in $(seq 300); do cp /tmp/x /out/$i; done";
    let written = output_of(&cluster, "write", &format!("{write}; {LISTING}"));
    let [source, target] = machines_of_claim(&cluster);

    apply(&cluster, &job("user", "exec sleep 1000"));
    cluster.wait_for_phase("user", "Running");
    let refused = cluster.muster(&["disk", "move", "claim/results"]);
    assert!(refused.stderr.contains("job user uses it"), "{refused:?}");
    run(&cluster, "delete user");

    let claims = cluster.machines.data(target).join("agent/claims");
    let arrivals = cluster.path(target, claims.join(format!(".arriving-node-{target}")));
    for victim in [target, source] {
        let mut moving = cluster.command(&["disk", "move", "claim/results"]);
        let moving = moving.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs");
        until("files arrive", || fs::read_dir(&arrivals).ok()?.next().map(|_| ()));
        cluster.machines.kill(victim);
        let failed = Outcome::of(moving.wait_with_output().expect("it ends"));
        assert!(failed.code != 0 && failed.stderr.contains("stays where it is"), "{failed:?}");

        cluster.machines.launch(victim);
        until("the partial copy is deleted", || {
            let is_back = admin(&cluster, "disk --cluster").ok().stderr.is_empty();
            (is_back && !arrivals.exists()).then_some(())
        });
        assert!(claim_on(&cluster, source).exists() && !claim_on(&cluster, target).exists());
    }

    run(&cluster, "disk move claim/results");
    assert_eq!(output_of(&cluster, "read", LISTING), written);
    assert_eq!(machines_of_claim(&cluster), [target, source]);
}

#[test]
#[ignore = "long: moves 300 MB, and waits for an election"]
fn a_new_leader_finishes_a_move() {
    let Some(mut machines) = Machines::start(3, 2) else { return };
    machines.wait_for_ready_nodes();
    let claims = |machine| machines.data(machine).join("agent/claims");
    let source = claims(machines.agents().start).join("default/results");
    let target = claims(machines.agents().start + 1);
    fs::create_dir_all(&source).expect("it is writable");
    for index in 0..=255u8 {
        fs::write(source.join(index.to_string()), vec![index; 1_200_000]).expect("there is room");
    }

    let leader = machines.leader(&[0, 1, 2]);
    let mut client = machines.client(machines.workstation());
    client.args(["disk", "move", "claim/results"]);
    let mut moving = machines.net.on(machines.workstation(), &client);
    let moving = moving.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs");
    until("files arrive", || {
        let mut entries = fs::read_dir(&target).ok()?.flatten();
        entries.find(|entry| entry.file_name().to_string_lossy().starts_with(".arriving"))
    });
    machines.kill(leader);
    assert!(source.exists(), "the move has ended too early");

    Outcome::of(moving.wait_with_output().expect("it ends")).ok();
    until("the source is deleted", || (!source.exists()).then_some(()));
    for index in 0..=255u8 {
        let file = target.join(format!("default/results/{index}"));
        assert!(fs::read(file).expect("it has arrived") == vec![index; 1_200_000], "file {index}");
    }
}

#[test]
#[ignore = "long: starts a further team's cluster"]
fn a_service_follows_the_moved_outputs_that_are_its_model() {
    let Some(cluster) = TeamCluster::up() else { return };
    admin(&cluster, "nodes cordon node-2").ok();
    cluster.write("train.sh", "echo weights >model.pt");
    run(&cluster, "run --name train --image python -- sh train.sh");
    let server = "grep weights /mnt/models/model.pt && exec python -m http.server 8080";
    let container = json!({
        "name": "kserve-container", "image": "python", "command": ["sh", "-c", server],
        "env": [{"name": "STORAGE_URI", "value": "job://train/model.pt"}],
    });
    let service = json!({
        "apiVersion": "serving.kserve.io/v1beta1", "kind": "InferenceService",
        "metadata": {"name": "model"}, "spec": {"predictor": {"containers": [container]}},
    });
    apply(&cluster, &service);
    run(&cluster, "wait inferenceservice/model --for=condition=Ready --timeout 120s");

    // The second move is from a node on which the job has never run.
    for (from, to) in [("node-1", "node-2"), ("node-2", "node-1")] {
        admin(&cluster, &format!("nodes uncordon {to}")).ok();
        admin(&cluster, &format!("nodes drain {from} --move-data --grace-period 1")).ok();
        until(&format!("a replica is ready on {to}"), || {
            let pods = run(&cluster, "get pods -o json").json();
            let is_ready = |pod: &Value| {
                pod["spec"]["nodeName"] == to
                    && pod["status"]["containerStatuses"][0]["ready"] == true
            };
            pods["items"].as_array()?.iter().any(is_ready).then_some(())
        });
    }
}

#[test]
#[ignore = "long: starts a further team's cluster"]
fn a_gang_is_told_what_it_sees_and_a_notebook_follows_its_moved_home() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("gang.sh", "echo $RANK >/out/rank-$RANK; echo $RANK >out-$RANK");
    let gang = run(
        &cluster,
        "run --name gang --nodes 2 --image python --volume results:/out -- sh gang.sh",
    );
    assert!(gang.stderr.contains("claim results is not shared between nodes"), "{gang:?}");
    // The claim is gathered when the gang ends.
    let listed = output_of(&cluster, "read", "ls /out");
    assert!(listed.contains("rank-0") && listed.contains("rank-1"), "{listed}");
    run(&cluster, "delete gang");
    run(&cluster, "disk delete claim/results --all-nodes");

    let server = "echo started >> starts; exec python -m http.server 8888";
    let container = json!({"name": "lab", "image": "python", "command": ["sh", "-c", server]});
    let annotations = json!({"notebooks.kubeflow.org/http-rewrite-uri": "/"});
    let notebook = json!({
        "apiVersion": "kubeflow.org/v1", "kind": "Notebook",
        "metadata": {"name": "lab", "annotations": annotations},
        "spec": {"template": {"spec": {"containers": [container]}}},
    });
    apply(&cluster, &notebook);
    run(&cluster, "wait notebook/lab --for=condition=Ready --timeout 120s");
    for node in TeamCluster::NODES {
        run_on(&cluster, node, &format!("cache-{node}"), &format!("touch $HOME/of-node-{node}"));
    }

    let home = items(&cluster, "claim")[0]["node"].as_str().expect("a node").to_owned();
    let drained = admin(&cluster, &format!("nodes drain {home} --move-data --grace-period 1")).ok();
    assert!(drained.stderr.contains(&format!("folder moved-from-{home}")), "{}", drained.stderr);
    until("the notebook runs with its home on the other node", || {
        let starts = cluster.muster(&["exec", "pod/lab-0", "--", "cat", "/home/jovyan/starts"]);
        (starts.stdout == "started\nstarted\n").then_some(())
    });
    let other = if home == "node-1" { 2 } else { 1 };
    let both = format!("ls $HOME/of-node-{other} $HOME/moved-from-{home}/of-{home}");
    run_on(&cluster, other, "homes", &both);
}

#[test]
#[ignore = "long: waits until a node counts as unreachable"]
fn artifacts_outlive_a_node_that_was_drained_with_its_data() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    let pipeline = ShellPipeline::new("steps").step("write", &[], r#"echo rows > "$0""#);
    cluster.write("pipeline.yaml", &pipeline.on("node-1").to_yaml());
    run(&cluster, "pipeline run pipeline.yaml --name it");

    let drained = admin(&cluster, "nodes drain node-1").ok();
    assert!(drained.stderr.contains("artifacts of vision on node-1"), "{drained:?}");
    admin(&cluster, "nodes drain node-1 --move-data").ok();
    cluster.machines.kill(1);
    let removed = until("the node can be removed", || {
        Some(admin(&cluster, "nodes remove node-1 -o json")).filter(|removed| removed.code == 0)
    });

    assert_eq!(removed.json()["onlyCopies"], json!([]));
    let artifacts = run(&cluster, "pipeline artifacts it -o json").json();
    assert_eq!(artifacts["items"][0]["nodes"], json!(["node-2"]), "{artifacts:#}");
    let [last] = &items(&cluster, "artifacts")[..] else { panic!("one node has artifacts") };
    assert_eq!((&last["node"], &last["onlyCopy"]), (&json!("node-2"), &json!(true)));
}
