//! The connection to the coordinator. It reconnects with exponential backoff.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use muster_model::Millis;
use muster_model::Release;
use muster_proto::v1 as wire;
use muster_proto::v1::agents_client::AgentsClient;
use muster_proto::v1::trust_client::TrustClient;
use muster_service::Backoff;
use muster_shim::machine::clock::since_boot;
use muster_trust::{Credentials, leader_of};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tracing::{info, warn};

/// Capacity of the queue of messages for the coordinator.
const OUTBOUND_CAPACITY: usize = 256;
/// The initial delay is short, because a dead leader is replaced within milliseconds.
const INITIAL_RECONNECT_DELAY: Duration = Duration::from_millis(25);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// HTTP/2 keep-alive settings. They are short because a hung leader is replaced within two seconds,
/// and jobs start again only once agents have found the new leader.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection that presents the agent's credentials.
pub(super) type Connection = InterceptedService<Channel, Credentials>;
/// A client of the coordinator.
pub(super) type Client = AgentsClient<Connection>;

/// An event from the link to the agent's main loop.
#[derive(Debug)]
pub(super) enum LinkEvent {
    /// A session has opened. Holds the sender for messages to the coordinator, and the boot-clock
    /// time at which the first message was sent.
    Up(mpsc::Sender<wire::AgentMessage>, Millis),
    /// A message from the coordinator.
    Message(Box<wire::CoordinatorMessage>),
    /// The session is over.
    Down,
}

/// Opens sessions and chooses the member to connect to. Clones share the list of members.
#[derive(Debug, Clone)]
pub(super) struct Link {
    members: Arc<Mutex<Members>>,
    credentials: Credentials,
}

/// The known members of the coordinator.
#[derive(Debug)]
struct Members {
    /// The addresses from the agent's configuration.
    configured: Vec<String>,
    /// The addresses that the last session reported.
    discovered: Vec<String>,
    /// The index of the next address to try.
    next: usize,
    /// The member to connect to now.
    current: Endpoint,
}

impl Members {
    /// Selects the member to try after a failed session: `leader` if given, otherwise the next one.
    fn advance(&mut self, credentials: &Credentials, leader: Option<&str>) {
        let known: Vec<&String> = self.configured.iter().chain(&self.discovered).collect();
        let next = match leader {
            Some(leader) => format!("{}://{leader}", credentials.scheme()),
            None => {
                let is_current = |address: &str| {
                    endpoint(credentials, address)
                        .is_ok_and(|candidate| candidate.uri() == self.current.uri())
                };
                // Skip the member that has just failed, if there is another.
                if is_current(known[self.next % known.len()]) {
                    self.next += 1;
                }
                self.next += 1;
                known[(self.next - 1) % known.len()].clone()
            }
        };
        if let Ok(endpoint) = endpoint(credentials, &next) {
            self.current = endpoint;
        }
    }
}

/// The address of a coordinator is not a URL with the scheme that the agent's credentials need.
#[derive(Debug, thiserror::Error)]
#[error("{address} is not a valid coordinator address; write it as {scheme}://HOST:PORT")]
pub struct InvalidAddress {
    address: String,
    scheme: &'static str,
}

fn endpoint(credentials: &Credentials, address: &str) -> Result<Endpoint, InvalidAddress> {
    let invalid = || InvalidAddress { address: address.to_owned(), scheme: credentials.scheme() };
    let (scheme, authority) = address.split_once("://").ok_or_else(invalid)?;
    if scheme != credentials.scheme() {
        return Err(invalid());
    }
    Ok(credentials
        .dialer()
        .endpoint(authority)
        .map_err(|_| invalid())?
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true))
}

impl Link {
    /// Creates a link to the members at these comma-separated addresses.
    pub(super) fn new(addresses: &str, credentials: Credentials) -> Result<Self, InvalidAddress> {
        let configured: Vec<String> = addresses
            .split(',')
            .map(|candidate| candidate.trim().trim_end_matches('/').to_owned())
            .collect();
        for address in &configured {
            endpoint(&credentials, address)?;
        }
        let current = endpoint(&credentials, configured.first().map_or(addresses, String::as_str))?;
        let members = Members { configured, discovered: Vec::new(), next: 1, current };
        Ok(Self { members: Arc::new(Mutex::new(members)), credentials })
    }

