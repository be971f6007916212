//! Pipelines, compiled and started by the real SDK of Kubeflow Pipelines.

mod missing_inputs;
mod porting;

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use muster_tests::{Instance, Job, Outcome, conda_programs, free_port, skip, until};
use serde_json::{Value, json};

use crate::kubernetes::{clients, script};
use crate::pipeline_commands::{example, states};

/// Upstream pipelines that cannot succeed here, each with the reason.
const EXCLUDED_PIPELINES: [(&str, &str); 16] = [
    ("fail_v2", "it fails"),
    ("pipeline_with_task_final_status", "a step fails on purpose"),
    ("component_with_metadata_fields", "a step needs an artifact that nothing gives"),
    ("input_artifact", "a step needs an artifact that nothing gives"),
    ("pipeline_with_various_io_types", "a step needs an artifact that nothing gives"),
    ("component_with_task_final_status_GH-12033", "it is an exit task without a task before it"),
    ("components_with_optional_artifacts", "it reads from Google's storage"),
    ("pipeline_with_importer_and_gcpc_types", "it reads from Google's storage"),
    ("sequential_v2", "it reads from Google's storage"),
    ("pipeline_with_dynamic_task_output_custom_training_job", "it starts a job of Google's"),
    ("pipeline_with_artifact_upload_download", "it downloads a dataset"),
    ("upload_download_compiled", "it needs a MinIO server"),
    ("container_with_artifact_output", "its program is in its image"),
    ("containerized_python_component", "its program is in its image"),
    ("modelcar", "its model is an image"),
    ("nvidia_gpu_scheduling_check", "it needs a GPU"),
];

fn address(instance: &Instance) -> String {
    format!("http://{}", instance.http())
}

fn secret(instance: &Instance, name: &str, entries: &Value) {
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": entries});
    instance.apply("secret.json", &secret.to_string()).ok();
}

/// Runs a script with the SDK. Records a skip and returns `None` if the SDK cannot be installed.
pub(crate) fn sdk(file: &str, arguments: &[&str], home: &Path) -> Option<Outcome> {
    let python = clients("pipelines-clients")?.join("python");
    let mut command = Command::new(python);
    let done = command.arg(script(file)).args(arguments).env("HOME", home).output();
    Some(Outcome::of(done.expect("python is installed")))
}

#[test]
#[ignore = "verify: needs the SDK"]
fn the_client_of_kubeflow_pipelines_works_unmodified() {
    let instance = Instance::up();
    if let Some(done) = sdk("pipelines_client.py", &[&address(&instance)], instance.data()) {
        done.ok();
    }
}

#[test]
#[ignore = "long: needs the SDK"]
fn a_pipeline_imports_from_its_project_and_an_annotation_adds_a_package() {
    const STEPS: &str = "
from kfp import dsl

@dsl.component(base_image='python:3.11')
def version() -> str:
    import six
    return six.__version__
";
    const PIPELINE: &str = "
from kfp import dsl, kubernetes
from flows.steps import version

@dsl.pipeline
def nightly() -> str:
    return kubernetes.add_pod_annotation(version(), 'muster.dev/packages', 'six==1.16.0').output
";
    let Some(bin) = clients("pipelines-clients") else { return };
    let instance = Instance::up();
    let project = tempfile::tempdir().unwrap();
    std::fs::create_dir(project.path().join("flows")).unwrap();
    for (name, text) in [
        ("flows/steps.py", STEPS),
        ("flows/nightly.py", PIPELINE),
        ("old.py", "from kfp.v2 import dsl\nfrom kfp.dsl import VolumeOp\ndsl.ContainerOp()"),
        ("kfp.py", "raise RuntimeError('the project hides the SDK')"),
    ] {
        std::fs::write(project.path().join(name), text).unwrap();
    }

    let mut command = instance.command(&["pipeline", "run", "flows/nightly.py"]);
    let done = command.current_dir(project.path()).env("PATH", &bin).output().unwrap();

    assert_eq!(Outcome::of(done).ok().stdout, "Output=1.16.0\n");

    let mut command = instance.command(&["pipeline", "run", "--dry-run", "old.py"]);
    let old = Outcome::of(command.current_dir(project.path()).env("PATH", bin).output().unwrap());
    for advice in ["1: replace kfp.v2", "2: replace VolumeOp", "3: replace ContainerOp"] {
        assert!(old.stderr.contains(&format!("line {advice}")), "{old:#?}");
    }
}

