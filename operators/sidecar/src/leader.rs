//! The sidecar of rank 0. It passes the statuses of all ranks to the coordinator, and sends out the
//! coordinator's order once the checkpoints that it lists are in the commit record.

use std::collections::{BTreeMap, HashSet};
use std::os::fd::{AsFd as _, AsRawFd as _, RawFd};
use std::time::Instant;

use muster_model::{Generation, Rank};
use rustix::event::PollFd;

use crate::config::{Config, Role};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::link::Link;
use crate::messages::{Order, PodPhase, Status};
use crate::port::Arrival;
use crate::record::RecordSocket;

#[derive(Debug)]
pub(crate) struct Leader {
    generation: Generation,
    roles: Vec<Role>,
    record: RecordSocket,
    /// `None` until the commit record has been read.
    coordinator: Option<Coordinator>,
    followers: BTreeMap<Rank, Peer>,
    own_status: Status,
    /// The statuses that the coordinator has not seen.
    pending: BTreeMap<Rank, Status>,
    pub(crate) order: Order,
}

#[derive(Debug)]
struct Peer {
    link: Link,
    has_order: bool,
}

impl Leader {
    pub(crate) fn new(config: &Config) -> Result<Self, Error> {
        Ok(Self {
            generation: config.generation,
            roles: config.roles.clone(),
            record: RecordSocket::listen(&config.directory)?,
            coordinator: None,
            followers: BTreeMap::new(),
            own_status: Status::default(),
            pending: BTreeMap::new(),
            order: Order::initial(),
        })
    }

    pub(crate) fn descriptors(&self) -> impl Iterator<Item = PollFd<'_>> {
        let links = self.followers.values().map(|peer| peer.link.lines.descriptor());
        links.chain(self.record.descriptors())
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.coordinator.as_ref()?.deadline()
    }

    pub(crate) fn admit(&mut self, Arrival { rank, link }: Arrival) {
        self.followers.insert(rank, Peer { link, has_order: false });
    }

    /// Reads only the links in `ready`, because this runs at every step of rank 0.
    pub(crate) fn poll(&mut self, status: &Status, ready: &HashSet<RawFd>) -> Result<(), Error> {
        if *status != self.own_status {
            self.own_status.clone_from(status);
            self.pending.insert(Rank(0), status.clone());
        }

        // A broken link is not an exit: the follower connects again.
        self.followers.retain(|rank, Peer { link, .. }| {
            if ready.contains(&link.lines.descriptor().as_fd().as_raw_fd()) {
                link.lines.transfer();
            }
            while let Some(status) = link.receive() {
                self.pending.insert(*rank, status);
            }
            link.lines.is_open()
        });

        if let Some(kept) = self.record.poll()?
            && self.coordinator.is_none()
        {
            self.coordinator = Some(Coordinator::new(&self.roles, self.generation, kept)?);
        }

        let order = self.decide()?;
        if order != self.order {
            self.order = order;
            self.followers.values_mut().for_each(|peer| peer.has_order = false);
        }

        for peer in self.followers.values_mut() {
            if !peer.has_order && peer.link.is_idle() {
                peer.link.send(&self.order);
                peer.has_order = true;
            }
        }

        Ok(())
    }

    fn decide(&mut self) -> Result<Order, Error> {
        let Some(coordinator) = &mut self.coordinator else {
            let is_stopping = self.pending.values().any(|status| status.phase != PodPhase::Running);
            return Ok(Order { is_stopping, ..Order::initial() });
        };
        for (rank, status) in std::mem::take(&mut self.pending) {
            coordinator.apply_status(rank, status)?;
        }
        coordinator.fire_timers()?;
        Ok(if self.record.store(coordinator.kept()) {
            coordinator.order()
        } else {
            // Processes that a launcher restarts meanwhile must all resume from the same
            // checkpoint.
            self.order.clone().holding_new_processes()
        })
    }
}
