//! Where models come from, the built-in model server, and `muster serve`.

mod downloads;
mod pins;

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use muster_tests::{
    Instance, Job, Machines, Net, Outcome, Role, free_port, has_programs, script_path, until,
};
use serde_json::{Value, json};

use crate::kubernetes::clients;
use crate::pipelines::Minio;

/// The content of a model, or parts of the message of its failure.
type Expected = Result<&'static str, &'static [&'static str]>;

/// The web server and model hub of `model_storage.py`.
pub(crate) struct Storage {
    server: Child,
    log: PathBuf,
    pub(crate) url: String,
}

impl Storage {
    /// Listens on loopback, or on the first machine of `net`.
    pub(crate) fn start(folder: &Path, net: Option<&Net>) -> Self {
        let host = net.map_or_else(|| "127.0.0.1".to_owned(), |_| Net::address(0));
        let port = free_port().to_string();
        let log = folder.join("storage.log");
        let placed = |program: &str, arguments: &[&str]| {
            let mut command = Command::new(program);
            command.args(arguments);
            match net {
                Some(net) => net.on(0, &command),
                None => command,
            }
        };
        let mut server = placed("python3", &[&script_path("model_storage.py"), &host, &port]);
        server.stdout(File::create(&log).expect("the folder is writable")).stderr(Stdio::null());
        let server = server.spawn().expect("Python starts");
        let url = format!("http://{host}:{port}");
        until("the storage listens", || {
            placed("curl", &["-s", &url]).output().ok()?.status.success().then_some(())
        });
        Self { server, log, url }
    }

    fn requests(&self, path: &str) -> usize {
        fs::read_to_string(&self.log).expect("it is there").matches(path).count()
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        let _ = self.server.kill().and_then(|()| self.server.wait());
    }
}

/// A service whose own container hands out the files of its model.
pub(crate) fn file_server(name: &str, uri: &str, secret: Option<&str>) -> Value {
    let container = json!({
        "name": "kserve-container",
        "image": "busybox",
        "command": ["python3", "-m", "http.server", "8080", "-d", "/mnt/models"],
        "env": [{"name": "STORAGE_URI", "value": uri}],
        "resources": {"requests": {"cpu": "10m", "memory": "10Mi"}},
    });
    let mut metadata = json!({"name": name});
    if let Some(secret) = secret {
        metadata["annotations"] = json!({"serving.kserve.io/storageSecretName": secret});
    }
    json!({
        "apiVersion": "serving.kserve.io/v1beta1",
        "kind": "InferenceService",
        "metadata": metadata,
        "spec": {"predictor": {"containers": [container]}},
    })
}

pub(crate) fn secret(name: &str, entries: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": entries})
}

/// Waits until a service has loaded or failed to. Returns its URL, or why it has failed.
pub(crate) fn outcome(muster: impl Fn(&[&str]) -> Outcome, name: &str) -> Result<String, String> {
    until(&format!("{name} has loaded or failed"), || {
        let status = muster(&["get", "isvc", name, "-o", "json"]).ok().json()["status"].take();
        let mut conditions = status["conditions"].as_array()?.iter();
        let ready = conditions.find(|condition| condition["type"] == "Ready")?;
        match ready["status"].as_str()? {
            "True" => Some(Ok(status["url"].as_str()?.to_owned())),
            "False" => Some(Err(ready["message"].as_str()?.to_owned())),
            _ => None,
        }
    })
}

fn write_manifest(folder: &Path, objects: &[Value]) -> String {
    let file = folder.join("objects.json");
    let text: String = objects.iter().map(|object| format!("{object}\n")).collect();
    fs::write(&file, text).expect("the folder is writable");
    file.display().to_string()
}

fn shell(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output();
    Outcome::of(output.expect("a shell")).ok().stdout
}

/// `muster cp` reads other servers with the variables of the shell.
fn assert_copies(instance: &Instance, bucket: &str, storage: &Storage) {
    let to = tempfile::tempdir().expect("a directory");
    for (address, file, content) in [
        ("s3://runs/v1", "v1/weights", "from a bucket"),
        ("s3://runs/v1/weights", "weights", "from a bucket"),
        ("hf://team/model", "model/weights", "from the hub"),
        ("hf://datasets/team/rows@v1/sample", "sample/a.csv", "1"),
        ("hf://datasets/team/rows@v1/sample/b.csv", "b.csv", "2"),
    ] {
        let mut copy = instance.command(&["cp", address, "."]);
        copy.env("AWS_ENDPOINT_URL", format!("http://{bucket}")).env("HF_ENDPOINT", &storage.url);
        copy.env("AWS_ACCESS_KEY_ID", "tester").env("AWS_SECRET_ACCESS_KEY", "open-sesame");
        Outcome::of(copy.current_dir(&to).output().expect("it runs")).ok();
        assert_eq!(fs::read_to_string(to.path().join(file)).expect("it has arrived"), content);
    }
}

#[test]
#[ignore = "verify: needs MinIO and curl"]
fn models_come_from_every_source_and_private_ones_need_their_secret() {
    let folder = tempfile::tempdir().expect("a directory");
    let bucket = format!("127.0.0.1:{}", free_port());
    if !has_programs(&["curl"]) {
        return;
    }
    let Some(_minio) = Minio::start(folder.path(), &bucket) else { return };
    let storage = Storage::start(folder.path(), None);
    let mut instance = Instance::new();
    instance.environment.push(("HF_ENDPOINT".into(), storage.url.clone()));
    instance.start(Role::Up);
    instance.wait_until_ready();
    let apply = |namespace: &str, objects: &[Value]| {
        let file = write_manifest(instance.data(), objects);
        instance.muster(&["apply", "-n", namespace, "-f", &file]).ok();
    };

    let keys = |key: &str| json!({"AWS_ACCESS_KEY_ID": "tester", "AWS_SECRET_ACCESS_KEY": key});
    let bucket_secret = |name: &str, key: &str| {
        let mut secret = secret(name, &keys(key));
        secret["metadata"]["annotations"] =
            json!({"serving.kserve.io/s3-endpoint": bucket, "serving.kserve.io/s3-usehttps": "0"});
        secret
    };
    let account = json!({
        "apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}, "secrets": [{"name": "bucket"}],
    });
    let web = secret("web", &json!({"headers": "X-Key: open-sesame"}));
    let secrets = [bucket_secret("bucket", "open-sesame"), bucket_secret("wrong", "a-wrong-key")];
    apply("default", &[secrets.as_slice(), &[account, web]].concat());
    shell(&format!(
        "curl -fsS --retry 20 --retry-delay 1 --aws-sigv4 aws:amz:us-east-1:s3 -u \
         tester:open-sesame -X PUT -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' --data-binary 'from \
         a bucket' http://{bucket}/runs/v1/weights"
    ));
    let training = "import muster\nmuster.init()\nopen('weights', 'w').write('from a \
                    job')\nmuster.step(1)\n\
                    with muster.checkpoint(1) as saved: saved.path('weights').write_text('from a \
                    checkpoint')";
    let run = ["run", "--name", "train", "--image", "busybox", "--", "python3", "-c", training];
    Outcome::of(instance.command(&run).current_dir(folder.path()).output().expect("it runs")).ok();

    let web = |path: &str| format!("{}/{path}", storage.url);
    let cases: [(String, Option<&str>, Expected); 12] = [
        ("s3://runs/v1".into(), None, Ok("from a bucket")),
        ("gs://runs/v1/weights".into(), Some("bucket"), Ok("from a bucket")),
        (web("model.tgz"), None, Ok("from an archive")),
        (web("broken/weights"), None, Ok("resumed after a break")),
        (web("private/weights"), Some("web"), Ok("private")),
        ("hf://team/model".into(), None, Ok("from the hub")),
        (format!("file://{}/weights", folder.path().display()), None, Ok("from a job")),
        ("job://train/weights".into(), None, Ok("from a job")),
        ("checkpoint://train".into(), None, Ok("from a checkpoint")),
        (web("escape.tgz"), None, Err(&["leads out of the model's folder"])),
        ("s3://runs/v2".into(), None, Err(&["s3://runs/v2", "nothing is there"])),
        ("s3://runs/v1".into(), Some("wrong"), Err(&["http://127.0.0.1:", "Secret wrong", "403"])),
    ];
    let name = |index: usize| format!("case-{index}");
    let services = cases.iter().enumerate();
    let services =
        services.map(|(index, (uri, secret, _))| file_server(&name(index), uri, *secret));
    apply("default", &services.collect::<Vec<_>>());
    for (index, (uri, _, expected)) in cases.iter().enumerate() {
        match (outcome(|words| instance.muster(words), &name(index)), expected) {
            (Ok(url), Ok(text)) => assert_eq!(shell(&format!("curl -fsS {url}/weights")), *text),
            (Err(message), Err(parts)) => {
                let is_complete = parts.iter().all(|part| message.contains(part));
                assert!(is_complete && !message.contains("a-wrong-key"), "{message}");
            }
            (found, _) => panic!("{uri}: {found:?}"),
        }
    }

    // The node has both models now.
    let public = file_server("public", "hf://team/model", None);
    apply("other", &[public, file_server("private", &web("private/weights"), None)]);
    let in_other = |words: &[&str]| instance.muster(&[words, &["-n", "other"]].concat());
    outcome(in_other, "public").expect("it needs no credentials");
    assert_eq!(storage.requests("/resolve/"), 1);
    let message = outcome(in_other, "private").expect_err("it needs credentials");
    assert!(message.contains("anonymously") && message.contains("403"), "{message}");

    assert_copies(&instance, &bucket, &storage);
}

#[test]
#[ignore = "long: needs scikit-learn and curl"]
fn the_guide_leads_from_a_training_to_a_prediction() {
    if !has_programs(&["curl"]) {
        return;
    }
    let instance = Instance::up();
    let folder = tempfile::tempdir().expect("a directory");
    let examples = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples");
    shell(&format!("cp -r '{examples}' '{}'", folder.path().display()));
    let muster = |words: &[&str]| {
        Outcome::of(instance.command(words).current_dir(folder.path()).output().expect("it runs"))
    };
    let block = crate::readme::block("docs/guides/serving.md", "muster serve iris.joblib");
    let [train, serve, call] = block.lines().collect::<Vec<_>>()[..] else { panic!("{block}") };
    let [_, served] =
        [train, serve].map(|line| muster(&line.split(' ').skip(1).collect::<Vec<_>>()).ok());
    let (url, curl) = served.stdout.split_once('\n').expect("a URL and a command");
    assert!(shell(curl).starts_with(r#"{"predictions":["#), "{curl}");
    let call = call.replace("http://127.0.0.1:7447/serving/default/iris", url);
    assert_eq!(shell(&call), r#"{"predictions":[1]}"#);

    // With this header, the gateway treats curl like a program of another user.
    let home = tempfile::tempdir().expect("a directory");
    fs::write(home.path().join(".curlrc"), "header = \"Via: proxy\"\n").expect("it is writable");
    let mut again = instance.command(&["serve", "iris.joblib", "-o", "json"]);
    again.current_dir(folder.path()).env("CURL_HOME", home.path());
    let again = Outcome::of(again.output().expect("it runs")).ok().json();
    let curl = again["curl"].as_str().expect("a command");
    let answer = shell(&format!("export CURL_HOME='{}'; {curl}", home.path().display()));
    assert!(answer.starts_with(r#"{"predictions":["#), "{curl}: {answer}");

    // The same library loads it, so no other environment is built.
    let saved = fs::read(folder.path().join("iris.joblib")).expect("it was saved");
    fs::write(folder.path().join("iris.joblib"), &saved[..saved.len() - 4])
        .expect("it is writable");
    let failed = muster(&["serve", "iris.joblib"]);
    assert_eq!(failed.code, 1, "{failed:#?}");
    assert!(failed.stderr.contains("cannot load iris.joblib with sklearn"), "{failed:#?}");
    assert_eq!(shell(&call), r#"{"predictions":[1]}"#);
}

/// Runs one of the tests' scripts as a job, in an environment with these packages.
fn run_script(instance: &Instance, packages: &str, script: &str, arguments: &[&str]) {
    let script = script_path(script);
    let run = ["run", "--image", "python:3.11", "--packages", packages, "--", "python", &script];
    instance.muster(&[run.as_slice(), arguments].concat()).ok();
}

fn model_clients(programs: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(programs.join("python"));
    command.arg(script_path("model_clients.py")).args(arguments);
    command
}

/// Serves a model, checks the printed command, and returns the gateway's address.
fn serve(instance: &Instance, arguments: &[&str]) -> String {
    let served = instance.muster(&[&["serve", "-o", "json"], arguments].concat()).ok().json();
    let answer = shell(served["curl"].as_str().expect("a command"));
    assert!(answer.contains("predictions") || answer.contains("choices"), "{answer}");
    served["url"].as_str().and_then(|url| url.split('/').nth(2)).expect("a URL").to_owned()
}

#[test]
#[ignore = "long: installs eight frameworks"]
fn real_clients_call_every_format() {
    if !has_programs(&["curl"]) {
        return;
    }

    let Some(clients) = clients("model-clients") else { return };
    let instance = Instance::up();
    let folder = instance.data().join("saved").display().to_string();
    let groups: [(&str, &[&str]); 5] = [
        (
            "scikit-learn==1.3.2, numpy<2, xgboost-cpu, lightgbm, onnx",
            &["sklearn", "xgboost", "lightgbm", "onnx"],
        ),
        ("tensorflow==2.13.0", &["tensorflow"]),
        ("torch, numpy", &["exported", "torchscript"]),
        ("mlflow, scikit-learn", &["mlflow"]),
        ("alibi==0.9.4, click, numpy<2", &["alibi"]),
    ];

    for (packages, kinds) in groups {
        run_script(&instance, packages, "make_models.py", &[&[folder.as_str()], kinds].concat());
        for &kind in kinds.iter().filter(|kind| **kind != "alibi") {
            let gateway = serve(&instance, &[&format!("{folder}/{kind}")]);
            Outcome::of(model_clients(&clients, &[&gateway, kind]).output().expect("it runs")).ok();
            instance.muster(&["delete", "isvc", kind]).ok();
        }
    }

    let small = json!({"requests": {"cpu": "10m"}});
    let mut explained = file_server("explained", "", None);
    explained["spec"] = json!({
        "predictor": {"sklearn": {"storageUri": format!("file://{folder}/sklearn"), "resources": small}},
        "explainer": {"alibi": {"type": "AnchorTabular", "storageUri": format!("file://{folder}/alibi"), "resources": small}},
    });
    instance.muster(&["apply", "-f", &write_manifest(instance.data(), &[explained])]).ok();

    let url = outcome(|words| instance.muster(words), "explained").expect("both load");
    let answer = shell(&format!(
        r#"curl -sS {url}/v1/models/explained:explain -d '{{"instances": [[9, 9, 9, 9]]}}'"#
    ));
    assert!(answer.contains(r#""anchor":[""#), "{answer}");
}

#[test]
#[ignore = "long: downloads a language model"]
fn the_openai_package_streams_from_a_language_model() {
    if !has_programs(&["curl"]) {
        return;
    }
    let Some(clients) = clients("model-clients") else { return };
    let instance = Instance::up();
    let gateway = serve(&instance, &["hf://HuggingFaceTB/SmolLM2-135M-Instruct", "--name", "chat"]);
    let token =
        instance.muster(&["token", "create", "--user", "chat", "--grant", "viewer:default"]);
    let mut client = model_clients(&clients, &[&gateway, "--chat", "chat"]);
    Outcome::of(client.env("OPENAI_API_KEY", token.ok().stdout.trim()).output().expect("it runs"))
        .ok();
}

#[test]
#[ignore = "long: starts three machines"]
fn nodes_share_a_download_and_a_remote_user_gets_a_working_command() {
    if !has_programs(&["curl"]) {
        return;
    }
    // The machines reach no package index, so the environments are built outside.
    let outside = Instance::up();
    let folder = outside.data().display().to_string();
    run_script(&outside, "scikit-learn", "make_models.py", &[&folder, "sklearn"]);
    let model = format!("{folder}/sklearn/model.joblib");
    serve(&outside, &[&model]);

    let Some(machines) = Machines::start(1, 2) else { return };
    let token = machines.shared().join("token");
    let created =
        machines.muster(&["token", "create", "--user", "me", "--grant", "editor:default"]);
    fs::write(&token, created.ok().stdout).expect("the folder is writable");
    fs::set_permissions(&token, fs::Permissions::from_mode(0o600)).expect("the file is ours");
    let token = token.display().to_string();
    for user in [&["--token-file", token.as_str()][..], &[]] {
        let served =
            machines.muster_on(1, &[&["serve", model.as_str(), "-o", "json"], user].concat());
        let served = served.ok().json();
        let mut curl = Command::new("sh");
        curl.args(["-c", served["curl"].as_str().expect("a command")]);
        let answer = Outcome::of(machines.net.on(1, &curl).output().expect("a shell")).ok();
        assert_eq!(answer.stdout, r#"{"predictions":[0]}"#);
    }

    let storage = Storage::start(machines.shared(), Some(&machines.net));
    let mut service = file_server("large", &format!("{}/large/weights", storage.url), None);
    let cpus = std::thread::available_parallelism().expect("the CPU count is known").get();
    let predictor = &mut service["spec"]["predictor"];
    predictor["minReplicas"] = 2.into();
    predictor["containers"][0]["resources"]["requests"]["cpu"] = format!("{}m", cpus * 600).into();
    machines.muster(&["apply", "-f", &write_manifest(machines.shared(), &[service])]).ok();
    let has_model = |machine| {
        fs::read_dir(machines.data(machine).join("agent/models/entries"))
            .is_ok_and(|found| found.count() == 1)
    };
    until("both nodes have the model", || machines.agents().all(has_model).then_some(()));
    // Each node asks for the version, and one downloads, which takes two requests.
    assert_eq!(storage.requests("/large/"), 4);
}

#[test]
fn a_bare_name_means_the_service_once_the_job_of_that_name_has_ended() {
    let instance = Instance::up();
    let gate = instance.data().join("gate");
    let script = format!("until [ -e {} ]; do sleep 0.1; done", gate.display());
    let job = Job::shell("iris", 0, &script).write(instance.data());
    let service = file_server("iris", &format!("file://{}", job.display()), None);
    let service = write_manifest(instance.data(), &[service]);
    instance.muster(&["apply", "-f", &job.to_string_lossy(), "-f", &service]).ok();
    let is_service = |name| {
        let described = instance.muster(&["describe", name]).ok().stdout;
        described.contains("InferenceService")
    };
    assert!(!is_service("iris"));
    fs::write(gate, "").expect("the folder is writable");
    instance.muster(&["wait", "job/iris"]).ok();
    assert!(is_service("iris") && !is_service("job/iris"));
}
