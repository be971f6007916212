//! `muster serve` with code of the user's that needs real libraries.

use std::fs;
use std::path::Path;
use std::process::Command;

use muster_tests::{Instance, Outcome, has_programs, script_path};
use serde_json::{Value, json};

const PICKLING: &str = r#"
import joblib, os, pandas as pd, shop_features
from sklearn.compose import make_column_transformer
from sklearn.linear_model import Ridge
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer

table = pd.DataFrame({"a": [1.0, 2.0, 4.0], "b": [3.0, 1.0, 0.0]})
columns = table.select_dtypes("number").columns
features = make_column_transformer((FunctionTransformer(shop_features.square), columns))
model = make_pipeline(features, Ridge()).fit(table, [1, 5, 2])
os.makedirs("out")
joblib.dump(model, "out/shop.joblib")
open("expected", "w").write(str(model.predict(table)[0]))
"#;

/// Runs `muster` in a folder. The arguments are separated by spaces.
#[track_caller]
fn muster(instance: &Instance, folder: &Path, arguments: &str) -> Outcome {
    let mut command = instance.command(&arguments.split(' ').collect::<Vec<_>>());
    Outcome::of(command.current_dir(folder).output().expect("muster runs")).ok()
}

/// Returns the status and the body of the answer to a request for a path of a service.
fn post(served: &Value, path: &str, body: &Value) -> (u16, Value) {
    let url = format!("{}{path}", served["url"].as_str().expect("a URL"));
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--noproxy", "*", "-w", "\n%{http_code}", &url, "-d", &body.to_string()]);
    let output = Outcome::of(curl.output().expect("curl runs")).ok().stdout;
    let (answer, status) = output.rsplit_once('\n').expect("a status");
    (status.parse().expect("a number"), serde_json::from_str(answer).expect("JSON"))
}

#[test]
#[ignore = "long: installs PyTorch beside the server's packages"]
fn the_example_serves_the_state_dict_of_a_checkpoint() {
    if !has_programs(&["curl"]) {
        return;
    }
    let instance = Instance::up();
    let examples = tempfile::tempdir().expect("a directory");
    muster(&instance, examples.path(), "examples all");
    let folder = examples.path().join("all/serving");

    muster(&instance, &folder, "run --name points -- python train_points.py");
    let served = muster(&instance, &folder, "serve predictor.py points -o json").json();
    let points = json!({"instances": [{"x": 0, "y": 0}, {"x": 3, "y": 0}]});
    let (_, answer) = post(&served, "/v1/models/predictor:predict", &points);
    let sides = [0, 1].map(|row| &answer["predictions"][row]["side"]);
    assert_eq!(sides, ["inside", "outside"], "{answer}");
}

#[test]
#[ignore = "long: installs KServe's SDK"]
fn a_model_of_the_kserve_sdk_is_served_from_its_script_and_from_its_class() {
    if !has_programs(&["curl"]) {
        return;
    }
    let instance = Instance::up();
    let folder = tempfile::tempdir().expect("a directory");
    let script = fs::read_to_string(script_path("kserve_predictor.py")).expect("it exists");
    let class = script.split("if __name__").next().expect("a class");
    fs::write(folder.path().join("factor.json"), "6").expect("it is writable");

    for source in [script.as_str(), class] {
        fs::write(folder.path().join("m.py"), source).expect("it is writable");
        let serve = "serve m.py --image python --packages kserve==0.21.0 -o json";
        let served = muster(&instance, folder.path(), serve).json();
        assert_eq!(served["chosen"]["class"], "Scale", "{served:#}");

        let v1 = |verb: &str, body: Value| post(&served, &format!("/v1/models/m:{verb}"), &body);
        assert_eq!(v1("predict", json!({"instances": [4]})), (200, json!({"predictions": [1.5]})));
        assert_eq!(v1("explain", json!({"instances": [4]})), (200, json!({"factor": 6})));
        assert_eq!(v1("predict", json!({})).0, 400);
        assert_eq!(v1("predict", json!({"instances": [0]})).0, 500);

        let inputs = json!([{"name": "x", "datatype": "FP32", "shape": [1, 2], "data": [1, 2]}]);
        let (_, answer) = post(&served, "/v2/models/m/infer", &json!({"inputs": inputs}));
        assert_eq!(answer["outputs"][0]["data"], json!([6.0, 12.0]), "{answer}");
    }
}

#[test]
#[ignore = "long: installs pyarrow beside scikit-learn"]
fn a_pickle_gets_the_modules_and_packages_that_it_names() {
    if !has_programs(&["curl"]) {
        return;
    }
    let instance = Instance::up();
    let folder = tempfile::tempdir().expect("a directory");
    for (name, text) in [
        ("train.py", PICKLING),
        ("shop_features.py", "from powers import TWO\ndef square(x): return x ** TWO"),
        ("powers.py", "TWO = 2"),
    ] {
        fs::write(folder.path().join(name), text).expect("it is writable");
    }
    let train = "run --image python --packages scikit-learn,pandas,pyarrow -- python train.py";
    muster(&instance, folder.path(), train);
    let expected = fs::read_to_string(folder.path().join("expected")).expect("it was written");

    for model in ["out/shop.joblib", "out"] {
        let serve = format!("serve {model} --name shop -o json");
        let served = muster(&instance, folder.path(), &serve).json();
        assert_eq!(served["chosen"]["file"], "shop.joblib", "{served:#}");
        let row = json!({"instances": [{"a": 1.0, "b": 3.0}]});
        let (_, answer) = post(&served, "/v1/models/shop:predict", &row);
        let predicted = answer["predictions"][0].as_f64().unwrap_or_else(|| panic!("{answer}"));
        assert!((predicted - expected.parse::<f64>().expect("a number")).abs() < 1e-9, "{answer}");
    }
}
