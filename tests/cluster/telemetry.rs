//! The coordinator's telemetry: the metrics that the alert rules and the dashboard use, and traces.

use std::collections::BTreeSet;
use std::sync::mpsc;

use muster_tests::{Instance, Role, until};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

/// Returns the metric names that occur in `text`.
fn metric_names(text: &str) -> BTreeSet<&str> {
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_';
    text.split(|c| !is_part(c)).filter(|word| word.starts_with("muster_")).collect()
}

#[test]
#[ignore = "verify: starts daemons"]
fn rules_and_dashboard_name_metrics_that_exist() {
    let instance = Instance::up();
    let files = ["prometheus/muster.rules.yaml", "grafana/muster.json"];
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy");
    let texts = files.map(|file| {
        std::fs::read_to_string(format!("{folder}/{file}")).expect("it is a file of the project")
    });
    let mut wanted: BTreeSet<&str> = texts.iter().flat_map(|text| metric_names(text)).collect();
    // Only a member with site certificates has these. The test of those certificates reads them.
    wanted.remove("muster_site_certificate_expiry_timestamp_seconds");
    wanted.remove("muster_site_certificate_reload_failed");
    assert!(wanted.len() > 10, "{wanted:?}");

    let mut last_report = String::new();
    until("every metric is there", || {
        let metrics = instance.get_http("/metrics")?;
        let shown: BTreeSet<&str> = metrics
            .lines()
            .filter(|line| !line.starts_with('#'))
            .filter_map(|line| line.split(['{', ' ']).next())
            .collect();

        // The metrics of services have no series while there are none.
        let is_declared = |name: &str| {
            let family = name.trim_end_matches("_total").trim_end_matches("_bucket");
            (name.starts_with("muster_gateway_") || name.starts_with("muster_service_"))
                && metrics.contains(&format!("# TYPE {family} "))
        };

        let missing: Vec<_> = wanted.difference(&shown).filter(|name| !is_declared(name)).collect();
        let report = format!("not there: {missing:?}");
        if report != last_report {
            eprintln!("{report}");
            last_report = report;
        }

        missing.is_empty().then_some(())
    });
}

/// A trace collector that forwards service and span names to the test.
struct Collector(mpsc::Sender<(String, String)>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for resource in request.into_inner().resource_spans {
            let attributes = resource.resource.map(|source| source.attributes).unwrap_or_default();
            let service = attributes.iter().find(|attribute| attribute.key == "service.name");
            let service = format!("{:?}", service.and_then(|attribute| attribute.value.clone()));
            for span in resource.scope_spans.into_iter().flat_map(|scope| scope.spans) {
                // The receiver is dropped once the test has seen enough.
                let _ = self.0.send((service.clone(), span.name));
            }
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn traces_go_to_the_collector_that_the_environment_names() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.expect("a runtime");
    let (send, spans) = mpsc::channel();
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0"));
    let listener = listener.expect("a loopback port");
    let address = listener.local_addr().expect("its address");
    let collector = tonic::transport::Server::builder()
        .add_service(TraceServiceServer::new(Collector(send)))
        .serve_with_incoming(TcpListenerStream::new(listener));
    runtime.spawn(collector);
    let mut instance = Instance::new();
    instance.environment = vec![
        ("OTEL_EXPORTER_OTLP_ENDPOINT".into(), format!("http://{address}")),
        ("OTEL_SERVICE_NAME".into(), "muster-of-the-test".into()),
    ];
    instance.start(Role::Coordinator);
    instance.wait_until_ready();
    instance.muster(&["status"]).ok();
    // Pending spans are flushed at shutdown.
    instance.stop(Role::Coordinator);
    let seen: Vec<_> = spans.try_iter().collect();
    let is_status = |(service, name): &(String, String)| {
        service.contains("muster-of-the-test") && name == "muster.v1.Muster/Status"
    };
    assert!(seen.iter().any(is_status), "{seen:?}\n{}", instance.logs());
}
