//! The sidecar's TCP port. It takes the kubelet's probe and hooks, and the links of followers.
//!
//! Any pod can connect, so a caller without the key changes nothing and holds little memory.

use std::collections::VecDeque;
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd as _;
use std::time::{Duration, Instant};

use muster_model::Rank;
use rustix::event::{PollFd, PollFlags};

use crate::config::Config;
use crate::error::Error;
use crate::link::{self, GangKey, Greetings, Lines, Link};

/// How long a caller may take to identify itself.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of unidentified callers beyond one for each rank. The oldest make room.
const MAX_STRANGERS: usize = 64;
const MAX_HOOKS: usize = 64;
const HOOK_REQUEST: &[u8] = b"GET /saved ";
const HOOK_RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r";

#[derive(Debug)]
pub(crate) struct Port {
    listener: TcpListener,
    key: GangKey,
    /// The ranks that may connect are below this one.
    rank_limit: Rank,
    callers: VecDeque<Caller>,
    hooks: VecDeque<Hook>,
}

#[derive(Debug)]
struct Caller {
    stage: Stage,
    until: Instant,
}

#[derive(Debug)]
enum Stage {
    Connected(Lines<TcpStream>),
    Greeted(Box<Link>),
}

/// The `preStop` hook of a container. The kubelet sends SIGTERM when it is answered.
#[derive(Debug)]
struct Hook {
    lines: Lines<TcpStream>,
    since: Instant,
}

/// A follower that has proved that it has the key.
#[derive(Debug)]
pub(crate) struct Arrival {
    pub(crate) rank: Rank,
    pub(crate) link: Link,
}

impl Port {
    pub(crate) fn bind(config: &Config, key: GangKey) -> Result<Self, Error> {
        let reservation = config.bind(config.port)?;
        let socket = reservation.as_fd().try_clone_to_owned().map_err(Error::io("listen"))?;
        eprintln!("Listening on port {}", reservation.port());
        Ok(Self {
            listener: socket.into(),
            key,
            rank_limit: Rank(if config.rank == Rank(0) { config.size() } else { 0 }),
            callers: VecDeque::new(),
            hooks: VecDeque::new(),
        })
    }

    pub(crate) fn descriptors(&self) -> impl Iterator<Item = PollFd<'_>> {
        let callers = self.callers.iter().map(|caller| match &caller.stage {
            Stage::Connected(lines) => lines.descriptor(),
            Stage::Greeted(link) => link.lines.descriptor(),
        });
        let hooks = self.hooks.iter().map(|hook| hook.lines.descriptor());
        callers.chain(hooks).chain([PollFd::new(&self.listener, PollFlags::IN)])
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.callers.front().map(|caller| caller.until)
    }

    pub(crate) fn poll(&mut self, now: Instant) -> Vec<Arrival> {
        let limit = self.rank_limit.0 as usize + MAX_STRANGERS;
        for stream in self.listener.incoming().map_while(Result::ok).take(limit) {
            if self.callers.len() == limit {
                self.callers.pop_front();
            }
            let stage = Stage::Connected(Lines::new(stream));
            self.callers.push_back(Caller { stage, until: now + HANDSHAKE_TIMEOUT });
        }
        let mut arrivals = Vec::new();
        for Caller { stage, until } in std::mem::take(&mut self.callers) {
            let mut next = Some(stage);
            if let Some(Stage::Connected(lines)) = next {
                next = self.read_first_line(lines, now);
            }
            if let Some(Stage::Greeted(link)) = next {
                next = self.read_rank(link, &mut arrivals);
            }
            if let Some(stage) = next
                && now < until
            {
                self.callers.push_back(Caller { stage, until });
            }
        }
        self.hooks.retain_mut(|hook| {
            hook.lines.transfer();
            while hook.lines.next_line().is_some() {}
            hook.lines.limit_to_first_line();
            hook.lines.is_open()
        });
        arrivals
    }

    fn read_first_line(&mut self, mut lines: Lines<TcpStream>, now: Instant) -> Option<Stage> {
        lines.transfer();
        lines.limit_to_first_line();
        match lines.next_line() {
            None => lines.is_open().then_some(Stage::Connected(lines)),
            Some(line) if link::is_greeting(&line) => {
                let own = link::greeting().ok()?;
                lines.send(&own);
                let greetings = Greetings { own: &own, peer: &line };
                Some(Stage::Greeted(Box::new(Link::to_follower(lines, &self.key, greetings))))
            }
            Some(line) => {
                if line.starts_with(HOOK_REQUEST) && self.hooks.len() < MAX_HOOKS {
                    self.hooks.push_back(Hook { lines, since: now });
                }
                None
            }
        }
    }

    fn read_rank(&self, mut link: Box<Link>, arrivals: &mut Vec<Arrival>) -> Option<Stage> {
        link.lines.transfer();
        let Some(rank) = link.receive::<Rank>() else {
            link.lines.limit_to_first_line();
            return link.lines.is_open().then_some(Stage::Greeted(link));
        };
        if Rank(0) < rank && rank < self.rank_limit {
            arrivals.push(Arrival { rank, link: *link });
        }
        None
    }

    /// Answers the hooks that are due, and returns when the next one is. `due_at` gets the time at
    /// which a hook was called.
    pub(crate) fn answer_hooks(
        &mut self,
        now: Instant,
        due_at: impl Fn(Instant) -> Option<Instant>,
    ) -> Option<Instant> {
        self.hooks.retain_mut(|hook| {
            let is_due = due_at(hook.since).is_some_and(|at| at <= now);
            if is_due {
                hook.lines.send(HOOK_RESPONSE);
            }
            !is_due
        });
        self.hooks.iter().filter_map(|hook| due_at(hook.since)).min()
    }
}
