//! `muster serve` with the member's own Python file.

use muster_tests::{Outcome, TeamCluster, until};
use serde_json::{Value, json};

use super::run;

/// Its environment is also the one that the image `python` gets for a predictor.
const SERVER_IMAGE: &str = "muster.dev/servers/python";

const TRAINING: &str = r#"
import pathlib, muster
muster.init("checkpoints")
with muster.checkpoint(1) as checkpoint:
    pathlib.Path(checkpoint.path("weight")).write_text("3")
"#;
const PREDICTOR: &str = r#"
import os, sys, threading
from shop.prices import TAX

EXAMPLE = [2]

def load(path):
    if "HANG" in os.environ:
        threading.Event().wait()
    return int((path / "weight").read_text())

def predict(weight, instances):
    if instances == ["hang"]:
        threading.Event().wait()
    settings = [os.environ["UNIT"], os.environ["SHOP_KEY"], *sys.argv[1:]]
    return [weight * number + TAX for number in instances] + settings
"#;

fn write_project(cluster: &TeamCluster) {
    cluster.write("predictor.py", PREDICTOR);
    cluster.write("shop/prices.py", "TAX = 1");
}

/// The arguments are separated by spaces.
fn serve(cluster: &TeamCluster, key: &str, arguments: &str) -> Outcome {
    let start = "serve predictor.py --image python --env UNIT=$(EUR) --secret SHOP_KEY -o json";
    let words: Vec<&str> = start.split(' ').chain(arguments.split(' ')).collect();
    Outcome::of(cluster.command(&words).env("SHOP_KEY", key).output().expect("muster runs"))
}

/// Runs the printed command, with other instances.
fn call(cluster: &TeamCluster, served: &Value, instances: &str) -> Value {
    let command = served["curl"].as_str().expect("a command").replace("[2]", instances);
    serde_json::from_str(&cluster.shell(&command).ok().stdout).unwrap_or_default()
}

#[test]
#[ignore = "verify: needs root and curl"]
fn a_predictor_serves_a_checkpoint_and_outlasts_an_update_that_hangs() {
    let Some(cluster) = TeamCluster::up_with(&[SERVER_IMAGE], &[]) else { return };
    write_project(&cluster);
    cluster.write("train.py", TRAINING);
    run(&cluster, "run --name train --image python -- python train.py");

    let served = serve(&cluster, "first", "train -- --own").ok().json();
    assert_eq!(served["chosen"]["file"], "predictor.py", "{served:#}");
    let expected = json!({"predictions": [7, "$(EUR)", "first", "--own"]});
    assert_eq!(call(&cluster, &served, "[2]"), expected);
    let error = call(&cluster, &served, "[null]")["error"].to_string();
    assert!(error.contains("TypeError in predictor.py, line 16"), "{error}");

    cluster.write("shop/prices.py", "TAX = 2");
    let failed = serve(&cluster, "second", "train --env HANG=1 -- --load_timeout=0.5");
    assert_eq!(failed.code, 1, "{failed:#?}");
    for part in ["cannot load predictor.py: it is still running", "previous version keeps serving"]
    {
        assert!(failed.stderr.contains(part), "{failed:#?}");
    }
    assert_eq!(call(&cluster, &served, "[2]"), expected);
}

#[test]
#[ignore = "long: waits for a prediction that hangs"]
fn a_replica_whose_prediction_hangs_comes_back_with_its_own_code_and_secret() {
    let Some(cluster) = TeamCluster::up_with(&[SERVER_IMAGE], &[]) else { return };
    write_project(&cluster);
    cluster.write(".gitignore", "out");
    cluster.write("out/best/weight", "3");
    let served = serve(&cluster, "first", "out/best -- --predict_timeout=10").ok().json();

    cluster.write("predictor.py", "raise RuntimeError('broken')");
    let failed = serve(&cluster, "second", "out/best");
    assert!(failed.stderr.contains("RuntimeError in predictor.py, line 1: broken"), "{failed:#?}");

    let error = call(&cluster, &served, r#"["hang"]"#)["error"].to_string();
    assert!(error.contains("still running in predictor.py, line 14 after 10 s"), "{error}");
    let answer = until("the replica answers again", || {
        call(&cluster, &served, "[2]").get("predictions").cloned()
    });
    assert_eq!(answer, json!([7, "$(EUR)", "first"]));
}
