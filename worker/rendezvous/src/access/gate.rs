//! Holds each new connection until it is known to be the gang's. None of a client's requests is
//! read before that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::mem;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use rustix::event::epoll::EventFlags;
use rustix::io::Errno;

use super::messages::{Answer, Finding, HELLO_MARKER, Hello, Question};
use super::{Access, Refusal};
use crate::reactor::Epoll;

/// The decision about a client.
#[derive(Debug)]
pub(crate) enum Verdict {
    Admitted { socket: OwnedFd, peer: IpAddr },
    Refused { peer: IpAddr, cause: Refusal },
}

/// All connections are keyed by an ID that is never reused, which is also their epoll token.
#[derive(Debug)]
pub(crate) struct Gate {
    access: Access,
    epoll: Epoll,
    next_id: u64,
    /// Connections that have not shown yet whether they are clients or verifiers.
    arrivals: BTreeMap<u64, Stream>,
    clients: BTreeMap<u64, WaitingClient>,
    verifiers: BTreeMap<u64, VerifierConnection>,
    /// In ascending order of time. Entries of decided connections are skipped when they are due.
    deadlines: VecDeque<(Instant, u64)>,
    verdicts: Vec<Verdict>,
}

#[derive(Debug)]
struct Stream {
    socket: TcpStream,
    peer: SocketAddr,
    local: SocketAddr,
    /// The start of an incomplete message.
    received: Vec<u8>,
}

#[derive(Debug)]
struct WaitingClient {
    stream: Stream,
    deadline: Instant,
    /// Whether no verifier had the client's address when it arrived, so that all are asked.
    asks_all: bool,
    /// The verifiers that have been asked and have not answered.
    unanswered: BTreeSet<u64>,
    /// The cause to report if every verifier denies the connection.
    cause: Refusal,
}

#[derive(Debug)]
struct VerifierConnection {
    stream: Stream,
    rank: u32,
}

impl Gate {
    pub(crate) fn new(access: Access) -> Result<Self, Errno> {
        Ok(Self {
            access,
            epoll: Epoll::new()?,
            next_id: 0,
            arrivals: BTreeMap::new(),
            clients: BTreeMap::new(),
            verifiers: BTreeMap::new(),
            deadlines: VecDeque::new(),
            verdicts: Vec::new(),
        })
    }

