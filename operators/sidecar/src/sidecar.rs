//! The sidecar's main loop.

use std::collections::HashSet;
use std::os::fd::{AsFd as _, AsRawFd as _, RawFd};
use std::time::{Duration, Instant};

use muster_model::Rank;
use muster_rendezvous::{Options, Server, ServerHandle};
use muster_shim::record::TRAINING_DIR;
use muster_shim::{Received, Signals, Training};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::config::{Config, Store};
use crate::error::Error;
use crate::follower::Follower;
use crate::leader::Leader;
use crate::messages::{Order, PodPhase, Status};
use crate::port::Port;
use crate::stop::Stop;

#[derive(Debug)]
struct Sidecar {
    training: Training,
    stop: Stop,
    duty: Duty,
    status: Status,
    /// The order that `training` has.
    order: Order,
}

#[derive(Debug)]
enum Duty {
    Leader(Box<Leader>),
    Follower(Box<Follower>),
}

/// Serves the pod until SIGTERM.
pub(crate) fn run(config: &Config) -> Result<(), Error> {
    let signals = Signals::listen().map_err(Error::io("handle signals"))?;
    // Rank 0 has two connections from every other rank.
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    if config.directory.join(TRAINING_DIR).exists() {
        return idle(config, &signals);
    }

    let mut sidecar = Sidecar::new(config)?;
    let _store = config.store.map(|store| serve_store(config, store)).transpose()?;
    // The startup probe succeeds from here on.
    let mut port = Port::bind(config, config.key()?)?;
    let mut ready = HashSet::new();
    loop {
        let now = Instant::now();
        for arrival in port.poll(now) {
            if let Duty::Leader(leader) = &mut sidecar.duty {
                leader.admit(arrival);
            }
        }
        let has_exited = signals.read().contains(&Received::Terminate);
        sidecar.poll(has_exited, &ready, now)?;
        if has_exited {
            return Ok(());
        }
        let next_hook = port.answer_hooks(now, |since| sidecar.hook_due_at(since));
        let deadline = [next_hook, port.deadline(), sidecar.deadline(now)].into_iter().flatten();
        ready = wait(port.descriptors().chain(sidecar.descriptors()), &signals, deadline.min())?;
    }
}

/// Only answers the kubelet. A sidecar that was restarted has lost the state of its generation, and
/// processes that joined it could write a checkpoint a second time.
fn idle(config: &Config, signals: &Signals) -> Result<(), Error> {
    eprintln!("The sidecar was restarted, and waits for the operator to restart the gang");
    let mut port = Port::bind(config, config.key()?)?;
    while !signals.read().contains(&Received::Terminate) {
        let now = Instant::now();
        port.poll(now);
        port.answer_hooks(now, Some);
        wait(port.descriptors(), signals, port.deadline())?;
    }
    Ok(())
}

fn serve_store(config: &Config, store: Store) -> Result<ServerHandle, Error> {
    let options = Options {
        world_size: store.world_size,
        // Behind a service mesh, all ranks have the same address and may all be process 1.
        distinct_pids: false,
        events: Some(Box::new(|event| eprintln!("{event}"))),
        ..Options::default()
    };
    Ok(Server::start(config.bind(store.port)?, options)?)
}

/// Blocks until a descriptor is ready, a signal arrives or the deadline has passed. Returns the
/// descriptors that are ready.
fn wait<'a>(
    descriptors: impl Iterator<Item = PollFd<'a>>,
    signals: &'a Signals,
    deadline: Option<Instant>,
) -> Result<HashSet<RawFd>, Error> {
    let mut watched: Vec<_> = descriptors.collect();
    watched.push(PollFd::from_borrowed_fd(signals.descriptor(), PollFlags::IN));
    // Rounded up, so that the deadline has passed afterwards.
    let left =
        deadline.map(|at| at.saturating_duration_since(Instant::now()) + Duration::from_micros(50));
    match poll(&mut watched, left.and_then(|left| Timespec::try_from(left).ok()).as_ref()) {
        Ok(_) | Err(Errno::INTR) => {}
        Err(errno) => return Err(Error::io("wait for messages")(errno.into())),
    }
    let ready = watched.iter().filter(|descriptor| !descriptor.revents().is_empty());
    Ok(ready.map(|descriptor| descriptor.as_fd().as_raw_fd()).collect())
}

impl Sidecar {
    fn new(config: &Config) -> Result<Self, Error> {
        let duty = match config.rank {
            Rank(0) => Duty::Leader(Box::new(Leader::new(config)?)),
            _ => Duty::Follower(Box::new(Follower::new(config, config.key()?))),
        };
        let mut training = Training::new(config.rank, config.generation);
        training.listen(&config.directory, &[]).map_err(Error::io("install the Python module"))?;
        let order = Order::initial();
        training.trainers.apply_order(order.training.clone());
        let stop = Stop::listen(&config.directory, Duration::from_millis(config.grace.0))
            .map_err(Error::io("create the socket for the preStop hook"))?;
        Ok(Self { training, stop, duty, status: Status::default(), order })
    }

    /// Exchanges reports and orders until neither changes.
    fn poll(
        &mut self,
        has_exited: bool,
        ready: &HashSet<RawFd>,
        now: Instant,
    ) -> Result<(), Error> {
        loop {
            self.training.poll();
            self.training.step_values.clear();
            self.stop.poll(&self.training, now);
            self.update_status(has_exited);

            let order = match &mut self.duty {
                Duty::Leader(leader) => {
                    leader.poll(&self.status, ready)?;
                    &leader.order
                }
                Duty::Follower(follower) => {
                    follower.poll(&self.status, now);
                    &follower.order
                }
            };

            // Only after the request has arrived, or the processes would stop without saving. Pods
            // that are not being deleted never stop: their exit would count as the job's success.
            if order.is_stopping && self.stop.is_announced() {
                self.training.trainers.stop();
            }
            if *order == self.order {
                return Ok(());
            }

            self.order.clone_from(order);
            self.training.trainers.apply_order(order.training.clone());
        }
    }

    fn update_status(&mut self, has_exited: bool) {
        let report = self.training.trainers.report();
        if self.status.report.as_ref() != report {
            self.status.report = report.cloned();
        }
        self.status.phase = if has_exited {
            PodPhase::Exited
        } else if self.stop.is_announced() {
            PodPhase::Stopping
        } else {
            PodPhase::Running
        };
    }

    fn hook_due_at(&self, since: Instant) -> Option<Instant> {
        let has_leader = match &self.duty {
            Duty::Leader(_) => true,
            Duty::Follower(follower) => follower.is_linked(),
        };
        self.stop.hook_due_at(since, &self.training, has_leader.then_some(&self.order))
    }

    fn descriptors(&self) -> Vec<PollFd<'_>> {
        let readable = |descriptor| PollFd::from_borrowed_fd(descriptor, PollFlags::IN);
        let mut descriptors: Vec<_> = self.training.descriptors().map(readable).collect();
        descriptors.push(self.stop.descriptor());
        match &self.duty {
            Duty::Leader(leader) => descriptors.extend(leader.descriptors()),
            Duty::Follower(follower) => descriptors.extend(follower.descriptor()),
        }
        descriptors
    }

    fn deadline(&self, now: Instant) -> Option<Instant> {
        let duty = match &self.duty {
            Duty::Leader(leader) => leader.deadline(),
            Duty::Follower(follower) => follower.deadline(now),
        };
        duty.into_iter().chain(self.training.deadline()).min()
    }
}
