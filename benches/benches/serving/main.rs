//! Measures the gateway beside nginx and a bare server, and tabular models beside MLServer and the
//! kserve SDK. Arguments select parts: `latency`, `overload`, `tables`, `zero` or `idle`.

mod server;
mod tables;

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use muster_benches::{
    Cluster, Peer, Samples, cpu_time, describe_machine, is_measurement, resident_bytes, rounds,
    timed, version,
};
use muster_tests::{free_port, until, until_within};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::server::Target;

const REQUEST_BODY: &str = r#"{"inputs":[{"name":"x","shape":[2,4],"datatype":"FP32","data":[6.8,2.8,4.8,1.4,6.0,3.4,4.5,1.6]}]}"#;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(600);

#[expect(clippy::disallowed_methods, reason = "load is paced by the clock")]
fn pause(duration: Duration) {
    std::thread::sleep(duration);
}

/// A program that is stopped when it is dropped.
struct Running(Child);

impl Running {
    /// Starts a server, and waits until it answers `target`.
    fn start(command: &mut Command, target: &Target) -> Self {
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let running = Self(child.expect("the program is there"));
        until("the server answers", || target.succeeds(RESPONSE_TIMEOUT).then_some(()));
        running
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}

/// A cluster, with the address of its gateway and a user's token.
struct Serving {
    cluster: Cluster,
    gateway: String,
    token: String,
}

impl Serving {
    fn start() -> Self {
        let cluster = Cluster::start(1, "cpu=64");
        let endpoint = fs::read(cluster.path().join("coordinator/endpoint.json"));
        let endpoint: Value = serde_json::from_slice(&endpoint.expect("it is up")).expect("JSON");
        let gateway = endpoint["gateway"].as_str().expect("a URL").replace("http://", "");
        let token = cluster.secret();
        Self { cluster, gateway, token }
    }

    fn apply(&self, names: impl Iterator<Item = String>, predictor: &Value) {
        let manifest = |name: String| {
            // It only shortens the wait for zero replicas.
            let annotations = json!({"autoscaling.knative.dev/window": "1s"});
            let manifest = json!({
                "apiVersion": "serving.kserve.io/v1beta1",
                "kind": "InferenceService",
                "metadata": {"name": name, "annotations": annotations},
                "spec": {"predictor": predictor},
            });
            format!("---\n{manifest}\n")
        };
        let file = self.cluster.path().join("services.yaml");
        fs::write(&file, names.map(manifest).collect::<String>()).expect("room for a file");
        timed(self.cluster.muster(&["apply", "-f"]).arg(file));
    }

    /// Starts a service, and returns a request to it.
    fn serve(&self, name: &str, predictor: &Value) -> Target {
        self.serve_with(name, predictor, REQUEST_BODY)
    }

    fn serve_with(&self, name: &str, predictor: &Value, body: &str) -> Target {
        self.apply(std::iter::once(name.to_owned()), predictor);
        let path = format!("/serving/default/{name}/v2/models/{name}/infer");
        let target = Target::new(&self.gateway, &path, &self.token, body);
        until("the service answers", || target.succeeds(RESPONSE_TIMEOUT).then_some(()));
        target
    }

    fn list(&self, resource: &str) -> Vec<Value> {
        let output = timed(&mut self.cluster.muster(&["get", resource, "-o", "json"])).1;
        let list: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        list["items"].as_array().cloned().unwrap_or_default()
    }

    fn wait_for_zero(&self) {
        until_within(Duration::from_secs(1800), "no replica is left", || {
            pause(Duration::from_secs(1));
            self.list("pods").is_empty().then_some(())
        });
    }

    /// Returns a request to a server that does not run in the cluster.
    fn direct(&self, port: u16) -> Target {
        Target::new(
            &format!("127.0.0.1:{port}"),
            "/v2/models/iris/infer",
            &self.token,
            REQUEST_BODY,
        )
    }

    /// Starts this program's server outside the cluster.
    fn bare(&self, work_millis: u32) -> (Running, Target) {
        let port = free_port();
        let mut command = Command::new(own_path());
        command.args(["serve", &port.to_string(), &work_millis.to_string()]);
        let target = self.direct(port);
        (Running::start(&mut command, &target), target)
    }

