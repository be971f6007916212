//! Artifacts reach the steps that need them, although the nodes share no files.

use std::fs;
use std::path::Path;

use muster_tests::{Instance, Machines, Outcome, ShellPipeline, TeamCluster, muster_binary, until};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{apply, run};
use crate::pipeline_commands::{example, states};

const NODE_1: usize = TeamCluster::NODES[0];
const NODE_2: usize = TeamCluster::NODES[1];

const WRITE_TREE: &str = r#"mkdir -p "$0/empty" "$0/bin"; cd "$0"
    seq 50000 > rows; echo true > bin/tool; chmod 750 bin/tool; chmod 555 bin
    ln -s rows inside; ln -s /etc/shadow outside"#;
/// Prints what it sees of its input, and then changes it.
const DESCRIBE: &str = r#"cd "$1"; find . | sort | xargs stat -c '%N %F %a %u'; md5sum inside
    cat outside 2> /dev/null || echo "cannot read outside"; rm rows; echo seen > "$0""#;

/// Starts a cluster whose agents log each transfer.
fn up(agent_flags: &[&str]) -> Option<TeamCluster> {
    TeamCluster::up_with(&[], &[agent_flags, &["--log=info"]].concat())
}

fn start(cluster: &TeamCluster, name: &str, pipeline: &ShellPipeline, flags: &[&str]) -> Outcome {
    cluster.write("pipeline.yaml", &pipeline.to_yaml());
    let arguments = ["pipeline", "run", "pipeline.yaml", "--name", name, "-o", "json"];
    cluster.muster(&[&arguments, flags].concat())
}

