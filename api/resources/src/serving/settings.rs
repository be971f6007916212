//! Translates how a component scales, batches and logs into a backend of the gateway.

use std::collections::BTreeMap;

use muster_model::Millis;
use muster_model::annotations::MAX_QUEUE;
use muster_model::routes::{
    Backend, Batching, DEFAULT_MAX_QUEUE, DEFAULT_TIMEOUT, InvalidAnnotation, Logging, ScaleMetric,
    Scaling,
};

use super::annotations::{AUTOSCALER_CLASS, AUTOSCALER_METRIC, DeploymentMode, TARGET_UTILIZATION};
use super::spec::ComponentSpec;
use super::template::HTTP_ENDPOINT;
use super::values::{http_url, keyword, number, timeout};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

/// The most replicas that a manifest may ask for.
const MAX_REPLICAS: u32 = 10_000;
const MAX_COUNT: u32 = 1_000_000;
/// KServe's defaults of a batcher.
const DEFAULT_BATCH_SIZE: u32 = 32;
const DEFAULT_BATCH_LATENCY: u32 = 5_000;

const KNATIVE_CLASS: &str = "autoscaling.knative.dev/class";
const KNATIVE_METRIC: &str = "autoscaling.knative.dev/metric";

/// How many replicas of the serving revision may stop before the new one is ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unavailable {
    Replicas(u32),
    Percent(u32),
}

impl Unavailable {
    /// Returns the number for a revision with this many replicas.
    pub fn of(self, replicas: u32) -> u32 {
        match self {
            Self::Replicas(count) => count.min(replicas),
            Self::Percent(percent) => replicas.saturating_mul(percent) / 100,
        }
    }
}

/// Returns the backend of a component, without jobs.
pub(super) fn backend(component: &ComponentSpec<'_>, findings: &mut Findings) -> Backend {
    let spec = &component.spec;
    let concurrency = number(&spec.field("containerConcurrency"), 0..=MAX_COUNT, findings);
    let max_queue =
        component.annotation(MAX_QUEUE).text().and_then(|text| text.trim().parse::<u32>().ok());
    Backend {
        concurrency: concurrency.filter(|limit| *limit > 0),
        max_queue: max_queue.filter(|limit| *limit > 0).unwrap_or(DEFAULT_MAX_QUEUE),
        timeout: timeout(&spec.field("timeout"), findings).unwrap_or(DEFAULT_TIMEOUT),
        scaling: scaling(component, findings),
        batching: batching(&spec.field("batcher"), findings),
        logging: logging(component, findings),
        ..Backend::new(HTTP_ENDPOINT)
    }
}

fn scaling(component: &ComponentSpec<'_>, findings: &mut Findings) -> Scaling {
    let spec = &component.spec;
    let is_standard = component.service.mode() == DeploymentMode::Standard;
    let class = component.annotation(AUTOSCALER_CLASS);
    let has_hpa = is_standard
        || class.text() == Some("hpa")
        || component.annotation(KNATIVE_CLASS).text() == Some("hpa.autoscaling.knative.dev");

    let mut scaling = Scaling::default();
    for (key, value) in component.annotations().iter().flat_map(JsonCursor::entries) {
        let text = value.text().unwrap_or_default();
        match scaling.annotate(key, text) {
            Ok(()) => {}
            Err(error @ InvalidAnnotation::Value(_)) => {
                findings.invalid(value.path(), text, error.to_string());
            }
            Err(InvalidAnnotation::Ignored(advice)) => {
                findings.not_acted_on(value.path(), ("annotation", advice), advice);
            }
        }
    }

    // KServe starts every revision once, which shows whether its model loads.
    scaling.initial = scaling.initial.max(1);
    if has_hpa && !component.annotation(KNATIVE_METRIC).is_set() {
        scaling.metric = ScaleMetric::Cpu;
    }

    read_metric(component, &mut scaling, findings);
    read_limits(spec, &mut scaling, findings);
    if is_standard && scaling.max.is_none() {
        scaling.max = Some(scaling.min.max(1));
    }

    if class.text() == Some("keda") {
        let advice = "there is no KEDA; remove the annotation, and set scaleMetric and scaleTarget";
        findings.forbidden(class.path(), advice);
    } else if let Some("external" | "none") =
        keyword(&class, &["hpa", "external", "none"], findings)
    {
        scaling.min = scaling.min.max(1);
        scaling.max = Some(scaling.min);
    }

    scaling
}

