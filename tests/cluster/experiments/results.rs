//! What trials get and leave behind: checkpoints, collectors, logs, and the search of `muster run`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use muster_tests::{Instance, Outcome, Role, until};
use serde_json::{Value, json};

use super::{with_script, write};

fn contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is missing in:\n{text}");
}

fn trials(instance: &Instance, experiment: &str) -> Vec<Value> {
    let rows = instance.muster(&["experiment", "export", experiment, "-o", "json"]).ok().json();
    rows.as_array().expect("a list").clone()
}

/// The name of the trial that `muster run` has printed.
fn best(run: &Outcome) -> &str {
    run.stdout.split(':').next().expect("a name")
}

#[test]
#[ignore = "verify: starts daemons"]
fn any_curve_can_be_the_objective_and_worse_trials_stop_at_the_same_step() {
    let instance = Instance::up();
    let folder = instance.data().join("project");
    fs::create_dir(&folder).expect("room");
    // The fourth trial has the best first report, but at a step at which the others were better.
    let script = r#"echo >>started; n=$(wc -l <started); echo '[train] loss: 0.1'
        [ $n = 4 ] && echo '[val] step 20, loss: 8.5' && exec sleep 1000
        echo "[val] step 10, loss: 9.$n"; echo "[val] step 20, loss: 1.$n""#;
    let options = "search x=1..4 --stop-early --parallel 1 --workspace shared --name s";
    let mut arguments: Vec<&str> = options.split(' ').collect();
    arguments.extend(["--minimize", "val loss", "--", "sh", "-c", script]);
    let output = instance.command(&arguments).current_dir(&folder).output();
    let run = Outcome::of(output.expect("it starts")).ok();

    contains(&run.stdout, ": val loss=1.1 with x=");
    let rows = trials(&instance, "s");
    let stopped = rows.iter().filter(|row| row["state"] == "EarlyStopped");
    assert_eq!(stopped.count(), 1, "{rows:?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_search_runs_a_program_and_runs_anew_when_repeated() {
    let instance = Instance::up();
    let folder = instance.data().join("project");
    fs::create_dir(&folder).expect("room");
    let search = |script: &str| {
        fs::write(
            folder.join("train.py"),
            format!("import sys, muster\nx = int(sys.argv[1][4:])\n{script}\n"),
        )
        .expect("room");
        let words = "run --search x=-1..2 --minimize loss -- /usr/bin/python3 train.py";
        let mut command = instance.command(&words.split(' ').collect::<Vec<_>>());
        Outcome::of(command.current_dir(&folder).output().expect("it starts"))
    };

    let run = search("print('training'); muster.init(); muster.step(1, loss=x * x)").ok();
    contains(&run.stdout, ": loss=0 with x=0");
    contains(&instance.muster(&["logs", best(&run)]).ok().stdout, "training");
    contains(&instance.muster(&["logs", "train-search"]).ok().stdout, "training");
    contains(&instance.muster(&["describe", "trial", best(&run)]).ok().stdout, "TrialSucceeded");
    let csv = instance.muster(&["experiment", "export", "train-search"]).ok().stdout;
    assert!(csv.starts_with("trial,state,x,loss\n") && csv.contains(",Succeeded,-1,1\n"), "{csv}");

    let run = search("print('Loss: 0.25')");
    assert_eq!(run.code, 1, "{run:#?}");
    contains(&run.stderr, "the earlier search train-search is kept");
    contains(&run.stderr, r#"the closest line is "Loss: 0.25""#);
    let trial = trials(&instance, "train-search-2").remove(0);
    contains(
        &instance.muster(&["logs", trial["trial"].as_str().expect("a name")]).ok().stdout,
        "Loss",
    );
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_manifest_without_a_result_fails_and_may_write_next_to_its_metrics() {
    let instance = Instance::up();
    let run = |script: &str| {
        let file = json!({"kind": "File", "path": "/trial-logs/validation/metrics"});
        let collector = json!({"collector": {"kind": "File"}, "source": {"fileSystemPath": file}});
        let text = with_script(script)
            .replace("maxFailedTrialCount: 3", &format!("metricsCollectorSpec: {collector}"))
            .replace("maxTrialCount: 8", "maxTrialCount: 3")
            .replace("        template:", "        backoffLimit: 0\n        template:");
        instance.muster(&["run", &write(&instance, &text)])
    };
    let failed = run("exit 7");
    assert_eq!(failed.code, 1, "{failed:#?}");
    contains(&failed.stderr, "no trial has a result for loss");
    let again = run("mkdir /trial-logs/train && echo loss=1 > /trial-logs/validation/metrics").ok();
    contains(&again.stdout, "loss=1 with");
}

#[test]
#[ignore = "verify: starts daemons"]
fn checkpoints_of_a_population_follow_their_trials_to_other_nodes() {
    let mut instance = Instance::new();
    instance.start(Role::Coordinator);
    instance.wait_until_ready();
    let _agents = ["a", "b"].map(|name| {
        let mut agent = Instance::new();
        agent.servers = Some(instance.server());
        agent.token = Some(instance.data().join("token"));
        agent.flags = vec!["--node-name".into(), name.into()];
        agent.start(Role::Agent);
        agent
    });

    until("both nodes have joined", || (instance.sessions() == Some(2)).then_some(()));
    let settings = [
        ("suggestion_trial_dir", "/state"),
        ("n_population", "5"),
        ("truncation_threshold", "0.2"),
    ];

    let settings = settings.map(|(name, value)| json!({"name": name, "value": value}));
    let algorithm = json!({"algorithmName": "pbt", "algorithmSettings": settings});
    // Each trial fills a node, and adds the node's name to the list that it inherits.
    let cpus = std::thread::available_parallelism().expect("the CPU count is known").get();
    let container = json!({
        "resources": {"requests": {"cpu": cpus}},
        "env": [{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
    });

    let script = "echo $NODE >> /state/nodes; echo loss=-$(wc -l < /state/nodes) moves=$(uniq \
        /state/nodes | wc -l)";
    let text = with_script(script)
        .replace("{algorithmName: random}", &algorithm.to_string())
        .replace("Name: loss}", "Name: loss, additionalMetricNames: [moves]}")
        .replace("maxTrialCount: 8", "maxTrialCount: 20")
        .replace(
            "image: busybox",
            &format!(
                "image: busybox\n              resources: {}\n              env: {}",
                container["resources"], container["env"]
            ),
        );

    let run = instance.muster(&["run", &write(&instance, &text)]).ok();
    let trials = trials(&instance, "rate");
    for trial in &trials {
        let generation =
            trial["trial"].as_str().and_then(|name| name.split('-').nth(1)?.parse::<i32>().ok());
        assert_eq!(
            trial["metrics"]["loss"],
            (-1 - generation.expect("it is in the name")).to_string()
        );
    }

    assert!(trials.iter().any(|trial| trial["metrics"]["moves"] != "1"), "{trials:?}");
    let copy = instance.data().join("copy");
    instance.muster(&["cp", &format!("{}:/state", best(&run)), &copy.to_string_lossy()]).ok();
    assert!(fs::read_to_string(copy.join("nodes")).expect("it is copied").lines().count() >= 4);
}

#[test]
#[ignore = "long: searches with pbt, darts, enas and a custom collector"]
fn the_examples_train_real_models() {
    let instance = Instance::up();
    let run = |name: &str| {
        let file = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join(format!("../examples/experiments/{name}.yaml"));
        instance.muster(&["run", &file.to_string_lossy()]).ok()
    };
    let values = |experiment: &str, metric: &str| -> Vec<f64> {
        let value = |trial: &Value| trial["metrics"][metric].as_str()?.parse().ok();
        trials(&instance, experiment).iter().map(|trial| value(trial).expect("a result")).collect()
    };
    run("pbt");
    let steps: BTreeSet<u32> =
        values("population", "steps").into_iter().map(|steps| steps as u32).collect();
    assert!(steps.is_superset(&[20, 40, 60, 80].into()), "{steps:?}");
    contains(&run("darts").stdout, "Best-Genotype=Genotype([");
    run("enas");
    assert_eq!(values("enas", "accuracy").len(), 4);
    let collected = run("collector");
    assert!(values("collected", "accuracy").iter().all(|accuracy| *accuracy > 0.9));
    contains(&instance.muster(&["logs", best(&collected)]).ok().stdout, "400 predictions");
}

#[test]
#[ignore = "verify: starts daemons"]
fn rank_0_decides_a_search_with_several_processes_on_one_node() {
    let instance = Instance::up();
    let project = tempfile::tempdir().unwrap();
    // Rank 1 prints last, and alone reports `tokens`.
    let script = "if [ $RANK = 0 ]; then echo loss=0.$1; touch done-$1; exit; fi
        until [ -e done-$1 ]; do sleep 0.05; done; echo loss=0.$((10 - $1)) tokens=$1";
    std::fs::write(project.path().join("train.sh"), script).unwrap();

    for (name, goal, best) in [("loss", "--minimize", "0.1"), ("tokens", "--maximize", "3")] {
        let words = format!(
            "run --name {name} --no-install --nproc-per-node 2 --gpus 0 --search x=1,3 \
             {goal} {name} -- sh train.sh {{x}}"
        );
        let mut run = instance.command(&words.split(' ').collect::<Vec<_>>());
        Outcome::of(run.current_dir(&project).output().unwrap()).ok();

        let get = ["get", &format!("experiment/{name}"), "-o", "json"];
        let status = instance.muster(&get).ok().json()["status"].take();
        assert_eq!(status["currentOptimalTrial"]["observation"]["metrics"][0]["latest"], best);
    }
}
