//! Katib experiments with real trials that print their metrics.

mod reconnection;
mod results;

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpStream;
use std::process::Child;

use muster_tests::{Instance, Role, free_port, until};
use serde_json::{Value, json};

const EXPERIMENT: &str = r#"
apiVersion: kubeflow.org/v1beta1
kind: Experiment
metadata: {name: rate}
spec:
  objective: {type: minimize, objectiveMetricName: loss}
  algorithm: {algorithmName: random}
  parallelTrialCount: 3
  maxTrialCount: 8
  maxFailedTrialCount: 3
  parameters:
  - {name: lr, parameterType: double, feasibleSpace: {min: "0.01", max: "0.05"}}
  trialTemplate:
    primaryContainerName: main
    trialParameters:
    - {name: learningRate, reference: lr}
    trialSpec:
      apiVersion: batch/v1
      kind: Job
      spec:
        template:
          spec:
            restartPolicy: Never
            containers:
            - name: main
              image: busybox
              command:
              - awk
              - 'BEGIN {d = ${trialParameters.learningRate} - 0.03; print "epoch 1: loss=" (d < 0 ? -d : d) ", trial=" ENVIRON["KATIB_TRIAL_NAME"]}'
"#;

fn write(instance: &Instance, text: &str) -> String {
    let path = instance.data().join("experiment.yaml");
    fs::write(&path, text).expect("it can be written");
    path.to_string_lossy().into_owned()
}

#[test]
#[ignore = "verify: needs root"]
fn a_trial_that_names_a_path_in_the_machines_tmp_is_warned() {
    let Some(instance) = crate::volumes::without_namespaces::up_without("user") else { return };
    let manifest = EXPERIMENT.replace("Count: 8", "Count: 1").replace("Count: 3", "Count: 1");

    for (name, path, is_warned) in [("named", "/var/tmp/shard", true), ("other", "shard", false)] {
        let manifest = manifest.replace("name: rate", &format!("name: {name}"));
        let file = write(&instance, &manifest.replace("epoch 1:", path));
        let run = instance.muster(&["run", &file]).ok();
        let trial = run.stdout.split(':').next().expect("the best trial");
        let events = instance.muster(&["describe", trial]).ok().stdout;
        assert_eq!(events.contains(&format!("{path} is on node")), is_warned, "{events}");
        let warnings = run.stderr.matches(&format!("{path} is on node")).count();
        assert_eq!(warnings, usize::from(is_warned), "{run:#?}");
    }
}

