//! The connection of any rank but 0 to the leader. It is made once a process has called
//! `muster.init`, and again whenever it breaks.

use std::io;
use std::net::{TcpStream, ToSocketAddrs as _};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use muster_model::Rank;
use rustix::event::PollFd;

use crate::config::Config;
use crate::link::{self, GangKey, Greetings, Lines, Link};
use crate::messages::{Order, Status};
use crate::port::HANDSHAKE_TIMEOUT;

/// Short, because the name may still resolve to the pod of the previous generation.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const CONNECT_CHECK_INTERVAL: Duration = Duration::from_millis(10);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Follower {
    rank: Rank,
    leader: String,
    key: GangKey,
    state: State,
    retry_delay: Duration,
    /// The last failure that was logged.
    failure: String,
    /// The last status that was sent on this link.
    sent: Option<Status>,
    pub(crate) order: Order,
}

#[derive(Debug, Default)]
enum State {
    /// No process has called `muster.init`.
    #[default]
    Unused,
    Backoff {
        until: Instant,
    },
    /// Resolving a name blocks, so this happens on a thread.
    Connecting(JoinHandle<io::Result<TcpStream>>),
    Greeting {
        lines: Lines<TcpStream>,
        own: Vec<u8>,
        until: Instant,
    },
    /// `until` applies as long as the leader has not proved itself.
    Linked {
        link: Box<Link>,
        until: Instant,
    },
}

impl Follower {
    pub(crate) fn new(config: &Config, key: GangKey) -> Self {
        Self {
            rank: config.rank,
            leader: config.leader.clone(),
            key,
            state: State::Unused,
            retry_delay: MIN_RETRY_DELAY,
            failure: String::new(),
            sent: None,
            order: Order::initial(),
        }
    }

    pub(crate) fn is_linked(&self) -> bool {
        matches!(&self.state, State::Linked { link, .. } if link.is_authenticated())
    }

    pub(crate) fn descriptor(&self) -> Option<PollFd<'_>> {
        match &self.state {
            State::Greeting { lines, .. } => Some(lines.descriptor()),
            State::Linked { link, .. } => Some(link.lines.descriptor()),
            State::Unused | State::Backoff { .. } | State::Connecting(_) => None,
        }
    }

    pub(crate) fn deadline(&self, now: Instant) -> Option<Instant> {
        match self.state {
            State::Unused => None,
            State::Linked { .. } if self.is_linked() => None,
            State::Connecting(_) => Some(now + CONNECT_CHECK_INTERVAL),
            State::Backoff { until }
            | State::Greeting { until, .. }
            | State::Linked { until, .. } => Some(until),
        }
    }

    pub(crate) fn poll(&mut self, status: &Status, now: Instant) {
        let state = std::mem::take(&mut self.state);
        self.state = self.advance(state, status, now).unwrap_or_else(|error| {
            let failure = format!("Cannot reach the sidecar of rank 0 at {}: {error}", self.leader);
            if failure != self.failure {
                eprintln!("{failure}");
                self.failure = failure;
            }
            self.retry_delay = MAX_RETRY_DELAY.min(self.retry_delay * 2);
            State::Backoff { until: now + self.retry_delay }
        });
    }

    fn advance(&mut self, state: State, status: &Status, now: Instant) -> io::Result<State> {
        match state {
            State::Unused if status.report.is_some() => self.start_connecting(),
            State::Backoff { until } if until <= now => self.start_connecting(),
            State::Connecting(thread) if thread.is_finished() => {
                let stream = thread.join().expect("connecting does not panic")?;
                let mut lines = Lines::new(stream);
                let own = link::greeting()?;
                lines.send(&own);
                Ok(State::Greeting { lines, own, until: now + HANDSHAKE_TIMEOUT })
            }
            State::Greeting { mut lines, own, until } => {
                lines.transfer();
                match lines.next_line() {
                    Some(peer) => {
                        let greetings = Greetings { own: &own, peer: &peer };
                        let mut link = Box::new(Link::to_leader(lines, &self.key, greetings));
                        link.send(&self.rank);
                        self.sent = None;
                        Ok(State::Linked { link, until })
                    }
                    None if lines.is_open() && now < until => {
                        Ok(State::Greeting { lines, own, until })
                    }
                    None => Err(io::Error::other("it does not answer")),
                }
            }
            State::Linked { mut link, until } => {
                self.exchange(&mut link, status);
                if link.lines.is_open() && (link.is_authenticated() || now < until) {
                    Ok(State::Linked { link, until })
                } else if link.is_authenticated() {
                    Err(io::Error::other("it has closed the connection"))
                } else {
                    Err(io::Error::other("it belongs to another job or generation"))
                }
            }
            State::Unused | State::Backoff { .. } | State::Connecting(_) => Ok(state),
        }
    }

    fn start_connecting(&self) -> io::Result<State> {
        let leader = self.leader.clone();
        thread::Builder::new().spawn(move || connect(&leader)).map(State::Connecting)
    }

    fn exchange(&mut self, link: &mut Link, status: &Status) {
        link.lines.transfer();
        while let Some(order) = link.receive() {
            self.order = order;
            self.retry_delay = MIN_RETRY_DELAY;
        }
        if link.is_authenticated() && link.is_idle() && self.sent.as_ref() != Some(status) {
            link.send(status);
            self.sent = Some(status.clone());
        }
    }
}

fn connect(address: &str) -> io::Result<TcpStream> {
    let mut failure = io::Error::other("the name has no address");
    for address in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) {
            Ok(stream) => return stream.set_nodelay(true).map(|()| stream),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}
