//! The connection to the coordinator: made, lost, and made again with growing patience.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use muster_model::Millis;
use muster_proto::v1 as wire;
use muster_proto::v1::agents_client::AgentsClient;
use muster_proto::v1::trust_client::TrustClient;
use muster_service::Backoff;
use muster_shim::machine::clock::since_boot;
use muster_trust::Credentials;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tracing::{info, warn};

/// How many messages may wait for the coordinator.
const OUTBOUND: usize = 256;
/// Starts low, because a dead leader is replaced within milliseconds.
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(25), Duration::from_secs(4));
/// The metadata key with which a member that does not lead names the one that does.
const LEADER: &str = "muster-leader";
/// How long one attempt may take.
const CONNECT_WITHIN: Duration = Duration::from_secs(5);
/// How often a silent member is asked whether it is there, and how long it may take to answer. A leader that hangs is replaced
/// within two seconds, and jobs start again when agents have found the new one.
const ALIVE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(2));

/// A connection that shows who the agent is.
pub(super) type Connection = InterceptedService<Channel, Credentials>;
/// A client of the coordinator.
pub(super) type Client = AgentsClient<Connection>;

/// What the link tells the agent.
#[derive(Debug)]
pub(super) enum LinkEvent {
    /// A session is open; what goes into the sender goes to the coordinator. Its first message was sent then, by the
    /// machine's boot clock.
    Up(mpsc::Sender<wire::AgentMessage>, Millis),
    /// A message from the coordinator.
    Message(wire::CoordinatorMessage),
    /// The session is over.
    Down,
}

/// How sessions are opened, and with which member. Clones share what is known of members.
#[derive(Debug, Clone)]
pub(super) struct Link {
    members: Arc<Mutex<Members>>,
    pass: Credentials,
}

/// The members of the coordinator, as far as they are known.
#[derive(Debug)]
struct Members {
    /// Those that were named at the start,
    named: Vec<String>,
    /// and those that the last session told of.
    told: Vec<String>,
    /// Which of them comes next.
    next: usize,
    /// Whom to ask now.
    current: Endpoint,
}

impl Members {
    /// After a session that failed: the leader, if it was named, or the next member.
    fn move_on(&mut self, pass: &Credentials, leader: Option<&str>) {
        let known: Vec<&String> = self.named.iter().chain(&self.told).collect();
        let next = match leader {
            Some(leader) => format!("{}://{leader}", pass.scheme()),
            None => {
                let is_current = |address: &str| {
                    endpoint(pass, address).is_ok_and(|one| one.uri() == self.current.uri())
                };
                // Not the one that has just failed, if there is another.
                if is_current(known[self.next % known.len()]) {
                    self.next += 1;
                }
                self.next += 1;
                known[(self.next - 1) % known.len()].clone()
            }
        };
        if let Ok(endpoint) = endpoint(pass, &next) {
            self.current = endpoint;
        }
    }
}

/// The address of a coordinator is not a URL with the scheme that the agent's credentials need.
#[derive(Debug, thiserror::Error)]
#[error("{address} is no address of a coordinator; write it as {scheme}://HOST:PORT")]
pub struct InvalidAddress {
    address: String,
    scheme: &'static str,
}

fn endpoint(pass: &Credentials, address: &str) -> Result<Endpoint, InvalidAddress> {
    let wrong = || InvalidAddress { address: address.to_owned(), scheme: pass.scheme() };
    let (scheme, authority) = address.split_once("://").ok_or_else(wrong)?;
    if scheme != pass.scheme() {
        return Err(wrong());
    }
    Ok(pass
        .dialler()
        .endpoint(authority)
        .map_err(|_| wrong())?
        .connect_timeout(CONNECT_WITHIN)
        .http2_keep_alive_interval(ALIVE.0)
        .keep_alive_timeout(ALIVE.1)
        .keep_alive_while_idle(true))
}

impl Link {
    /// A link to the members at these addresses, separated by commas.
    pub(super) fn new(addresses: &str, pass: Credentials) -> Result<Self, InvalidAddress> {
        let named: Vec<String> =
            addresses.split(',').map(|one| one.trim().trim_end_matches('/').to_owned()).collect();
        for address in &named {
            endpoint(&pass, address)?;
        }
        let current = endpoint(&pass, named.first().map_or(addresses, String::as_str))?;
        let members = Members { named, told: Vec::new(), next: 1, current };
        Ok(Self { members: Arc::new(Mutex::new(members)), pass })
    }

