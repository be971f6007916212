//! Where the coordinator connects to with the bucket settings of a namespace.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::sync::mpsc::{self, Receiver};

use muster_tests::until;
use serde_json::{Value, json};

use crate::fixture::Server;

const ARTIFACT: &str =
    "/web/artifact?kind=PipelineRun&namespace=default&name=look&task=data&output=out";

/// Starts a web server that is no S3 server. Returns its URL and the paths that it is asked for.
fn other_service() -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, paths) = mpsc::channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let _ = sender.send(head[0].split(' ').nth(1).unwrap().to_owned());
            let _ = stream.write_all(
                b"HTTP/1.1 200 OK\r\nConnection: close\r\nETag: \"1\"\r\nContent-Length: 4\r\n\r\npage",
            );
        }
    });
    (url, paths)
}

fn storage(endpoint: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "pipeline-storage"},
        "stringData": {"AWS_ENDPOINT_URL": endpoint},
    })
}

fn run_that_imports(uri: &str) -> Value {
    let dataset = json!({"schemaTitle": "system.Dataset", "schemaVersion": "0.0.1"});
    let importer = json!({"artifactUri": {"constant": uri}, "typeSchema": dataset});
    let outputs = json!({"artifacts": {"out": {"artifactType": dataset}}});
    json!({
        "apiVersion": "muster.dev/v1", "kind": "PipelineRun", "metadata": {"name": "look"},
        "spec": {"pipelineSpec": {
            "pipelineInfo": {"name": "look"},
            "schemaVersion": "2.1.0",
            "components": {"data": {"executorLabel": "data", "outputDefinitions": outputs}},
            "deploymentSpec": {"executors": {"data": {"importer": importer}}},
            "root": {"dag": {"tasks": {"data": {"componentRef": {"name": "data"}}}}},
        }},
    })
}

#[test]
fn only_the_owners_endpoint_may_be_any_private_server() {
    let server = Server::start();
    let ada = server.user("ada", &["editor:default"]);
    let (owners_url, _) = other_service();
    server.owner.apply(storage(&owners_url));
    ada.apply(run_that_imports("s3://admin/status"));
    let shown = until("the artifact is imported", || {
        Some(ada.call_page(ARTIFACT)).filter(|it| it.code == 200)
    });
    assert_eq!(shown.text(), "page");

    let (url, paths) = other_service();
    ada.apply(storage(&url));
    assert_eq!(ada.call_page(ARTIFACT).code, 404);
    assert_eq!(paths.try_iter().collect::<BTreeSet<_>>(), BTreeSet::from(["/".to_owned()]));
}
