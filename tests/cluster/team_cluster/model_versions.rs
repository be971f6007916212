//! Versions of models: what they record, what they outlive, and how services follow their aliases.

use std::collections::BTreeSet;
use std::fs;
use std::process::Stdio;

use muster_tests::{Instance, Machines, Outcome, TeamCluster, until};
use serde_json::{Value, json};

use super::recovery::restore;
use super::{PIPELINE, apply, run};
use crate::kubernetes::Clients;
use crate::models::file_server;

const TRAINING: &str = include_str!("two_checkpoints.py");

fn add(cluster: &TeamCluster, arguments: &str) -> Value {
    run(cluster, &format!("model add {arguments} -o json")).json()
}

#[track_caller]
fn assert_refused(cluster: &TeamCluster, arguments: &str, advice: &str) {
    let refused = cluster.muster(&arguments.split(' ').collect::<Vec<_>>());
    assert!(refused.code != 0 && refused.stderr.contains(advice), "{refused:?}");
}

/// Starts the service `api`. It never becomes ready with a model that has the file `hang`.
fn serve(cluster: &TeamCluster, uri: &str) {
    let server = "test -e /mnt/models/hang && exec sleep 3600; exec python3 -m http.server 8080";
    let mut service = file_server("api", uri, None);
    service["spec"]["predictor"]["containers"][0]["command"] = json!(["sh", "-c", server]);
    apply(cluster, &service);
}

/// Returns the name and the model of the revision that a field of the predictor's status names.
fn revision(cluster: &TeamCluster, field: &str) -> Option<(String, String)> {
    let service = run(cluster, "get isvc api -o json").json();
    let status = &service["status"]["components"]["predictor"];
    let found = status["revisions"].as_array()?.iter().find(|it| it["name"] == status[field])?;
    Some((found["name"].as_str()?.to_owned(), found["storageUri"].as_str()?.to_owned()))
}

/// Waits until the service serves a version, and returns the output of a script in its model.
fn read_served(cluster: &TeamCluster, uri: &str, script: &str) -> String {
    let (name, _) = until(&format!("{uri} serves"), || {
        revision(cluster, "latestReadyRevision").filter(|(_, served)| served == uri)
    });
    let script = format!("cd /mnt/models; {script}");
    cluster.muster(&["exec", &format!("pod/{name}-0"), "--", "sh", "-c", &script]).ok().stdout
}

#[test]
#[ignore = "verify: needs root and git"]
fn a_version_of_a_checkpoint_outlives_its_job_and_node_and_an_alias_rolls_back_to_it() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    cluster.write("train.py", TRAINING);
    let git = "git -c user.name=ada -c user.email=ada@example.org";
    let script = format!("git init -q; git add .; {git} commit -qm train; git rev-parse HEAD");
    let commit = cluster.shell(&script).ok().stdout;
    run(&cluster, "run --nodes 2 --image python -- python train.py");

    let first = add(&cluster, "churn checkpoint://train:1");
    let second = add(&cluster, "churn train --alias production");
    assert_eq!([&first["number"], &second["number"], &second["files"]], [1, 2, 2]);
    assert_eq!(first["origin"]["metrics"], json!({"loss": {"value": 0.1, "step": 1}}));
    let origin = &second["origin"];
    assert_eq!(origin["metrics"], json!({"loss": {"value": 0.05, "step": 2}}));
    assert_eq!([&origin["job"]["name"], &origin["commit"]], ["train", commit.trim()]);
    assert_eq!(origin["checkpoint"], "step-00000002-g1");
    assert!(origin["inputs"]["command"].as_str().unwrap().ends_with("train.py"), "{origin:#}");
    assert_eq!([&second["addedBy"], &second["copy"]["state"]], ["ada", "Complete"]);
    assert_eq!(add(&cluster, "result train:result.txt")["file"], "result.txt");

    run(&cluster, "delete train");
    cluster.admin(&["nodes", "cordon", "node-1"]).ok();
    cluster.machines.kill(TeamCluster::NODES[0]);
    serve(&cluster, "model://churn@production");
    let script = "echo $MUSTER_MODEL_VERSION; cat *";
    let served = read_served(&cluster, "model://churn@2", script);
    assert_eq!(served, "2\nrank 0 at step 2rank 1 at step 2");
    let pod = run(&cluster, "get pod api-predictor-00001-0 -o json").json();
    assert_eq!(pod["spec"]["nodeName"], "node-2");

    assert_refused(&cluster, "model rm churn@2", "is used by the service api");
    assert_refused(&cluster, "model alias churn production --remove", "named by the service api");
    assert_refused(&cluster, "delete model churn", "muster model rm");
    assert_refused(&cluster, "serve churn", "write churn@VERSION, such as churn@2");

    run(&cluster, "model alias churn production 1");
    run(&cluster, "wait isvc/api");
    assert_eq!(revision(&cluster, "latestReadyRevision").unwrap().1, "model://churn@1");
    assert_eq!(read_served(&cluster, "model://churn@1", "cat 1.txt"), "rank 1 at step 1");
    run(&cluster, "model rm churn@2");
    assert_eq!(run(&cluster, "model list churn -o name").stdout, "churn@1\n");
}