#[test]
#[ignore = "verify: waits until an experiment polls its jobs"]
fn an_experiment_says_why_its_trials_are_queued() {
    let instance = Instance::up_with(&["--node-name", "one"]);
    let selector = "nodeSelector: {pool: compute}\n            restartPolicy";
    let file = write(&instance, &EXPERIMENT.replace("restartPolicy", selector));
    instance.muster(&["apply", "-f", &file]).ok();
    let status =
        || instance.muster(&["get", "experiment/rate", "-o", "json"]).ok().json()["status"].take();

    let reason = until("it has a reason", || status()["waitingFor"].as_str().map(str::to_owned));
    let trial = status()["runningTrialList"][0].take();
    let of_job = instance.muster(&["explain", trial.as_str().unwrap(), "-o", "json"]).ok().json();
    assert_eq!(of_job["wait"], reason);
    for command in ["explain", "describe"] {
        let text = instance.muster(&[command, "rate"]).ok().stdout;
        assert!(text.contains(&reason), "{text}");
    }

    let text = instance.muster(&["describe", "rate"]).ok().stdout;
    assert!(text.contains("Trials:      3 Queued\n"), "{text}");

    instance.muster(&["nodes", "label", "one", "pool=compute"]).ok();
    instance.muster(&["wait", "experiment/rate"]).ok();
    assert!(status()["waitingFor"].is_null());

    // A warning about the template is printed once, and kept.
    let unknown =
        EXPERIMENT.replace("restartPolicy", "favouriteColour: {a: b}\n            restartPolicy");
    let file = write(&instance, &unknown.replace("name: rate", "name: odd"));
    let run = instance.muster(&["run", &file]).ok();
    assert_eq!(run.stderr.matches("favouriteColour").count(), 1, "{run:#?}");
    for command in ["explain", "describe"] {
        let text = instance.muster(&[command, "odd"]).ok().stdout;
        assert!(text.contains("favouriteColour"), "{text}");
    }

    // The quota has room for one of the three trials.
    instance.muster(&["queue", "create", "team", "-n", "default", "--cpus", "1"]).ok();
    let command = "resources: {requests: {cpu: 600m}}\n              command:";
    let slow = EXPERIMENT.replace("command:", command).replace("name: rate", "name: part");
    let slow = slow.replace("BEGIN {", "BEGIN {system(\"sleep 600\"); ");
    instance.muster(&["apply", "-f", &write(&instance, &slow)]).ok();
    for command in ["explain", "describe"] {
        until("two trials wait for the quota", || {
            let text = instance.muster(&[command, "part"]).ok().stdout;
            text.split_once("2 trials queued: ")?.1.lines().next()?.contains("team").then_some(())
        });
    }
    let text = instance.muster(&["describe", "part"]).ok().stdout;
    assert!(text.contains("2 Queued, 1 Running"), "{text}");
    let part = instance.muster(&["get", "experiment/part", "-o", "json"]).ok().json();
    assert_eq!(part["status"]["runningTrialList"].as_array().map(Vec::len), Some(3));
}

#[test]
fn an_experiment_of_katib_ends_with_its_best_trial() {
    let instance = Instance::up();
    let file = write(&instance, EXPERIMENT);
    instance.muster(&["apply", "-f", &file]).ok();
    instance
        .muster(&["wait", "experiment/rate", "--for=condition=Succeeded", "--timeout=120"])
        .ok();
    let object = instance.muster(&["get", "experiment", "rate", "-o", "json"]).ok().json();
    let status = &object["status"];
    assert_eq!((&status["trials"], &status["trialsSucceeded"]), (&json!(8), &json!(8)), "{status}");
    assert_eq!(status["succeededTrialList"].as_array().map(Vec::len), Some(8));

    let trials = instance.muster(&["get", "trials", "-o", "json"]).ok().json();
    let loss = |trial: &Value| -> f64 {
        let metric = &trial["status"]["observation"]["metrics"][0];
        metric["min"].as_str().and_then(|text| text.parse().ok()).expect("a number")
    };
    let trials = trials["items"].as_array().expect("a list");
    let least = trials.iter().min_by(|a, b| loss(a).total_cmp(&loss(b))).expect("there are some");
    let best = &status["currentOptimalTrial"];
    assert_eq!(best["bestTrialName"], least["metadata"]["name"]);
    assert_eq!(best["parameterAssignments"], least["spec"]["parameterAssignments"]);

    let shown = instance.muster(&["get", "experiments,suggestions"]).ok().stdout;
    assert!(shown.contains("Succeeded"), "{shown}");
    let shown = instance.muster(&["describe", "experiment", "rate"]).ok().stdout;
    let first = shown.lines().skip_while(|line| !line.contains("OBJECTIVE")).nth(1);
    let name = least["metadata"]["name"].as_str().expect("a name");
    assert!(first.is_some_and(|first| first.contains(name)), "{shown}");
    let page = instance.data().join("plots.html");
    instance.muster(&["experiment", "plot", "rate", "-o", &page.to_string_lossy()]).ok();
    let page = fs::read_to_string(page).expect("it was written");
    assert!(page.matches("<svg").count() >= 3, "history, parallel coordinates and one slice");
    let suggestion = instance.muster(&["get", "suggestion", "rate", "-o", "json"]).ok().json();
    assert_eq!(suggestion["status"]["suggestions"].as_array().map(Vec::len), Some(8));
    instance.muster(&["delete", "experiment", "rate"]).ok();
    until("its trials have gone with it", || {
        let left = instance.muster(&["get", "trials,suggestions", "-o", "name"]).ok().stdout;
        left.is_empty().then_some(())
    });
}

