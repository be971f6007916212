//! A job takes its files along, and other commands and jobs read them by their addresses.

use muster_tests::TeamCluster;
use serde_json::json;

use super::{apply, run};

/// Saves through the module, writes `best.pt` for itself, and waits in its first generation.
const WITH_MODULE: &str = r#"
import os, time
import muster
resume = muster.init()
rank, node = os.environ["RANK"], os.environ["MUSTER_NODE"]
if resume:
    shard = (resume.folder / f"shard-{rank}").read_text()
    print(f"rank {rank} resumes step {resume.step} with {shard} and {open('best.pt').read()}")
else:
    if rank == "0":
        with open("best.pt", "w") as file:
            file.write("best")
    for step in (1, 2):
        muster.step(step)
        with muster.checkpoint(step) as checkpoint:
            checkpoint.path(f"shard-{rank}").write_text(f"shard-{rank}-{step}")
    print(f"rank {rank} waits on {node}", flush=True)
    time.sleep(600)
"#;

/// Starts the job, and returns the name of rank 0's node.
fn train_with_module(cluster: &TeamCluster, nodes: usize) -> String {
    cluster.write("train.py", WITH_MODULE);
    run(cluster, &format!("run --detach --nodes {nodes} --image python -- python train.py"));
    let logs = cluster.wait_for_logs("train", "waits on node-", nodes);
    let node = logs.lines().find_map(|line| line.split_once("rank 0 waits on "));
    node.expect("rank 0 names its node").1.trim().to_owned()
}

#[test]
#[ignore = "long: needs root"]
fn a_job_with_the_module_leaves_a_drained_node_with_all_its_files() {
    for (nodes, moves_data) in [(1, false), (1, true), (2, false)] {
        let Some(cluster) = TeamCluster::up() else { return };
        let node = train_with_module(&cluster, nodes);
        if moves_data {
            // The job returns to its node, whose files are on the other one by then.
            run(&cluster, "suspend train");
            cluster.admin(&["nodes", "drain", &node, "--move-data"]).ok();
            cluster.admin(&["nodes", "uncordon", &node]).ok();
            run(&cluster, "resume train");
        } else {
            // The script ignores the request to save, so it runs for half of the grace period.
            cluster.admin(&["nodes", "drain", &node, "--grace-period", "4"]).ok();
        }
        if nodes == 2 {
            cluster.admin(&["nodes", "uncordon", &node]).ok();
        }

        cluster.wait_for_phase("train", "Succeeded");
        let logs = run(&cluster, "logs train").stdout;
        for rank in 0..nodes {
            let resumed = format!("rank {rank} resumes step 2 with shard-{rank}-2 and best");
            assert!(logs.contains(&resumed), "{logs}");
        }
        let events = run(&cluster, "describe train").stdout;
        for warning in ["damaged", "new copy", "different version", "cannot be reached"] {
            assert!(!events.contains(warning), "{events}");
        }

        run(&cluster, "cp job://train ../all");
        assert_eq!(cluster.read("../all/best.pt"), "best");
        run(&cluster, "cp checkpoint://train ../latest");
        let last = nodes - 1;
        assert_eq!(cluster.read(&format!("../latest/shard-{last}")), format!("shard-{last}-2"));
    }
}

#[test]
#[ignore = "verify: needs root"]
fn a_script_with_its_own_checkpoint_resumes_with_corrected_code() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("train.sh", "echo 7 >step; exec sleep 600");
    let first = cluster.shell("muster run --time 3s --image python -- sh train.sh");
    assert!(first.stderr.contains("`muster run --resume train`"), "{first:?}");

    cluster.write("train.sh", "echo starts at $(cat step || echo 0)");
    let repeated = run(&cluster, "run --image python -- sh train.sh");
    assert!(repeated.stdout.contains("starts at 0"), "{repeated:?}");
    assert!(repeated.stderr.contains("`--resume train` continues with them"), "{repeated:?}");

    let resumed = run(&cluster, "run --resume train --image python -- sh train.sh");
    assert!(resumed.stdout.contains("starts at 7"), "{resumed:?}");
}

