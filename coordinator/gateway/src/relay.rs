//! Enforces a backend's concurrency limit across members.
//!
//! One member, the backend's home, counts its requests, and the others pass theirs on to it. Every
//! member ranks the possible homes in the same order, and takes the first that it can reach.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::HeaderValue;
use muster_client::byte_stream::{BUFFER_BYTES, Outbound, deliver, outbound};
use muster_model::ObjectKey;
use muster_model::routes::BackendName;
use muster_proto::v1::GatewayBytes;
use muster_proto::v1::gateways_client::GatewaysClient;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_sessions::PeerDialer;
use parking_lot::Mutex;
use tokio::io::DuplexStream;
use tokio_util::either::Either;
use tonic::{Status, Streaming};

use crate::backend::BackendId;
use crate::call::{Call, Lineage};
use crate::connection::Client;
use crate::gateway::{Gateway, mix};
use crate::pool::{Destination, Failure, Pool};
use crate::refusal::{Outcome, Refusal};

/// The header that names the backend of a relayed request.
pub(crate) const BACKEND_HEADER: &str = "muster-backend";
/// The header of a relayed request that delivers an event of a logger.
pub(crate) const EVENT_HEADER: &str = "muster-event";
/// The header with which a home returns a request whose backend it does not have.
const RETIRED_HEADER: &str = "muster-retired";

const RECEIVE_TASK: TaskKind =
    TaskKind { name: "gateway-relay", on_stop: OnStop::Abort, on_end: OnEnd::Log };
/// How long a member that could not be reached is no home, in addition to ten times the attempt.
const MIN_ABSENCE: Duration = Duration::from_secs(1);

/// The connections to other members, by their addresses.
#[derive(Default)]
pub(crate) struct Relays(Mutex<HashMap<String, Relay>>);

struct Relay {
    pool: Arc<Pool>,
    absent_until: Option<Instant>,
}

impl Relays {
    pub(crate) fn pools(&self) -> Vec<Arc<Pool>> {
        self.0.lock().values().map(|relay| Arc::clone(&relay.pool)).collect()
    }

    fn mark_absent(&self, pool: &Arc<Pool>, span: Duration) {
        let mut relays = self.0.lock();
        if let Some(relay) = relays.values_mut().find(|relay| Arc::ptr_eq(&relay.pool, pool)) {
            relay.absent_until = Some(Instant::now() + MIN_ABSENCE + span);
        }
    }
}

/// Returns the connections to a backend's home, or `None` if that is this member.
fn home(gateway: &Gateway, id: &BackendId) -> Option<Arc<Pool>> {
    let state = gateway.state();
    let members = &state.tables().members;
    let mut relays = gateway.relays.0.lock();
    relays.retain(|address, _| members.iter().any(|(_, member)| member.address == *address));
    let is_absent = |address: &str| {
        let until = relays.get(address).and_then(|relay| relay.absent_until);
        until.is_some_and(|until| Instant::now() < until)
    };
    let name = id.object.namespace.bytes().chain(id.name.0.bytes());
    let hash = name.fold(0, |hash, byte| mix(hash ^ u64::from(byte)));
    let present = members.iter().filter(|(_, member)| member.gateway.is_some());
    let present = present.filter(|(_, member)| !is_absent(&member.address));
    let (chosen, member) = present.max_by_key(|(member, _)| mix(hash ^ member.0))?;
    if *chosen == gateway.member {
        return None;
    }
    let relay = relays.entry(member.address.clone()).or_insert_with(|| Relay {
        pool: Pool::new(Destination::Member(member.address.clone()), gateway.dialer.tasks.token()),
        absent_until: None,
    });
    Some(Arc::clone(&relay.pool))
}

/// Passes a call to its backend's home. Returns `None` if this member is to handle it.
pub(crate) async fn pass_on(gateway: &Gateway, id: &BackendId, call: &mut Call) -> Option<Outcome> {
    let mut may_repeat = call.is_repeatable();
    while let Some(pool) = home(gateway, id) {
        let ObjectKey { resource, namespace, name } = &id.object;
        let backend = HeaderValue::try_from(format!("{resource}/{namespace}/{name}/{}", id.name));
        call.headers.insert(BACKEND_HEADER, backend.ok()?);
        if call.lineage.is_event {
            call.headers.insert(EVENT_HEADER, HeaderValue::from_static("true"));
        }

        let started = Instant::now();
        let has_body = call.body.bytes().is_some();
        let sent = pool.send(&gateway.dialer, call).await;
        call.headers.remove(BACKEND_HEADER);
        call.headers.remove(EVENT_HEADER);

        match sent {
            Ok(response) if has_body && response.headers().contains_key(RETIRED_HEADER) => break,
            Ok(response) => return Some(Ok(response)),
            Err(Failure::Refused(refusal)) => return Some(Err(refusal)),
            Err(Failure::Unsent(_)) => gateway.relays.mark_absent(&pool, started.elapsed() * 10),
            Err(Failure::Lost { cause, has_body }) => {
                gateway.relays.mark_absent(&pool, Duration::ZERO);
                if !(has_body && std::mem::take(&mut may_repeat)) {
                    let message =
                        format!("the member that had the request did not respond: {cause}");
                    return Some(Err(Refusal::Broken(message)));
                }
            }
        }
    }

    None
}

/// Handles a call that another member has passed on.
pub(crate) async fn receive(gateway: &Arc<Gateway>, call: &mut Call) -> Outcome {
    let id = call.headers.remove(BACKEND_HEADER).and_then(|value| {
        let mut parts = value.to_str().ok()?.splitn(4, '/').map(str::to_owned);
        let resource = parts.next()?;
        let namespace = parts.next()?;
        let name = parts.next()?;
        let object = ObjectKey { resource, namespace, name };
        Some(BackendId { object, name: BackendName(parts.next()?) })
    });
    if call.headers.remove(EVENT_HEADER).is_some() {
        call.lineage = Lineage::of_event();
    }
    if call.is_repeatable() {
        call.body.fill(&gateway.budget).await?;
    }
    let outcome = match id.and_then(|id| gateway.backend(&id)) {
        Some(backend) => backend.serve(gateway, call).await,
        None => Err(Refusal::Retired),
    };
    let Err(Refusal::Retired) = outcome else { return outcome };
    let mut response = Refusal::Retired.to_response(call.is_grpc);
    response.headers_mut().insert(RETIRED_HEADER, HeaderValue::from_static("true"));
    Ok(response)
}

/// Opens a connection to the gateway of the member at `address`.
pub(crate) async fn connect(
    peers: &PeerDialer,
    tasks: &Tasks,
    address: &str,
) -> Result<DuplexStream, Status> {
    let channel = peers.connection(address).map_err(|error| Status::internal(error.to_string()))?;
    let (local, remote) = tokio::io::duplex(BUFFER_BYTES);
    let (reader, writer) = tokio::io::split(remote);
    let inbound = GatewaysClient::new(channel).connect(outbound(reader)).await?;
    tasks.spawn(RECEIVE_TASK, deliver(inbound.into_inner(), writer));
    Ok(local)
}

/// Serves a connection that is carried by a gRPC stream, and returns the bytes to send back.
pub(crate) fn accept(
    gateway: &Arc<Gateway>,
    client: Client,
    inbound: Streaming<GatewayBytes>,
) -> Outbound {
    let (local, remote) = tokio::io::duplex(BUFFER_BYTES);
    let (reader, writer) = tokio::io::split(remote);
    gateway.dialer.tasks.spawn(RECEIVE_TASK, deliver(inbound, writer));
    gateway.accept(Either::Right(Either::Right(local)), client);
    outbound(reader)
}
