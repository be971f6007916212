//! Conversions between the session's wire types and the agent's types.

use std::collections::HashMap;
use std::path::PathBuf;

use muster_agent_core::{Observation, Order, Update};
use muster_model::{
    Attempt, Exit, ExitStatus, Fence, Generation, GenerationContext, JobId, LaunchSpec, Metric,
    Millis, Peer, Progress, Rank, ReplicaId, Resources, Sample, StartFailure, StepOutputs,
};
use muster_proto::v1 as wire;
use muster_shim::record::{self, LAUNCH_FILE, Launch};
use tracing::warn;

pub(super) fn reference(id: ReplicaId, fence: Fence) -> wire::ReplicaRef {
    wire::ReplicaRef {
        job: id.job.0,
        rank: id.rank.0,
        attempt: fence.attempt.0,
        generation: fence.generation.0,
    }
}

/// Decodes a replica reference.
pub(super) fn replica(wire: Option<wire::ReplicaRef>) -> Option<(ReplicaId, Fence)> {
    let wire = wire?;
    let fence = Fence { attempt: Attempt(wire.attempt), generation: Generation(wire.generation) };
    Some((ReplicaId { job: JobId(wire.job), rank: Rank(wire.rank) }, fence))
}

/// Encodes a replica's observed state.
pub(super) fn report(id: ReplicaId, fence: Fence, observation: &Observation) -> wire::Report {
    use wire::report::What;
    let what = match observation {
        Observation::Ready { store_port, free_port } => What::Ready(wire::Ready {
            store_port: store_port.map(u32::from),
            free_port: free_port.map(u32::from),
        }),
        Observation::Running => What::Running(wire::Running {}),
        Observation::Exited(exit) => What::Exited(exited(exit)),
    };
    new_report(id, fence, what)
}

/// Encodes an update from a running replica.
pub(super) fn update(id: ReplicaId, fence: Fence, update: Update) -> wire::Report {
    use wire::report::What;
    let what = match update {
        Update::Serving(serving) => What::Serving(serving),
        Update::Progress(Progress { at, json }) => {
            What::Progress(wire::ProgramProgress { at_ms: at.0, status: json })
        }
        Update::Training(report) => {
            What::Training(serde_json::to_vec(&report).expect("a report has only strings as keys"))
        }
        Update::Health(report) => {
            What::Health(serde_json::to_vec(&report).expect("a report has only strings as keys"))
        }
        Update::Software(report) => {
            What::Software(serde_json::to_vec(&report).expect("a report has only strings as keys"))
        }
        Update::Run(report) => What::Run(wire::ObservedRun {
            json: serde_json::to_vec(&report.observation).expect("it has only strings as keys"),
            list: report.list,
            texts: report.texts,
        }),
        Update::Curves(report) => {
            What::Curves(serde_json::to_vec(&report).expect("a report has only strings as keys"))
        }
        Update::Outputs(StepOutputs { values, error }) => {
            What::Outputs(wire::StepOutputs { values: values.into_iter().collect(), error })
        }
        Update::Metrics(metrics) => {
            let metrics = metrics.into_iter().map(metric).collect();
            What::Metrics(wire::ProgramMetrics { metrics })
        }
    };
    new_report(id, fence, what)
}

/// Splits reports so that each message is within its limit. That of a run has its code.
pub(super) fn batches(reports: Vec<wire::Report>) -> Vec<wire::Reports> {
    let mut batches: Vec<wire::Reports> = Vec::new();
    let mut bytes = 0;
    for report in reports {
        let length = prost::Message::encoded_len(&report);
        bytes += length;
        match batches.last_mut() {
            Some(batch) if bytes <= muster_proto::MAX_MESSAGE_BYTES / 2 => {
                batch.reports.push(report)
            }
            _ => {
                batches.push(wire::Reports { reports: vec![report] });
                bytes = length;
            }
        }
    }
    batches
}

fn metric(metric: Metric) -> wire::Metric {
    wire::Metric {
        name: metric.name,
        latest: Some(sample(metric.latest)),
        least: metric.min.map(sample),
        greatest: metric.max.map(sample),
        curve: metric.curve.into_iter().map(sample).collect(),
        stride: metric.stride,
        steps: metric.steps.map_or_else(Vec::new, |steps| {
            serde_json::to_vec(&steps).expect("it has only strings as keys")
        }),
    }
}

fn sample(sample: Sample) -> wire::MetricSample {
    wire::MetricSample { number: sample.number, at_ms: sample.at.0, value: sample.value }
}

/// Encodes a notice about a replica, which becomes an event of its job.
pub(super) fn notice(id: ReplicaId, fence: Fence, text: String) -> wire::Report {
    new_report(id, fence, wire::report::What::Notice(text))
}

/// Encodes that a replica is ready, with the content of the models that it has loaded.
pub(super) fn serving(id: ReplicaId, fence: Fence, launches: &[Launch]) -> wire::Report {
    let mut report = new_report(id, fence, wire::report::What::Serving(true));
    let mut specs = launches.iter().map(|launch| &launch.spec);
    if let Some(spec) = specs.find(|spec| spec.id == id && spec.fence == fence)
        && let Some(service) = &spec.role.pod.service
        && !service.model_pins.is_empty()
    {
        report.model_pins = serde_json::to_vec(&service.model_pins).expect("pins have no maps");
    }
    report
}

