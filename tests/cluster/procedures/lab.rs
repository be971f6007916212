//! A cluster that is set up and operated with the commands in docs/operations.

use std::fs;
use std::process::Stdio;

use muster_tests::{Job, Net, until};
use serde_json::Value;

use crate::readme::Machines;

const PAGES: [&str; 3] = [
    include_str!("../../../docs/operations/cluster.md"),
    include_str!("../../../docs/operations/nodes.md"),
    include_str!("../../../docs/operations/backup-and-recovery.md"),
];

/// The machine with the address 10.0.0.4, which has no daemon at first.
pub(super) const SPARE: usize = 3;
/// The machines of `node-1` and `node-2`.
pub(super) const NODES: [usize; 2] = [4, 5];

/// Returns the text below a heading of the manual, up to the next heading.
pub(super) fn section(heading: &str) -> &'static str {
    let line = format!("## {heading}\n");
    let (_, rest) = PAGES.iter().find_map(|page| page.split_once(&line)).expect("a page has it");
    rest.split("\n##").next().expect("some text")
}

/// Returns all commands of a section, without their comments. The manual's address 10.0.0.1 is
/// that of machine 0, and so on.
pub(super) fn commands<const N: usize>(heading: &str) -> [String; N] {
    let blocks = section(heading).split("```sh\n").skip(1);
    let mut text: String = blocks.filter_map(|rest| rest.split("```").next()).collect();
    for machine in 0..=SPARE {
        text = text.replace(&format!("10.0.0.{}", machine + 1), &Net::address(machine));
    }

    let text = text.replace("\\\n", " ");
    let lines = text.lines().filter_map(|line| line.split(" # ").next());
    let lines = lines.map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    let commands: Vec<String> = lines.collect();
    commands.try_into().unwrap_or_else(|commands| panic!("{heading} has changed: {commands:#?}"))
}

/// Adapts a member's command to the machine that runs it.
pub(super) fn listening_on(machine: usize, command: &str) -> String {
    let (before, rest) = command.split_once("--listen ").expect("the command of a member");
    let (_, after) = rest.split_once(':').expect("a port");
    format!("{before}--listen {}:{after}", Net::address(machine))
}

/// Adapts an agent's command to the node that runs it, as root.
pub(super) fn as_node(machine: usize, command: &str) -> String {
    format!("{command} --run-as root --allow-other-users --node-name node-{}", machine - SPARE)
}

pub(super) struct Lab {
    pub(super) machines: Machines,
}

impl Lab {
    /// Creates the machines. Records a skip and returns `None` if that is not possible.
    pub(super) fn new() -> Option<Self> {
        Some(Self { machines: Machines::new(NODES[1] + 1)? })
    }

    /// Starts a cluster with `members` members and `node-1`.
    pub(super) fn up(members: usize) -> Option<Self> {
        let mut lab = Self::new()?;
        lab.start_members(members);
        lab.add_node(NODES[0]);
        Some(lab)
    }

    pub(super) fn start_members(&mut self, count: usize) {
        let [first, _, _, list] = commands("Members");
        self.start(0, &first);
        self.wait_for_voters(0, 1);
        for machine in 1..count {
            self.join(machine);
            self.wait_for_voters(0, machine + 1);
        }
        self.run(0, &list);
    }

    /// Lets a new member join the one on machine 0.
    pub(super) fn join(&mut self, machine: usize) {
        let [_, create_token, join, _] = commands("Members");
        self.run(0, &create_token);
        self.copy(0, machine, "member.token");
        self.start(machine, &listening_on(machine, &join));
    }

    pub(super) fn add_node(&mut self, machine: usize) {
        let [_over_ssh, create_token, agent] = commands("Adding a node");
        self.run(0, &create_token);
        self.copy(0, machine, "agent.token");
        self.start(machine, &as_node(machine, &agent));
        self.wait_for_output(machine, "session with the coordinator opened");
    }

    pub(super) fn start(&mut self, machine: usize, command: &str) {
        self.machines.start(machine, &format!("exec {command}"));
    }

    #[track_caller]
    pub(super) fn run(&self, machine: usize, command: &str) {
        self.machines.run(machine, &format!("umask 077; {command}"));
    }

    /// Runs a command that must exit with `code` and print `message`.
    #[track_caller]
    pub(super) fn assert_fails(&self, machine: usize, command: &str, code: i32, message: &str) {
        let start = self.machines.output(machine).len();
        self.run(machine, &format!("code=0; {command} || code=$?; [ $code = {code} ]"));
        let output = self.machines.output(machine);
        assert!(output[start..].contains(message), "{output}");
    }

    /// Copies a file or a directory from one machine's home to another's.
    pub(super) fn copy(&self, from: usize, to: usize, name: &str) {
        let mut copy = std::process::Command::new("cp");
        copy.arg("-a").arg(self.machines.home(from).join(name)).arg(self.machines.home(to));
        assert!(copy.status().expect("cp runs").success());
    }

    /// Switches a member's machine off, and deletes its data directory.
    pub(super) fn lose(&self, machine: usize) {
        self.machines.power_off(machine);
        fs::remove_dir_all(self.machines.home(machine).join("c")).expect("it was a member");
    }

    /// Returns the output of a command of the member's owner, if it succeeds.
    pub(super) fn query(&self, machine: usize, arguments: &str) -> Option<Value> {
        let mut shell =
            self.machines.shell(machine, &format!("muster --data-dir c {arguments} -o json"));
        let output = shell.stdout(Stdio::piped()).stderr(Stdio::null()).output().expect("a shell");
        serde_json::from_slice(&output.stdout).ok()
    }

    /// Waits until there are exactly `count` members and all vote, and returns them.
    #[track_caller]
    pub(super) fn wait_for_voters(&self, machine: usize, count: usize) -> Vec<Value> {
        until(&format!("{count} members vote"), || {
            let members = self.query(machine, "members")?["items"].as_array()?.clone();
            let votes =
                |member: &Value| matches!(member["role"].as_str(), Some("Leader" | "Voter"));
            (members.len() == count && members.iter().all(votes)).then_some(members)
        })
    }

    #[track_caller]
    pub(super) fn wait_for_output(&self, machine: usize, text: &str) {
        until(text, || self.machines.output(machine).contains(text).then_some(()));
    }

    pub(super) fn submit(&self, machine: usize, name: &str, script: &str) {
        let file = Job::shell(name, 0, script).write(&self.machines.home(machine));
        self.run(machine, &format!("muster --data-dir c apply -f {}", file.display()));
    }

    #[track_caller]
    pub(super) fn wait_for_phase(&self, machine: usize, job: &str, phase: &str) {
        until(&format!("{job} is {phase}"), || {
            (self.query(machine, &format!("explain {job}"))?["phase"] == phase).then_some(())
        });
    }

    /// Submits a job through the member on a machine, and waits until it has succeeded.
    #[track_caller]
    pub(super) fn run_job(&self, machine: usize, name: &str) {
        self.submit(machine, name, "true");
        self.wait_for_phase(machine, name, "Succeeded");
    }
}
