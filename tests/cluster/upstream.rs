//! The training operator's examples and its SDK's end-to-end tests, on a machine without a
//! container engine. A local registry serves the images under their upstream names.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_tests::{Instance, Outcome, Role, cache, skip};
use serde_json::{Value, json};

use crate::images::Registry;
use crate::kubernetes::Clients;

/// An instance whose agent runs every container from its image. The pulled images are deleted with
/// it.
struct Upstream {
    instance: Instance,
    _registry: Registry,
}

impl Upstream {
    /// Records a skip and returns `None` if the images cannot be built.
    fn start() -> Option<Self> {
        let images = cache().join("upstream-images");
        fs::create_dir_all(&images).expect("the file system is writable");
        let registry = Registry::of(&images)?;
        if let Err(reason) = publish(&images, &registry) {
            skip!(Package, "upstream's images cannot be made: {reason}");
            return None;
        }
        let mut instance = Instance::new();
        let at = registry.address();
        let docker = format!("docker.io={at}");
        let google = format!("gcr.io={at}");
        let flags = ["--runtime", "container", "--engine", "/none", "--insecure-registry", &at];
        // Upstream's jobs request more CPUs than some test machines have.
        let mirrors =
            ["--registry-mirror", &docker, "--registry-mirror", &google, "--capacity", "cpu=4"];
        instance.flags = [flags, mirrors].concat().into_iter().map(str::to_owned).collect();
        let environments = instance.data().join("environments").to_string_lossy().into_owned();
        instance.environment.push(("MUSTER_ENVIRONMENTS".into(), environments));
        instance.start(Role::Up);
        instance.wait_until_ready();
        Some(Self { instance, _registry: registry })
    }

    /// Runs a job whose roles all use the same container, and returns its output.
    fn run_job(&self, kind: &str, specs: &str, roles: &[(&str, u32)], container: &Value) -> String {
        let template = json!({"spec": {"containers": [container]}});
        let role = |(role, count): &(&str, u32)| {
            (
                (*role).to_owned(),
                json!({"replicas": count, "restartPolicy": "Never", "template": template}),
            )
        };
        let roles: serde_json::Map<String, Value> = roles.iter().map(role).collect();
        self.run_manifest(&json!({
            "apiVersion": "kubeflow.org/v1", "kind": kind, "metadata": {"name": "example"}, "spec": {specs: roles},
        }))
    }

    fn run_manifest(&self, manifest: &Value) -> String {
        let path = self.instance.data().join("example.json");
        fs::write(&path, manifest.to_string()).expect("the file system is writable");
        self.instance.muster(&["run", &path.to_string_lossy()]).ok().stdout
    }
}

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name)
}

/// Builds the images, unless the registry has them from the same sources.
fn publish(images: &Path, registry: &Registry) -> Result<(), String> {
    let lock = File::create(images.with_extension("lock")).expect("the file system is writable");
    lock.lock().expect("nobody keeps it for ever");
    let stages = fs::read_to_string(file("tests/images/Dockerfile")).expect("it exists");
    let copied =
        stages.split_whitespace().filter(|word| word.ends_with(".py") && file(word).exists());
    let sources = ["tests/images/Dockerfile", "tests/images/build.sh"].into_iter().chain(copied);
    let sources: String =
        sources.map(|name| fs::read_to_string(file(name)).expect("text")).collect();
    let complete = images.join("complete");
    if fs::read_to_string(&complete).is_ok_and(|made_from| made_from == sources) {
        return Ok(());
    }
    fs::remove_dir_all(images).and_then(|()| fs::create_dir(images)).expect("they are ours");
    let built = Command::new(file("tests/images/build.sh")).arg(registry.address()).output();
    let built = Outcome::of(built.map_err(|error| error.to_string())?);
    if built.code != 0 {
        return Err(built.stderr.lines().last().unwrap_or_default().to_owned());
    }
    fs::write(complete, sources).expect("the file system is writable");
    Ok(())
}

