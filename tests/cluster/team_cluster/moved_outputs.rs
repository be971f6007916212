//! A drain moves outputs and claims, and the same addresses still name them.

use muster_tests::{TeamCluster, until};
use serde_json::json;

use super::{apply, run};

/// Returns the paths that `muster describe` lists, and requires the listing to be complete.
#[track_caller]
fn outputs(cluster: &TeamCluster, job: &str) -> Vec<String> {
    let listing = &run(cluster, &format!("describe {job} -o json")).json()["outputs"];
    assert_eq!(listing["missing"], json!([]));
    let files = listing["files"].as_array().expect("a list");
    files.iter().map(|file| file["path"].as_str().expect("a path").to_owned()).collect()
}

fn drain(cluster: &TeamCluster, node: &str) {
    cluster.admin(&["nodes", "drain", node, "--move-data", "--grace-period", "1"]).ok();
}

#[test]
#[ignore = "verify: needs root"]
fn submitted_files_are_no_outputs_on_a_node_that_never_had_the_folder() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.admin(&["nodes", "cordon", "node-2"]).ok();
    cluster.write("train.sh", "echo weights >model.pt");
    run(&cluster, "run --image python -- sh train.sh");

    cluster.admin(&["nodes", "uncordon", "node-2"]).ok();
    drain(&cluster, "node-1");

    assert_eq!(outputs(&cluster, "train"), ["model.pt"]);
}

#[test]
#[ignore = "verify: needs root"]
fn a_running_job_gets_what_its_restart_has_left_on_the_drained_node() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.admin(&["nodes", "cordon", "node-2"]).ok();
    // The folder is large enough for an overlay.
    cluster.shell("head -c 17M /dev/zero >data.bin").ok();
    let script = "if [ -e state ]; then echo second >state; rm old; echo resumed; else
        echo first >state; touch old; echo kept >best.pt; echo scratch >/tmp/note
        mkdir cache; touch cache/CACHEDIR.TAG; echo cached >cache/part; echo saved; fi
        exec sleep 600";
    cluster.write("train.sh", script);
    run(&cluster, "run --detach --image python -- sh train.sh");
    cluster.wait_for_logs("train", "saved", 1);

    cluster.admin(&["nodes", "uncordon", "node-2"]).ok();
    cluster.admin(&["nodes", "drain", "node-1", "--grace-period", "1"]).ok();
    cluster.wait_for_logs("train", "resumed", 1);
    drain(&cluster, "node-1");

    let expected = [
        "best.pt",
        "state",
        "written-on-node-1/cache/CACHEDIR.TAG",
        "written-on-node-1/cache/part",
        "private-tmp/worker-0/note",
    ];
    assert_eq!(outputs(&cluster, "train"), expected);

    run(&cluster, "cp job://train ../all");
    let files = ["state", "best.pt", "written-on-node-1/cache/part", "private-tmp/worker-0/note"];
    let contents = files.map(|name| cluster.read(&format!("../all/{name}")));
    assert_eq!(contents, ["second\n", "kept\n", "cached\n", "scratch\n"]);
}

#[test]
#[ignore = "verify: needs root"]
fn saved_copies_are_listed_without_their_records_and_copied_with_them() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("train.sh", "[ -e state ] || { echo first >state; exit 1; }");
    run(&cluster, "run --max-restarts 1 --image python -- sh train.sh");

    let listed = outputs(&cluster, "train");
    let is_right =
        matches!(&listed[..], [saved, own] if saved.ends_with("/before-2/state") && own == "state");
    assert!(is_right, "{listed:?}");
    run(&cluster, "cp job://train ../all");
    assert!(cluster.read("../all/.muster-saved/.gitignore").contains('*'));
}

#[test]
#[ignore = "verify: needs root"]
fn a_gang_resumes_with_its_joined_outputs_and_warns_of_those_under_one_name() {
    let Some(cluster) = TeamCluster::up() else { return };
    let script = "if [ -e part-$RANK ]; then echo resumes with $(cat part-*); exit; fi
        echo part-$RANK >part-$RANK; echo $RANK >state; echo saved; exec sleep 600";
    cluster.write("train.sh", script);
    let names = ["running", "suspended"];
    for name in names {
        run(&cluster, &format!("run -d --name {name} --nodes 2 --image python -- sh train.sh"));
        cluster.wait_for_logs(name, "saved", 2);
    }
    run(&cluster, "suspend suspended");

    drain(&cluster, "node-1");
    run(&cluster, "resume suspended");

    for name in names {
        cluster.wait_for_logs(name, "resumes with part-0 part-1", 2);
        let events = until("the job warns that a rank has got the state of another", || {
            let events = run(&cluster, &format!("describe {name}")).stdout;
            events.contains("several nodes have written state,").then_some(events)
        });
        assert!(!events.contains("cannot be reached"), "{events}");
    }
}

