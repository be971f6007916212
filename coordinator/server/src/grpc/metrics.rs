//! The `GetMetrics` call: returns the metrics that a trial has reported.

use std::collections::BTreeMap;

use muster_apiserver::Caller;
use muster_kinds::experiments::TRIALS;
use muster_model::{Metric, ObjectKey};
use muster_proto::v1 as wire;
use tonic::Status;

use super::api::ApiContext;
use super::apply;
use super::objects::ObjectType;

pub(super) async fn metrics(
    context: &ApiContext,
    caller: &Caller,
    request: wire::GetMetricsRequest,
) -> Result<wire::GetMetricsReply, Status> {
    let wire::GetMetricsRequest { namespace, trial: name } = request;
    let namespace = apply::namespace(&namespace)?;
    ObjectType::named("trials")?.authorize(caller, "get", &name, Some(&namespace))?;
    let key = ObjectKey { resource: TRIALS.into(), namespace: namespace.to_string(), name };
    let reply = context.read(|state| {
        let tables = state.tables();
        let trial = tables.objects.get(&key)?;
        let measured = tables.metrics.get(&trial.uid).map_or(&[][..], |metrics| metrics);
        Some(wire::GetMetricsReply { metrics: measured.iter().map(to_wire).collect() })
    });
    reply.await?.ok_or_else(|| Status::not_found(format!("there is no trial {}", key.name)))
}

fn to_wire(metric: &Metric) -> wire::MeasuredMetric {
    let extremes = [&metric.min, &metric.max].into_iter().flatten();
    let samples = metric.points().chain(extremes).chain([&metric.latest]);
    // Both extremes have the number 0 if they are from earlier attempts.
    let samples: BTreeMap<_, _> =
        samples.map(|sample| ((sample.number, sample.at.0, &sample.value), sample)).collect();
    let value = |sample: &muster_model::Sample| wire::MeasuredValue {
        number: sample.number,
        at_ms: sample.at.0,
        value: sample.value.clone(),
    };
    let values = samples.into_values().map(value).collect();
    wire::MeasuredMetric { name: metric.name.clone(), values }
}