    fn members(&self) -> MutexGuard<'_, Members> {
        self.members.lock()
    }

    /// A session has told where the members are.
    pub(super) fn members_are(&self, told: Vec<String>) {
        let scheme = self.pass.scheme();
        self.members().told =
            told.into_iter().map(|address| format!("{scheme}://{address}")).collect();
    }

    /// What the agent shows.
    pub(super) fn pass(&self) -> &Credentials {
        &self.pass
    }

    fn connection(&self) -> Connection {
        self.connect(&self.members().current)
    }

    fn connect(&self, to: &Endpoint) -> Connection {
        InterceptedService::new(self.pass.dialler().channel(to), self.pass.clone())
    }

    /// A connection to each member, the one that is asked now first.
    pub(super) fn connections(&self) -> Vec<Connection> {
        let members = self.members();
        let mut all = vec![members.current.clone()];
        let known = members.told.iter().chain(&members.named);
        for one in known.filter_map(|address| endpoint(&self.pass, address).ok()) {
            if all.iter().all(|other| other.uri() != one.uri()) {
                all.push(one);
            }
        }
        all.iter().map(|endpoint| self.connect(endpoint)).collect()
    }

    /// A client that connects when it is used.
    pub(super) fn client(&self) -> Client {
        AgentsClient::new(self.connection())
            .max_decoding_message_size(muster_proto::MAX_MESSAGE_BYTES)
    }

    /// A client of the cluster's trust, likewise.
    pub(super) fn trust(&self) -> TrustClient<Connection> {
        TrustClient::new(self.connection())
    }

    /// Opens sessions for ever and tells of them. `hello` makes the first message of each.
    pub(super) async fn run(
        self,
        hello: impl Fn() -> wire::Hello + Send,
        events: mpsc::Sender<LinkEvent>,
    ) -> Result<Infallible, Closed> {
        let mut backoff = RECONNECT_BACKOFF;
        // What is in the log since the last session. A coordinator that stays away is one line there and not one a second,
        // also when its members give different reasons in turn.
        let mut told = BTreeSet::new();
        let mut was_sent_on = false;
        loop {
            let failure = match self.session(&hello, &events).await {
                Ok(()) => {
                    backoff.reset();
                    told.clear();
                    "the session ended".to_owned()
                }
                Err(Ended::Agent) => return Err(Closed),
                Err(Ended::Coordinator { status, welcomed }) => {
                    let leader =
                        status.metadata().get(LEADER).and_then(|value| value.to_str().ok());
                    self.members().move_on(&self.pass, leader);
                    if welcomed {
                        backoff.reset();
                        told.clear();
                    }
                    // The first time it was only the wrong address, which says nothing about the right one. Members that name
                    // each other are a failure like any other.
                    let is_hint = leader.is_some() && !welcomed && !was_sent_on;
                    was_sent_on = is_hint;
                    if is_hint {
                        RECONNECT_BACKOFF.clone().wait().await;
                        continue;
                    }
                    explain(&status)
                }
            };
            if !told.contains(&failure) {
                warn!(reason = %failure, "no session with the coordinator; running jobs continue; reconnecting");
                told.insert(failure);
            }
            backoff.wait().await;
        }
    }

    async fn session(
        &self,
        hello: &(impl Fn() -> wire::Hello + Send),
        events: &mpsc::Sender<LinkEvent>,
    ) -> Result<(), Ended> {
        let (outbound, stream) = mpsc::channel(OUTBOUND);
        let sent = since_boot();
        let first = wire::AgentMessage { body: Some(wire::agent_message::Body::Hello(hello())) };
        outbound.try_send(first).map_err(|_| Ended::Agent)?;
        let refused = |status| Ended::Coordinator { status, welcomed: false };
        let response = self.client().session(ReceiverStream::new(stream)).await.map_err(refused)?;
        let mut inbound = response.into_inner();
        tell(events, LinkEvent::Up(outbound, sent)).await?;
        // Whoever is refused has a stream as well; only what comes through it is a welcome.
        let mut welcomed = false;
        let ended = loop {
            match inbound.message().await {
                Ok(Some(message)) => {
                    if !welcomed {
                        info!("session with the coordinator opened");
                        welcomed = true;
                    }
                    tell(events, LinkEvent::Message(message)).await?;
                }
                Ok(None) => break Ok(()),
                Err(status) => break Err(Ended::Coordinator { status, welcomed }),
            }
        };
        tell(events, LinkEvent::Down).await?;
        ended
    }
}

/// Why a session ended badly.
enum Ended {
    /// The agent is going.
    Agent,
    /// The coordinator, or the way to it.
    Coordinator { status: Status, welcomed: bool },
}

/// The agent does not listen any more.
#[derive(Debug, thiserror::Error)]
#[error("the agent has stopped")]
pub(super) struct Closed;

async fn tell(events: &mpsc::Sender<LinkEvent>, event: LinkEvent) -> Result<(), Ended> {
    events.send(event).await.map_err(|_| Ended::Agent)
}

/// What went wrong, without the layers of the transport.
pub(super) fn explain(status: &Status) -> String {
    let mut source = std::error::Error::source(status);
    let mut deepest = None;
    while let Some(error) = source {
        deepest = Some(error.to_string());
        source = error.source();
    }
    // The status of a failed transport only repeats its outermost error, which says little.
    let outermost = std::error::Error::source(status).map(ToString::to_string);
    let adds_nothing =
        status.message().is_empty() || outermost.as_deref() == Some(status.message());
    match deepest {
        Some(deepest) if adds_nothing => deepest,
        _ => status.message().to_owned(),
    }
}
