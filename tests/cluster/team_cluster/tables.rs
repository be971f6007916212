//! A member serves a model of a table that a job has trained.

use muster_tests::{TeamCluster, has_programs};
use serde_json::Value;

use super::run;

/// The environment that the server needs for the model, so that the nodes install nothing.
const IMAGE: &str = "muster.dev/servers/sklearn:1.9.1";

#[test]
#[ignore = "verify: needs root, curl and scikit-learn"]
fn a_mixed_table_gets_the_librarys_answer_or_an_error_that_names_the_column() {
    if !has_programs(&["curl"]) {
        return;
    }
    let Some(cluster) = TeamCluster::up_with(&[IMAGE], &[]) else { return };
    cluster.write("churn.py", include_str!("churn.py"));
    run(&cluster, &format!("run --name train --image {IMAGE} -- python churn.py"));
    let logs = cluster.wait_for_logs("train", "]}}", 1);
    let start = logs.find(r#"{"request""#).expect("the job prints its request");
    let mut trained: Value =
        serde_json::from_str(logs[start..].lines().next().expect("a line")).expect("JSON");

    let served = run(&cluster, "serve train:model.joblib --name churn -o json").json();
    let example = served["curl"].as_str().expect("a command");
    let (curl, _) = example.split_once(" -d ").expect("the command has a body");
    let post = |body: &Value| {
        cluster.write("request.json", &body.to_string());
        cluster.shell(&format!("{curl} -d @request.json")).ok().json()
    };
    assert!(cluster.shell(example).ok().json()["predictions"].is_array());
    assert_eq!(post(&trained["request"]), trained["answer"]);

    trained["request"]["instances"][1]["postcode"] = "99999".into();
    let refusal = post(&trained["request"]).to_string();
    assert!(refusal.contains("'99999' is not a category of postcode"), "{refusal}");
}
