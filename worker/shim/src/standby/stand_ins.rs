//! Shows the processes of a replica as they would be after a cold start.
//!
//! A standby interpreter is a child of the shim. When a shell or a launcher starts the Python that
//! it replaces, that process stays as a proxy. Signals and blame are meant for the interpreter, in
//! the proxy's place.

use std::collections::{BTreeMap, BTreeSet};

use crate::machine::processes::Process;

#[derive(Debug, Default)]
pub(crate) struct StandIns {
    /// The interpreters that run no program yet.
    pub(crate) waiting: BTreeSet<i32>,
    /// The proxy of each interpreter that has one.
    pub(crate) proxies: BTreeMap<i32, i32>,
}

impl StandIns {
    /// Leaves out waiting interpreters, and puts each other one, with its descendants, in the place
    /// of its proxy. Both lists have parents first.
    pub(crate) fn apply(&self, mut all: Vec<Process>, shim: i32) -> Vec<Process> {
        if self.waiting.is_empty() && self.proxies.is_empty() {
            return all;
        }

        all.retain(|process| !self.waiting.contains(&process.group));
        for (interpreter, proxy) in &self.proxies {
            let found = all.iter().position(|process| process.pid.as_raw_pid() == *proxy);
            let Some(proxy) = found.map(|index| all.remove(index)) else { continue };
            for process in all.iter_mut().filter(|process| process.group == *interpreter) {
                process.group = proxy.group;
                if process.pid.as_raw_pid() == *interpreter {
                    process.parent = proxy.parent;
                }
            }
        }

        let mut ordered = Vec::new();
        let mut parents = vec![shim];
        while let Some(parent) = parents.pop() {
            for child in all.extract_if(.., |process| process.parent == parent) {
                parents.push(child.pid.as_raw_pid());
                ordered.push(child);
            }
        }
        ordered
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::Pid;

    use super::*;

    #[test]
    fn an_interpreter_takes_the_place_of_its_proxy() {
        let process = |[pid, parent, group]: [i32; 3]| Process {
            pid: Pid::from_raw(pid).unwrap(),
            parent,
            group,
            started: 0,
        };
        let stand_ins = StandIns { waiting: [5].into(), proxies: [(2, 11)].into() };
        // An interpreter with a worker, a waiting interpreter, and a shell with the proxy.
        let all = [[2, 1, 2], [3, 2, 2], [5, 1, 5], [10, 1, 10], [11, 10, 10]];

        let shown = stand_ins.apply(all.map(process).into(), 1);

        assert_eq!(shown, [[10, 1, 10], [2, 10, 10], [3, 2, 10]].map(process));
    }
}
