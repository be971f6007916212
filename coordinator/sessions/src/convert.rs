//! Conversions between the session protocol's wire types and the model.

use muster_coordinator_core::{Heartbeat, SilentReplica};
use muster_kinds::replica_labels;
use muster_model::{
    Attempt, Exit, ExitStatus, Fence, Generation, JobId, Metric, Millis, NodeId, NodeName, Peer,
    Progress, Rank, ReplicaId, ResourceName, Sample, StartFailure, StepOutputs, Timestamp,
};
use muster_proto::v1 as wire;
use muster_state::{Order, RegisterNode, ReplicaOrder, ReplicaReport, Reported, State};

use crate::StoreKeys;

/// Converts a replica reference to its id and fence.
pub fn replica(wire: Option<wire::ReplicaRef>) -> Option<(ReplicaId, Fence)> {
    let wire = wire?;
    let id = ReplicaId { job: JobId(wire.job), rank: Rank(wire.rank) };
    let fence = Fence { attempt: Attempt(wire.attempt), generation: Generation(wire.generation) };
    Some((id, fence))
}

/// Converts an agent's report. Returns `None` if it is malformed or unknown to this version.
pub fn report(wire: wire::Report) -> Option<ReplicaReport> {
    let (id, fence) = replica(wire.replica)?;
    let change = match wire.what? {
        wire::report::What::Ready(ready) if !wire.model_pins.is_empty() => {
            Reported::ReadyWithDownloads {
                store_port: port(ready.store_port)?,
                free_port: port(ready.free_port)?,
                pins: serde_json::from_slice(&wire.model_pins).ok()?,
            }
        }
        wire::report::What::Ready(ready) => Reported::Ready {
            store_port: port(ready.store_port)?,
            free_port: port(ready.free_port)?,
        },
        wire::report::What::Running(_) => Reported::Running,
        wire::report::What::Exited(mut exited) => match exited.fault.take() {
            Some(fault) => Reported::ExitedWithFault { exit: exit(exited)?, fault },
            None => Reported::Exited(exit(exited)?),
        },
        // These stay in the leader's memory.
        wire::report::What::Health(_) => return None,
        wire::report::What::Drain(fault) => Reported::Drain(fault),
        wire::report::What::Notice(text) => Reported::Notice(text),
        wire::report::What::Curves(json) => Reported::Curves(serde_json::from_slice(&json).ok()?),
        wire::report::What::Packages(json) => {
            Reported::Packages(serde_json::from_slice(&json).ok()?)
        }
        wire::report::What::Software(json) => {
            Reported::Software(serde_json::from_slice(&json).ok()?)
        }
        // The coordinator adds the code once it has stored it.
        wire::report::What::Run(run) => {
            let observation = serde_json::from_slice(&run.json).ok()?;
            Reported::Run(Box::new(muster_state::ObservedRun { code: None, observation }))
        }
        wire::report::What::Training(json) => {
            Reported::Training(serde_json::from_slice(&json).ok()?)
        }
        wire::report::What::Serving(true) if !wire.model_pins.is_empty() => {
            Reported::ServingModels(serde_json::from_slice(&wire.model_pins).ok()?)
        }
        wire::report::What::Serving(serving) => Reported::Serving(serving),
        wire::report::What::Progress(wire::ProgramProgress { at_ms, status }) => {
            Reported::Progress(Progress { at: Timestamp(at_ms), json: status })
        }
        wire::report::What::Outputs(wire::StepOutputs { values, error }) => {
            Reported::Outputs(StepOutputs { values: values.into_iter().collect(), error })
        }
        wire::report::What::Metrics(wire::ProgramMetrics { metrics }) => {
            Reported::Metrics(metrics.into_iter().filter_map(metric).collect())
        }
    };
    Some(ReplicaReport { id, fence, change })
}

fn metric(wire: wire::Metric) -> Option<Metric> {
    Some(Metric {
        name: wire.name,
        latest: sample(wire.latest?),
        min: wire.least.map(sample),
        max: wire.greatest.map(sample),
        curve: wire.curve.into_iter().map(sample).collect(),
        stride: wire.stride.max(1),
        steps: serde_json::from_slice(&wire.steps).ok(),
    })
}

fn sample(wire: wire::MetricSample) -> Sample {
    Sample { number: wire.number, at: Timestamp(wire.at_ms), value: wire.value }
}

/// Converts an optional port. The outer `None` means that it is out of range.
fn port(wire: Option<u32>) -> Option<Option<u16>> {
    wire.map(|port| u16::try_from(port).ok()).map_or(Some(None), |port| port.map(Some))
}

