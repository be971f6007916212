//! A revision keeps the content of its model.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use muster_tests::{Instance, Outcome, free_port, has_programs, script_path, until};
use serde_json::{Value, json};

use super::{file_server, outcome, run_script, secret, shell, write_manifest};
use crate::kubernetes::clients;
use crate::pipelines::Minio;

/// The service `model`. Its replicas note their start in `starts`, and then wait for the file
/// `gate`.
fn gated_server(folder: &Path, uri: &str, secret: Option<&str>) -> Value {
    let script = format!(
        "cd {}; echo >> starts; until [ -e gate ]; do sleep 0.1; done; exec python3 -m \
         http.server 8080 -d /mnt/models",
        folder.display()
    );
    let mut service = file_server("model", uri, secret);
    service["spec"]["predictor"]["containers"][0]["command"] = json!(["sh", "-c", script]);
    service
}

fn wait_for_starts(folder: &Path, count: usize) {
    until(&format!("{count} replicas have started"), || {
        (fs::read(folder.join("starts")).ok()?.len() >= count).then_some(())
    });
}

fn apply(instance: &Instance, object: &Value) {
    let file = write_manifest(instance.data(), std::slice::from_ref(object));
    instance.muster(&["apply", "-f", &file]).ok();
}

fn status(instance: &Instance) -> Value {
    instance.muster(&["get", "isvc", "model", "-o", "json"]).ok().json()["status"].take()
}

/// Waits until a revision has all requests, and returns its pin.
fn wait_for_revision(instance: &Instance, number: u32) -> Value {
    until(&format!("revision {number} is the only one"), || {
        let mut status = status(instance);
        let [revision] = &mut status["components"]["predictor"]["revisions"].as_array_mut()?[..]
        else {
            return None;
        };
        let is_ready = revision["name"] == format!("model-predictor-{number:05}")
            && revision["readyReplicas"] == revision["replicas"]
            && revision["pins"].is_array();
        is_ready.then(|| revision["pins"][0].take())
    })
}

/// Waits until a condition's message contains a text, and returns the message.
fn wait_for_message(instance: &Instance, kind: &str, text: &str) -> String {
    until(&format!("{kind} says {text:?}"), || {
        let status = status(instance);
        let condition = status["conditions"].as_array()?.iter().find(|it| it["type"] == kind)?;
        Some(condition["message"].as_str()?.to_owned()).filter(|message| message.contains(text))
    })
}

fn served(instance: &Instance, file: &str) -> String {
    let url = outcome(|words| instance.muster(words), "model").expect("it is ready");
    shell(&format!("curl -fsS {url}/{file}"))
}

fn request_again(service: &mut Value, value: &str) {
    service["metadata"]["annotations"]["serving.muster.dev/requested-at"] = value.into();
}

#[test]
#[ignore = "verify: needs curl"]
fn a_model_in_place_that_has_changed_fails_until_it_is_rolled_out() {
    if !has_programs(&["curl"]) {
        return;
    }
    let instance = Instance::up();
    let folder = tempfile::tempdir().expect("a directory");
    let folder = folder.path();
    let weights = folder.join("model/weights");
    let write = |path: &Path, text: &str| fs::write(path, text).expect("the folder is writable");
    fs::create_dir(folder.join("model")).expect("the folder is writable");
    write(&weights, "draft");

    // The file changes after the node has read it, and before the server does.
    let mut service = gated_server(folder, &format!("file://{}/model", folder.display()), None);
    service["metadata"]["annotations"] = json!({"muster.dev/pin-model": "true"});
    apply(&instance, &service);
    wait_for_starts(folder, 1);
    write(&weights, "old");
    write(&folder.join("gate"), "");
    let pin = wait_for_revision(&instance, 1);
    let expected = shell(&format!("cd {}/model; sha256sum * | sha256sum", folder.display()));
    assert_eq!(pin["digest"], format!("sha256:{}", &expected[..64]));
    assert_eq!(served(&instance, "weights"), "old");

    write(&weights, "newer");
    instance.muster(&["delete", "pod", "model-predictor-00001-0"]).ok();
    let message = wait_for_message(&instance, "Ready", "has changed");
    assert!(message.contains(&expected[..12]) && message.contains("requested-at"), "{message}");

    request_again(&mut service, "2");
    apply(&instance, &service);
    assert_eq!(wait_for_revision(&instance, 2)["bytes"], 5);
    assert_eq!(served(&instance, "weights"), "newer");

    fs::remove_dir_all(folder.join("model")).expect("the folder is writable");
    request_again(&mut service, "3");
    apply(&instance, &service);
    wait_for_message(&instance, "LatestDeploymentReady", "No such file");
    assert!(outcome(|words| instance.muster(words), "model").is_ok());
}