#[test]
#[ignore = "long: runs many pipelines with the SDK"]
fn every_construct_of_the_sdk_gives_what_it_should() {
    let instance = Instance::up();
    secret(&instance, "login", &json!({"word": "sesame"}));
    if let Some(done) = sdk("pipelines_constructs.py", &[&address(&instance)], instance.data()) {
        done.ok();
    }
    if let Some(done) = sdk("pipelines_constructs.py", &["local"], instance.data()) {
        done.ok();
    }
}

#[test]
#[ignore = "long: builds the environments of several pipelines"]
fn runs_are_compiled_explained_compared_and_scheduled_on_the_command_line() {
    let Some(bin) = clients("pipelines-clients") else { return };
    let instance = Instance::up();
    let source = script("pipelines_source.py");
    let with_source = |verb: &str, more: &[&str]| {
        let mut command = instance.command(&["pipeline", verb]);
        let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap_or_default());
        let done = command.arg(&source).args(more).env("PATH", path).output();
        Outcome::of(done.expect("muster runs"))
    };
    let printed = |arguments: &[&str], parts: &[&str]| {
        let done = instance.muster(arguments).ok();
        let text = done.stdout.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(parts.iter().all(|part| text.contains(part)), "{parts:?}: {done:#?}");
        text
    };
    with_source("run", &["--function=overdue", "--name=late", "--detach"]).ok();
    let marker = format!("-pmarker={}", instance.data().join("marker").display());
    let first = with_source("run", &["--function=training", "--name=first", &marker]);
    assert_eq!(first.ok().stdout, "Output=3.20.3\n");
    let attempt = printed(&["pipeline", "logs", "first", "--attempt=1"], &["first attempt fails"]);
    assert!(!attempt.contains("executor_input"), "{attempt}");

    with_source("run", &["--function=training", "--name=again", &marker, "-prate=2"]).ok();
    printed(&["pipeline", "compare", "first", "again"], &["* rate 0.25 2", "* train.loss 0.5 4"]);
    printed(&["pipeline", "runs", "-o", "wide"], &["rate=2", "train.loss=4"]);
    printed(&["describe", "pipelinerun", "first"], &["Metrics: train.loss 0.5", "train succeeded"]);
    printed(&["pipeline", "logs", "late", "--follow"], &["hanging", "cleaned"]);
    assert!(instance.muster(&["pipeline", "follow", "late"]).stderr.contains("activeDeadline"));

    with_source("schedule", &["--function=training", "--cron=30 2 * * *", &marker]).ok();
    printed(&["pipeline", "schedules"], &["training 0 30 2 * * *", "T02:30:00Z"]);

    let file = instance.data().join("fields.json");
    let Some(fields) = sdk("pipelines_fields.py", &[], instance.data()) else { return };
    std::fs::write(&file, fields.ok().stdout).expect("the file system is writable");
    let refusal = instance.muster(&["apply", "-f", &file.to_string_lossy()]).stderr;
    let unknown: Vec<&str> =
        refusal.lines().filter(|line| line.contains("unknown field")).collect();
    assert!(unknown.len() == 1 && unknown[0].contains("invented"), "{refusal}");
}

#[test]
#[ignore = "long: a step with TensorFlow 2.13"]
fn a_step_runs_on_a_tensorflow_that_conflicts_with_the_dependencies_of_kfp() {
    let instance = Instance::up();
    let source = script("pipelines_source.py");
    let mut command = instance.command(&["pipeline", "run", "--function=old_tensorflow"]);
    let done = Outcome::of(command.arg(source).output().expect("muster runs"));
    assert_eq!(done.ok().stdout, "Output=2.13.0 3.0\n");
}