    /// Returns a descriptor that is readable while [`Self::read_ready`] has work.
    pub(crate) fn descriptor(&self) -> BorrowedFd<'_> {
        self.epoll.as_fd()
    }

    /// Returns the time until [`Self::take_verdicts`] must be called.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        self.deadlines.front().map(|(at, _)| at.saturating_duration_since(Instant::now()))
    }

    /// Takes a connection that was just accepted.
    pub(crate) fn add(&mut self, socket: OwnedFd) -> Result<(), Errno> {
        // This fails only if the peer has already reset the connection.
        let Ok(stream) = Stream::new(socket.into()) else { return Ok(()) };
        let id = self.next_id;
        self.next_id += 1;

        self.epoll.add(&stream.socket, id, EventFlags::IN)?;
        self.arrivals.insert(id, stream);
        self.set_deadline(id);
        Ok(())
    }

    /// Reads from the connections that have sent something.
    pub(crate) fn read_ready(&mut self) -> Result<(), Errno> {
        let mut events = Vec::with_capacity(Epoll::MAX_EVENTS);
        self.epoll.wait(&mut events, Some(Duration::ZERO))?;
        for event in events {
            let id = event.data.u64();
            match self.arrivals.remove(&id) {
                Some(stream) => self.identify(id, stream),
                None => self.read_answers(id),
            }
        }
        Ok(())
    }

    /// Returns the decisions since the last call, including those that a deadline forces.
    pub(crate) fn take_verdicts(&mut self) -> Vec<Verdict> {
        while let Some(&(at, id)) = self.deadlines.front()
            && at <= Instant::now()
        {
            self.deadlines.pop_front();
            self.expire(id, at);
        }
        if self.arrivals.is_empty() && self.clients.is_empty() {
            self.deadlines.clear();
        }
        mem::take(&mut self.verdicts)
    }

    fn set_deadline(&mut self, id: u64) -> Instant {
        let deadline = Instant::now() + self.access.timeout;
        self.deadlines.push_back((deadline, id));
        deadline
    }

    fn expire(&mut self, id: u64, due: Instant) {
        if let Some(stream) = self.arrivals.remove(&id) {
            // torch before 2.2 sends nothing until its first request.
            if stream.received.is_empty() {
                self.check_client(id, stream);
            }
            return;
        }

        if self.clients.get(&id).is_some_and(|client| client.deadline <= due) {
            self.refuse(id, Refusal::NoAnswer);
        }
    }

    fn identify(&mut self, id: u64, mut stream: Stream) {
        if stream.received.is_empty() {
            let mut first = [0];
            match stream.socket.peek(&mut first) {
                Ok(1) if first[0] != HELLO_MARKER => return self.check_client(id, stream),
                Ok(1) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.arrivals.insert(id, stream);
                    return;
                }
                // A script has tested whether the port is open.
                _ => return,
            }
        }

        match stream.read_message() {
            Ok(Some(bytes)) => self.add_verifier(id, stream, &Hello::decode(&bytes)),
            Ok(None) => drop(self.arrivals.insert(id, stream)),
            Err(_) => {}
        }
    }

    fn check_client(&mut self, id: u64, stream: Stream) {
        self.epoll.remove(&stream.socket);
        let peer = stream.peer.ip();
        let is_local = peer.is_loopback() || peer == stream.local.ip();
        let has_verifier = self.verifiers.values().any(|other| other.stream.peer.ip() == peer);

        let mut cause =
            if is_local || has_verifier { Refusal::OtherAccount } else { Refusal::OtherMachine };
        if is_local {
            match (self.access.is_own)(stream.peer, stream.local) {
                Ok(true) => return self.verdicts.push(stream.admitted()),
                // It may be another replica's container, which runs as the user of its image.
                Ok(false) => {}
                Err(_) => cause = Refusal::CheckFailed,
            }
        }

        let mut client = WaitingClient {
            stream,
            deadline: self.set_deadline(id),
            asks_all: !has_verifier,
            unanswered: BTreeSet::new(),
            cause,
        };
        self.verifiers.retain(|verifier_id, verifier| {
            client.ask(id, *verifier_id, &mut verifier.stream).is_ok()
        });
        self.clients.insert(id, client);
        self.refuse_if_denied(id);
    }

    fn add_verifier(&mut self, id: u64, mut stream: Stream, hello: &Hello) {
        // The time of the comparison must not reveal where the keys differ.
        let pairs = hello.key.iter().zip(&self.access.key);
        if pairs.fold(0, |difference, (given, expected)| difference | (given ^ expected)) != 0 {
            let peer = stream.peer.ip();
            return self.verdicts.push(Verdict::Refused { peer, cause: Refusal::WrongKey });
        }

        // A verifier that reconnects replaces a connection that may look open from this side.
        self.verifiers.retain(|_, verifier| verifier.rank != hello.rank);
        for (client_id, client) in &mut self.clients {
            if client.ask(*client_id, id, &mut stream).is_err() {
                return;
            }
        }
        self.verifiers.insert(id, VerifierConnection { stream, rank: hello.rank });

        let waiting: Vec<u64> = self.clients.keys().copied().collect();
        for client_id in waiting {
            self.refuse_if_denied(client_id);
        }
    }

    fn read_answers(&mut self, id: u64) {
        while let Some(verifier) = self.verifiers.get_mut(&id) {
            match verifier.stream.read_message() {
                Ok(Some(bytes)) => self.apply_answer(id, &Answer::decode(&bytes)),
                Ok(None) => return,
                Err(_) => drop(self.verifiers.remove(&id)),
            }
        }
    }

    fn apply_answer(&mut self, verifier_id: u64, answer: &Answer) {
        let Some(client) = self.clients.get_mut(&answer.id) else { return };
        client.unanswered.remove(&verifier_id);
        match answer.finding {
            Finding::Own => return self.admit(answer.id),
            Finding::Foreign => {}
            Finding::Failed => client.cause = Refusal::CheckFailed,
        }
        self.refuse_if_denied(answer.id);
    }

    /// Refuses a client once no replica can still confirm it.
    fn refuse_if_denied(&mut self, id: u64) {
        let Some(client) = self.clients.get(&id) else { return };
        let is_pending = client.unanswered.iter().any(|asked| self.verifiers.contains_key(asked));
        if !is_pending && self.verifiers.len() >= self.access.verifiers {
            self.refuse(id, client.cause);
        }
    }

    fn admit(&mut self, id: u64) {
        self.verdicts.extend(self.clients.remove(&id).map(|client| client.stream.admitted()));
    }

    fn refuse(&mut self, id: u64, cause: Refusal) {
        if let Some(client) = self.clients.remove(&id) {
            self.verdicts.push(Verdict::Refused { peer: client.stream.peer.ip(), cause });
        }
    }
}

impl WaitingClient {
    /// Asks a verifier about this client, if it could know it. After an error, the caller closes
    /// the verifier's connection, and asks again when it has reconnected.
    fn ask(&mut self, id: u64, verifier_id: u64, verifier: &mut Stream) -> io::Result<()> {
        let is_same_source = verifier.peer.ip() == self.stream.peer.ip();
        if !is_same_source && !self.asks_all {
            return Ok(());
        }
        if is_same_source && self.cause == Refusal::OtherMachine {
            self.cause = Refusal::OtherAccount;
        }

        let question =
            Question { id, client: self.stream.peer, store: self.stream.local, is_same_source };
        verifier.socket.write_all(&question.encode())?;
        self.unanswered.insert(verifier_id);
        Ok(())
    }
}

impl Stream {
    fn new(socket: TcpStream) -> io::Result<Self> {
        let canonical =
            |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
        let peer = canonical(socket.peer_addr()?);
        let local = canonical(socket.local_addr()?);
        Ok(Self { socket, peer, local, received: Vec::new() })
    }

    /// Returns the next message of `N` bytes, or `None` if it has not arrived completely.
    fn read_message<const N: usize>(&mut self) -> io::Result<Option<[u8; N]>> {
        let mut buffer = [0; N];
        match self.socket.read(&mut buffer[self.received.len()..]) {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Ok(length) => {
                let start = self.received.len();
                self.received.extend(&buffer[start..start + length]);
                let message = <[u8; N]>::try_from(self.received.as_slice()).ok();
                if message.is_some() {
                    self.received.clear();
                }
                Ok(message)
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn admitted(self) -> Verdict {
        Verdict::Admitted { socket: self.socket.into(), peer: self.peer.ip() }
    }
}
