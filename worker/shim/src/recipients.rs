//! Finds the programs behind the shells and launchers of a command, for which a signal is meant.

use std::collections::BTreeSet;

use rustix::process::Signal;

use crate::machine::inspection::{handles, ignores, is_shell, is_uv};
use crate::machine::processes::{self, Process};
use crate::ranks::Ranks;

/// The signals on which a launcher stops its ranks, and kills them after a time of its own.
const TERMINATING: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];

/// Returns the processes of a command: its process group, and the groups that its launchers have
/// made for their ranks. Workers of data loaders are left out. `all` lists parents first.
pub(super) fn of_command(all: &[Process], group: i32, ranks: &Ranks) -> Vec<Process> {
    through_launchers(all, group, ranks, |_| true)
}

/// Returns the processes of a command that get SIGINT after Ctrl-C, in place of SIGTERM.
///
/// There are none if one of its programs handles SIGTERM, because an interrupted parent may kill
/// that program while it saves. A shell would go on to its next command.
pub(super) fn of_interrupt(all: &[Process], group: i32, ranks: &Ranks) -> Vec<Process> {
    if !Recipients::of(all, group, ranks, Signal::TERM).programs.is_empty() {
        return Vec::new();
    }
    let mut members = of_command(all, group, ranks);
    members.retain(|process| {
        !is_shell(process) && !handles(process, Signal::TERM) && !ignores(process, Signal::INT)
    });
    members
}

fn through_launchers(
    all: &[Process],
    group: i32,
    ranks: &Ranks,
    should_bypass: impl Fn(&Process) -> bool,
) -> Vec<Process> {
    let mut groups = BTreeSet::from([group]);
    let mut launchers = BTreeSet::new();
    let mut found = Vec::new();
    for process in all {
        if launchers.contains(&process.parent) && ranks.is_rank(process) {
            groups.insert(process.group);
        }
        if !groups.contains(&process.group) || processes::is_data_loader_worker(process) {
            continue;
        }
        if ranks.is_pure_launcher(process) && should_bypass(process) {
            launchers.insert(process.pid.as_raw_pid());
        }
        found.push(*process);
    }
    found
}

/// The processes of a command that get a request to save.
#[derive(Debug, Default)]
pub(super) struct Recipients {
    /// The programs that handle the signal.
    pub(super) programs: Vec<Process>,
    /// The shells that have a trap for it.
    pub(super) shells: Vec<Process>,
}

impl Recipients {
    /// Selects the processes that handle the signal. It would kill the others, and with them the
    /// output, the rendezvous or the parent of a program that is saving.
    pub(super) fn of(all: &[Process], group: i32, ranks: &Ranks, signal: Signal) -> Self {
        // mpirun forwards such a signal, also to ranks on other machines.
        let forwards =
            |launcher: &Process| !TERMINATING.contains(&signal) && handles(launcher, signal);
        let members = through_launchers(all, group, ranks, |launcher| !forwards(launcher));

        let mut recipients = Self::default();
        for process in members.into_iter().filter(|process| handles(process, signal)) {
            let is_bypassed = is_dedicated_launcher(&process, all, ranks) && !forwards(&process);
            if is_shell(&process) {
                recipients.shells.push(process);
            } else if !is_bypassed && !is_uv(&process) {
                recipients.programs.push(process);
            }
        }
        recipients
    }
}

/// Whether a process certainly does nothing but run ranks, because it has started the first one.
/// Any other parent of ranks may have state to save.
pub(super) fn is_dedicated_launcher(process: &Process, all: &[Process], ranks: &Ranks) -> bool {
    ranks.is_pure_launcher(process) && process.children(all).any(|child| ranks.is_first_rank(child))
}
