//! The outputs of a job come home whole, from all its nodes.

mod addresses;
mod fetched_copies;
mod histories;
mod limits;
mod page;
mod silent_nodes;
mod upgrade;

use muster_tests::{Outcome, TeamCluster};
use serde_json::json;

fn run_on_two_nodes(cluster: &TeamCluster, options: &str, script: &str) -> Outcome {
    cluster.write("train.sh", script);
    cluster.shell(&format!("muster run --nodes 2 --image busybox {options} -- sh -e train.sh"))
}

#[test]
#[ignore = "verify: needs root"]
fn every_reader_has_the_shards_of_all_nodes() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    let script = "mkdir -p model/empty; echo $RANK >model/shard-$RANK; echo same >model/config";
    let ended = run_on_two_nodes(&cluster, "", script).ok();

    let (_, advice) = ended.stderr.split_once("download them with `").unwrap();
    cluster.shell(advice.split('`').next().unwrap()).ok();
    let files = cluster.shell("cat model/shard-* model/config; ls model").ok().stdout;
    assert_eq!(files, "0\n1\nsame\nconfig\nempty\nshard-0\nshard-1\n");

    let description = cluster.muster(&["describe", "train", "-o", "json"]).ok().json();
    let shard = &description["outputs"]["files"][2];
    assert_eq!((&shard["path"], &shard["bytes"]), (&json!("model/shard-1"), &json!(2)));

    // A node that does not answer is named, unless rank 0 has the one file that is wanted.
    let node = shard["nodes"][0].as_str().unwrap();
    let machine = TeamCluster::NODES[usize::from(node == "node-2")];
    cluster.machines.kill(machine);
    let partial = cluster.muster(&["cp", "train:model", "partial"]);
    assert_eq!(partial.code, 3, "{partial:#?}");
    assert!(partial.stderr.contains(&format!("on node {node} cannot be read")), "{partial:#?}");
    cluster.muster(&["cp", "train:model/shard-0", "one"]).ok();

    cluster.machines.launch(machine);
    muster_tests::until("the node is back", || {
        (cluster.muster(&["cp", "job://train", "all"]).code == 0).then_some(())
    });
    assert_eq!(cluster.shell("diff -r model all/model; ls all").ok().stdout, "model\n");

    let deleted = cluster.muster(&["delete", "train"]).ok();
    assert!(deleted.stderr.contains("deleted with it: model (3 files, 9 B)"), "{deleted:#?}");
}

#[test]
#[ignore = "verify: needs root"]
fn links_odd_names_and_rival_versions_arrive_safely() {
    let Some(cluster) = TeamCluster::up() else { return };
    let script = r#"mkdir step-5; echo $RANK >step-5/$RANK; echo $RANK >step-5/log
        [ $RANK = 1 ] || { ln -s "$PWD/step-5" latest; ln -s /etc out; }
        [ $RANK = 0 ] || { mkdir out; echo mine >out/passwd; echo odd >"$(printf 'caf\351')"; }"#;
    run_on_two_nodes(&cluster, "--fetch got", script).ok();
    let read = "cd got; cat latest/1 step-5/log worker-1/step-5/log out/passwd caf*; \
                readlink worker-0/out";
    assert_eq!(cluster.shell(read).ok().stdout, "1\n0\n1\nmine\nodd\n/etc\n");

    // Only rank 0 has the link, and both have a part of its target.
    let copied = cluster.muster(&["cp", "train:latest", "model"]).ok();
    assert!(copied.stderr.contains("different versions of \"step-5/log\""), "{copied:#?}");
    assert_eq!(cluster.shell("cat model/0 model/1 model/log").ok().stdout, "0\n1\n0\n");

    let foreign = cluster.muster(&["cp", "-n", "default", "job://train", "theirs"]);
    assert_ne!(foreign.code, 0, "{foreign:#?}");
}

#[test]
#[ignore = "verify: needs root"]
fn a_repeated_copy_replaces_only_what_differs_and_a_full_disk_damages_nothing() {
    let Some(cluster) = TeamCluster::up() else { return };
    let script = "echo $RANK >small-$RANK; head -c 3000000 /dev/urandom >large-$RANK";
    run_on_two_nodes(&cluster, "--fetch got", script).ok();

    let inodes = || cluster.shell("stat -c %i got/large-0 got/large-1").ok().stdout;
    let before = inodes();
    // Neither the size nor the time shows this change.
    cluster.shell("cp -p got/small-1 time; echo 7 >got/small-1; touch -r time got/small-1").ok();
    cluster.muster(&["cp", "job://train", "got"]).ok();
    assert_eq!(cluster.read("got/small-1"), "1\n");
    assert_eq!(inodes(), before);

    let mount = "mkdir -p /mnt/small; mount -t tmpfs -o size=1m,mode=777 tmpfs /mnt/small";
    cluster.shell_on(TeamCluster::WORKSTATION, mount).ok();
    let full = cluster.shell("echo old >/mnt/small/large-0; muster cp job://train /mnt/small");
    assert!(full.code == 3 && full.stderr.contains("No space left"), "{full:#?}");
    let left = cluster.shell("cd /mnt/small; ls -A; cat large-0").ok().stdout;
    assert_eq!(left, "large-0\nold\n");
}

#[test]
#[ignore = "verify: needs root"]
fn a_failure_names_the_node_that_has_the_missing_file() {
    let Some(cluster) = TeamCluster::up() else { return };
    let script = "[ $RANK = 1 ] || echo weights >best.ckpt
        until [ -e go ]; do sleep 0.1; done; cat $PWD/best.ckpt";
    cluster.write("train.sh", script);
    let failed = cluster.shell(
        "muster run --nodes 2 --image busybox --max-restarts 0 -- sh -e train.sh &
        until muster cp train:best.ckpt ..; do sleep 0.1; done 2>/dev/null
        until muster exec train worker-1 -- true; do sleep 0.1; done
        muster exec train worker-1 -- touch go || :; wait $!",
    );
    assert_eq!(failed.code, 1, "{failed:#?}");
    assert!(failed.stderr.contains("has \"best.ckpt\", because ranks on different"), "{failed:#?}");
}
