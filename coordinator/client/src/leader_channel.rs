//! The connection to the member that leads, found among those that are known.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_trust::Credentials;
use parking_lot::{Mutex, MutexGuard};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

use crate::error::Error;

/// How long one attempt to connect may take.
const CONNECT_WITHIN: Duration = Duration::from_secs(5);
/// The same where another member can be asked instead.
const ONE_OF_SEVERAL_CONNECTS_WITHIN: Duration = Duration::from_secs(2);

/// Who is silent for so long is asked whether it lives, and given up after as long again.
const ALIVE_WITHIN: Duration = Duration::from_secs(3);
/// The same where another member can be asked instead.
const ONE_OF_SEVERAL_ALIVE_WITHIN: Duration = Duration::from_secs(1);

/// A connection that shows the caller's credentials.
pub(crate) type Connection = InterceptedService<Channel, Credentials>;

/// Calls go to the member that leads, as far as that is known; cheap to clone.
#[derive(Clone)]
pub(crate) struct LeaderChannel {
    pub(crate) credentials: Credentials,
    /// Is told which member answers, if that is another one than before.
    memory: Arc<dyn Fn(&str) + Send + Sync>,
    /// The members that the user named.
    members: Arc<Vec<String>>,
    current: Arc<Mutex<Current>>,
}

impl std::fmt::Debug for LeaderChannel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LeaderChannel").field("members", &self.members).finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct Current {
    address: String,
    /// The member that answered last; at first the one that the user named first.
    answered: String,
    /// Which of the named members comes next when this one does not answer.
    next: usize,
    /// To every member that was asked so far, so that a search for the leader does not connect to each again and again.
    channels: BTreeMap<String, Channel>,
}

/// Where the next call goes after one has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next {
    /// To the member that was named as the leader.
    NamedLeader,
    /// To another member, which may know more.
    OtherMember,
    /// To the same member.
    SameMember,
}

impl LeaderChannel {
    /// To the members at these addresses, separated by commas.
    ///
    /// # Errors
    /// When an address or the credentials cannot be used.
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
            answered: first.clone(),
            next: 1,
            channels: channels?,
        };
        let (members, current) = (Arc::new(members), Arc::new(Mutex::new(current)));
        Ok(Self { credentials, memory: Arc::new(|_| ()), members, current })
    }

    pub(crate) fn remember(&mut self, memory: impl Fn(&str) + Send + Sync + 'static) {
        self.memory = Arc::new(memory);
    }

    /// The member at `address` has answered.
    pub(crate) fn answered(&self, address: &str) {
        let mut current = self.lock();
        if current.answered != address && self.members.len() > 1 {
            current.answered = address.to_owned();
            drop(current);
            (self.memory)(address);
        }
    }

    /// The next call goes to the next of the members that the user named.
    pub(crate) fn move_on(&self) {
        let mut current = self.lock();
        current.address = self.next_of(&mut current.next);
    }

    fn next_of(&self, next: &mut usize) -> String {
        *next += 1;
        self.members[(*next - 1) % self.members.len()].clone()
    }

    /// The member to ask now, and a connection to it.
    pub(crate) fn current(&self) -> (String, Connection) {
        let current = self.lock();
        let channel = current.channels[&current.address].clone();
        (current.address.clone(), InterceptedService::new(channel, self.credentials.clone()))
    }

    /// The address of the member to ask now.
    pub(crate) fn address(&self) -> String {
        self.lock().address.clone()
    }

    /// How many members the user named.
    pub(crate) fn member_count(&self) -> usize {
        self.members.len()
    }

    /// A call to the member at `address` has failed. If another one leads, or this one does not answer or knows no leader,
    /// the next call goes elsewhere.
    pub(crate) fn failed(&self, address: &str, error: &Error) -> Next {
        let mut current = self.lock();
        if current.address != address {
            // Another call has failed before and moved on.
            return Next::OtherMember;
        }
        let leader =
            error.leader().map(|leader| format!("{}://{leader}", self.credentials.scheme()));
        let is_only_choice = self.members.len() == 1 && self.members.contains(&current.address);
        let (address, next) = match leader {
            Some(leader) => (leader, Next::NamedLeader),
            None if error.is_elsewhere() && !is_only_choice => {
                (self.next_of(&mut current.next), Next::OtherMember)
            }
            None => return Next::SameMember,
        };
        if !current.channels.contains_key(&address) {
            let Ok(channel) = channel(&address, &self.credentials, self.members.len() > 1) else {
                return Next::SameMember;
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

/// A channel that connects when it is first used.
fn channel(
    address: &str,
    credentials: &Credentials,
    is_one_of_several: bool,
) -> Result<Channel, Error> {
    // An https address that is spoken to in the clear would show the token to everybody in between.
    let wrong = || Error::Address { address: address.to_owned() };
    let (scheme, authority) = address.split_once("://").ok_or_else(wrong)?;
    if scheme != credentials.scheme() {
        return Err(match scheme {
            "https" => Error::NoAuthority { address: address.to_owned() },
            "http" => Error::Tls { address: address.to_owned() },
            _ => wrong(),
        });
    }
    let (connected, alive) = match is_one_of_several {
        true => (ONE_OF_SEVERAL_CONNECTS_WITHIN, ONE_OF_SEVERAL_ALIVE_WITHIN),
        false => (CONNECT_WITHIN, ALIVE_WITHIN),
    };
    let dialler = credentials.dialler();
    let endpoint = dialler
        .endpoint(authority)
        .map_err(|_| wrong())?
        .connect_timeout(connected)
        .http2_keep_alive_interval(alive)
        .keep_alive_timeout(alive);
    Ok(dialler.channel(&endpoint))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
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
        let gone = Error::Unreachable { address: "http://a:1".into(), why: "gone".into() };
        assert_eq!(channel.failed("http://a:1", &gone), Next::OtherMember);
        assert_eq!(channel.address(), "http://b:1");
        assert_eq!(channel.failed("http://a:1", &gone), Next::OtherMember);
        assert_eq!(channel.address(), "http://b:1", "an old failure changes nothing");
        assert_eq!(channel.failed("http://b:1", &refused(Some("c:1"))), Next::NamedLeader);
        assert_eq!(channel.address(), "http://c:1");
        assert_eq!(channel.failed("http://c:1", &gone), Next::OtherMember);
        assert_eq!(channel.address(), "http://a:1", "back to the members that the user named");
        assert_eq!(channel.failed("http://a:1", &refused(None)), Next::OtherMember);
        assert_eq!(channel.address(), "http://b:1", "a member that knows no leader may be cut off");
    }

    #[tokio::test]
    async fn a_member_that_speaks_tls_is_recognized_in_the_clear() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let client = Client::new(&address, credentials()).unwrap();
        let member = async {
            let (mut connection, _) = listener.accept().await.unwrap();
            // A fatal alert of TLS 1.2, decode_error (RFC 8446, section 6): what rustls says to anything else.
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
            // Empty settings (RFC 9113, section 6.5), and, once the call is there, nothing more.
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
    async fn a_single_member_is_asked_again() {
        let channel = LeaderChannel::new("http://a:1/", credentials()).unwrap();
        let gone = Error::Unreachable { address: "http://a:1".into(), why: "gone".into() };
        assert_eq!(channel.failed("http://a:1", &gone), Next::SameMember);
        assert_eq!(channel.address(), "http://a:1");
        for wrong in [" , ", "https://a:1", "a:1", "http://a:1/foo", "http://u@a:1", "http://"] {
            assert!(LeaderChannel::new(wrong, credentials()).is_err(), "{wrong}");
        }
    }
}