#[test]
#[ignore = "verify: needs root"]
fn the_outputs_of_a_gang_are_joined_and_rank_0_keeps_its_paths() {
    let Some(cluster) = TeamCluster::up() else { return };
    let script = "echo $RANK >part-$RANK; echo $RANK >log; echo same >config
        echo $RANK >$(printf 'caf\\351-')$RANK; echo $MUSTER_NODE has rank $RANK";
    cluster.write("train.sh", script);

    for drained_rank in [0, 1] {
        let name = format!("train-{drained_rank}");
        let command = format!("run --name {name} --nodes 2 --image python -- sh train.sh");
        let logs = run(&cluster, &command).stdout;
        let is_first = logs.contains(&format!("node-1 has rank {drained_rank}"));
        let [drained, other] = if is_first { ["node-1", "node-2"] } else { ["node-2", "node-1"] };
        let second = if drained_rank == 1 { drained } else { other };
        drain(&cluster, drained);

        let aside = format!("written-on-{second}/log");
        let expected = ["config", "log", "part-0", "part-1", &aside];
        assert_eq!(outputs(&cluster, &name)[2..], expected);
        run(&cluster, &format!("cp job://{name} ../{name}"));
        let contents = expected.map(|path| cluster.read(&format!("../{name}/{path}")));
        assert_eq!(contents, ["same\n", "0\n", "0\n", "1\n", "1\n"]);
        assert_eq!(run(&cluster, &format!("logs {name}")).stdout.lines().count(), 2);

        for rank in [0, 1] {
            let copied = run(&cluster, &format!("cp {name}/worker-{rank}:log ../own"));
            assert_eq!(cluster.read("../own"), format!("{rank}\n"));
            assert!(!copied.stderr.contains("warning"), "{copied:?}");

            let folder = format!("../{name}-folder-{rank}");
            let copied = run(&cluster, &format!("cp {name}/worker-{rank}:. {folder}"));
            assert_eq!(cluster.read(&format!("{folder}/log")), format!("{rank}\n"));
            assert_eq!(cluster.read(&format!("{folder}/config")), "same\n");
            assert!(!copied.stderr.contains("may not be this replica's"), "{copied:?}");

            let names = cluster.shell(&format!("cd {folder}; echo part-* written-*")).ok().stdout;
            let aside = if rank == 0 { "written-*" } else { &format!("written-on-{second}") };
            assert_eq!(names, format!("part-{rank} {aside}\n"));
            let foreign = format!("muster cp {name}/worker-{rank}:part-{} ../own", 1 - rank);
            assert_eq!(cluster.shell(&foreign).code, 3);
        }

        let copy = format!("f=$(printf 'caf\\351-1'); muster cp {name}:$f ..; cat ../$f; rm ../$f");
        assert_eq!(cluster.shell(&copy).ok().stdout, "1\n");
        cluster.admin(&["nodes", "uncordon", drained]).ok();
    }
}

#[test]
#[ignore = "verify: needs root"]
fn a_claim_is_copied_from_all_its_nodes_by_the_editors_of_its_namespace() {
    let Some(cluster) = TeamCluster::up() else { return };
    let spec =
        json!({"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}});
    let metadata = json!({"name": "results"});
    let kind = "PersistentVolumeClaim";
    apply(&cluster, &json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec}));
    let script = "cd /out; mkdir model; echo $RANK >model/shard-$RANK; ln -s /etc outside";
    cluster.write("train.sh", script);
    run(&cluster, "run --nodes 2 --volume results:/out --image python -- sh train.sh");
    run(&cluster, "delete train");

    run(&cluster, "cp pvc://results/model ..");
    run(&cluster, "cp pvc://results ..");
    run(&cluster, "cp pvc://results/model/shard-1 ..");
    let files = ["model/shard-0", "model/shard-1", "results/model/shard-1", "shard-1"];
    assert_eq!(files.map(|name| cluster.read(&format!("../{name}"))), ["0\n", "1\n", "1\n", "1\n"]);

    for (arguments, error) in [
        ("pvc://results/absent", "absent does not exist in claim results"),
        ("pvc://results/outside", "leads out of the claim"),
        ("pvc://other", "no node has files of a claim other"),
        ("-n default pvc://results", "read files of claims"),
    ] {
        let refused = cluster.shell(&format!("muster cp {arguments} ../refused"));
        assert!(refused.code != 0 && refused.stderr.contains(error), "{refused:?}");
    }
}

#[test]
#[ignore = "verify: needs root"]
fn the_name_of_a_search_stands_for_its_best_trial_and_for_all_logs() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("loss.sh", "echo $1 >model; echo loss=$((($1 - 2) * ($1 - 2)))");
    let search = "search x=1,2,3 --name tune --minimize loss --detach --image python";
    run(&cluster, &format!("{search} -- sh loss.sh {{x}}"));

    for command in ["logs --follow tune", "logs experiment/tune"] {
        let logs = run(&cluster, command).stdout;
        let mut lines: Vec<_> = logs.lines().filter_map(|line| line.split_once("] ")).collect();
        lines.sort_by_key(|(_, text)| *text);
        let texts: Vec<&str> = lines.iter().map(|(_, text)| *text).collect();
        assert_eq!(texts, ["loss=0", "loss=1", "loss=1"], "{logs}");
        assert!(lines.iter().all(|(name, _)| name.starts_with("[tune-")), "{logs}");
    }

    let read =
        run(&cluster, "run --name read --volume job://tune:/in --image python -- cat /in/model");
    assert!(read.stdout.ends_with("2\n") && !read.stderr.contains("has not ended"), "{read:?}");
    run(&cluster, "model add best tune:model");
    run(&cluster, "cp best@1/model ..");
    assert_eq!(cluster.read("../model"), "2\n");
}
