//! The built-in server beside MLServer and the kserve SDK, for the models of `tables.py`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use muster_benches::{Peer, Samples, rounds, version};
use muster_tests::free_port;
use serde_json::{Value, json};

use crate::server::Target;
use crate::{RESPONSE_TIMEOUT, Running, Serving};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/tables.py");
const ROUNDS: usize = 5;

/// A trained model, with a request and the library's answer to it.
struct Model {
    name: &'static str,
    folder: PathBuf,
}

impl Model {
    /// Returns `None` if the libraries are not installed.
    fn train(serving: &Serving, name: &'static str) -> Option<Self> {
        let model = Self { name, folder: serving.cluster.path().join(name) };
        let libraries = Peer::find("a library that tables.py needs", || model.describe("train"));
        libraries.is_present().then_some(model)
    }

    fn script(&self, action: &str) -> Command {
        // MLServer and the kserve SDK cannot be installed together.
        let python = std::env::var("KSERVE_PYTHON").unwrap_or_else(|_| "python3".into());
        let mut command = Command::new(python);
        command.args([SCRIPT, action]).arg(&self.folder);
        command
    }

    fn describe(&self, action: &str) -> Option<String> {
        let output = self.script(action).output().ok().filter(|output| output.status.success())?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.folder.join(file)).expect("the script wrote it")
    }

    fn predictor(&self, min_replicas: u32) -> Value {
        let uri = format!("file://{}/model.joblib", self.folder.display());
        let model = json!({"modelFormat": {"name": "sklearn"}, "storageUri": uri});
        json!({"minReplicas": min_replicas, "maxReplicas": 1, "model": model})
    }

    fn start_peers(&self, serving: &Serving) -> Vec<(&'static str, Running, Target)> {
        let direct = |port: u16| {
            let path = format!("/v2/models/{}/infer", self.name);
            let request = self.read("request.json");
            Target::new(&format!("127.0.0.1:{port}"), &path, &serving.token, &request)
        };

        let mut peers = Vec::new();
        if Peer::find("kserve", || self.describe("version")).is_present() {
            let port = free_port();
            let target = direct(port);
            let server = Running::start(self.script("serve").arg(port.to_string()), &target);
            peers.push(("kserve SDK", server, target));
        }
        if Peer::find("mlserver", || version("mlserver", "--version")).is_present() {
            let port = free_port();
            let mut command = Command::new("mlserver");
            command.arg("start").arg(&self.folder).current_dir(serving.cluster.path());
            command.envs([("MLSERVER_HOST", "127.0.0.1"), ("MLSERVER_PARALLEL_WORKERS", "0")]);
            command.env("MLSERVER_DEBUG", "false").env("MLSERVER_HTTP_PORT", port.to_string());
            command.env("MLSERVER_GRPC_PORT", free_port().to_string());
            command.env("MLSERVER_METRICS_PORT", free_port().to_string());
            let target = direct(port);
            peers.push(("MLServer", Running::start(&mut command, &target), target));
        }
        peers
    }

    fn assert_librarys_answer(&self, server: &str, target: &Target) {
        let mut connection = target.connect(RESPONSE_TIMEOUT).expect("it listens");
        let answer: Value =
            serde_json::from_slice(&connection.call().expect("it answers")).expect("JSON");
        let expected: Value = serde_json::from_str(&self.read("answer.json")).expect("JSON");
        assert_eq!(answer["outputs"][0]["data"], expected, "{server} for {}", self.name);
    }

    fn compare(&self, serving: &Serving) {
        let ours = serving.serve_with(self.name, &self.predictor(1), &self.read("request.json"));
        let peers = self.start_peers(serving);
        let mut targets = vec![("Muster", &ours)];
        targets.extend(peers.iter().map(|(name, _, target)| (*name, target)));

        let mut rates = vec![Vec::new(); targets.len()];
        for _ in 0..ROUNDS {
            for ((server, target), rates) in targets.iter().zip(&mut rates) {
                self.assert_librarys_answer(server, target);
                rates.push(throughput(target));
            }
        }

        let mut medians = Vec::new();
        for ((server, _), mut rates) in targets.iter().zip(rates) {
            rates.sort_by(f64::total_cmp);
            let median = rates[ROUNDS / 2];
            let range = format!("{:.0} to {:.0}", rates[0], rates[ROUNDS - 1]);
            println!("| {}, requests/s, {server} | {median:.0} ({range}) |", self.name);
            medians.push(median);
        }
        if let Some(fastest) = medians[1..].iter().copied().reduce(f64::max) {
            println!("| {}, Muster to the faster peer | {:.2} |", self.name, medians[0] / fastest);
        }
    }
}

/// Returns the requests per second of eight clients.
fn throughput(target: &Target) -> f64 {
    let start = Instant::now();
    let client = || {
        let mut connection = target.connect(RESPONSE_TIMEOUT).expect("it listens");
        let mut count = 0;
        while start.elapsed() < Duration::from_secs(1) {
            assert!(connection.succeeds());
            count += 1;
        }
        count
    };
    let count: u32 = std::thread::scope(|scope| {
        let clients = [(); 8].map(|()| scope.spawn(client));
        clients.into_iter().map(|client| client.join().expect("all requests succeed")).sum()
    });
    f64::from(count) / start.elapsed().as_secs_f64()
}

pub(crate) fn beside_peers(serving: &Serving) {
    for name in ["iris", "pipeline", "lightgbm"] {
        if let Some(model) = Model::train(serving, name) {
            model.compare(serving);
        }
    }
}

pub(crate) fn from_zero(serving: &Serving) {
    let Some(iris) = Model::train(serving, "iris") else { return };
    let mut predictor = iris.predictor(0);
    let cold = serving.serve("cold", &predictor);
    predictor["annotations"] = json!({"muster.dev/warm": "true"});
    let forked = serving.serve("iris", &predictor);

    let mut from_zero = [Samples::default(), Samples::default()];
    for _ in 0..rounds(3) {
        serving.wait_for_zero();
        for (target, samples) in [&forked, &cold].into_iter().zip(&mut from_zero) {
            let start = Instant::now();
            assert!(target.succeeds(RESPONSE_TIMEOUT));
            samples.add(start.elapsed());
        }
    }
    let [warm, cold] = from_zero;
    println!("| from zero replicas to the first answer | {cold} | from a fork server: {warm} |");
}