#[test]
#[ignore = "verify: needs root"]
fn concurrent_versions_get_their_own_numbers_and_only_editors_change_them() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("net/weights.bin", "weights");
    let start = |_| {
        let mut command = cluster.command(&["model", "add", "net", "net", "-o", "name"]);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let children: Vec<_> = (0..3).map(start).collect();
    let outcomes = children.into_iter().map(|it| Outcome::of(it.wait_with_output().unwrap()).ok());
    let names: BTreeSet<_> = outcomes.map(|outcome| outcome.stdout).collect();
    assert_eq!(Vec::from_iter(names), ["net@1\n", "net@2\n", "net@3\n"]);
    assert_eq!(run(&cluster, "model rm net --all -o json").json()["removed"], json!([1, 2, 3]));

    cluster.write("pipeline.yaml", PIPELINE);
    run(&cluster, "pipeline run pipeline.yaml -p text=abc");
    let runs = run(&cluster, "get pipelineruns -o json").json();
    let name = runs["items"][0]["metadata"]["name"].as_str().unwrap();
    let version = add(&cluster, &format!("net run://{name}/make/data"));
    assert_eq!([&version["number"], &version["bytes"]], [4, "abc\n".len()]);
    assert_eq!(version["origin"]["run"]["name"], name);
    assert_eq!(version["origin"]["inputs"], json!({"parameter:text": "abc"}));

    let unknown = format!("model add net run://{name}/make/model");
    assert_refused(&cluster, &unknown, "it has count/model");
    assert_refused(&cluster, "model add net hf://org/model", "download other models first");
    cluster.shell("truncate -s 5G large.bin").ok();
    assert_refused(&cluster, "model add net large.bin", "at most 4000 MB are sent from this");
    assert_refused(&cluster, "model alias net 7 4", "starting with a letter");
    assert_refused(&cluster, "model show net@1", "muster model list net");
    assert_refused(&cluster, "model list -n default", "M1014");
    cluster.admin(&["team", "add", TeamCluster::TEAM, "ada", "--role", "viewer"]).ok();
    until("the member only views", || {
        let outcome = cluster.muster(&["model", "alias", "net", "best", "4"]);
        outcome.stderr.contains("M1014").then_some(())
    });
    assert_refused(&cluster, "model rm net --all", "M1014");
    assert_eq!(run(&cluster, "model list -o name").stdout, "net@4\n");
}

#[test]
#[ignore = "long: needs root, and starts several revisions"]
fn an_alias_that_moves_during_a_rollout_replaces_it_while_the_previous_version_serves() {
    let Some(cluster) = TeamCluster::up() else { return };
    serve(&cluster, "model://net@production");
    assert_refused(&cluster, "wait isvc/api --timeout 120s", "has no model net");
    cluster.write("old/name", "old");
    cluster.write("stuck/hang", "");
    cluster.write("name", "new");
    cluster.shell("tar czf new.tar.gz name").ok();
    add(&cluster, "net old --alias production");
    assert_eq!(read_served(&cluster, "model://net@1", "cat name"), "old");

    add(&cluster, "net stuck --alias production");
    until("the second version loads", || {
        revision(&cluster, "latestCreatedRevision").filter(|(_, uri)| uri == "model://net@2")
    });
    assert_eq!(read_served(&cluster, "model://net@1", "cat name"), "old");
    assert_refused(&cluster, "model rm net@1", "is used by the service api");

    add(&cluster, "net new.tar.gz --alias production");
    assert_eq!(read_served(&cluster, "model://net@3", "cat name"), "new");
    run(&cluster, "model rm net@1 net@2");
}

