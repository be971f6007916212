//! The faults of the soak test. Each is repaired before the next one.

use std::time::{Duration, Instant};

use muster_tests::{Machines, SeededRng, command_line};
use rustix::process::{Pid, Signal, kill_process};

use super::{SURVIVORS, pause_until};

const SHORT_OUTAGE: Duration = Duration::from_secs(5);
/// Longer than the agents' `--cut-off-after`, so that a node's gangs start elsewhere.
const LONG_OUTAGE: Duration = Duration::from_secs(17);

#[derive(Debug, Clone, Copy)]
enum Fault {
    KillLeader,
    KillMember,
    FreezeLeader,
    IsolateLeader,
    TransferLeadership,
    KillAgent,
    IsolateNode,
    PowerOffNode,
    KillShim,
    KillProgram,
}

const ALL_FAULTS: [Fault; 10] = [
    Fault::KillLeader,
    Fault::KillMember,
    Fault::FreezeLeader,
    Fault::IsolateLeader,
    Fault::TransferLeadership,
    Fault::KillAgent,
    Fault::IsolateNode,
    Fault::PowerOffNode,
    Fault::KillShim,
    Fault::KillProgram,
];

/// Draws faults in random order, each once before any is repeated.
pub(super) struct Faults {
    rng: SeededRng,
    remaining: Vec<Fault>,
}

impl Faults {
    pub(super) fn new() -> Self {
        Self { rng: SeededRng::from_environment(), remaining: Vec::new() }
    }

    fn draw<T>(&mut self, choices: impl IntoIterator<Item = T>) -> Option<T> {
        let mut choices: Vec<T> = choices.into_iter().collect();
        let index = self.rng.below(choices.len().max(1) as u64) as usize;
        (index < choices.len()).then(|| choices.swap_remove(index))
    }

    /// Injects and repairs a fault, and returns its description.
    pub(super) fn inject_next(&mut self, machines: &mut Machines) -> String {
        if self.remaining.is_empty() {
            self.remaining = ALL_FAULTS.into();
        }

        let index = self.draw(0..self.remaining.len()).expect("some remain");
        let fault = self.remaining.swap_remove(index);
        let machine = self.target(fault, machines);
        match fault {
            Fault::KillLeader | Fault::KillMember | Fault::KillAgent => {
                machines.kill(machine);
                pause_until(Instant::now() + SHORT_OUTAGE);
                machines.launch(machine);
            }
            Fault::FreezeLeader => {
                machines.signal(machine, Signal::STOP);
                pause_until(Instant::now() + SHORT_OUTAGE);
                machines.signal(machine, Signal::CONT);
            }
            Fault::IsolateLeader | Fault::IsolateNode => {
                let others = (0..machines.workstation()).filter(|other| *other != machine);
                let others: Vec<usize> = others.collect();
                machines.net.partition(&[machine], &others);
                pause_until(Instant::now() + LONG_OUTAGE);
                machines.net.heal(&[machine], &others);
            }
            Fault::TransferLeadership => machines.transfer_leadership(machine),
            Fault::PowerOffNode => {
                machines.kill(machine);
                machines.replica_processes(machine).into_iter().for_each(kill);
                pause_until(Instant::now() + LONG_OUTAGE);
                machines.launch(machine);
            }
            Fault::KillShim | Fault::KillProgram => {
                let mut pids = machines.replica_processes(machine);
                pids.retain(|pid| {
                    command_line(*pid).contains(" shim ") == matches!(fault, Fault::KillShim)
                });
                self.draw(pids).into_iter().for_each(kill);
            }
        }

        format!("{fault:?} {machine}")
    }

    /// Chooses the machine that a fault hits.
    fn target(&mut self, fault: Fault, machines: &Machines) -> usize {
        let is_mortal = |machine: &usize| !SURVIVORS.contains(machine);
        let chosen = match fault {
            Fault::FreezeLeader | Fault::IsolateLeader => {
                return machines.leader(&Vec::from_iter(machines.coordinators()));
            }
            // A leader uses more memory, so the measured member has to be one regularly.
            Fault::TransferLeadership => return SURVIVORS[0],
            Fault::KillLeader | Fault::KillMember => {
                self.draw(machines.coordinators().filter(is_mortal))
            }
            Fault::KillAgent | Fault::PowerOffNode => {
                self.draw(machines.agents().filter(is_mortal))
            }
            Fault::IsolateNode | Fault::KillShim | Fault::KillProgram => {
                self.draw(machines.agents())
            }
        };
        let machine = chosen.expect("there are machines of each role");
        if matches!(fault, Fault::KillLeader) {
            machines.transfer_leadership(machine);
        }
        machine
    }
}

fn kill(pid: i32) {
    // The process may have ended by itself.
    let _ = kill_process(Pid::from_raw(pid).expect("a pid"), Signal::KILL);
}