/// A `muster experiment serve` process, which is killed on drop.
pub(crate) struct ExperimentServer(Child);

impl Drop for ExperimentServer {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub(crate) fn serve_experiments(instance: &Instance, address: &str) -> ExperimentServer {
    let mut command = instance.command(&["experiment", "serve", "--listen", address]);
    let serving = ExperimentServer(command.spawn().expect("it exists"));
    until("it listens", || TcpStream::connect(address).ok());
    serving
}

fn configure(instance: &Instance, services: &str) {
    let config = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "katib-config", "namespace": "kubeflow"},
        "data": {"katib-config.yaml": services},
    });
    let namespace =
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kubeflow"}});
    for object in [namespace, config] {
        instance.muster(&["apply", "-f", &write(instance, &object.to_string())]).ok();
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn the_algorithms_are_there_for_experiments_elsewhere() {
    let instance = Instance::up();
    let address = format!("127.0.0.1:{}", free_port());
    let _serving = serve_experiments(&instance, &address);
    let services =
        format!("runtime: {{suggestions: [{{algorithmName: grid, endpoint: \"{address}\"}}]}}");
    configure(&instance, &services);
    let grid = EXPERIMENT
        .replace("maxTrialCount: 8", "maxTrialCount: 5")
        .replace("random", "grid")
        .replace("max: \"0.05\"", "max: \"0.05\", step: \"0.01\"");
    instance.muster(&["apply", "-f", &write(&instance, &grid)]).ok();
    instance
        .muster(&["wait", "experiment/rate", "--for=condition=Succeeded", "--timeout=120"])
        .ok();
    let trials = instance.muster(&["get", "trials", "-o", "json"]).ok().json();
    let tried = trials["items"].as_array().into_iter().flatten();
    let tried: Vec<&Value> =
        tried.map(|trial| &trial["spec"]["parameterAssignments"][0]["value"]).collect();
    let different: BTreeSet<String> = tried.iter().map(ToString::to_string).collect();
    assert_eq!((tried.len(), different.len()), (5, 5), "each point once: {tried:?}");
    let trial = trials["items"][0]["metadata"]["name"].as_str().expect("a name");
    let shown = instance.muster(&["describe", "trial", trial]).ok().stdout;
    let is_loss = |line: &str| line.split_whitespace().take(2).eq(["loss", "1"]);
    assert!(shown.lines().any(is_loss), "its metric is there: {shown}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_coordinator_that_is_killed_on_the_way_loses_no_trial_and_runs_none_twice() {
    let mut instance = Instance::up_separately();
    let ran = instance.data().join("ran");
    let lines = || fs::read_to_string(&ran).unwrap_or_default().lines().count();
    let (before, _) = EXPERIMENT.split_once("              - awk").expect("it is awk");
    let script = format!(
        "echo $KATIB_TRIAL_NAME >> {}; sleep 0.3; echo loss=${{trialParameters.learningRate}}",
        ran.display()
    );
    let text =
        format!("{before}              - sh\n              - -c\n              - '{script}'\n");
    let file = write(&instance, &text.replace("maxTrialCount: 8", "maxTrialCount: 15"));
    instance.muster(&["apply", "-f", &file]).ok();
    for some in [2, 6, 10] {
        until("some trials have run", || (lines() >= some).then_some(()));
        instance.kill(Role::Coordinator);
        instance.start(Role::Coordinator);
        instance.wait_until_ready();
    }
    instance
        .muster(&["wait", "experiment/rate", "--for=condition=Succeeded", "--timeout=120"])
        .ok();
    let experiment = instance.muster(&["get", "experiment", "rate", "-o", "json"]).ok().json();
    assert_eq!(experiment["status"]["trialsSucceeded"], 15, "{}", experiment["status"]);
    let text = fs::read_to_string(&ran).expect("they have run");
    let names: BTreeSet<&str> = text.lines().collect();
    assert_eq!((names.len(), lines()), (15, 15), "{text}");
}

/// Returns the experiment with a shell script as its trial. The parameter is `$0`.
fn with_script(script: &str) -> String {
    let (before, _) = EXPERIMENT.split_once("\n              - awk").expect("it is awk");
    format!("{before} {}", json!(["sh", "-c", script, "${trialParameters.learningRate}"]))
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_service_that_comes_late_stops_trials_early() {
    let instance = Instance::up();
    let address = format!("127.0.0.1:{}", free_port());
    let service = json!({"algorithmName": "medianstop", "endpoint": address, "dbManager": address});
    configure(&instance, &json!({"runtime": {"earlyStoppings": [service]}}).to_string());
    // The fourth trial is worse than the first three, and never ends unless it is stopped.
    let script = "echo >> ran; n=$(wc -l < ran); for step in 1 2 3 4; do echo loss=$n; done; [ $n \
        -lt 4 ] || sleep 1000";
    let text =
        with_script(script).replace("parallelTrialCount: 3", "parallelTrialCount: 1").replace(
            "maxTrialCount: 8",
            "maxTrialCount: 4\n  earlyStopping: {algorithmName: medianstop}",
        );
    // The trials count themselves in one file.
    instance.muster(&["apply", "--workspace", "shared", "-f", &write(&instance, &text)]).ok();
    until("it says what it waits for", || {
        let shown = instance.muster(&["get", "experiment", "rate", "-o", "json"]).ok().stdout;
        shown.contains(&format!("early stopping service {address}")).then_some(())
    });
    let _serving = serve_experiments(&instance, &address);
    instance
        .muster(&["wait", "experiment/rate", "--for=condition=Succeeded", "--timeout=120"])
        .ok();
    let trials = instance.muster(&["get", "trials", "-o", "json"]).ok().stdout;
    assert!(trials.contains("its loss after 4 reports is 4, greater than 2"), "{trials}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn several_objectives_give_the_trials_that_no_other_one_beats() {
    let instance = Instance::up();
    let script =
        r#"awk "BEGIN {d = $0 - 0.03; printf \"loss=%.9f speed=%.9f\n\", d < 0 ? -d : d, $0}""#;
    let text = with_script(script)
        .replace("{name: rate}", "{name: rate, annotations: {muster.dev/maximize: speed}}")
        .replace("random", "tpe")
        .replace("maxTrialCount: 8", "maxTrialCount: 24");
    instance.muster(&["run", &write(&instance, &text)]).ok();

    let trials = instance.muster(&["get", "trials", "-o", "json"]).ok().json();
    let trials = trials["items"].as_array().expect("a list");
    let value = |trial: &Value, name: &str| -> f64 {
        let mut metrics = trial["status"]["observation"]["metrics"]
            .as_array()
            .expect("the value is available")
            .iter();
        let metric = metrics.find(|metric| metric["name"] == name).expect("it is collected");
        metric["latest"].as_str().and_then(|text| text.parse().ok()).expect("a number")
    };

    let pairs: Vec<_> =
        trials.iter().map(|trial| (value(trial, "loss"), value(trial, "speed"))).collect();
    let unbeaten = pairs.iter().filter(|pair| {
        !pairs.iter().any(|other| other != *pair && other.0 <= pair.0 && other.1 >= pair.1)
    });
    let expected: BTreeSet<_> =
        unbeaten.map(|(loss, speed)| format!("loss={loss} speed={speed}")).collect();
    let shown = instance.muster(&["describe", "experiment", "rate"]).ok().stdout;
    assert!(expected.iter().all(|line| shown.contains(line)), "{expected:?}\n{shown}");
    assert_eq!(shown.matches(" speed=").count(), expected.len(), "{shown}");
}
