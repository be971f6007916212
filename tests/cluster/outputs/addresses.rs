//! Initializers, trials, services and copies read the addresses of what other work has written.

use muster_tests::{Instance, Outcome, ShellPipeline, TeamCluster};
use serde_json::{Value, json};

use crate::models::{file_server, outcome};

/// Each rank writes a part of a model, and a shard of a checkpoint.
const TRAINING: &str = r#"
import os, pathlib
import muster
muster.init()
rank = os.environ["RANK"]
os.mkdir("out")
pathlib.Path(f"out/part-{rank}").write_text(f"{rank}\n")
muster.step(1)
with muster.checkpoint(1) as checkpoint:
    checkpoint.path(f"shard-{rank}").write_text(f"shard-{rank}\n")
"#;

fn apply(cluster: &TeamCluster, object: &Value) {
    cluster.apply("../object.json", &object.to_string()).ok();
}

#[test]
#[ignore = "verify: needs root"]
fn initializers_trials_and_services_get_the_files_of_all_nodes() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("train.py", TRAINING);
    cluster.shell("muster run --nodes 2 --image python -- python train.py").ok();

    let script = "echo tuned $(cat /workspace/model/shard-*)";
    let spec = json!({
        "runtimeRef": {"name": "torch-distributed"},
        "initializer": {"model": {"storageUri": "checkpoint://train"}},
        "trainer": {"image": "busybox", "command": ["sh", "-ec", script]},
    });
    let version = "trainer.kubeflow.org/v1alpha1";
    let metadata = json!({"name": "tune"});
    let job =
        json!({"apiVersion": version, "kind": "TrainJob", "metadata": metadata, "spec": spec});
    apply(&cluster, &job);
    cluster.wait_for_logs("tune", "tuned shard-0 shard-1", 1);
    let events = cluster.muster(&["describe", "tune"]).ok().stdout;
    assert!(!events.contains("different versions"), "{events}");

    cluster.write("score.sh", "echo score=${1#--width=}$(cat /in/part-0 /in/part-1 | tr -d '\\n')");
    let search = "muster search width=1,2 --maximize score --image busybox --cpus 0.1 \
                  --volume job://train/out:/in -- sh score.sh";
    let best = cluster.shell(search).ok();
    assert!(best.stdout.contains("score=201 with width=2"), "{best:#?}");

    apply(&cluster, &file_server("api", "job://train/out", None));
    outcome(|words| cluster.muster(words), "api").unwrap();
    let served = "muster exec pod/api-predictor-00001-0 -- sh -c 'cat /mnt/models/part-*'";
    assert_eq!(cluster.shell(served).ok().stdout, "0\n1\n");
}

#[test]
#[ignore = "verify: needs root"]
fn an_artifact_is_copied_as_the_file_or_the_folder_that_it_is() {
    let Some(cluster) = TeamCluster::up() else { return };
    let pipeline = ShellPipeline::new("steps").step("file", &[], r#"echo 1 >"$0""#);
    let pipeline = pipeline.step("folder", &[], r#"mkdir "$0"; echo 2 >"$0/rows""#);
    cluster.write("pipeline.yaml", &pipeline.to_yaml());

    let script = "muster pipeline run pipeline.yaml --name first >&2
        muster cp run://first/file/out one >&2; muster cp run://first/folder/out . >&2
        cat one out/rows";
    assert_eq!(cluster.shell(script).ok().stdout, "1\n2\n");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_canary_that_is_read_from_the_path_of_the_stable_model_warns() {
    let instance = Instance::up();
    let project = tempfile::tempdir().unwrap();
    let predictor = "def load(path): return 1\ndef predict(model, instances): return [model]\n";
    std::fs::write(project.path().join("predictor.py"), predictor).unwrap();
    let serve = |folder: &str, options: &[&str]| {
        let model = instance.data().join(folder);
        std::fs::create_dir_all(&model).unwrap();
        let model = format!("file://{}", model.display());
        // No node has such a GPU, so no environment is built.
        let words = ["serve", "predictor.py", &model, "--name", "api", "--gpus", "64", "-d"];
        let mut command = instance.command(&words);
        Outcome::of(command.args(options).current_dir(&project).output().unwrap()).ok().stderr
    };

    serve("first", &[]);
    let same = serve("first", &["--canary", "10"]);
    assert!(same.contains("the canary then gets all requests"), "{same}");
    let other = serve("second", &["--canary", "10"]);
    assert!(!other.contains("already reads"), "{other}");
}