#[test]
#[ignore = "long: needs root, and runs several jobs"]
fn checkpoints_in_claims_and_at_absolute_paths_are_added_unless_they_are_damaged() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("train.py", &TRAINING.replace("init()", "init(os.environ['FOLDER'])"));
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "saves"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    });
    apply(&cluster, &claim);
    for node in TeamCluster::NODES {
        cluster.shell_on(node, "mkdir -m 777 /etc/saves").ok();
    }

    let mut digests = BTreeSet::new();
    for (name, flags) in [
        ("claim", "--env FOLDER=/saves --volume saves:/saves"),
        ("host", "--env FOLDER=/saves --volume /etc/saves:/saves"),
    ] {
        run(&cluster, &format!("run --name {name} {flags} --image python -- python train.py"));
        digests.insert(add(&cluster, &format!("net {name}"))["digest"].to_string());
    }
    cluster.write("0.txt", "rank 0 at step 2");
    digests.insert(add(&cluster, "net 0.txt")["digest"].to_string());
    digests.insert(add(&cluster, "net checkpoint://host/0.txt")["digest"].to_string());
    let unfinished = "for d in $(find /etc/saves -name 'step-*2-g1'); do s=$(dirname $d)/.staging-$(\
        basename $d); rm -f $s; mv $d $s; done";
    for node in TeamCluster::NODES {
        cluster.shell_on(node, unfinished).ok();
    }
    digests.insert(add(&cluster, "net host")["digest"].to_string());
    assert_eq!(digests.len(), 1, "{digests:?}");

    for node in TeamCluster::NODES {
        cluster.shell_on(node, "find /etc/saves -name 0.txt -exec truncate -s 1 {} +").ok();
    }
    assert_refused(&cluster, "model add net host", "no node has 0.txt as it was committed");
    assert_refused(&cluster, "model add net host:absent", "check the path");
}

#[test]
#[ignore = "long: needs root, and waits until a node counts as lost"]
fn a_lost_copy_is_replaced_and_a_restored_coordinator_takes_the_version_back() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    cluster.write("weights.bin", "weights");
    assert_eq!(add(&cluster, "net weights.bin")["copy"]["node"], "node-1");
    cluster.machines.kill(TeamCluster::NODES[0]);
    until("the other node has a copy", || {
        let copy = run(&cluster, "model show net -o json").json()["copy"].take();
        (copy == json!({"node": "node-2", "state": "Complete"})).then_some(())
    });
    cluster.admin(&["backup", "/tmp/state.backup"]).ok();
    assert_eq!(add(&cluster, "net weights.bin")["number"], 2);

    let restored = restore(&mut cluster);
    assert!(restored.stderr.contains("files are missing: vision/net@1;"), "{restored:?}");
    until("the coordinator has the version again", || {
        let log = cluster.machines.log(TeamCluster::COORDINATOR);
        log.contains("took a sent folder back").then_some(())
    });
    serve(&cluster, "model://net@1");
    assert_eq!(read_served(&cluster, "model://net@1", "cat weights.bin"), "weights");
    assert_eq!(add(&cluster, "net weights.bin")["number"], 1000);
}

#[test]
#[ignore = "long: needs root, and fills a small disk several times"]
fn removed_versions_give_their_room_back_and_kept_ones_leave_room_for_sent_folders() {
    let Some(cluster) = TeamCluster::up() else { return };
    let store = cluster.machines.data(TeamCluster::COORDINATOR).join("coordinator/folders");
    let on_store = |script: &str| {
        let script = format!("set -e; store={}; {script}", store.display());
        cluster.shell_on(TeamCluster::COORDINATOR, &script).ok().stdout
    };
    on_store("mount -t tmpfs -o size=40m small $store; cd $store; mkdir parts folders kept new");
    cluster.write("write.sh", "for i in 0 1 2 3 4 5; do head -c 8000000 /dev/urandom >$i; done");
    run(&cluster, "run --name write --image python -- sh write.sh");
    for index in 0..5 {
        add(&cluster, &format!("net write:{index}"));
        run(&cluster, "model rm net --all");
    }

    let kept = add(&cluster, "net write:5")["digest"].take();
    cluster.write("first.bin", "first");
    cluster.write("second.bin", "second");
    let unused = add(&cluster, "small first.bin")["digest"].take();
    run(&cluster, "model rm small --all");
    add(&cluster, "small second.bin");
    let complete = on_store("ls $store/folders");
    for digest in [kept, unused] {
        assert!(complete.contains(&digest.as_str().unwrap()["sha256:".len()..]), "{complete}");
    }
}

