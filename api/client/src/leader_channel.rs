//! A connection that finds and follows the leader among the known members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_trust::Credentials;
use parking_lot::{Mutex, MutexGuard};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

use crate::error::Error;

/// Timeout for one connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The shorter timeout that applies when there are other members to try.
const FAILOVER_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// An idle connection is pinged after this time, and closed if the ping takes as long again.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(3);
/// The shorter interval that applies when there are other members to try.
const FAILOVER_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// A connection that adds the caller's credentials to each request.
pub(crate) type Connection = InterceptedService<Channel, Credentials>;

/// Routes calls to the last known leader. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LeaderChannel {
    pub(crate) credentials: Credentials,
    /// Called with a member's address whenever the responding member changes.
    on_member_change: Arc<dyn Fn(&str) + Send + Sync>,
    /// Returns more members to try when one is unavailable.
    member_source: Arc<dyn Fn() -> Vec<String> + Send + Sync>,
    current: Arc<Mutex<Current>>,
}

impl std::fmt::Debug for LeaderChannel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let members = self.lock().members.clone();
        f.debug_struct("LeaderChannel").field("members", &members).finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct Current {
    /// The configured member addresses, followed by those from the member source.
    members: Vec<String>,
    address: String,
    /// The member that responded last, initially the first configured one.
    last_responder: String,
    /// The index of the configured member to try next.
    next: usize,
    /// The channels to all members tried so far, so that searching for the leader does not
    /// reconnect each time.
    channels: BTreeMap<String, Channel>,
}

impl Current {
    fn next_member(&mut self) -> String {
        self.next += 1;
        self.members[(self.next - 1) % self.members.len()].clone()
    }

    /// Adds the valid addresses that are new, and makes the first of them the next to try.
    fn add_members(&mut self, addresses: Vec<String>, credentials: &Credentials) {
        let known_count = self.members.len();
        for address in addresses {
            if !self.members.contains(&address)
                && let Ok(channel) = channel(&address, credentials, true)
            {
                self.channels.entry(address.clone()).or_insert(channel);
                self.members.push(address);
                self.next = known_count;
            }
        }
    }
}

/// Where the next call goes after one has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NextTarget {
    /// To the leader named in a redirect.
    NamedLeader,
    /// To another member, which may know more.
    OtherMember,
    /// To the same member.
    SameMember,
}

impl LeaderChannel {
    /// Creates a channel to the members in a comma-separated list of addresses.
    ///
    /// # Errors
    /// If an address is invalid or does not match the credentials.
    pub(crate) fn new(addresses: &str, credentials: Credentials) -> Result<Self, Error> {
        let members: Vec<String> = addresses
            .split(',')
            .map(|address| address.trim().trim_end_matches('/').to_owned())
            .filter(|address| !address.is_empty())
            .collect();
        let Some(first) = members.first() else {
            return Err(Error::Address { address: addresses.to_owned() });
        };
        let channels: Result<_, Error> = members
            .iter()
            .map(|address| {
                Ok((address.clone(), channel(address, &credentials, members.len() > 1)?))
            })
            .collect();
        let current = Current {
            address: first.clone(),
            last_responder: first.clone(),
            next: 1,
            channels: channels?,
            members,
        };
        Ok(Self {
            credentials,
            on_member_change: Arc::new(|_| ()),
            member_source: Arc::new(Vec::<String>::new),
            current: Arc::new(Mutex::new(current)),
        })
    }

    pub(crate) fn set_member_source(
        &mut self,
        source: impl Fn() -> Vec<String> + Send + Sync + 'static,
    ) {
        self.member_source = Arc::new(source);
    }

    pub(crate) fn set_member_callback(
        &mut self,
        on_member_change: impl Fn(&str) + Send + Sync + 'static,
    ) {
        self.on_member_change = Arc::new(on_member_change);
    }

    /// Records that the member at `address` has responded.
    pub(crate) fn record_success(&self, address: &str) {
        let mut current = self.lock();
        if current.last_responder != address && current.members.len() > 1 {
            current.last_responder = address.to_owned();
            drop(current);
            (self.on_member_change)(address);
        }
    }

    /// Switches to the next configured member.
    pub(crate) fn advance(&self) {
        let mut current = self.lock();
        current.address = current.next_member();
    }