    fn nginx(&self, upstream: &str) -> (Running, Target) {
        let port = free_port();
        let folder = self.cluster.path();
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let paths = paths.map(|kind| format!("{kind}_temp_path nginx-temp;")).concat();
        let config = format!(
            "daemon off; pid nginx.pid; error_log stderr; events {{}}
             http {{ access_log off; {paths} keepalive_requests 1000000;
               upstream model {{ server {upstream}; keepalive 16; keepalive_requests 1000000; }}
               server {{ listen 127.0.0.1:{port}; location / {{
                 proxy_pass http://model; proxy_http_version 1.1; proxy_set_header Connection \"\"; }} }} }}"
        );
        fs::write(folder.join("nginx.conf"), config).expect("room for a file");
        let mut command = Command::new("nginx");
        let target = self.direct(port);
        command.args(["-c", "nginx.conf", "-p"]).arg(folder);
        (Running::start(&mut command, &target), target)
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        // Replicas would outlive their agent.
        let _ = self.cluster.muster(&["delete", "inferenceservices", "--all"]).output();
        self.wait_for_zero();
    }
}

fn own_path() -> std::path::PathBuf {
    std::env::current_exe().expect("this program has a path")
}

/// Returns a predictor that runs this program's server.
fn own_server(work_millis: u32, min_replicas: u32) -> Value {
    let container = json!({
        "name": "kserve-container",
        "image": "busybox",
        "command": [own_path(), "serve", "8080", work_millis.to_string()],
        "resources": {"requests": {"cpu": "250m", "memory": "16Mi"}},
    });
    json!({"minReplicas": min_replicas, "maxReplicas": 1, "containers": [container]})
}

/// Calls `send` at a fixed rate for some time.
fn pace(rate: u32, span: Duration, mut send: impl FnMut()) {
    let start = Instant::now();
    for number in 0..(span * rate).as_secs() as u32 {
        pause((Duration::from_secs(1) * number / rate).saturating_sub(start.elapsed()));
        send();
    }
}

fn latency(serving: &Serving, has_nginx: bool) {
    let (_server, bare) = serving.bare(0);
    let nginx = has_nginx.then(|| serving.nginx(&bare.address));
    let mut targets = vec![("bare", bare), ("Muster", serving.serve("fast", &own_server(0, 1)))];
    targets.extend(nginx.as_ref().map(|(_, target)| ("nginx", target.clone())));
    for rate in [50, 500, 1000] {
        let mut samples = vec![Samples::default(); targets.len()];
        for _ in 0..rounds(6) {
            for ((_, target), samples) in targets.iter().zip(&mut samples) {
                let mut connection = target.connect(RESPONSE_TIMEOUT).expect("it listens");
                assert!(connection.succeeds());
                pace(rate, Duration::from_millis(100) * rounds(8) as u32, || {
                    let start = Instant::now();
                    assert!(connection.succeeds());
                    samples.add(start.elapsed());
                });
            }
        }
        print!("| {rate} requests/s, p50 and p99 |");
        for ((name, _), samples) in targets.iter().zip(&samples) {
            print!(
                " {name}: {:.3} and {:.3} ms |",
                samples.median() * 1e3,
                samples.quantile(0.99) * 1e3
            );
        }
        println!();
    }
}

/// Returns the requests per second that are answered within a second, of `rate` that are sent.
fn goodput(target: &Target, rate: u32, seconds: usize) -> f64 {
    let span = Duration::from_secs(rounds(seconds) as u64);
    let good = std::thread::scope(|scope| {
        let mut requests = Vec::new();
        pace(rate, span, || requests.push(scope.spawn(|| target.succeeds(Duration::from_secs(1)))));
        requests
            .into_iter()
            .map(|request| request.join())
            .filter(|good| matches!(good, Ok(true)))
            .count()
    });
    good as f64 / span.as_secs_f64()
}

fn overload(serving: &Serving, has_nginx: bool) {
    let report = |name: &str, target: &Target| {
        let peak = goodput(target, 48, 2);
        let twice = goodput(target, 100, 12);
        println!(
            "| good answers/s of a model that takes 20 ms, {name} | {peak:.1} of 48 | {twice:.1} \
             of 100 |"
        );
    };
    report("Muster", &serving.serve("slow", &own_server(20, 1)));
    let mut limited = own_server(20, 1);
    limited["containerConcurrency"] = 2.into();
    report("Muster with containerConcurrency 2", &serving.serve("limited", &limited));
    if has_nginx {
        let (_server, bare) = serving.bare(20);
        let (_nginx, target) = serving.nginx(&bare.address);
        report("nginx", &target);
    }
}

fn idle(serving: &mut Serving) {
    let count = if is_measurement() { 1000 } else { 3 };
    let megabytes = |serving: &Serving| resident_bytes(serving.cluster.pids()[0]) as f64 / 1e6;
    let before = megabytes(serving);
    serving.apply((0..count).map(|number| format!("s{number}")), &own_server(0, 0));

    // Each starts once, to show that it loads.
    until_within(Duration::from_secs(1800), "all services are on standby", || {
        pause(Duration::from_secs(rounds(5) as u64));
        let is_standby = |service: &Value| {
            service["status"]["modelStatus"]["states"]["activeModelState"] == "Standby"
        };
        serving.list("inferenceservices").iter().all(is_standby).then_some(())
    });

    serving.wait_for_zero();
    let pid = serving.cluster.pids()[0];
    pause(Duration::from_secs(rounds(6) as u64));
    let start = Instant::now();
    let used = cpu_time(pid);
    pause(Duration::from_secs(rounds(5) as u64));

    let share = 100.0 * (cpu_time(pid) - used) / start.elapsed().as_secs_f64();
    let after = megabytes(serving) - before;
    serving.cluster.recover();
    pause(Duration::from_secs(rounds(6) as u64));

    let restarted = megabytes(serving) - before;
    println!(
        "| {count} services at zero, coordinator | {after:.1} MB more; {restarted:.1} MB after a \
         restart | {share:.2} % of a core |"
    );
    assert_eq!(serving.list("inferenceservices").len(), count);
}

fn main() {
    let arguments: Vec<String> =
        std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    if let [action, port, work, ..] = &arguments[..]
        && action == "serve"
    {
        let work = Duration::from_millis(work.parse().expect("milliseconds"));
        return server::serve(port.parse().expect("a port"), work);
    }
    println!("{}", describe_machine());
    let is_selected =
        |part: &str| arguments.is_empty() || arguments.iter().any(|word| word == part);
    let has_nginx = Peer::find("nginx", || version("nginx", "-v")).is_present();
    if is_selected("latency") {
        latency(&Serving::start(), has_nginx);
    }
    if is_selected("overload") {
        overload(&Serving::start(), has_nginx);
    }
    if is_selected("tables") {
        tables::beside_peers(&Serving::start());
    }
    if is_selected("zero") {
        tables::from_zero(&Serving::start());
    }
    if is_selected("idle") {
        idle(&mut Serving::start());
    }
}
