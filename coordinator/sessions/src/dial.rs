//! Connections from one member to another.

use std::time::Duration;

use muster_proto::v1::peers_client::PeersClient;
use muster_proto::v1::trust_client::TrustClient;
use muster_trust::{AddressError, Credentials, Dialer};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

/// Timeout for one connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// An idle connection is pinged after this time, and closed if the ping takes as long again.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// A connection to another member, with this member's credentials.
pub type Connection = InterceptedService<Channel, Credentials>;

/// A client of another member.
pub type PeerClient = PeersClient<Connection>;

/// Creates clients for other members. Cheap to clone.
#[derive(Debug, Clone)]
pub struct PeerDialer {
    credentials: Credentials,
}

impl PeerDialer {
    /// Creates a dialer whose clients present `credentials`.
    pub fn new(credentials: Credentials) -> Self {
        Self { credentials }
    }

    /// A connection to the member at HOST:PORT, which is established on first use.
    ///
    /// # Errors
    /// When the address is invalid.
    pub fn connection(&self, address: &str) -> Result<Connection, AddressError> {
        self.connect(self.credentials.dialer(), address)
    }

    /// Like [`PeerDialer::connection`], to the peer address of an agent.
    ///
    /// # Errors
    /// When the address is invalid.
    pub fn agent_connection(&self, address: &str) -> Result<Connection, AddressError> {
        self.connect(&self.credentials.dialer().to_agents(), address)
    }

    fn connect(&self, dialer: &Dialer, address: &str) -> Result<Connection, AddressError> {
        let endpoint = dialer
            .endpoint(address)?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_INTERVAL)
            .keep_alive_while_idle(true);
        Ok(InterceptedService::new(dialer.channel(&endpoint), self.credentials.clone()))
    }

    /// Returns a `Peers` client for the member at `HOST:PORT`, which connects on first use.
    ///
    /// # Errors
    /// When the address is invalid.
    pub fn client(&self, address: &str) -> Result<PeerClient, AddressError> {
        let limit = muster_proto::MAX_MESSAGE_BYTES;
        Ok(PeersClient::new(self.connection(address)?)
            .max_decoding_message_size(limit)
            .max_encoding_message_size(limit))
    }

    /// Returns a `Trust` client for the member at `HOST:PORT`, which connects on first use.
    ///
    /// # Errors
    /// When the address is invalid.
    pub fn trust(&self, address: &str) -> Result<TrustClient<Connection>, AddressError> {
        self.connection(address).map(TrustClient::new)
    }
}
