//! Programs report their progress as they would to the Kubeflow trainer.

use muster_agent::runtime::{EventKind, Update};
use muster_model::{EnvTemplate, ExitStatus, Part, Template, Variable};

use crate::lab::{Lab, key};
use crate::replica::{container, replica};

const PROGRAM: &str = r#"
import json, os, ssl, urllib.error, urllib.request
context = ssl.create_default_context(cafile=os.environ["CA"])
def post(token, **status):
    body = json.dumps({"trainerStatus": {"lastUpdatedTime": "2026-01-02T03:04:05+00:00", **status}})
    headers = {"Authorization": "Bearer " + token, "Content-Type": "application/json"}
    request = urllib.request.Request(os.environ["URL"], body.encode(), headers, method="POST")
    try:
        return urllib.request.urlopen(request, timeout=60, context=context).status
    except urllib.error.HTTPError as error:
        return error.code
token = open(os.environ["TOKEN"]).read()
print([post("guessed"), post(token, progressPercentage=101)])
print([post(token, progressPercentage=percent) for percent in (1, 50, 100)])
"#;

#[tokio::test(flavor = "multi_thread")]
async fn reports_need_the_token_and_the_last_report_is_not_lost() {
    let lab = Lab::new();
    let mut node = lab.open().await;
    let mut spec = replica(&lab.job, container("main", &["python3", "-c", PROGRAM]));
    let beside = |file: &str| vec![Part::Hole(Variable::ReportFolder), Part::Text(file.into())];
    let variables = [
        ("URL", vec![Part::Hole(Variable::ReportUrl)]),
        ("CA", beside("/ca.crt")),
        ("TOKEN", beside("/token")),
    ];
    spec.role.main_env = variables
        .map(|(name, value)| EnvTemplate {
            name: name.into(),
            value: Template(value),
            user_wins: false,
        })
        .to_vec();
    let status = node.run(&spec).await;
    let output = node.output(&spec).await;
    assert_eq!((status, &*output), (ExitStatus::Code(0), "[403, 422]\n[200, 200, 200]\n"));
    let progress = |event: &EventKind| match event {
        EventKind::Update(Update::Progress(progress)) => Some(progress.json.clone()),
        _ => None,
    };
    let reports: Vec<String> = node.received(key(&spec)).iter().filter_map(progress).collect();
    let last = reports.last().is_some_and(|last| last.contains(r#""progressPercentage":100"#));
    assert!(last, "{reports:?}");
    node.finish(&lab).await;
}