#[test]
#[ignore = "verify: needs curl"]
fn an_own_server_keeps_starting_while_its_folder_gets_new_versions() {
    if !has_programs(&["curl"]) {
        return;
    }
    let instance = Instance::up();
    let folder = tempfile::tempdir().expect("a directory");
    let folder = folder.path();
    let write = |name: &str| fs::write(folder.join(name), name).expect("the folder is writable");

    // The server itself writes to the folder while it starts.
    write("gate");
    apply(&instance, &gated_server(folder, &format!("file://{}", folder.display()), None));
    let url = outcome(|words| instance.muster(words), "model").expect("it loads");

    write("2");
    instance.muster(&["delete", "pod", "model-predictor-00001-0"]).ok();
    wait_for_starts(folder, 2);
    let answer = until("the new replica answers", || {
        let curl = Command::new("curl").args(["-fs", &format!("{url}/2")]).output().ok()?;
        curl.status.success().then_some(curl.stdout)
    });
    assert_eq!(answer, b"2");
}

#[test]
#[ignore = "long: installs scikit-learn"]
fn the_built_in_server_pins_a_model_with_its_module_and_not_the_log_beside_it() {
    let instance = Instance::up();
    let folder = tempfile::tempdir().expect("a directory");
    let path = folder.path().display().to_string();
    let write = |name: &str, text: &str| {
        fs::write(folder.path().join(name), text).expect("the folder is writable");
    };
    let code = "def scale(rows):\n    return rows\n";
    write("features.py", code);
    run_script(&instance, "scikit-learn", "model_with_module.py", &[&path]);

    let mut service = file_server("model", "", None);
    let model =
        json!({"storageUri": format!("file://{path}"), "resources": {"requests": {"cpu": "10m"}}});
    service["spec"] = json!({"predictor": {"sklearn": model}});
    apply(&instance, &service);
    let expected = shell(&format!("cd {path}; sha256sum features.py model.joblib | sha256sum"));
    assert_eq!(wait_for_revision(&instance, 1)["digest"], format!("sha256:{}", &expected[..64]));

    let pod = "model-predictor-00001-0";
    let first = instance.muster(&["get", "pod", pod, "-o", "json"]).ok().json();
    write("train.log", "epoch 2");
    instance.muster(&["delete", "pod", pod]).ok();
    let second = until("another replica is ready", || {
        let mut pods = instance.muster(&["get", "pods", "-o", "json"]).ok().json();
        pods["items"].as_array_mut()?.iter_mut().map(Value::take).find(|found| {
            found["metadata"]["labels"]["serving.kserve.io/inferenceservice"] == "model"
                && found["metadata"]["uid"] != first["metadata"]["uid"]
                && found["status"]["containerStatuses"][0]["ready"] == true
        })
    });

    write("features.py", &code.replace("return rows", "return -rows"));
    instance.muster(&["delete", "pod", second["metadata"]["name"].as_str().expect("a name")]).ok();
    wait_for_message(&instance, "Ready", "has changed");
}

/// MLflow's own server, with a registry and a store of artifacts.
struct Mlflow<'a> {
    server: Child,
    programs: &'a Path,
    folder: &'a Path,
    url: String,
}

impl<'a> Mlflow<'a> {
    const QUIET: [(&'static str, &'static str); 3] = [
        ("MLFLOW_DISABLE_TELEMETRY", "true"),
        ("DO_NOT_TRACK", "true"),
        ("MLFLOW_SERVER_ENABLE_JOB_EXECUTION", "false"),
    ];