#[test]
#[ignore = "long: needs MUSTER_CORPUS"]
fn pipelines_of_upstream_succeed() {
    let Some(corpus) = std::env::var_os("MUSTER_CORPUS").map(PathBuf::from) else {
        skip!(Machine, "MUSTER_CORPUS names no folder with pipelines");
        return;
    };
    let files = std::fs::read_dir(corpus.join("pipelines")).expect("the folder is there");
    let files = files.map(|file| file.expect("it can be read").path());
    let is_wanted = |file: &PathBuf| {
        let name = file.file_stem().unwrap_or_default().to_string_lossy();
        EXCLUDED_PIPELINES.iter().all(|(exception, _)| name != *exception)
    };
    let files: Vec<String> =
        files.filter(is_wanted).map(|file| file.to_string_lossy().into_owned()).collect();
    let instance = Instance::up();
    let address = address(&instance);
    let arguments: Vec<&str> =
        [&*address].into_iter().chain(files.iter().map(String::as_str)).collect();
    let Some(done) = sdk("pipelines_corpus.py", &arguments, instance.data()) else { return };
    let done = done.ok().stdout;
    let ended: Vec<&str> = done.lines().filter(|line| line.contains('\t')).collect();
    let wrong: Vec<&&str> = ended.iter().filter(|line| !line.contains("\tSUCCEEDED\t")).collect();
    assert!(ended.len() == files.len() && wrong.is_empty(), "{wrong:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn without_a_token_only_the_owners_own_programs_get_in() {
    let instance = Instance::up();
    let client_script = "import http.client, sys; link = http.client.HTTPConnection(sys.argv[1]); \
               link.request('GET', '/apis/v2beta1/runs', headers=dict(one.split('=') for one in \
               sys.argv[2:])); print('let in:', link.getresponse().status == 200)";
    for header in ["Accept=*/*", "Origin=null", "X-Forwarded-For=somebody", "Host=example.org"] {
        let printed =
            Command::new("python3").args(["-c", client_script, &instance.http(), header]).output();
        let printed = Outcome::of(printed.expect("python is installed")).ok().stdout;
        assert_eq!(printed.contains("True"), header.starts_with("Accept"), "{header}");
    }
    for warm in ["false", "json"] {
        let job =
            Job::new("asks", 0, &["python", "-c", client_script, &instance.http()]).image("python");
        let job = job.each_template(|template| {
            template["metadata"]["annotations"] = json!({"muster.dev/warm": warm})
        });
        let printed =
            instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]).ok().stdout;
        assert!(printed.contains("let in: False"), "{printed}");
    }
}

/// A MinIO server with the bucket `runs`.
pub(crate) struct Minio(pub(crate) Child);

impl Minio {
    /// Starts MinIO from conda-forge or from this machine. Records a skip and returns `None` if
    /// neither is available.
    pub(crate) fn start(folder: &Path, address: &str) -> Option<Self> {
        let started = Self::spawn(folder, address, |command| command)?;
        until("MinIO listens", || std::net::TcpStream::connect(address).ok());
        Some(started)
    }

    /// Like [`Self::start`], without waiting. `wrap` can put the server into another network.
    pub(crate) fn spawn(
        folder: &Path,
        address: &str,
        wrap: impl Fn(Command) -> Command,
    ) -> Option<Self> {
        let installed = conda_programs("minio", &["minio-server"]).map(|bin| bin.join("minio"));
        std::fs::create_dir(folder.join("runs")).expect("the file system is writable");
        let started = installed.into_iter().chain(["minio".into()]).find_map(|program| {
            let mut server = Command::new(program);
            server.args(["server", "--address", address]).arg(folder).env("HOME", folder);
            server.envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off")]);
            server.envs([("MINIO_ROOT_USER", "tester"), ("MINIO_ROOT_PASSWORD", "open-sesame")]);
            wrap(server).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok().map(Self)
        });
        if started.is_none() {
            skip!(Package, "buckets: neither minio nor micromamba is installed");
        }
        started
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
#[ignore = "long: needs MinIO and the SDK"]
fn artifacts_travel_through_a_bucket() {
    let folder = tempfile::tempdir().expect("the file system is writable");
    let server = format!("127.0.0.1:{}", free_port());
    let Some(_minio) = Minio::start(folder.path(), &server) else { return };
    let instance = Instance::up_with(&["--pipeline-root", "s3://runs/ours"]);
    let log_in = |key: &str| {
        let settings = json!({
            "AWS_ENDPOINT_URL": format!("http://{server}"),
            "AWS_ACCESS_KEY_ID": "tester",
            "AWS_SECRET_ACCESS_KEY": key,
        });
        secret(&instance, "pipeline-storage", &settings);
    };

    let run = || instance.muster(&["pipeline", "run", &example("preprocess_train"), "-o", "json"]);
    log_in("a-wrong-key");
    let printed = run().stderr;
    assert!(
        printed.contains("Secret pipeline-storage") && !printed.contains("a-wrong-key"),
        "{printed}"
    );

    log_in("open-sesame");
    assert_eq!(run().ok().json()["outputs"]["parameters"]["Output"], 3);
    assert_eq!(states(&run()), ["CACHED", "CACHED"]);
    std::fs::remove_dir_all(folder.path().join("runs/ours")).expect("they are there");
    assert_eq!(states(&run()), ["SUCCEEDED", "SUCCEEDED"]);

    let some =
        [&address(&instance), "odd_artifacts", "workspace", "collected_artifacts", "imports"];
    if let Some(done) = sdk("pipelines_constructs.py", &some, instance.data()) {
        done.ok();
    }
}
