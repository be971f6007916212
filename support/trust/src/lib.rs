//! L2: identities in a cluster: certificates, tokens, and TLS connections.
//!
//! - [`Authority`]: the cluster's certificate authority; every member of the coordinator has its
//!   key.
//! - [`Subject`]: the member, agent or user in a certificate.
//! - [`Identity`]: a certificate with its key, which can be renewed while connections are open.
//! - [`RenewalProof`]: shows that a request comes from the owner of an expired certificate.
//! - [`JoinToken`], [`UserToken`]: handed out to machines and users; both pin the authority.
//! - [`Listener`]: accepts connections with TLS 1.3 or without, and limits them.
//! - [`SiteCertificates`]: the site's own certificates, for browsers and other HTTP clients.
//! - [`ClusterInfo`]: what a client that knows only a URL learns about the cluster.
//! - [`Credentials`]: how a client authenticates.
//! - [`Dialer`]: makes connections, and checks the server's certificate.
//! - [`LeaderSearch`]: how an agent or a member reaches the leader to join.
//! - [`Group`]: processes of a job that share a key.
//!
//! One crypto provider: rustls with ring.

mod authority;
mod certificate;
mod connection;
mod credentials;
mod dial;
mod discovery;
mod files;
mod group;
mod identity;
mod leader;
mod listener;
mod loopback;
pub mod paths;
mod public_url;
mod renewal;
mod site;
mod socket;
mod subject;
mod tls;
mod token;
pub mod tunnel;

pub use authority::{Authority, CA_FILE, Error as AuthorityError};
pub use certificate::{CaCertificate, Error as CertificateError, Fingerprint};
pub use connection::{Connection, Peer};
pub use credentials::Credentials;
pub use dial::{
    AGENT_NAME, AddressError, Dialer, SERVER_NAME, is_certificate_rejected, is_refused,
    is_transport_error,
};
pub use discovery::{ClusterInfo, DISCOVERY_PATH, DiscoveryError, ServerTrust};
pub use files::{Error as FileError, exists, read_private, write_private};
pub use group::{Group, GroupStream};
pub use identity::{CsrError, Identity, IdentityError, KeyAndRequest, key_and_certificates};
pub use leader::{FailedCall, LEADER_KEY, LeaderSearch, leader_of};
pub use listener::{ConnectionCounts, Incoming, Listener, ListenerLimits};
pub use loopback::Loopback;
pub use public_url::{PublicUrl, PublicUrlError};
pub use renewal::{Error as RenewalError, ProvenCertificate, RenewalProof};
pub use site::{SiteCertificates, SiteError, SiteFiles, SiteStatus};
pub use socket::{Socket, UntrustedOrigin, is_own_connection, own_socket, socket_of};
pub use subject::{Error as SubjectError, Issuance, Subject};
pub use tls::{crypto_provider, external_client, install_crypto_provider};
pub use token::{Error as TokenError, JoinToken, Secret, Seed, TokenHash, UserToken};

/// The file with the key that signs the links and sessions of the web page. A coordinator without
/// a page does not create it.
pub const PAGE_KEY_FILE: &str = "web.key";