    /// Returns the current member's address and a connection to it.
    pub(crate) fn current(&self) -> (String, Connection) {
        let current = self.lock();
        let channel = current.channels[&current.address].clone();
        (current.address.clone(), InterceptedService::new(channel, self.credentials.clone()))
    }

    /// Returns the current member's address.
    pub(crate) fn address(&self) -> String {
        self.lock().address.clone()
    }

    /// Returns the number of configured members.
    pub(crate) fn member_count(&self) -> usize {
        self.lock().members.len()
    }

    /// Records a failed call to the member at `address`. Switches to another member after a
    /// redirect, or if this one is unreachable or knows no leader.
    pub(crate) fn record_failure(&self, address: &str, error: &Error) -> NextTarget {
        let needs_other_member = error.is_member_unavailable() && error.leader().is_none();
        let more_members = if needs_other_member { (self.member_source)() } else { Vec::new() };

        let mut current = self.lock();
        current.add_members(more_members, &self.credentials);
        if current.address != address {
            // A concurrent call has already failed and switched members.
            return NextTarget::OtherMember;
        }
        let leader =
            error.leader().map(|leader| format!("{}://{leader}", self.credentials.scheme()));
        let can_fail_over = current.members.len() > 1;
        let is_only_choice = !can_fail_over && current.members.contains(&current.address);
        let (address, next) = match leader {
            Some(leader) => (leader, NextTarget::NamedLeader),
            None if error.is_member_unavailable() && !is_only_choice => {
                (current.next_member(), NextTarget::OtherMember)
            }
            None => return NextTarget::SameMember,
        };
        if !current.channels.contains_key(&address) {
            let Ok(channel) = channel(&address, &self.credentials, can_fail_over) else {
                return NextTarget::SameMember;
            };
            current.channels.insert(address.clone(), channel);
        }
        current.address = address;
        next
    }

    fn lock(&self) -> MutexGuard<'_, Current> {
        self.current.lock()
    }
}