#[test]
#[ignore = "long: needs root, and changes the leader several times"]
fn every_member_stores_a_version_until_its_removal_and_each_new_leader_takes_it_back() {
    let Some(mut machines) = Machines::start(3, 1) else { return };
    let stores = [0, 1, 2].map(|member| machines.data(member).join("coordinator/folders"));
    let file = machines.shared().join("weights.bin");
    let add = |machines: &Machines, text: &str| {
        fs::write(&file, text).unwrap();
        let arguments = ["model", "add", "net", file.to_str().unwrap(), "-o", "json"];
        let version = machines.muster(&arguments).ok().json();
        assert_eq!(version["copy"]["state"], "Complete");
        version["digest"].as_str().unwrap()["sha256:".len()..].to_owned()
    };
    let has = |member: usize, digits: &str| {
        let list = stores[member].join("parts").join(&digits[..2]).join(&digits[2..]);
        list.exists() && stores[member].join("folders").join(digits).exists()
    };
    let wait_for_all = |digits: &str| {
        until("each member has it", || (0..3).all(|member| has(member, digits)).then_some(()));
    };

    machines.wait_for_ready_nodes();
    machines.transfer_leadership(0);
    let first = add(&machines, "first");
    wait_for_all(&first);

    // This is what the members have if a leader is lost before they fetch a new version.
    machines.transfer_leadership(1);
    for store in &stores {
        fs::rename(store.join("parts"), store.join("lost")).unwrap();
    }
    machines.transfer_leadership(0);
    until("the leader has it again", || has(0, &first).then_some(()));

    machines.kill(2);
    let second = add(&machines, "second");
    machines.launch(2);
    wait_for_all(&second);
    let third = add(&machines, "third");
    wait_for_all(&third);

    machines.muster(&["model", "rm", "net@2"]).ok();
    until("the followers have deleted it", || {
        ((0..3).filter(|member| has(*member, &second)).count() <= 1).then_some(())
    });
    assert!((0..3).all(|member| has(member, &third)));
}

#[test]
#[ignore = "verify: needs kubectl"]
fn kubectl_shows_a_model_and_cannot_change_or_delete_it() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let file = clients.instance.data().join("weights.bin");
    fs::write(&file, "weights").unwrap();
    clients.instance.muster(&["model", "add", "net", file.to_str().unwrap()]).ok();
    let before = clients.json(&["get", "model", "net"])["spec"].take();
    assert_eq!(before["versions"][0]["file"], "weights.bin");

    clients.assert_refused(&["delete", "model", "net"], "muster model rm");
    let patch = ["patch", "model", "net", "--type=merge", "-p", r#"{"spec":{"versions":[]}}"#];
    clients.assert_refused(&patch, "muster model rm");
    assert_eq!(clients.json(&["get", "model", "net"])["spec"], before);
}

#[test]
#[ignore = "verify: needs root"]
fn a_second_training_keeps_the_curve_of_the_first_and_a_retry_replaces_its_own() {
    const STAGE: &str = "
import os, sys, muster
muster.init(name=sys.argv[1])
for step in 1, 2:
    muster.step(step, loss=float(sys.argv[2]) / step)
assert sys.argv[2] == '8' or os.path.exists('retried')
with muster.checkpoint(2) as checkpoint:
    checkpoint.path('model').write_text('weights')
";
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("stage.py", STAGE);
    let script = "python stage.py first 8
        python stage.py second 6 || { touch retried; python stage.py second 2; }";
    cluster.write("train.sh", script);
    run(&cluster, "run --name train --image python -- sh train.sh");

    for (name, expected) in [
        ("loss (before training 2)", ["step,1,8.0", "step,2,4.0"]),
        ("loss", ["step,1,2.0", "step,2,1.0"]),
    ] {
        let csv = cluster.muster(&["curves", "train", name, "--csv"]).ok().stdout;
        assert_eq!(csv.lines().count(), 3, "{csv}");
        assert!(expected.iter().all(|row| csv.contains(row)), "{csv}");
    }
    let version = add(&cluster, "churn train");
    assert_eq!(version["origin"]["metrics"], json!({"loss": {"value": 1.0, "step": 2}}));
}