/// Returns the lines of a step's log, without their prefixes.
fn output(cluster: &TeamCluster, name: &str, task: &str) -> String {
    let logs = run(cluster, &format!("pipeline logs {name} {task}")).stdout;
    let lines = logs.lines().map(|line| line.split_once("] ").map_or(line, |(_, text)| text));
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns the artifact of a task, as `muster pipeline artifacts` shows it.
fn artifact(cluster: &TeamCluster, name: &str, task: &str) -> Value {
    let list = run(cluster, &format!("pipeline artifacts {name} -o json")).json();
    let mut items = list["items"].as_array().expect("a list").iter();
    let folder = format!("/{task}/");
    let item = items.find(|item| item["uri"].as_str().is_some_and(|uri| uri.contains(&folder)));
    item.unwrap_or_else(|| panic!("{list:#}")).clone()
}

pub(super) fn transfers_to(cluster: &TeamCluster, node: usize) -> usize {
    cluster.machines.log(node).matches("copied artifacts").count()
}

/// Returns the paths below a node's copies that match a pattern of `find -name`.
fn copies_on(cluster: &TeamCluster, node: usize, name: &str) -> String {
    let data = cluster.machines.data(node);
    let find = format!("find {}/agent/artifact-copies -name '{name}' || :", data.display());
    cluster.shell_on(node, &find).ok().stdout
}

/// Downloads the artifact of a task as the member's browser would.
fn download(cluster: &TeamCluster, name: &str, task: &str) -> String {
    let script = format!(
        r#"rm -f link; mkfifo link
        timeout 120 {muster} web --no-open > link &
        read -r link < link
        site=${{link%%/#*}}
        code=${{link##*/login/}}
        call() {{ curl -sS --noproxy '*' -H @- "$@"; }}
        session=$(echo "Authorization: Bearer ${{code%%/*}}" | call -X POST "$site/web/login")
        echo "Authorization: Bearer $(echo "$session" | cut -d '"' -f 4)" |
            call "$site/web/artifact?kind=PipelineRun&namespace=vision&{query}"
        kill $!
        wait $! || :"#,
        muster = muster_binary().display(),
        query = format_args!("name={name}&task={task}&output=out"),
    );
    cluster.shell(&script).ok().stdout
}

#[test]
#[ignore = "verify: needs root"]
fn steps_on_another_node_see_the_same_input_which_travels_once() {
    let Some(cluster) = up(&[]) else { return };
    let pipeline = ShellPipeline::new("steps")
        .step("write", &[], WRITE_TREE)
        .on("node-2")
        .step("near", &["write"], DESCRIBE)
        .step("far", &["write"], DESCRIBE)
        .on("node-1")
        .step("twin", &["write"], DESCRIBE)
        .on("node-1")
        .nested()
        .step("after", &["twin"], r#"cat "$1""#)
        .on("node-2");
    start(&cluster, "it", &pipeline, &[]).ok();

    let expected = output(&cluster, "it", "near");
    for line in ["./empty directory", "./bin/tool regular file 750", "cannot read outside"] {
        assert!(expected.contains(line), "{line}: {expected}");
    }
    assert_eq!(output(&cluster, "it", "far"), expected);
    assert_eq!(output(&cluster, "it", "twin/twin"), expected);
    assert_eq!(output(&cluster, "it", "after"), "seen");
    assert_eq!([NODE_1, NODE_2].map(|node| transfers_to(&cluster, node)), [1, 1]);

    let written = artifact(&cluster, "it", "write");
    assert_eq!(written["nodes"], json!(["node-2", "node-1"]));
    assert_eq!(written["size"], 288_894 + "true\n".len());
    assert_eq!(artifact(&cluster, "it", "near")["nodes"], json!(["node-2"]));
    assert!(run(&cluster, "get events").stdout.contains("is a link to /etc/shadow"));
}

#[test]
#[ignore = "long: waits for the clean-up"]
fn imported_and_cached_artifacts_travel_within_their_team_and_are_deleted_with_their_runs() {
    let Some(cluster) = up(&[]) else { return };
    let write = ShellPipeline::new("steps").step("write", &[], r#"echo 42 > "$0""#).on("node-1");
    start(&cluster, "first", &write, &[]).ok();
    let uri = artifact(&cluster, "first", "write")["uri"].as_str().unwrap().to_owned();

    let cached = write.step("read", &["write"], r#"cat "$1""#).on("node-2");
    let second = start(&cluster, "second", &cached, &[]).ok();
    assert!(states(&second).contains(&json!("CACHED")), "{second:?}");
    assert_eq!(output(&cluster, "second", "read"), "42");

    let importing = ShellPipeline::new("imports")
        .importer("data", &uri)
        .step("read", &["data"], r#"cat "$1""#)
        .on("node-2");
    start(&cluster, "third", &importing, &[]).ok();
    assert_eq!(output(&cluster, "third", "read"), "42");
    assert_eq!(transfers_to(&cluster, NODE_2), 1);

    cluster.admin(&["team", "create", "speech", "--owner", TeamCluster::MEMBER]).ok();
    let foreign = start(&cluster, "foreign", &importing, &["-n", "speech"]);
    assert!(foreign.code == 1 && foreign.stdout.contains("is not on node node-2"), "{foreign:?}");

    assert_ne!(copies_on(&cluster, NODE_2, "out"), "");
    for name in ["first", "second", "third"] {
        run(&cluster, &format!("delete pipelinerun {name}"));
    }
    until("the copy is deleted", || copies_on(&cluster, NODE_2, "out").is_empty().then_some(()));
}

#[test]
#[ignore = "long: starts a cluster of its own"]
fn merging_the_parts_of_a_step_opens_no_private_folder() {
    let Some(cluster) = up(&["--capacity=cpu=1"]) else { return };
    cluster.admin(&["account", "map", "bob", "--to=bob", "--uid=61002"]).ok();
    let shard = r#"mkdir -p "$0/inner"; chmod 755 "$0/inner"; echo public > "$0/inner/rank-$RANK""#;
    let gang = ShellPipeline::new("gang").step("train", &[], shard).ranks(2).cpus(1);

    // Runs the step, and changes the part that is merged first as a job that moves folders could.
    let prepare = |name: &str, change: &str| {
        start(&cluster, name, &gang, &["--no-cache"]).ok();
        let written = artifact(&cluster, name, "train");
        let uri = written["uri"].as_str().unwrap().to_owned();
        let first = if written["nodes"][0] == "node-1" { NODE_1 } else { NODE_2 };
        let data = cluster.machines.data(first);
        let script = format!(
            "cd $(find {} -path '*{uri}'); echo secret > inner/notes; chmod 644 inner/notes
            chown 61002 inner; chmod 700 inner; {change}",
            data.display()
        );
        cluster.shell_on(first, &script).ok();
        uri
    };

    prepare("whole", "chown 61002 .. .");
    let refused = cluster.muster(&["cp", "run://whole/train/out", "whole"]);
    assert!(refused.code == 3 && refused.stderr.contains("Unix account"), "{refused:?}");

    let uri = prepare("nested", "");
    let copied = cluster.muster(&["cp", "run://nested/train/out", "nested"]);
    assert_eq!(cluster.shell("grep -rs secret nested || :").ok().stdout, "", "{copied:?}");
    let reader = ShellPipeline::new("reader")
        .importer("data", &uri)
        .step("read", &["data"], r#"cat "$1/inner/notes" || :; touch "$0""#)
        .on("node-1");
    start(&cluster, "reader", &reader, &[]).ok();
    let read = output(&cluster, "reader", "read");
    assert!(read.contains("Permission denied"), "{read}");
}

#[test]
#[ignore = "long: starts a cluster of its own"]
fn the_files_of_all_ranks_reach_later_steps_and_the_workspace_stays_on_one_node() {
    let Some(cluster) = up(&["--capacity=cpu=1"]) else {
        return;
    };
    let shard = r#"mkdir -p "$0"; hostname > "$0/rank-$RANK""#;
    let list = r#"cat "$1"/rank-* | sort"#;
    let gangs = ShellPipeline::new("gangs")
        .step("train", &[], shard)
        .ranks(2)
        .cpus(1)
        .step("one", &["train"], list)
        .on("node-1")
        .step("both", &["train"], list)
        .ranks(2)
        .cpus(1);
    start(&cluster, "gangs", &gangs, &[]).ok();
    assert_eq!(output(&cluster, "gangs", "one"), "node-1\nnode-2");
    assert_eq!(output(&cluster, "gangs", "both").matches("node-2").count(), 2);
    assert_eq!([NODE_1, NODE_2].map(|node| transfers_to(&cluster, node)), [1, 1]);
    let archive = download(&cluster, "gangs", "train");
    assert!(archive.contains("rank-0") && archive.contains("rank-1"), "{archive}");

    // A folder with the name of the member's step may have been another user's before.
    for node in TeamCluster::NODES {
        let copies = cluster.machines.data(node).join("agent/artifact-copies");
        cluster.shell_on(node, &format!("chown -R 61002 {}", copies.display())).ok();
    }
    run(&cluster, "cp run://gangs/train/out of-nobody");
    cluster.admin(&["account", "map", "bob", "--to=bob", "--uid=61002"]).ok();
    let refused = cluster.muster(&["cp", "run://gangs/train/out", "of-bob"]);
    assert!(refused.code == 3 && refused.stderr.contains("Unix account"), "{refused:?}");

    // The label means something only with the value `true`.
    for node in ["node-1", "node-2"] {
        cluster.admin(&["nodes", "label", node, "muster.dev/shared-claims=false"]).ok();
    }

    // The first two steps do not fit on one node together.
    let append = r#"hostname >> /kfp-workspace/log; touch "$0""#;
    let shared = ShellPipeline::new("workspace")
        .with_workspace()
        .step("left", &[], append)
        .cpus(1)
        .step("right", &[], append)
        .cpus(1)
        .step("read", &["left", "right"], "uniq -c /kfp-workspace/log");
    start(&cluster, "shared", &shared, &[]).ok();
    let counted = output(&cluster, "shared", "read");
    assert!(counted.trim().starts_with("2 node-"), "{counted}");
}

#[test]
#[ignore = "long: starts a cluster of its own"]
fn artifacts_travel_from_a_folder_that_is_not_shared_but_its_workspace_is_refused() {
    let Some(cluster) = up(&[]) else { return };
    for node in TeamCluster::NODES {
        cluster.shell_on(node, "mkdir -m 1777 /var/lib/runs").ok();
    }
    let pipeline = ShellPipeline::new("steps")
        .with_workspace()
        .step("write", &[], r#"echo 42 | tee /kfp-workspace/answer > "$0""#)
        .on("node-1")
        .step("read", &["write"], r#"cat "$1"; touch "$0""#)
        .on("node-2")
        .step("look", &["read"], "ls /kfp-workspace")
        .on("node-2");
    let failed = start(&cluster, "it", &pipeline, &["--root=/var/lib/runs"]);

    assert!(failed.stdout.contains("look: the workspace of its run"), "{failed:?}");
    assert_eq!(output(&cluster, "it", "read"), "42");
}

#[test]
#[ignore = "long: waits for the clean-up"]
fn artifacts_travel_from_the_default_root_of_nodes_that_do_not_isolate_users() {
    let Some(cluster) = up(&["--run-as=root"]) else { return };
    let count = r#"echo "$(hostname) $(ls "$1" | wc -l)"; rm -r "$1"/*; touch "$0""#;
    let pipeline = ShellPipeline::new("fan-out")
        .step("make", &[], r#"mkdir "$0"; touch "$0/a" "$0/b""#)
        .on("node-1")
        .step("left", &["make"], count)
        .on("node-1")
        .step("right", &["make"], count)
        .on("node-2")
        .step("again", &["make", "right"], count)
        .on("node-2");
    start(&cluster, "it", &pipeline, &[]).ok();

    let outputs = ["left", "right", "again"].map(|task| output(&cluster, "it", task));
    assert_eq!(outputs, ["node-1 2", "node-2 2", "node-2 2"]);
    assert_eq!([NODE_1, NODE_2].map(|node| transfers_to(&cluster, node)), [0, 1]);
    let uri = artifact(&cluster, "it", "make")["uri"].as_str().unwrap().to_owned();
    assert!(Path::new(&uri).starts_with(cluster.machines.data(TeamCluster::COORDINATOR)), "{uri}");

    let original = cluster.path(NODE_1, &uri);
    assert!(original.join("a").exists());
    run(&cluster, "delete pipelinerun it");
    until("the original and the copy are deleted", || {
        (!original.exists() && copies_on(&cluster, NODE_2, "out").is_empty()).then_some(())
    });
}

#[test]
#[ignore = "long: starts a cluster of its own"]
fn the_cached_artifacts_of_a_deleted_run_travel_whole_and_outlive_a_drain() {
    let Some(mut cluster) = up(&["--capacity=cpu=1"]) else { return };
    let pipeline = ShellPipeline::new("gangs")
        .step("whole", &[], r#"echo 42 > "$0""#)
        .on("node-2")
        .step("unread", &[], r#"echo 43 > "$0""#)
        .on("node-2")
        .step("shards", &[], r#"mkdir -p "$0"; touch "$0/$RANK""#)
        .ranks(2)
        .cpus(1);
    start(&cluster, "first", &pipeline, &[]).ok();
    let [whole, shards] = ["whole", "shards"].map(|task| artifact(&cluster, "first", task));
    // This run takes all from the cache, and so keeps their files.
    start(&cluster, "second", &pipeline, &[]).ok();
    run(&cluster, "delete pipelinerun first");
    run(&cluster, "cp run://second/whole/out whole");
    assert_eq!(cluster.read("whole"), "42\n");
    run(&cluster, "cp run://second/shards/out shards");
    assert_eq!(cluster.shell("ls shards").ok().stdout, "0\n1\n");

    let read = |name, artifact: &Value| {
        let pipeline = ShellPipeline::new("imports")
            .importer("data", artifact["uri"].as_str().unwrap())
            .step("read", &["data"], r#"ls "$1""#)
            .on("node-1");
        start(&cluster, name, &pipeline, &[])
    };
    read("third", &whole).ok();
    read("fourth", &shards).ok();
    assert_eq!(output(&cluster, "fourth", "read"), "0\n1");

    cluster.admin(&["nodes", "drain", "node-2", "--move-data"]).ok();
    cluster.machines.kill(NODE_2);
    assert_eq!(artifact(&cluster, "second", "unread")["nodes"], json!(["node-1"]));

    // The step's job is gone, so the owner of its files decides who may read them.
    run(&cluster, "cp run://second/unread/out unread");
    let copies = cluster.machines.data(NODE_1).join("agent/artifact-copies");
    cluster.shell_on(NODE_1, &format!("chown -R 61002 {}", copies.display())).ok();
    let copy = ["cp", "run://second/unread/out", "foreign"];
    let refused = cluster.muster(&copy);
    assert!(refused.code == 3 && refused.stderr.contains("Unix account"), "{refused:?}");
    cluster.admin(&["account", "map", TeamCluster::MEMBER, "--to=ada", "--uid=61002"]).ok();
    cluster.muster(&copy).ok();
}

#[test]
#[ignore = "long: starts a cluster of its own"]
fn nodes_that_share_the_root_copy_nothing() {
    let flags = ["--capacity=cpu=1", "--log=info"];
    let Some(machines) = Machines::start_with(1, &[], 2, &flags) else { return };
    let pipeline = ShellPipeline::new("steps")
        .step("train", &[], r#"mkdir -p "$0"; touch "$0/$RANK""#)
        .ranks(2)
        .cpus(1)
        .step("check", &["train"], r#"cat "$1/0" "$1/1""#)
        .ranks(2)
        .cpus(1);
    let file = machines.shared().join("pipeline.yaml");
    fs::write(&file, pipeline.to_yaml()).unwrap();
    machines.muster(&["pipeline", "run", &file.to_string_lossy()]).ok();

    for agent in machines.agents() {
        let log = machines.log(agent);
        assert!(log.contains("INFO") && !log.contains("copied artifacts"), "{log}");
    }
}

#[test]
#[ignore = "long: starts a cluster of its own"]
fn a_service_runs_on_the_node_of_the_artifact_that_it_names() {
    let Some(cluster) = up(&[]) else { return };
    let write = r#"mkdir "$0"; echo 42 > "$0/weights""#;
    let pipeline = ShellPipeline::new("steps").step("train", &[], write).on("node-2");
    start(&cluster, "it", &pipeline, &[]).ok();

    let server = "grep 42 /mnt/models/weights && exec python -m http.server 8080";
    let container = json!({
        "name": "kserve-container", "image": "python", "command": ["sh", "-c", server],
        "env": [{"name": "STORAGE_URI", "value": artifact(&cluster, "it", "train")["uri"]}],
    });
    let service = json!({
        "apiVersion": "serving.kserve.io/v1beta1", "kind": "InferenceService",
        "metadata": {"name": "model"}, "spec": {"predictor": {"containers": [container]}},
    });
    apply(&cluster, &service);
    run(&cluster, "wait isvc/model --timeout 60s");
}

#[test]
#[ignore = "long: loses a node"]
fn the_artifacts_of_a_lost_node_come_from_a_copy_or_are_missing_and_computed_again() {
    let Some(mut cluster) = up(&[]) else { return };
    let write = r#"echo 42 > "$0""#;
    let pipeline = |node: &str| {
        ShellPipeline::new("steps")
            .step("copied", &[], write)
            .on(node)
            .step("single", &[], &format!("{write}; true"))
            .on(node)
            .step("read", &["copied"], r#"cp "$1" "$0""#)
            .on("node-2")
    };
    start(&cluster, "first", &pipeline("node-1"), &[]).ok();
    cluster.machines.kill(NODE_1);

    let single = artifact(&cluster, "first", "single");
    assert!(single["missing"].as_str().is_some_and(|why| why.contains("node-1")), "{single}");
    assert_eq!(artifact(&cluster, "first", "copied")["nodes"], json!(["node-2"]));
    assert_eq!(download(&cluster, "first", "copied"), "42\n");
    assert!(download(&cluster, "first", "single").contains("is missing"));
    let list = "curl -sS --noproxy '*' 'localhost:7451/apis/v2beta1/artifacts?namespace=vision'";
    let listed = cluster.shell_on(TeamCluster::COORDINATOR, list).ok().stdout;
    assert_eq!(listed.matches("missing: ").count(), 1, "{listed}");

    let second = start(&cluster, "second", &pipeline("node-2"), &[]).ok().json();
    for task in second["tasks"].as_array().unwrap() {
        let expected = if task["path"] == "single" { "SUCCEEDED" } else { "CACHED" };
        assert_eq!(task["state"], expected, "{second:#}");
    }

    let importing = ShellPipeline::new("imports")
        .importer("data", single["uri"].as_str().unwrap())
        .step("read", &["data"], r#"ls "$1" || true"#)
        .on("node-2");
    let failed = start(&cluster, "third", &importing, &[]);
    assert!(failed.code == 1 && failed.stdout.contains("node-1, which does not"), "{failed:?}");
}

#[test]
#[ignore = "long: writes 100,000 files"]
fn an_artifact_of_many_files_arrives_whole_although_its_source_is_killed_on_the_way() {
    let Some(mut cluster) = up(&[]) else { return };
    let write = r#"mkdir "$0"; cd "$0"; seq 100000 | xargs touch; seq 100000 > 100000"#;
    let count = r#"ls "$1" | wc -l; tail -n 1 "$1/100000""#;
    let pipeline = ShellPipeline::new("many")
        .step("write", &[], write)
        .on("node-1")
        .step("count", &["write"], count)
        .on("node-2");
    start(&cluster, "it", &pipeline, &["--detach"]).ok();

    let has_begun = || !copies_on(&cluster, NODE_2, ".muster-cp-*").is_empty();
    until("the transfer has begun", || has_begun().then_some(()));
    cluster.machines.signal(NODE_1, Signal::STOP);
    assert_eq!(transfers_to(&cluster, NODE_2), 0, "the transfer was over too soon");
    cluster.machines.kill(NODE_1);
    until("the transfer has failed", || {
        cluster.machines.log(NODE_2).contains("cannot copy artifacts").then_some(())
    });
    cluster.machines.launch(NODE_1);

    run(&cluster, "pipeline follow it");
    assert_eq!(output(&cluster, "it", "count"), "100000\n100000");
    assert_eq!(copies_on(&cluster, NODE_2, ".muster-cp-*"), "");
}

#[test]
#[ignore = "long: builds the environments of the examples"]
fn the_examples_give_the_results_of_one_machine_with_their_steps_on_different_nodes() {
    let examples = [
        ("preprocess_train", &["preprocess", "train"][..]),
        ("train_evaluate", &["load", "train", "evaluate"]),
    ];
    // This also builds the environments, which the nodes cannot download.
    let machine = Instance::up();
    let expected =
        examples.map(|(name, _)| machine.muster(&["pipeline", "run", &example(name)]).ok().stdout);
    drop(machine);

    let Some(cluster) = up(&[]) else { return };
    for ((name, steps), expected) in examples.into_iter().zip(expected) {
        let mut executors = json!({});
        for (step, node) in steps.iter().zip(["node-1", "node-2"].into_iter().cycle()) {
            executors[format!("exec-{step}")] =
                json!({"nodeSelector": {"labels": {"kubernetes.io/hostname": node}}});
        }
        let platforms = json!({"kubernetes": {"deploymentSpec": {"executors": executors}}});
        let compiled = fs::read_to_string(example(name)).unwrap();
        let file = format!("{compiled}\n---\n{}\n", json!({"platforms": platforms}));
        cluster.write("example.yaml", &file);

        assert_eq!(run(&cluster, "pipeline run example.yaml").stdout, expected);
    }
    // Three models go to the first node, and two data sets to the second.
    assert_eq!([NODE_1, NODE_2].map(|node| transfers_to(&cluster, node)), [3, 2]);
}