/// Adds a replica's packages and the content of its downloads to the report that it is ready.
pub(super) fn with_pins(mut report: wire::Report, directory: Option<PathBuf>) -> Vec<wire::Report> {
    let mut reports = Vec::new();
    // A replica that only downloads has no directory.
    if matches!(report.what, Some(wire::report::What::Ready(_)))
        && let Some(directory) = directory
        && let Ok(Some(Launch { spec, .. })) = record::read::<Launch>(&directory, LAUNCH_FILE)
    {
        if !spec.downloads.packages.is_empty() {
            let json = serde_json::to_vec(&spec.downloads.packages).expect("keys are strings");
            let what = Some(wire::report::What::Packages(json));
            reports.push(wire::Report { what, ..report.clone() });
        }
        if !spec.downloads.pins.is_empty() {
            report.model_pins = serde_json::to_vec(&spec.downloads.pins).expect("keys are strings");
        }
    }
    reports.push(report);
    reports
}

pub(super) fn new_report(id: ReplicaId, fence: Fence, what: wire::report::What) -> wire::Report {
    wire::Report { replica: Some(reference(id, fence)), what: Some(what), model_pins: Vec::new() }
}

fn exited(exit: &Exit) -> wire::Exited {
    use wire::exited::Status;
    if let ExitStatus::InitFailed { container, status } = &exit.status {
        let exit = Exit { status: (**status).clone(), after_stop: exit.after_stop, message: None };
        return wire::Exited { init_container: container.clone(), ..exited(&exit) };
    }

    let status = match &exit.status {
        ExitStatus::Code(code) => Status::Code(u32::from(*code)),
        ExitStatus::Signal(signal) => Status::Signal(u32::from(*signal)),
        ExitStatus::OutOfMemory => Status::OutOfMemory(true),
        ExitStatus::Unhealthy { reason } | ExitStatus::Evicted { reason } => {
            Status::Unhealthy(reason.clone())
        }
        ExitStatus::StartFailed { reason: why, permanent, cause } => {
            let cause = cause.clone().map(|cause| match cause {
                StartFailure::HostPathMissing { volume, path } => {
                    wire::start_failed::Cause::HostPathMissing(wire::HostPathMissing {
                        volume,
                        path,
                    })
                }
                StartFailure::NeedsDownload => wire::start_failed::Cause::NeedsDownload(true),
                StartFailure::LoginRefused => wire::start_failed::Cause::LoginRefused(true),
                StartFailure::NeedsCuda(major) => wire::start_failed::Cause::NeedsCuda(major),
                StartFailure::CheckpointsNotHandedOver => {
                    wire::start_failed::Cause::CheckpointsNotHandedOver(true)
                }
            });
            Status::StartFailed(wire::StartFailed {
                why: why.clone(),
                permanent: *permanent,
                cause,
            })
        }
        // `InitFailed` is never nested: an init container has no init containers.
        ExitStatus::NeverStarted | ExitStatus::InitFailed { .. } => Status::NeverStarted(true),
        ExitStatus::Lost => Status::Lost(true),
    };

    wire::Exited {
        status: Some(status),
        evicted: matches!(exit.status, ExitStatus::Evicted { .. }),
        after_stop: exit.after_stop,
        init_container: String::new(),
        message: exit.message.clone(),
        fault: None,
    }
}

/// Decodes an order. An unreadable launch specification becomes [`Order::Unreadable`]. Returns
/// `None` only if the message lacks the replica or the order.
pub(super) fn order(wire: wire::Order) -> Option<(ReplicaId, Fence, Order)> {
    let reference = wire.replica?;
    let id = ReplicaId { job: JobId(reference.job), rank: Rank(reference.rank) };
    let fence =
        Fence { attempt: Attempt(reference.attempt), generation: Generation(reference.generation) };

    let order = match wire.what? {
        wire::order::What::Prepare(prepare) => {
            match serde_json::from_slice::<LaunchSpec>(&prepare.launch_spec) {
                Ok(spec) => Order::Prepare(Box::new(spec)),
                Err(error) => {
                    warn!(%error, "a launch specification cannot be read; is the agent older than \
                        the coordinator?");
                    Order::Unreadable(format!(
                        "the agent (version {}) cannot read what the coordinator wants started: \
                         {error}; update the agent",
                        env!("CARGO_PKG_VERSION")
                    ))
                }
            }
        }
        wire::order::What::Run(run) => Order::Run(GenerationContext {
            generation: Generation(run.generation),
            leader_address: run.leader_address,
            store_port: run.store_port.and_then(|port| u16::try_from(port).ok()),
            free_port: run.free_port.and_then(|port| u16::try_from(port).ok()),
            peers: run.peer_roles.into_iter().map(peers).collect(),
        }),
        wire::order::What::Stop(stop) => Order::Stop(Millis(stop.grace_ms)),
        wire::order::What::Clear(_) => Order::Clear,
    };

    Some((id, fence, order))
}

/// Encodes capacities by resource name, in base units.
pub(super) fn capacity(resources: &Resources) -> HashMap<String, u64> {
    resources.iter().map(|(name, amount)| (name.to_string(), amount)).collect()
}

fn peers(role: wire::PeerRole) -> Vec<Peer> {
    let peer = |peer: wire::Peer| Peer {
        address: peer.address,
        port: peer.port.and_then(|port| u16::try_from(port).ok()),
    };
    role.replicas.into_iter().map(peer).collect()
}
