//! Results that were fetched into the project are part of the next snapshot, and never win over
//! what the job has written.

use muster_tests::TeamCluster;
use serde_json::json;

use super::run_on_two_nodes;

#[test]
#[ignore = "verify: needs root"]
fn writes_and_deletions_of_any_rank_win_over_the_snapshot() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    cluster.shell("mkdir model; cd model; echo old | tee 0 1 2 vocabulary").ok();
    let script = "cd model; echo new >$RANK; [ $RANK = 1 ] || { rm 2; echo old >vocabulary; }
        mkdir /tmp/out; echo part >/tmp/out/$RANK";
    run_on_two_nodes(&cluster, "--fetch ../all", script).ok();

    cluster.shell("muster cp train:model ../model; muster cp train:model/1 ../one").ok();
    for folder in ["../all/model", "../model"] {
        let files = cluster.shell(&format!("cd {folder}; grep '' *")).ok().stdout;
        assert_eq!(files, "0:new\n1:new\nvocabulary:old\n", "{folder}");
    }
    assert_eq!(cluster.read("../one"), "new\n");
    let half = cluster.shell("muster cp train:/tmp/out ../half").ok();
    assert!(half.stderr.contains("only the files of the first"), "{half:#?}");

    let summary = cluster.muster(&["explain", "train", "-o", "json"]).ok().json();
    let is_second = summary["replicas"][1]["node"] == "node-2";
    cluster.machines.kill(TeamCluster::NODES[usize::from(is_second)]);
    let doubtful = cluster.shell("muster cp train:model/1 ../one").ok();
    assert!(doubtful.stderr.contains("may have a later version"), "{doubtful:#?}");
}

/// `run` starts a job `train`, in which only the last rank writes.
fn check_resumes(cluster: &TeamCluster, run: &str, last_rank: u32) {
    let script =
        format!("[ $RANK != {last_rank} ] || {{ echo $(($(cat step) + 1)) >new; mv new step; }}");
    cluster.write("train.sh", &script);
    cluster.write("step", "0");
    let step_after = |commands: &str| {
        cluster.shell(commands).ok();
        cluster.shell("muster cp train:step ../step").ok();
        cluster.read("../step")
    };

    let resume = run.replacen("run", "run --resume", 1);
    assert_eq!(step_after(run), "1\n");
    assert_eq!(step_after(&format!("cp -p ../step ../first; {resume}")), "2\n");
    assert_eq!(step_after(&format!("cp -p ../first step; {resume}")), "3\n");
    assert_eq!(step_after(&format!("echo 10 >step; {resume}")), "11\n");

    // The job does not write this version, which must outlast further resumes.
    cluster.write("train.sh", "cat step");
    assert_eq!(step_after(&format!("echo 20 >step; {resume}")), "20\n");
    assert_eq!(step_after(&resume), "20\n");
}

#[test]
#[ignore = "verify: needs root"]
fn a_program_resumes_from_the_later_of_its_file_and_the_users() {
    let Some(cluster) = TeamCluster::up() else { return };
    check_resumes(&cluster, "muster run --name train -N2 --image busybox -- sh -e train.sh", 1);
}

#[test]
#[ignore = "verify: needs root"]
fn a_manifest_resumes_from_the_later_of_its_file_and_the_users() {
    let Some(cluster) = TeamCluster::up() else { return };
    let container = json!({"name": "pytorch", "image": "busybox", "command": ["sh", "train.sh"]});
    let master = json!({"replicas": 1, "template": {"spec": {"containers": [container]}}});
    let manifest = json!({
        "apiVersion": "kubeflow.org/v1",
        "kind": "PyTorchJob",
        "metadata": {"name": "train"},
        "spec": {"pytorchReplicaSpecs": {"Master": master}},
    });
    cluster.write("job.json", &manifest.to_string());
    check_resumes(&cluster, "muster run --workspace private job.json", 0);
}

#[test]
#[ignore = "verify: needs root"]
fn a_job_that_resumes_elsewhere_with_new_code_keeps_what_it_wrote_over_the_snapshot() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("step", "sent");
    let mut options = "";
    for node in ["node-1", "node-2", "node-1"] {
        use_only(&cluster, node);
        cluster.write("train.sh", &format!("printf ' {node}' >>step # {options}"));
        cluster.shell(&format!("muster run {options} --image busybox -- sh train.sh")).ok();
        options = "--resume train";
    }

    cluster.shell("muster cp train:step ..").ok();
    assert_eq!(cluster.read("../step"), "sent node-1 node-2 node-1");
}

#[test]
#[ignore = "long: needs root"]
fn a_fetched_file_stays_an_output_and_an_edited_one_does_not() {
    let Some(cluster) = TeamCluster::up() else { return };
    // The folder is large enough for an overlay.
    cluster.shell("head -c 17M /dev/zero >data.bin").ok();
    for (name, second_node) in [("stays", "node-1"), ("moves", "node-2")] {
        let run = format!("muster run --name {name} --image busybox");
        cluster.shell("rm -f model config latest").ok();
        use_only(&cluster, "node-1");
        cluster.write("train.sh", "echo weights >model; echo old >config; ln -s 1 latest");
        cluster.shell(&format!("{run} -- sh train.sh; muster cp job://{name} ../{name}")).ok();
        cluster.write("train.sh", "ln -sfn 2 latest");
        cluster.shell(&format!("{run} --resume -- sh train.sh")).ok();

        use_only(&cluster, second_node);
        cluster.shell(&format!("mv ../{name}/* .; echo new >config")).ok();
        cluster.write("train.sh", "echo sees $(cat config) $(readlink latest)");
        let resumed =
            cluster.shell(&format!("{run} --resume --fetch ../{name} -- sh train.sh")).ok();

        assert!(resumed.stdout.contains("sees new 2"), "{resumed:#?}");
        assert_eq!(cluster.shell(&format!("ls ../{name}")).ok().stdout, "latest\nmodel\n");
    }
}

fn use_only(cluster: &TeamCluster, node: &str) {
    cluster.admin(&["nodes", "cordon", "node-1"]).ok();
    cluster.admin(&["nodes", "cordon", "node-2"]).ok();
    cluster.admin(&["nodes", "uncordon", node]).ok();
}