/// Creates a channel that connects on first use.
fn channel(
    address: &str,
    credentials: &Credentials,
    can_fail_over: bool,
) -> Result<Channel, Error> {
    // The scheme must match the credentials: plaintext to an https address would expose the token
    // on the network.
    let invalid_address = || Error::Address { address: address.to_owned() };
    let (scheme, authority) = address.split_once("://").ok_or_else(invalid_address)?;
    if scheme != credentials.scheme() {
        return Err(match scheme {
            "https" => Error::NoAuthority { address: address.to_owned() },
            "http" => Error::Tls { address: address.to_owned() },
            _ => invalid_address(),
        });
    }

    let (connect_timeout, keep_alive) = if can_fail_over {
        (FAILOVER_CONNECT_TIMEOUT, FAILOVER_KEEP_ALIVE_INTERVAL)
    } else {
        (CONNECT_TIMEOUT, KEEP_ALIVE_INTERVAL)
    };

    let dialer = credentials.dialer();
    let endpoint = dialer
        .endpoint(authority)
        .map_err(|_| invalid_address())?
        .connect_timeout(connect_timeout)
        .http2_keep_alive_interval(keep_alive)
        .keep_alive_timeout(keep_alive);

    Ok(dialer.channel(&endpoint))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket};
    use tonic::Code;

    use muster_model::ErrorCode;

    use super::*;
    use crate::{Client, RetryPolicy};

    fn credentials() -> Credentials {
        Credentials::plain("t").unwrap()
    }

    fn refused(leader: Option<&str>) -> Error {
        Error::Refused {
            code: Some(ErrorCode::NOT_LEADER),
            kind: Code::Unavailable,
            message: "does not lead".into(),
            leader: leader.map(ToOwned::to_owned),
        }
    }

    #[tokio::test]
    async fn the_next_member_is_asked_when_one_does_not_answer_and_the_leader_when_it_is_named() {
        let channel = LeaderChannel::new("http://a:1, http://b:1", credentials()).unwrap();
        let unreachable =
            Error::Unreachable { address: "http://a:1".into(), reason: "gone".into() };
        assert_eq!(channel.record_failure("http://a:1", &unreachable), NextTarget::OtherMember);
        assert_eq!(channel.address(), "http://b:1");
        assert_eq!(channel.record_failure("http://a:1", &unreachable), NextTarget::OtherMember);
        assert_eq!(channel.address(), "http://b:1", "an old failure changes nothing");
        assert_eq!(
            channel.record_failure("http://b:1", &refused(Some("c:1"))),
            NextTarget::NamedLeader
        );
        assert_eq!(channel.address(), "http://c:1");
        assert_eq!(channel.record_failure("http://c:1", &unreachable), NextTarget::OtherMember);
        assert_eq!(channel.address(), "http://a:1", "back to the members that the user named");
        assert_eq!(channel.record_failure("http://a:1", &refused(None)), NextTarget::OtherMember);
        assert_eq!(channel.address(), "http://b:1", "a member that knows no leader may be cut off");
    }

    #[tokio::test]
    async fn a_member_that_speaks_tls_is_recognized_in_the_clear() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let client = Client::new(&address, credentials()).unwrap();
        let member = async {
            let (mut connection, _) = listener.accept().await.unwrap();
            // A fatal TLS 1.2 decode_error alert (RFC 8446, section 6), which is how rustls answers
            // anything but TLS.
            connection.write_all(&[0x15, 3, 3, 0, 2, 2, 50]).await.unwrap();
            connection.read_to_end(&mut Vec::new()).await.unwrap();
        };
        let (status, ()) = tokio::join!(client.status(), member);
        let error = status.unwrap_err();
        assert!(matches!(error, Error::SpeaksTls { .. }), "{error:?}");
    }

    #[tokio::test]
    async fn a_member_that_dies_over_a_call_has_not_refused_it() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let client = Client::new(&address, credentials()).unwrap().with_retry(RetryPolicy::none());
        let member = async {
            let (mut connection, _) = listener.accept().await.unwrap();
            // Send empty settings (RFC 9113, section 6.5), then close the connection once the call
            // has arrived.
            connection.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await.unwrap();
            connection.read_exact(&mut [0; 24]).await.unwrap();
            loop {
                let mut head = [0; 9];
                connection.read_exact(&mut head).await.unwrap();
                let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
                connection.read_exact(&mut vec![0; length as usize]).await.unwrap();
                let is_data = head[3] == 0;
                if is_data {
                    return;
                }
            }
        };
        let (status, ()) = tokio::join!(client.status(), member);
        let error = status.unwrap_err();
        assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
    }

    #[tokio::test]
    async fn logs_are_requested_from_the_next_member_when_one_is_down() {
        // A socket that is bound but does not listen refuses connections.
        let sockets = [TcpSocket::new_v4().unwrap(), TcpSocket::new_v4().unwrap()];
        let mut members = Vec::new();
        for socket in &sockets {
            socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
            members.push(format!("http://{}", socket.local_addr().unwrap()));
        }
        let one_round = RetryPolicy { timeout: Duration::from_nanos(1), ..RetryPolicy::default() };
        let client = Client::new(&members.join(","), credentials()).unwrap().with_retry(one_round);

        let error = client.logs(crate::api::LogsRequest::default()).await.unwrap_err();
        let Error::Unreachable { address, .. } = &error else { panic!("{error:?}") };
        assert_eq!(*address, members[1]);
    }

    #[tokio::test]
    async fn members_from_the_source_are_asked_only_after_a_failure_and_none_is_dropped() {
        let mut channel = LeaderChannel::new("http://a:1", credentials()).unwrap();
        channel.set_member_source(|| vec!["https://invalid:1".into(), "http://b:1".into()]);
        channel.record_failure("http://a:1", &refused(Some("c:1")));
        assert_eq!(channel.member_count(), 1, "a redirect is not a failure");

        let unreachable =
            Error::Unreachable { address: "http://c:1".into(), reason: "gone".into() };
        for expected in ["http://b:1", "http://a:1", "http://b:1"] {
            let next = channel.record_failure(&channel.address(), &unreachable);
            assert_eq!(next, NextTarget::OtherMember);
            assert_eq!(channel.address(), expected);
        }
    }

    #[tokio::test]
    async fn a_single_member_is_asked_again() {
        let channel = LeaderChannel::new("http://a:1/", credentials()).unwrap();
        let unreachable =
            Error::Unreachable { address: "http://a:1".into(), reason: "gone".into() };
        assert_eq!(channel.record_failure("http://a:1", &unreachable), NextTarget::SameMember);
        assert_eq!(channel.address(), "http://a:1");
        for invalid in [" , ", "https://a:1", "a:1", "http://a:1/foo", "http://u@a:1", "http://"] {
            assert!(LeaderChannel::new(invalid, credentials()).is_err(), "{invalid}");
        }
    }
}
