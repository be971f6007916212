//! What upstream's users have: the training operator's examples and its SDK's end-to-end tests, on a machine without a container
//! engine. Images come from a registry of the tests' own, under the names that upstream gives them.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_tests::{Outcome, Place, Role, is_long_run, skip};
use serde_json::{Value, json};

use crate::images::Registry;
use crate::kubernetes::{Clients, cache};

/// A place whose agent runs every container from its image. Its images are deleted with it.
struct Upstream {
    place: Place,
    _registry: Registry,
}

impl Upstream {
    /// `None`, and a word why, where images cannot be made.
    fn begin() -> Option<Self> {
        if !is_long_run("jobs from upstream's images") {
            return None;
        }
        let images = cache().join("upstream-images");
        fs::create_dir_all(&images).expect("room");
        let registry = Registry::of(&images)?;
        if let Err(why) = publish(&images, &registry) {
            skip!(Package, "upstream's images cannot be made: {why}");
            return None;
        }
        let mut place = Place::new();
        let at = registry.address();
        let (docker, google) = (format!("docker.io={at}"), format!("gcr.io={at}"));
        let flags = ["--runtime", "container", "--engine", "/none", "--insecure-registry", &at];
        // Upstream's jobs are made for machines with more processors than some that run tests.
        let mirrors =
            ["--registry-mirror", &docker, "--registry-mirror", &google, "--capacity", "cpu=4"];
        place.flags = [flags, mirrors].concat().into_iter().map(str::to_owned).collect();
        let environments = place.data().join("environments").to_string_lossy().into_owned();
        place.environment.push(("MUSTER_ENVIRONMENTS".into(), environments));
        place.start(Role::Up);
        place.wait_until_ready();
        Some(Self { place, _registry: registry })
    }

    /// Runs a job whose roles differ in number only, and answers what it said.
    fn runs(&self, kind: &str, specs: &str, roles: &[(&str, u32)], container: &Value) -> String {
        let template = json!({"spec": {"containers": [container]}});
        let role = |(role, count): &(&str, u32)| {
            (
                (*role).to_owned(),
                json!({"replicas": count, "restartPolicy": "Never", "template": template}),
            )
        };
        let roles: serde_json::Map<String, Value> = roles.iter().map(role).collect();
        self.runs_whole(&json!({
            "apiVersion": "kubeflow.org/v1", "kind": kind, "metadata": {"name": "example"}, "spec": {specs: roles},
        }))
    }

    fn runs_whole(&self, manifest: &Value) -> String {
        let path = self.place.data().join("example.json");
        fs::write(&path, manifest.to_string()).expect("room");
        self.place.muster(&["run", &path.to_string_lossy()]).ok().stdout
    }
}

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name)
}

/// Builds the images, unless the registry has them from the same sources.
fn publish(images: &Path, registry: &Registry) -> Result<(), String> {
    let lock = File::create(images.with_extension("lock")).expect("room");
    lock.lock().expect("nobody keeps it for ever");
    let stages = fs::read_to_string(file("tests/images/Dockerfile")).expect("it is there");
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
    fs::write(complete, sources).expect("room");
    Ok(())
}

/// Fails unless every line is there.
fn says(said: &str, lines: &[&str]) {
    for line in lines {
        assert!(said.contains(line), "{line:?} is missing: {said}");
    }
}

#[test]
fn examples_run_from_images_built_after_upstreams_dockerfiles() {
    let Some(upstream) = Upstream::begin() else { return };

    let args = ["--job_type=Train", "--n_estimators=10", "--learning_rate=0.1"];
    let image = "docker.io/kubeflow/xgboost-dist-iris:latest";
    let container = json!({"name": "xgboost", "image": image, "args": args});
    let said =
        upstream.runs("XGBoostJob", "xgbReplicaSpecs", &[("Master", 1), ("Worker", 2)], &container);
    says(&said, &["rank 0 of 3: loss", "rank 1 of 3: loss", "rank 2 of 3: loss"]);

    let command = ["python3", "train.py"];
    let image = "docker.io/kubeflow/jaxjob-simple:latest";
    let container =
        json!({"name": "jax", "image": image, "command": command, "imagePullPolicy": "Always"});
    let said = upstream.runs("JAXJob", "jaxReplicaSpecs", &[("Worker", 2)], &container);
    says(&said, &["process 0 of 2: y = 3.00 x + 1.00", "process 1 of 2: y = 3.00 x + 1.00"]);

    let container = json!({"name": "tensorflow", "image": "kubeflow/tf-dist-mnist-test:latest"});
    let said = upstream.runs("TFJob", "tfReplicaSpecs", &[("Worker", 2)], &container);
    says(&said, &["worker 0 of 2: y = 3.00 x + 1.00", "worker 1 of 2: y = 3.00 x + 1.00"]);

    let image = "kubeflow/pytorch-dist-mnist:latest";
    let container = json!({"name": "pytorch", "image": image, "args": ["--backend", "gloo"]});
    let said = upstream.runs(
        "PyTorchJob",
        "pytorchReplicaSpecs",
        &[("Master", 1), ("Worker", 1)],
        &container,
    );
    says(&said, &["rank 0 of 2: accuracy=", "rank 1 of 2: accuracy="]);

    // As mpi-operator's: its user is not root, and its workers would start sshd.
    let role = |replicas: u32, program: &[&str], args: &[&str]| {
        let container = json!({
            "name": "mpi", "image": "mpioperator/mpi-pi:openmpi", "securityContext": {"runAsUser": 1000},
            "command": program, "args": args,
        });
        json!({"replicas": replicas, "template": {"spec": {"containers": [container]}}})
    };
    let said = upstream.runs_whole(&json!({
        "apiVersion": "kubeflow.org/v2beta1", "kind": "MPIJob", "metadata": {"name": "pi"},
        "spec": {"slotsPerWorker": 1, "sshAuthMountPath": "/home/mpiuser/.ssh", "mpiReplicaSpecs": {
            "Launcher": role(1, &["mpirun"], &["-n", "2", "python", "/home/mpiuser/pi.py"]),
            "Worker": role(2, &["/usr/sbin/sshd"], &["-De", "-f", "/home/mpiuser/.sshd_config"]),
        }},
    }));
    says(&said, &["pi is about 3.141592653590, say 2 ranks"]);
}

#[test]
fn the_training_sdk_runs_the_jobs_of_its_end_to_end_tests() {
    let Some(Upstream { place, _registry }) = Upstream::begin() else { return };
    let Some(clients) = Clients::of(place) else { return };
    clients.python_script("training_sdk.py", &[]);
}