fn read_metric(component: &ComponentSpec<'_>, scaling: &mut Scaling, findings: &mut Findings) {
    let spec = &component.spec;
    let metrics = spec.field("autoScaling").field("metrics");
    if let Some(second) = metrics.items().nth(1) {
        findings.forbidden(second.path(), "a component scales by one metric");
    }

    let first = metrics.items().next().unwrap_or_else(|| metrics.field("0"));
    let resource = first.field("resource");
    keyword(&first.field("type"), &["Resource"], findings);
    for kind in [spec.field("scaleMetricType"), resource.field("target").field("type")] {
        keyword(&kind, &["Utilization"], findings);
    }

    for name in
        [component.annotation(AUTOSCALER_METRIC), spec.field("scaleMetric"), resource.field("name")]
    {
        let name = keyword(&name, &["concurrency", "rps", "cpu", "memory"], findings);
        scaling.metric = name.and_then(ScaleMetric::named).unwrap_or(scaling.metric);
    }

    let is_share = matches!(scaling.metric, ScaleMetric::Cpu | ScaleMetric::Memory);
    let utilization = component.annotation(TARGET_UTILIZATION);
    if let Some(text) = utilization.text() {
        match text.parse::<u32>() {
            Ok(percent @ 1..=100) if is_share => {
                scaling.target_millis = Some(u64::from(percent) * 1000);
            }
            Ok(percent @ 1..=100) => scaling.utilization = percent,
            _ => findings.invalid(utilization.path(), text, "must be between 1 and 100"),
        }
    }

    let highest = if is_share { 100 } else { MAX_COUNT };
    for target in [spec.field("scaleTarget"), resource.field("target").field("averageUtilization")]
    {
        if let Some(target) = number(&target, 1..=highest, findings) {
            scaling.target_millis = Some(u64::from(target) * 1000);
        }
    }
}

fn read_limits(spec: &JsonCursor<'_>, scaling: &mut Scaling, findings: &mut Findings) {
    let min = spec.field("minReplicas");
    let max = spec.field("maxReplicas");
    scaling.min = number(&min, 0..=MAX_REPLICAS, findings).unwrap_or(1);
    scaling.max = number(&max, 0..=MAX_REPLICAS, findings).filter(|max| *max > 0);
    if let Some(max) = scaling.max.filter(|max| *max < scaling.min) {
        let advice = format!("cannot be greater than maxReplicas, which is {max}");
        findings.invalid(min.path(), scaling.min, advice);
    }
    if scaling.min == 0 && matches!(scaling.metric, ScaleMetric::Cpu | ScaleMetric::Memory) {
        scaling.min = 1;
        findings.note(
            min.path(),
            "one replica keeps running; to scale to zero, set scaleMetric to concurrency or rps",
        );
    }
}

fn batching(batcher: &JsonCursor<'_>, findings: &mut Findings) -> Option<Batching> {
    let mut positive = |name: &str, default: u32| {
        let given = number(&batcher.field(name), 0..=MAX_COUNT, findings);
        given.filter(|given| *given > 0).unwrap_or(default)
    };
    batcher.is_set().then(|| Batching {
        max_size: positive("maxBatchSize", DEFAULT_BATCH_SIZE),
        max_latency: Millis(positive("maxLatency", DEFAULT_BATCH_LATENCY).into()),
    })
}

fn logging(component: &ComponentSpec<'_>, findings: &mut Findings) -> Option<Logging> {
    let logger = component.spec.field("logger");
    logger.value()?;
    let mode = keyword(&logger.field("mode"), &["all", "request", "response"], findings);
    let url = logger.field("url");
    if url.nonempty().is_none() && !logger.field("storage").is_set() {
        findings.note(url.path(), "nothing is logged, because there is no default broker; set it");
    }

    let service = &component.service;
    let mut attributes: BTreeMap<String, String> = [
        ("inferenceservicename", service.name()),
        ("namespace", service.namespace()),
        ("component", component.kind.as_str()),
        ("endpoint", "default"),
    ]
    .into_iter()
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .collect();

    let annotations: serde_json::Map<_, _> = (logger.field("metadataAnnotations").texts())
        .into_iter()
        .filter_map(|key| component.annotation(&key).value().map(|value| (key, value.clone())))
        .collect();
    if !annotations.is_empty() {
        attributes.insert("annotations".into(), serde_json::Value::from(annotations).to_string());
    }

    Some(Logging {
        url: http_url(&url, findings)?.to_owned(),
        requests: mode != Some("response"),
        responses: mode != Some("request"),
        headers: logger.field("metadataHeaders").texts(),
        attributes,
    })
}

/// Reads `deploymentStrategy`.
pub(super) fn unavailable(strategy: &JsonCursor<'_>, findings: &mut Findings) -> Unavailable {
    if keyword(&strategy.field("type"), &["RollingUpdate", "Recreate"], findings)
        == Some("Recreate")
    {
        return Unavailable::Percent(100);
    }
    let given = strategy.field("rollingUpdate").field("maxUnavailable");
    let Some(text) = given.text() else {
        return Unavailable::Replicas(number(&given, 0..=MAX_REPLICAS, findings).unwrap_or(0));
    };
    let percent = text.strip_suffix('%').and_then(|digits| digits.parse::<u32>().ok());
    Unavailable::Percent(percent.filter(|percent| *percent <= 100).unwrap_or_else(|| {
        findings.invalid(given.path(), text, "must be a number, or a percentage such as 25%");
        0
    }))
}
