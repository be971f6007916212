//! The connections between shims and their watchers, with the real [`Pulse`] at both ends.
//!
//! A machine's kernel acknowledges pulses even while its agent is paused. Each transmission and
//! each acknowledgement may be lost separately, and is then retried at the next check.

use muster_agent_core::{PULSE_INTERVAL, Pulse};
use muster_coordinator_core::SilentReplica;
use muster_model::Recovery;

use crate::network::Address;
use crate::processes::Shim;
use crate::time::Span;
use crate::violation::Violation;
use crate::wire::Key;
use crate::world::{Event, World};

/// An open connection. Either end may be gone without the other knowing.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Watch {
    replica: SilentReplica,
    /// The indices of the shim's machine and of the watcher's.
    machine: usize,
    watcher: usize,
    /// The watcher's end exists only in this incarnation of its agent.
    incarnation: u64,
    at_shim: Option<Pulse>,
    at_watcher: Pulse,
    has_unread_pulse: bool,
}

/// Whether a shim keeps a connection to its watcher.
fn is_watched(shim: &Shim) -> bool {
    let recovery = shim.training.as_ref().and_then(|order| order.recovery.as_ref());
    let has_moved = matches!(recovery, Some(Recovery::Adopt { attempt, .. }) if *attempt != shim.spec.fence.attempt)
        || shim.under.is_some_and(|fence| fence.attempt != shim.spec.fence.attempt);
    shim.spec.watcher.is_some() && !shim.has_ended() && !has_moved
}

impl World {
    /// Whether a packet gets from one machine to another.
    fn delivers(&mut self, from: usize, to: usize) -> bool {
        !self.agents[from].destroyed
            && !self.agents[to].destroyed
            && self.network.request(Address::Agent(from), Address::Agent(to), self.now).is_some()
    }

    /// Lets every shim connect to its watcher or send a pulse, and kills the isolated replicas.
    pub(crate) fn pulse(&mut self) -> Result<(), Violation> {
        self.after(Span::millis(PULSE_INTERVAL.0), Event::Pulse);
        for (key, watch) in std::mem::take(&mut self.watches) {
            if let Some(watch) = self.check_at_shim(key, watch)? {
                self.watches.insert(key, watch);
            }
        }
        for machine in 0..self.agents.len() {
            let shims = self.agents[machine].processes.shims.iter();
            let new =
                shims.filter(|(key, shim)| is_watched(shim) && !self.watches.contains_key(key));
            for key in new.map(|(key, _)| *key).collect::<Vec<_>>() {
                if let Some(watch) = self.connect_to_watcher(machine, key) {
                    self.watches.insert(key, watch);
                }
            }
        }
        Ok(())
    }

    fn connect_to_watcher(&mut self, machine: usize, key: Key) -> Option<Watch> {
        let assigned = self.agents[machine].processes.shims.get(&key)?.spec.watcher.clone()?;
        let Address::Agent(watcher) = self.at_address(&assigned.address.socket)? else {
            return None;
        };
        let connects = self.agents[watcher].is_up()
            && self.delivers(machine, watcher)
            && self.delivers(watcher, machine);
        let now = self.agents[machine].clock(self.now);
        let mut at_shim = Pulse::new(now);
        at_shim.send_next(now);
        connects.then(|| Watch {
            replica: SilentReplica { node: assigned.watched_node, id: key.0, fence: key.1 },
            machine,
            watcher,
            incarnation: self.agents[watcher].incarnation,
            at_shim: Some(at_shim),
            at_watcher: Pulse::new(self.agents[watcher].clock(self.now)),
            has_unread_pulse: true,
        })
    }

    /// Returns the connection, unless it is closed now.
    fn check_at_shim(&mut self, key: Key, mut watch: Watch) -> Result<Option<Watch>, Violation> {
        let machine = watch.machine;
        let watcher = watch.watcher;
        let arrives = self.delivers(machine, watcher);
        let is_answered = arrives && self.delivers(watcher, machine);
        let is_open_at_watcher = self.agents[watcher].incarnation == watch.incarnation;
        let now = self.agents[machine].clock(self.now);
        let shim = self.agents[machine].processes.shims.get_mut(&key);
        let (Some(shim), Some(pulse)) = (shim.filter(|shim| is_watched(shim)), &mut watch.at_shim)
        else {
            watch.at_shim = None;
            return Ok((is_open_at_watcher && !arrives).then_some(watch));
        };
        watch.has_unread_pulse |= arrives;
        match (is_answered, is_open_at_watcher) {
            (true, true) => pulse.send_next(now),
            (true, false) => return Ok(None),
            (false, _) => {}
        }
        pulse.record_contact(shim.leader_contact.unwrap_or_default());
        if shim.deadline.is_some() && pulse.is_isolated(now) {
            shim.deadline = Some(self.now);
            self.kill_overdue(machine, key)?;
        }
        Ok(Some(watch))
    }

    /// Serves an agent's connections, and returns the replicas that it reports as silent.
    pub(crate) fn poll_watcher(&mut self, watcher: usize) -> Vec<SilentReplica> {
        let agent = &self.agents[watcher];
        let now = agent.clock(self.now);
        let incarnation = agent.incarnation;
        let mut watches = std::mem::take(&mut self.watches);
        let mut silent = Vec::new();
        for watch in watches.values_mut() {
            if (watch.watcher, watch.incarnation) != (watcher, incarnation) {
                continue;
            }
            if std::mem::take(&mut watch.has_unread_pulse) {
                watch.at_watcher.send_next(now);
                watch.at_watcher.record_contact(now);
            }
            if self.delivers(watcher, watch.machine) && self.delivers(watch.machine, watcher) {
                watch.at_watcher.send_next(now);
            }
            if watch.at_watcher.is_silent(now) {
                silent.push(watch.replica);
            }
        }
        self.watches = watches;
        silent
    }
}
