//! Restarts, drains and retention do not cost the only copy of what a job has saved.

use muster_tests::{TeamCluster, until};
use serde_json::{Value, json};

use super::run;

#[test]
#[ignore = "verify: needs root"]
fn a_script_with_its_own_checkpoint_resumes_with_restart_arguments_or_has_it_saved() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("train.py", include_str!("own_checkpoint.py"));

    let plain = run(&cluster, "run --name plain --image python -- python train.py");
    assert_eq!(plain.stdout.matches("starting at step 1\n").count(), 2, "{plain:?}");
    let events = run(&cluster, "describe plain").stdout;
    assert!(plain.stderr.contains("Muster knows no checkpoint"), "{plain:?}");
    assert!(plain.stderr.contains("files that it wrote (ckpt.txt)"), "{plain:?}\n{events}");
    let (_, advice) = plain.stderr.split_once("fetch them with `muster ").unwrap();
    run(&cluster, advice.split('`').next().unwrap());
    assert_eq!(cluster.read("before-2/ckpt.txt").trim_end(), "50");

    let options = "--name told --image python --restart-args --continue";
    let told = run(&cluster, &format!("run {options} -- python train.py"));
    assert!(told.stdout.contains("starting at step 51\n"), "{told:?}");
    assert!(!told.stderr.contains("Muster knows no checkpoint"), "{told:?}");

    let resumed = run(&cluster, "run --resume plain --image python -- python train.py --continue");
    assert!(!resumed.stderr.contains("before-2"), "an earlier warning is repeated: {resumed:?}");
}

#[test]
#[ignore = "verify: needs root"]
fn a_restart_whose_files_cannot_be_saved_waits_for_the_owner() {
    let Some(cluster) = TeamCluster::up() else { return };
    // The sparse file is larger than any disk's free space.
    let script = "[ -e ckpt ] && exec echo \"found $(cat ckpt)\"; \
                  echo 50 > ckpt; truncate -s 8T huge; kill -9 $$";
    cluster.write("train.sh", script);

    let stopped = cluster.muster(&["run", "--image", "busybox", "--", "sh", "train.sh"]);
    assert_eq!(stopped.code, 1, "{stopped:?}");
    assert!(stopped.stderr.contains("`muster resume -n vision train`"), "{stopped:?}");

    run(&cluster, "resume train");
    cluster.wait_for_logs("train", "found 50", 1);
}

#[test]
#[ignore = "verify: needs root"]
fn a_drained_gang_waits_for_a_node_that_has_its_checkpoint() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("train.py", include_str!("sharded.py"));
    run(&cluster, "run -d --nodes 2 --image python -- python train.py");
    cluster.wait_for_logs("train", "training", 2);

    cluster.admin(&["nodes", "drain", "node-1", "node-2"]).ok();
    until("the gang waits for its nodes", || {
        let description = run(&cluster, "describe train").stdout;
        description.contains("waits until it may use node-1, node-2 again").then_some(())
    });

    cluster.admin(&["nodes", "uncordon", "node-2"]).ok();
    cluster.wait_for_logs("train", "resumed with shard-0 shard-1", 2);
    assert_eq!(cluster.wait_for_phase("train", "Succeeded")["restarts"], 0);
}

#[test]
#[ignore = "verify: needs root"]
fn retention_deletes_the_only_copy_of_an_output_only_by_a_period_of_its_own() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("save.sh", "if [ $RANK = 1 ]; then echo weights > model.pt; fi");
    cluster.write("quiet.sh", "mkdir logs");
    run(&cluster, "run --nodes 2 --image busybox -- sh save.sh");
    run(&cluster, "run --nodes 2 --image busybox -- sh quiet.sh");
    let has_expired = |name| (cluster.muster(&["explain", name]).code != 0).then_some(());

    let policy = cluster.admin(&["retention", "1s"]).ok();
    assert!(policy.stderr.contains("--outputs sets a period for it"), "{policy:?}");
    // Jobs are inspected in the order of their creation.
    until("the job without outputs has expired", || has_expired("quiet"));
    run(&cluster, "cp save/worker-1:model.pt .");
    assert_eq!(cluster.read("model.pt"), "weights\n");

    let policy = cluster.admin(&["retention", "--outputs", "1s"]).ok();
    assert!(policy.stderr.contains("destroys the only copy of the models"), "{policy:?}");
    until("the job with an output has expired", || has_expired("save"));
}

#[test]
#[ignore = "verify: needs root"]
fn a_cleared_suspend_is_reported_and_an_annotation_keeps_it() {
    let Some(cluster) = TeamCluster::up() else { return };
    let submit = |name: &str, annotations: Value| {
        let container = json!({"name": "main", "image": "busybox", "command": ["true"]});
        let pod = json!({"restartPolicy": "Never", "containers": [container]});
        let labels = json!({"kueue.x-k8s.io/queue-name": "default"});
        let job = json!({
            "apiVersion": "batch/v1", "kind": "Job",
            "metadata": {"name": name, "labels": labels, "annotations": annotations},
            "spec": {"suspend": true, "template": {"spec": pod}},
        });
        cluster.write("job.json", &job.to_string());
        run(&cluster, "apply -f job.json").stderr
    };

    let warnings = submit("kept", json!({"muster.dev/keep-suspended": "true"}));
    assert!(!warnings.contains("suspend"), "{warnings}");
    let warnings = submit("started", json!({}));
    assert!(warnings.contains("spec.suspend: was cleared"), "{warnings}");
    assert!(warnings.contains("muster.dev/keep-suspended"), "{warnings}");

    cluster.wait_for_phase("started", "Succeeded");
    cluster.wait_for_phase("kept", "Suspended");
    run(&cluster, "resume kept");
    cluster.wait_for_phase("kept", "Succeeded");
}

#[test]
#[ignore = "verify: needs root"]
fn a_pattern_selects_the_newest_checkpoint_of_the_job_itself_on_another_node() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.shell("mkdir -p out/c-5000; echo earlier >out/c-5000/state").ok();
    let script = "[ $# = 0 ] || exec echo \"got $* with $MUSTER_AUTO_RESUME\"; \
                  for n in 900 1000; do mkdir out/c-$n; echo $n >out/c-$n/state; done; \
                  echo saved on $MUSTER_NODE; exec sleep 600";
    cluster.write("train.sh", script);
    let arguments = "--restart-args=--from={newest:out/c-*} --best {newest:*.pt} --again";
    let options = ["run", "-d", "--auto-resume", "--image", "busybox", arguments];
    cluster.muster(&[&options[..], &["--", "sh", "train.sh"]].concat()).ok();
    let logs = cluster.wait_for_logs("train", "saved on node-", 1);
    let node = logs.split("saved on ").nth(1).unwrap().split_whitespace().next().unwrap();

    cluster.admin(&["nodes", "drain", node]).ok();
    cluster.wait_for_logs("train", "got --from=out/c-1000 --again with 1", 1);
    cluster.wait_for_phase("train", "Succeeded");
    let description = run(&cluster, "describe train").stdout;
    assert!(description.contains("NotAutoResumed"), "{description}");
}