fn exit(wire: wire::Exited) -> Option<Exit> {
    use wire::exited::Status;
    let status = match wire.status? {
        Status::Code(code) => ExitStatus::Code(u8::try_from(code).ok()?),
        Status::Signal(signal) => ExitStatus::Signal(u8::try_from(signal).ok()?),
        Status::OutOfMemory(_) => ExitStatus::OutOfMemory,
        Status::Unhealthy(reason) if wire.evicted => ExitStatus::Evicted { reason },
        Status::Unhealthy(reason) => ExitStatus::Unhealthy { reason },
        Status::StartFailed(failed) => {
            let cause = failed.cause.map(|cause| match cause {
                wire::start_failed::Cause::HostPathMissing(wire::HostPathMissing {
                    volume,
                    path,
                }) => StartFailure::HostPathMissing { volume, path },
                wire::start_failed::Cause::NeedsDownload(_) => StartFailure::NeedsDownload,
                wire::start_failed::Cause::LoginRefused(_) => StartFailure::LoginRefused,
                wire::start_failed::Cause::NeedsCuda(major) => StartFailure::NeedsCuda(major),
                wire::start_failed::Cause::CheckpointsNotHandedOver(_) => {
                    StartFailure::CheckpointsNotHandedOver
                }
            });
            ExitStatus::StartFailed { reason: failed.why, permanent: failed.permanent, cause }
        }
        Status::NeverStarted(_) => ExitStatus::NeverStarted,
        Status::Lost(_) => ExitStatus::Lost,
    };
    let status = match &*wire.init_container {
        "" => status,
        name => status.of_init_container(name),
    };
    Some(Exit { status, after_stop: wire.after_stop, message: wire.message })
}

/// Converts an agent's `Hello` to the command that registers its node.
pub fn register(hello: &wire::Hello, name: NodeName) -> RegisterNode {
    let capacity = hello.capacity.iter();
    RegisterNode {
        name,
        address: hello.address.clone(),
        capacity: capacity.map(|(name, amount)| (ResourceName(name.clone()), *amount)).collect(),
        labels: hello.labels.clone().into_iter().collect(),
        version: hello.version.clone(),
        agent: hello.agent.clone(),
        cut_off: hello.cut_off_ms.map(Millis),
        peer_address: hello.witness.clone(),
        watch_address: hello
            .watch_address
            .clone()
            .map(|wire::WatchAddress { socket, key }| muster_model::WatchAddress { socket, key }),
        members: hello.members.clone(),
    }
}

fn peer_role(replicas: &[Peer]) -> wire::PeerRole {
    let peer =
        |peer: &Peer| wire::Peer { address: peer.address.clone(), port: peer.port.map(u32::from) };
    wire::PeerRole { replicas: replicas.iter().map(peer).collect() }
}

pub fn heartbeat(wire: &wire::Heartbeat) -> Heartbeat {
    let wire::Heartbeat { number, hearing, lapses, heard, .. } = *wire;
    Heartbeat { number, hearing, lapses, heard }
}

/// Returns the replicas that a heartbeat reports as silent.
pub fn silent_replicas(wire: &wire::Heartbeat) -> Vec<SilentReplica> {
    let convert = |silent: &wire::SilentReplica| {
        let (id, fence) = replica(silent.replica)?;
        Some(SilentReplica { node: NodeId(silent.node), id, fence })
    };
    wire.silent.iter().filter_map(convert).collect()
}

/// Converts an order for sending to its agent. The launch spec gets all labels of the replica's
/// pod, because the program may read them, and the key of its gang's store or Ray cluster.
pub fn order_for_agent(
    state: &State,
    store_keys: &StoreKeys,
    mut replica_order: ReplicaOrder,
) -> wire::Order {
    if let (Order::Prepare(spec), Some(job)) =
        (&mut replica_order.order, state.job(replica_order.id.job))
    {
        spec.role.pod.labels = replica_labels(&job.key, &job.gang, replica_order.id.rank);
        if job.gang.needs_key() {
            spec.store_access.key = Some(store_keys.key_of(&job.uid));
        }
    }
    order(&replica_order)
}

fn order(replica_order: &ReplicaOrder) -> wire::Order {
    use wire::order::What;
    let action = match &replica_order.order {
        Order::Prepare(spec) => What::Prepare(wire::Prepare {
            launch_spec: serde_json::to_vec(spec)
                .expect("a launch spec is plain data with string keys"),
        }),
        Order::Run(context) => What::Run(wire::Run {
            generation: context.generation.0,
            leader_address: context.leader_address.clone(),
            store_port: context.store_port.map(u32::from),
            free_port: context.free_port.map(u32::from),
            peer_roles: context.peers.iter().map(|role| peer_role(role)).collect(),
        }),
        Order::Stop { grace } => What::Stop(wire::Stop { grace_ms: grace.0 }),
        Order::Clear => What::Clear(wire::Clear {}),
    };
    let json = |order| serde_json::to_vec(order).expect("an order has only strings as keys");
    let training = replica_order.training.as_ref().map(json).unwrap_or_default();
    wire::Order {
        replica: Some(reference(replica_order.id, replica_order.fence)),
        what: Some(action),
        training,
    }
}

/// Returns an order that clears a replica which is no longer in the state, regardless of its fence.
pub fn clear(id: ReplicaId) -> wire::Order {
    let newest = Fence { attempt: Attempt(u32::MAX), generation: Generation(u32::MAX) };
    wire::Order {
        replica: Some(reference(id, newest)),
        what: Some(wire::order::What::Clear(wire::Clear {})),
        training: Vec::new(),
    }
}

pub(crate) fn reference(id: ReplicaId, fence: Fence) -> wire::ReplicaRef {
    wire::ReplicaRef {
        job: id.job.0,
        rank: id.rank.0,
        attempt: fence.attempt.0,
        generation: fence.generation.0,
    }
}