    fn members(&self) -> MutexGuard<'_, Members> {
        self.members.lock()
    }

    /// Records the member addresses that a session has reported.
    pub(super) fn set_members(&self, discovered: Vec<String>) {
        let scheme = self.credentials.scheme();
        self.members().discovered =
            discovered.into_iter().map(|address| format!("{scheme}://{address}")).collect();
    }

    /// Returns the HOST:PORT addresses of all known members.
    pub(super) fn addresses(&self) -> BTreeSet<String> {
        let members = self.members();
        let known = members.discovered.iter().chain(&members.configured);
        known.filter_map(|url| Some(url.split_once("://")?.1.to_owned())).collect()
    }

    pub(super) fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    fn connection(&self) -> Connection {
        self.connect(&self.members().current)
    }

    fn connect(&self, endpoint: &Endpoint) -> Connection {
        InterceptedService::new(
            self.credentials.dialer().channel(endpoint),
            self.credentials.clone(),
        )
    }

    /// Returns a connection to each member, starting with the current one.
    pub(super) fn connections(&self) -> Vec<Connection> {
        let members = self.members();
        let mut endpoints = vec![members.current.clone()];
        let known = members.discovered.iter().chain(&members.configured);
        for candidate in known.filter_map(|address| endpoint(&self.credentials, address).ok()) {
            if endpoints.iter().all(|other| other.uri() != candidate.uri()) {
                endpoints.push(candidate);
            }
        }
        endpoints.iter().map(|endpoint| self.connect(endpoint)).collect()
    }

    /// Returns a client that connects on first use.
    pub(super) fn client(&self) -> Client {
        AgentsClient::new(self.connection())
            .max_decoding_message_size(muster_proto::MAX_MESSAGE_BYTES)
    }

    /// Returns a client of the trust service that connects on first use.
    pub(super) fn trust(&self) -> TrustClient<Connection> {
        TrustClient::new(self.connection())
    }

    /// Opens sessions in a loop and sends their events to `events`. `hello` builds the first
    /// message of each session.
    pub(super) async fn run(
        self,
        hello: impl Fn() -> wire::Hello + Send,
        events: mpsc::Sender<LinkEvent>,
        max_delay: Duration,
    ) -> Result<Infallible, Closed> {
        let initial_backoff = Backoff::new(INITIAL_RECONNECT_DELAY, max_delay);
        let mut backoff = initial_backoff.clone();
        // The failures logged since the last session. Each reason is logged only once, even if the
        // members of an unavailable coordinator alternate between reasons.
        let mut logged_failures = BTreeSet::new();
        let mut was_redirected = false;
        loop {
            let failure = match self.session(&hello, &events).await {
                Ok(()) => {
                    backoff.reset();
                    logged_failures.clear();
                    "the session ended".to_owned()
                }
                Err(SessionError::Agent) => return Err(Closed),
                Err(SessionError::Coordinator { status, welcomed }) => {
                    let leader = leader_of(&status);
                    self.members().advance(&self.credentials, leader.as_deref());
                    if welcomed {
                        backoff.reset();
                        logged_failures.clear();
                    }

                    // A first redirect to the leader is not a failure, so retry without increasing
                    // the backoff. Members that keep redirecting to each other count as a failure.
                    let is_redirect = leader.is_some() && !welcomed && !was_redirected;
                    was_redirected = is_redirect;
                    if is_redirect {
                        initial_backoff.clone().wait().await;
                        continue;
                    }

                    explain(&status)
                }
            };

            if !logged_failures.contains(&failure) {
                warn!(reason = %failure, "no session with the coordinator; running jobs continue; \
                    reconnecting");
                logged_failures.insert(failure);
            }

            backoff.wait().await;
        }
    }

    async fn session(
        &self,
        hello: &(impl Fn() -> wire::Hello + Send),
        events: &mpsc::Sender<LinkEvent>,
    ) -> Result<(), SessionError> {
        let (outbound, stream) = mpsc::channel(OUTBOUND_CAPACITY);
        let sent_at = since_boot();
        let first = wire::AgentMessage { body: Some(wire::agent_message::Body::Hello(hello())) };
        outbound.try_send(first).map_err(|_| SessionError::Agent)?;

        let refused = |status| SessionError::Coordinator { status, welcomed: false };
        let response = self.client().session(ReceiverStream::new(stream)).await.map_err(refused)?;
        let mut inbound = response.into_inner();
        send_event(events, LinkEvent::Up(outbound, sent_at)).await?;

        // A refused agent also gets a stream, so only a first message confirms the session.
        let mut welcomed = false;
        let result = loop {
            match inbound.message().await {
                Ok(Some(message)) => {
                    if let Some(wire::coordinator_message::Body::Welcome(welcome)) = &message.body
                        && let Err(error) = Release::check_peer("the coordinator", &welcome.version)
                    {
                        break Err(refused(Status::failed_precondition(error.to_string())));
                    }
                    if !welcomed {
                        info!("session with the coordinator opened");
                        welcomed = true;
                    }
                    send_event(events, LinkEvent::Message(Box::new(message))).await?;
                }
                Ok(None) => break Ok(()),
                Err(status) => break Err(SessionError::Coordinator { status, welcomed }),
            }
        };

        send_event(events, LinkEvent::Down).await?;
        result
    }
}

/// Why a session failed.
enum SessionError {
    /// The agent is shutting down.
    Agent,
    /// The coordinator or the network failed.
    Coordinator { status: Status, welcomed: bool },
}

/// The agent's main loop has dropped its receiver.
#[derive(Debug, thiserror::Error)]
#[error("the agent has stopped")]
pub(super) struct Closed;

async fn send_event(
    events: &mpsc::Sender<LinkEvent>,
    event: LinkEvent,
) -> Result<(), SessionError> {
    events.send(event).await.map_err(|_| SessionError::Agent)
}

/// Returns the root cause of a status, without the wrapping errors of the transport.
pub(super) fn explain(status: &Status) -> String {
    let source = std::error::Error::source(status);
    let deepest = source.map(muster_service::root_cause);

    // The status of a failed transport only repeats its outermost error, which says little.
    let outermost = source.map(ToString::to_string);
    let adds_nothing =
        status.message().is_empty() || outermost.as_deref() == Some(status.message());
    match deepest {
        Some(deepest) if adds_nothing => deepest,
        _ => status.message().to_owned(),
    }
}