#[test]
#[ignore = "verify: needs root"]
fn later_jobs_and_versions_get_the_outputs_of_all_nodes() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("prep.sh", "mkdir out; echo part-$RANK >out/part-$RANK");
    cluster.write("read.sh", "echo read $(cat /in/part-* /one/part-1); ! touch /in/new");
    run(&cluster, "run --detach --nodes 2 --image python -- sh prep.sh");

    let mounts = "--volume job://prep/out:/in --volume job://prep/out/part-1:/one";
    let read = run(&cluster, &format!("run --after prep {mounts} --image python -- sh read.sh"));
    assert!(read.stdout.contains("read part-0 part-1 part-1"), "{read:?}");
    let unmounted = run(&cluster, "run --detach --after prep --image python -- true");
    assert!(unmounted.stderr.contains("--volume job://prep:/in"), "{unmounted:?}");
    let absent = cluster.shell("muster run --volume job://absent:/in --image python -- true");
    assert!(absent.stderr.contains("job absent does not exist"), "{absent:?}");

    // A wrong path ends the job, and the corrected command replaces it.
    let typo =
        cluster.shell("muster run --name typo --volume job://prep/otu:/in --image python -- true");
    assert!(typo.code != 0 && typo.stderr.contains("otu does not exist"), "{typo:?}");
    run(&cluster, "run --name typo --volume job://prep/out:/in --image python -- ls /in/part-1");

    let mounts = "--volume job://prep:/all --volume job://prep/read.sh:/in";
    // The second job finds both mounts in the cache of its node.
    for name in ["stale", "cached"] {
        let node = "--node-selector kubernetes.io/hostname=node-1";
        run(&cluster, &format!("run --name {name} {node} {mounts} --image python -- true"));
        let events = run(&cluster, &format!("describe {name}")).stdout;
        assert!(events.contains("prep/read.sh: \"read.sh\" came from"), "{events}");
        assert!(events.contains("job://prep: \"./prep.sh\" and 1 more came from"), "{events}");
    }

    run(&cluster, "model add parts prep:out");
    run(&cluster, "cp parts@1 ../version");
    run(&cluster, "cp model://parts@1/part-1 ..");
    assert_eq!(cluster.read("../version/part-0") + &cluster.read("../part-1"), "part-0\npart-1\n");

    let script = "echo tuned $(cat /workspace/model/part-0 /workspace/dataset/part-1)";
    let spec = json!({
        "runtimeRef": {"name": "torch-distributed"},
        "initializer": {
            "model": {"storageUri": "model://parts@1"},
            "dataset": {"storageUri": "job://prep/out"},
        },
        "trainer": {"image": "busybox", "command": ["sh", "-ec", script]},
    });
    let metadata = json!({"name": "tune"});
    let version = "trainer.kubeflow.org/v1alpha1";
    let job =
        json!({"apiVersion": version, "kind": "TrainJob", "metadata": metadata, "spec": spec});
    apply(&cluster, &job);
    cluster.wait_for_logs("tune", "tuned part-0 part-1", 1);
}

#[test]
#[ignore = "verify: needs root"]
fn a_digest_gives_no_access_to_a_member_who_has_left_the_team() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("train.sh", "true");
    run(&cluster, "run --image python -- sh train.sh");
    let job = run(&cluster, "get train -o json").json();
    let annotations =
        json!({"muster.dev/folder": job["metadata"]["annotations"]["muster.dev/folder"]});

    let container = json!({"name": "main", "image": "python", "command": ["cat", "train.sh"]});
    let pod = json!({"spec": {"restartPolicy": "Never", "containers": [container]}});
    let metadata = json!({"name": "copy", "annotations": annotations});
    let copy = json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": {"template": pod},
    });
    cluster.write("../copy.json", &copy.to_string());

    cluster.admin(&["team", "create", "speech", "--owner", "lead"]).ok();
    cluster.admin(&["team", "add", "speech", TeamCluster::MEMBER]).ok();
    run(&cluster, "apply -n speech -f ../copy.json --dry-run");

    cluster.admin(&["team", "remove", TeamCluster::TEAM, TeamCluster::MEMBER]).ok();
    let refused = cluster.shell("muster apply -n speech -f ../copy.json");
    assert!(refused.stderr.contains("was not sent to namespace speech"), "{refused:?}");

    // Nor does it as a parameter of an experiment, whether whole or in pieces.
    let digest = annotations["muster.dev/folder"].as_str().unwrap();
    let search = |value: &str, folder: &str| {
        let line = "search -n speech a=x,y --maximize b --dry-run -o json --image python -- true";
        let mut search = run(&cluster, line).json();
        search["spec"]["parameters"][0]["feasibleSpace"]["list"] =
            json!([value, format!("{value} ")]);
        search["metadata"] = json!({"name": "peek"});
        search["spec"]["trialTemplate"]["trialSpec"]["metadata"]["annotations"] =
            json!({"muster.dev/folder": folder});
        cluster.write("../search.json", &search.to_string());
        cluster.shell("muster apply -n speech -f ../search.json")
    };
    let whole = search(digest, "${trialParameters.a}");
    assert!(whole.stderr.contains("was not sent to namespace speech"), "{whole:?}");
    search(digest.trim_start_matches("sha256:"), "sha256:${trialParameters.a}").ok();
    muster_tests::until("the experiment has failed", || {
        let status = run(&cluster, "get -n speech experiment peek -o json").stdout;
        status.contains("belongs to no object of this namespace").then_some(())
    });

    // Whoever has the files can send them.
    run(&cluster, "run -n speech --image python -- sh train.sh");
    run(&cluster, "apply -n speech -f ../copy.json");
}