/// Asserts that `stdout` contains every line.
fn assert_contains_all(stdout: &str, lines: &[&str]) {
    for line in lines {
        assert!(stdout.contains(line), "{line:?} is missing: {stdout}");
    }
}

#[test]
#[ignore = "long: needs root, and builds upstream's images"]
fn examples_run_from_images_built_after_upstreams_dockerfiles() {
    let Some(upstream) = Upstream::start() else { return };

    let args = ["--job_type=Train", "--n_estimators=10", "--learning_rate=0.1"];
    let image = "docker.io/kubeflow/xgboost-dist-iris:latest";
    let container = json!({"name": "xgboost", "image": image, "args": args});
    let stdout = upstream.run_job(
        "XGBoostJob",
        "xgbReplicaSpecs",
        &[("Master", 1), ("Worker", 2)],
        &container,
    );
    assert_contains_all(&stdout, &["rank 0 of 3: loss", "rank 1 of 3: loss", "rank 2 of 3: loss"]);

    let command = ["python3", "train.py"];
    let image = "docker.io/kubeflow/jaxjob-simple:latest";
    let container =
        json!({"name": "jax", "image": image, "command": command, "imagePullPolicy": "Always"});
    let stdout = upstream.run_job("JAXJob", "jaxReplicaSpecs", &[("Worker", 2)], &container);
    assert_contains_all(
        &stdout,
        &["process 0 of 2: y = 3.00 x + 1.00", "process 1 of 2: y = 3.00 x + 1.00"],
    );

    let container = json!({"name": "tensorflow", "image": "kubeflow/tf-dist-mnist-test:latest"});
    let stdout = upstream.run_job("TFJob", "tfReplicaSpecs", &[("Worker", 2)], &container);
    assert_contains_all(
        &stdout,
        &["worker 0 of 2: y = 3.00 x + 1.00", "worker 1 of 2: y = 3.00 x + 1.00"],
    );

    let image = "kubeflow/pytorch-dist-mnist:latest";
    let container = json!({"name": "pytorch", "image": image, "args": ["--backend", "gloo"]});
    let stdout = upstream.run_job(
        "PyTorchJob",
        "pytorchReplicaSpecs",
        &[("Master", 1), ("Worker", 1)],
        &container,
    );
    assert_contains_all(&stdout, &["rank 0 of 2: accuracy=", "rank 1 of 2: accuracy="]);

    // As in mpi-operator's example, the user is not root and the workers would start sshd.
    let role = |replicas: u32, program: &[&str], args: &[&str]| {
        let container = json!({
            "name": "mpi", "image": "mpioperator/mpi-pi:openmpi", "securityContext": {"runAsUser": 1000},
            "command": program, "args": args,
        });
        json!({"replicas": replicas, "template": {"spec": {"containers": [container]}}})
    };
    let stdout = upstream.run_manifest(&json!({
        "apiVersion": "kubeflow.org/v2beta1", "kind": "MPIJob", "metadata": {"name": "pi"},
        "spec": {"slotsPerWorker": 1, "sshAuthMountPath": "/home/mpiuser/.ssh", "mpiReplicaSpecs": {
            "Launcher": role(1, &["mpirun"], &["-n", "2", "python", "/home/mpiuser/pi.py"]),
            "Worker": role(2, &["/usr/sbin/sshd"], &["-De", "-f", "/home/mpiuser/.sshd_config"]),
        }},
    }));
    assert_contains_all(&stdout, &["pi is about 3.141592653590, say 2 ranks"]);
}

#[test]
#[ignore = "long: needs root, and builds upstream's images"]
fn the_training_sdk_runs_the_jobs_of_its_end_to_end_tests() {
    let Some(Upstream { instance, _registry }) = Upstream::start() else { return };
    let Some(clients) = Clients::of(instance) else { return };
    clients.python_script("training_sdk.py", &[]);
}
