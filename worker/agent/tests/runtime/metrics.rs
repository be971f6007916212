//! Metrics are collected while programs run, and are complete when they have exited.

use muster_agent::runtime::{EventKind, Observation, Update};
use muster_model::{
    ExitStatus, LaunchSpec, Metric, MetricsFormat, MetricsSource, MetricsSpec, Millis, Rank,
    Volume, VolumeMount, VolumeSource,
};

use crate::lab::{Lab, key};
use crate::replica::{at_rank, container, replica, script};

/// Serves metrics until they have been read twice.
const PROMETHEUS_SERVER: &str = r"
import http.server
class Handler(http.server.BaseHTTPRequestHandler):
    asked = 0
    def do_GET(self):
        Handler.asked += 1
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b'# TYPE loss gauge\nloss %d\n' % (10 - Handler.asked))
server = http.server.HTTPServer(('127.0.0.1', PORT), Handler)
while Handler.asked < 2:
    server.handle_request()
";

/// Writes two scalars as `tf.summary` does: records of `Event { wall_time, summary { value { tag,
/// simple_value } } }`.
const TF_EVENTS_WRITER: &str = r"
import os, struct, sys
os.chdir(sys.argv[1])
os.makedirs('run', exist_ok=True)
with open('run/events.out.tfevents.1', 'wb') as file:
    for number in (0.5, 0.25):
        value = b'\x0a\x04loss\x15' + struct.pack('<f', number)
        summary = b'\x0a' + bytes([len(value)]) + value
        event = b'\x09' + struct.pack('<d', 7.0) + b'\x2a' + bytes([len(summary)]) + summary
        file.write(struct.pack('<Q', len(event)) + bytes(4) + event + bytes(4))
";

fn with_metrics(spec: LaunchSpec, source: MetricsSource) -> LaunchSpec {
    let names = vec!["loss".into()];
    let metrics = Some(MetricsSpec { rank: spec.id.rank, names, source, interval: Millis(100) });
    LaunchSpec { metrics, ..spec }
}

fn with_volume(mut spec: LaunchSpec) -> LaunchSpec {
    let pod = &mut spec.role.pod;
    let source = VolumeSource::EmptyDir { memory: false, size_limit: None };
    pod.volumes.push(Volume { name: "metrics".into(), source });
    pod.containers[0].mounts.push(VolumeMount {
        volume: "metrics".into(),
        path: "/metrics".into(),
        sub_path: String::new(),
        read_only: false,
        expands: false,
    });
    spec
}

/// Returns the last metric reported before the exit.
fn last_metric(events: &[EventKind]) -> Option<Metric> {
    let end =
        events.iter().position(|event| matches!(event, EventKind::State(Observation::Exited(_))));
    let mut metrics = events[..end?].iter().filter_map(|event| match event {
        EventKind::Update(Update::Metrics(metrics)) => metrics.first().cloned(),
        _ => None,
    });
    metrics.next_back()
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_come_from_output_files_and_endpoints_and_before_the_end() {
    let folder = tempfile::tempdir().unwrap();
    check_sources(folder.path().to_str().unwrap(), |spec| spec).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn metrics_come_from_files_in_a_volume() {
    if !crate::traces::is_root() {
        return muster_tests::skip!(Machine, "a volume for metrics (needs root)");
    }
    check_sources("/metrics", with_volume).await;
}

/// Runs a replica for each source. They write their files to `folder`.
async fn check_sources(folder: &str, adapt: fn(LaunchSpec) -> LaunchSpec) {
    let lab = Lab::new();
    let mut node = lab.open().await;
    let port = std::net::TcpListener::bind("127.0.0.1:0")
        .and_then(|free| free.local_addr())
        .expect("there is a port")
        .port();
    let path = format!("{folder}/metrics.log");

    let filters = Vec::new;
    let cases = [
        (
            script("main", "echo loss=3; echo loss=1; printf loss=2"),
            MetricsSource::Output { filters: filters() },
            ["2", "1"],
        ),
        (
            script("main", &format!("echo loss=5 > '{path}'; printf loss=4 >> '{path}'")),
            MetricsSource::File { path, format: MetricsFormat::Text { filters: filters() } },
            ["4", "4"],
        ),
        (
            container("main", &["python3", "-c", TF_EVENTS_WRITER, folder]),
            MetricsSource::TensorFlowEvents { folder: folder.into() },
            ["0.25", "0.25"],
        ),
        (
            container(
                "main",
                &["python3", "-c", &PROMETHEUS_SERVER.replace("PORT", &port.to_string())],
            ),
            MetricsSource::Prometheus { port, path: "/metrics".into() },
            ["8", "8"],
        ),
    ];

    for (rank, (main, source, expected)) in (1..).zip(cases) {
        let spec = adapt(with_metrics(at_rank(replica(&lab.job, main), rank), source));
        assert_eq!(spec.id.rank, Rank(rank));
        assert_eq!(node.run(&spec).await, ExitStatus::Code(0));
        let events = node.received(key(&spec));
        let metric =
            last_metric(events).unwrap_or_else(|| panic!("{:?}: {events:?}", spec.metrics));
        let least = metric.min.map(|least| least.value);
        assert_eq!([Some(metric.latest.value), least], expected.map(|value| Some(value.into())));
    }

    node.finish(&lab).await;
}
