//! The examples whose jobs pass files to each other. Those of pipelines are in `artifacts`.

use std::collections::BTreeSet;

use muster_tests::{Instance, TeamCluster};
use serde_json::Value;

use super::run;

const POPULATION: &str = include_str!("../../../examples/experiments/pbt.yaml");
const REGRESSION: &str = include_str!("../../../examples/experiments/regression.py");
const VOLUMES: &str = include_str!("../../../examples/volumes/job.yaml");

/// Returns how many trials have started without a checkpoint. How far the others get depends on
/// the order in which they end.
fn fresh_starts(trials: &Value) -> usize {
    let trials = trials.as_array().expect("a list").iter();
    let steps = trials.map(|trial| trial["metrics"]["steps"].as_str().expect("a result"));
    steps.filter(|steps| steps.parse::<f64>().expect("a number") < 40.0).count()
}

#[test]
#[ignore = "long: trains a population twice"]
fn checkpoints_of_a_population_and_the_files_of_a_claim_are_those_of_one_machine() {
    // This also builds the environment, which the nodes cannot download.
    let machine = Instance::up();
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/experiments/pbt.yaml");
    machine.muster(&["run", file]).ok();
    let expected = machine.muster(&["experiment", "export", "population", "-o", "json"]).ok();
    drop(machine);

    // A node has room for one trial.
    let Some(cluster) = TeamCluster::up_with(&[], &["--capacity=cpu=1"]) else { return };
    let container = "                image: python:3\n";
    let sized = format!("{container}                resources: {{requests: {{cpu: 1}}}}\n");
    cluster.write("pbt.yaml", &POPULATION.replace(container, &sized));
    cluster.write("regression.py", REGRESSION);
    run(&cluster, "run pbt.yaml");

    let trials = run(&cluster, "experiment export population -o json").json();
    assert_eq!([fresh_starts(&trials), fresh_starts(&expected.json())], [5, 5], "{trials:#}");
    let pods = run(&cluster, "get pods -o json").json();
    let pods = pods["items"].as_array().unwrap().iter();
    let nodes: BTreeSet<_> = pods.filter_map(|pod| pod["spec"]["nodeName"].as_str()).collect();
    assert_eq!(nodes, ["node-1", "node-2"].into());

    cluster.write("job.yaml", VOLUMES);
    for count in ["run 2 with", "run 4 with"] {
        let output = run(&cluster, "run job.yaml").stdout;
        assert!(output.contains(count), "{output}");
    }
}