    fn start(programs: &'a Path, folder: &'a Path) -> Self {
        let port = free_port().to_string();
        let mut server = Command::new(programs.join("mlflow"));
        server.args(["server", "--workers", "1", "--port", &port]).current_dir(folder);
        server.envs(Self::QUIET).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        let server = server.spawn().expect("MLflow starts");
        let mlflow = Self { server, programs, folder, url: format!("http://127.0.0.1:{port}") };
        until("MLflow answers", || {
            let health = format!("{}/health", mlflow.url);
            Command::new("curl")
                .args(["-fs", &health])
                .output()
                .ok()?
                .status
                .success()
                .then_some(())
        });
        mlflow
    }

    fn change(&self, arguments: &[&str]) {
        let mut client = Command::new(self.programs.join("python"));
        client.arg(script_path("mlflow_registry.py")).args(arguments).current_dir(self.folder);
        client.envs(Self::QUIET).env("MLFLOW_TRACKING_URI", &self.url);
        Outcome::of(client.output().expect("Python starts")).ok();
    }
}

impl Drop for Mlflow<'_> {
    fn drop(&mut self) {
        // Its workers are processes of their own.
        let script = format!("kill -9 -{}", self.server.id());
        let _ = Command::new("sh").args(["-c", &script]).status();
        let _ = self.server.wait();
    }
}

#[test]
#[ignore = "long: needs MLflow's server and MinIO"]
fn an_address_of_mlflow_is_resolved_once_for_each_revision() {
    if !has_programs(&["curl"]) {
        return;
    }
    let Some(programs) = clients("mlflow-server") else { return };
    let [folder, objects] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let folder = folder.path();
    let bucket = format!("127.0.0.1:{}", free_port());
    let Some(_minio) = Minio::start(objects.path(), &bucket) else { return };
    let mlflow = Mlflow::start(&programs, folder);
    mlflow.change(&["add", "a logged model"]);
    mlflow.change(&["add", "files of a run"]);
    mlflow.change(&["add", "", "s3://runs/v3"]);
    mlflow.change(&["alias", "1"]);
    shell(&format!(
        "curl -fsS --retry 20 --retry-delay 1 --aws-sigv4 aws:amz:us-east-1:s3 -u \
         tester:open-sesame -X PUT -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' --data-binary 'in a \
         bucket' http://{bucket}/runs/v3/weights"
    ));

    let instance = Instance::up();
    let settings = json!({
        "MLFLOW_TRACKING_URI": mlflow.url,
        "MLFLOW_S3_ENDPOINT_URL": format!("http://{bucket}"),
        "AWS_ACCESS_KEY_ID": "tester",
        "AWS_SECRET_ACCESS_KEY": "open-sesame",
    });
    apply(&instance, &secret("registry", &settings));
    let of = |uri: &str| gated_server(folder, uri, Some("registry"));

    // The alias moves while the first replica loads.
    let mut service = of("models:/churn@champion");
    apply(&instance, &service);
    wait_for_starts(folder, 1);
    mlflow.change(&["alias", "2"]);
    fs::write(folder.join("gate"), "").expect("the folder is writable");
    assert_eq!(wait_for_revision(&instance, 1)["version"], "1");
    assert!(served(&instance, "MLmodel").contains("python_function"));

    // Without its cache, the node is like one that has never had the model.
    fs::remove_dir_all(instance.data().join("agent/models/revisions")).expect("it has records");
    instance.muster(&["delete", "pod", "model-predictor-00001-0"]).ok();
    wait_for_starts(folder, 2);
    assert_eq!(wait_for_revision(&instance, 1)["version"], "1");
    assert_eq!(served(&instance, "weights"), "a logged model");

    request_again(&mut service, "2");
    apply(&instance, &service);
    assert_eq!(wait_for_revision(&instance, 2)["version"], "2");
    assert_eq!(served(&instance, "weights"), "files of a run");
    assert_eq!(served(&instance, "data%20files/part%201.txt"), "nested");

    apply(&instance, &of("models:/churn/latest"));
    assert_eq!(wait_for_revision(&instance, 3)["version"], "3");
    for (uri, reason) in [("models:/churn/9", "version=9"), ("models:/churn@best", "alias best")] {
        apply(&instance, &of(uri));
        wait_for_message(&instance, "LatestDeploymentReady", reason);
        assert_eq!(served(&instance, "weights"), "in a bucket");
    }
}
