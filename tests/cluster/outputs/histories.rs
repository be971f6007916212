//! Seeded histories with real processes. Ranks change files while their user kills, drains,
//! suspends and resumes the job, and agents restart. The reference is one folder in memory.

use std::collections::BTreeMap;
use std::process::Command;

use muster_tests::{
    Instance, Machines, Outcome, Role, SeededRng, TeamCluster, muster_binary, until,
};

use crate::volumes::without_namespaces::up_without;

const PATHS: [&str; 4] = ["best", "last", "logs/a", "logs/b"];

/// A cluster, and a user with a project folder.
pub(super) trait Setting {
    /// Runs a shell script as the user, in the project folder.
    fn shell(&self, script: &str) -> Outcome;
    fn admin(&self, arguments: &[&str]) -> Outcome;
    fn restart_agents(&mut self);
}

impl Setting for TeamCluster {
    fn shell(&self, script: &str) -> Outcome {
        TeamCluster::shell(self, script)
    }

    fn admin(&self, arguments: &[&str]) -> Outcome {
        TeamCluster::admin(self, arguments)
    }

    fn restart_agents(&mut self) {
        self.machines.restart_agents();
    }
}

impl Setting for Machines {
    fn shell(&self, script: &str) -> Outcome {
        let command = shell_with(&self.client(0), &self.shared().join("project"), script);
        Outcome::of(self.on(0, &command).output().unwrap())
    }

    fn admin(&self, arguments: &[&str]) -> Outcome {
        self.muster(arguments)
    }

    fn restart_agents(&mut self) {
        for machine in self.agents() {
            self.kill(machine);
            self.launch(machine);
        }
    }
}

impl Setting for Instance {
    fn shell(&self, script: &str) -> Outcome {
        let mut command = shell_with(&self.command(&[]), &self.data().join("project"), script);
        Outcome::of(command.output().unwrap())
    }

    fn admin(&self, arguments: &[&str]) -> Outcome {
        self.muster(arguments)
    }

    fn restart_agents(&mut self) {
        self.kill(Role::Up);
        self.start(Role::Up);
        self.wait_until_ready();
    }
}

/// Builds a shell in which `muster` runs like `client`.
fn shell_with(client: &Command, project: &std::path::Path, script: &str) -> Command {
    let prologue = "mkdir -p \"$1\"; cd \"$1\"; shift; muster() { \"$0\" \"$@\"; }";
    let mut shell = Command::new("sh");
    shell.arg("-ec").arg(format!("{prologue}\n{script}")).arg(muster_binary()).arg(project);
    for (name, value) in client.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    shell
}

#[derive(Debug, Clone, Copy)]
enum Event {
    Kill,
    Drain,
    MoveData,
    Suspend,
    EditAndResume,
    RestartAgents,
}

/// What can happen in every setting. Data moves only between several nodes.
const EVENTS: [Event; 5] =
    [Event::Kill, Event::Drain, Event::Suspend, Event::EditAndResume, Event::RestartAgents];

struct History<'s> {
    setting: &'s mut dyn Setting,
    random: SeededRng,
    ranks: u64,
    /// The options of `muster run`.
    options: String,
    /// The reference.
    folder: BTreeMap<&'static str, String>,
    /// The rank that has changed a path since the last start. The others may not see that.
    owners: BTreeMap<&'static str, u64>,
    edits: u32,
}

impl History<'_> {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.below(choices.len() as u64) as usize]
    }

    /// Runs a script in a rank, as soon as that can be reached.
    fn exec(&self, rank: u64, script: &str) -> String {
        let exec = format!("muster exec train worker-{rank} -- sh -ec");
        until("the rank can be reached", || {
            (self.setting.shell(&format!("{exec} true")).code == 0).then_some(())
        });
        self.setting.shell(&format!("{exec} '{script}'")).ok().stdout
    }

    fn submit(&mut self, option: &str) {
        self.edits += 1;
        let program = format!(
            "mkdir -p out/logs; echo edit {}; \
             until rm die-$RANK 2>/dev/null; do sleep 0.1; done; kill -9 $$",
            self.edits
        );
        let run = format!("muster run -d --name train {} {option} -- sh train.sh", self.options);
        self.setting.shell(&format!("echo '{program}' >train.sh; {run}")).ok();
    }

    fn summary(&self) -> serde_json::Value {
        self.setting.shell("muster explain train -o json").ok().json()
    }

    /// Waits until all ranks run the current code, in a generation after `earlier`.
    fn wait_for_start(&mut self, earlier: u64) {
        until("the job runs again", || {
            let summary = self.summary();
            assert_ne!(summary["phase"], "Failed", "{summary:#}");
            let is_new = summary["generation"].as_u64() > Some(earlier);
            (is_new && summary["phase"] == "Running").then_some(())
        });
        for rank in 0..self.ranks {
            until("the rank runs the current code", || {
                let log = self.setting.shell(&format!("muster logs train worker-{rank}")).stdout;
                log.trim_end().ends_with(&format!("edit {}", self.edits)).then_some(())
            });
        }
        self.owners.clear();
    }

    fn change_file(&mut self) {
        let rank = self.random.below(self.ranks);
        let path = self.pick(&PATHS);
        let other = self.pick(&PATHS);
        if [path, other].iter().any(|path| *self.owners.entry(path).or_insert(rank) != rank) {
            return;
        }

        let new = self.random.below(1_000_000).to_string();
        let script = match (self.random.below(4), self.folder.remove(path)) {
            (0, Some(old)) => {
                self.folder.insert(path, old + &new);
                format!("printf {new} >>{path}")
            }
            (1, Some(_)) => format!("rm {path}"),
            (2, Some(old)) if other != path => {
                self.folder.insert(other, old);
                format!("mv {path} {other}")
            }
            _ => {
                let script = format!("printf {new} >{path}");
                self.folder.insert(path, new);
                script
            }
        };
        self.exec(rank, &format!("cd out; {script}"));
    }

    fn interrupt(&mut self, event: Event) {
        let summary = self.summary();
        match event {
            Event::Kill => {
                let rank = self.random.below(self.ranks);
                // The rank may die before the command has reported its end.
                self.setting.shell(&format!("muster exec train worker-{rank} -- touch die-{rank}"));
            }
            Event::Drain => {
                let node = summary["replicas"][0]["node"].as_str().unwrap();
                self.setting.admin(&["nodes", "drain", node]).ok();
                self.setting.admin(&["nodes", "uncordon", node]).ok();
            }
            Event::MoveData => {
                let rank = self.random.below(self.ranks) as usize;
                let node = summary["replicas"][rank]["node"].as_str().unwrap();
                self.setting.admin(&["nodes", "drain", node, "--move-data"]).ok();
                self.setting.admin(&["nodes", "uncordon", node]).ok();
            }
            Event::Suspend => {
                self.suspend();
                self.setting.shell("muster resume train").ok();
            }
            Event::EditAndResume => {
                self.suspend();
                self.submit("--resume train");
            }
            Event::RestartAgents => return self.setting.restart_agents(),
        }
        self.wait_for_start(summary["generation"].as_u64().unwrap());
    }

    fn suspend(&self) {
        self.setting.shell("muster suspend train").ok();
        until("the job is suspended", || (self.summary()["phase"] == "Suspended").then_some(()));
        self.check_fetch();
    }

    /// A copy equals the reference, or it fails and names a node that has not answered.
    fn check_fetch(&self) {
        until("the copy is complete", || {
            let copy = self.setting.shell("rm -rf ../got; muster cp train:out ../got");
            assert!(copy.code == 0 || copy.stderr.contains(" on node "), "{copy:#?}");
            (copy.code == 0).then_some(())
        });

        let list = "cd ../got; find * -type f | sort | xargs -r grep -H ''";
        let expected = self.folder.iter().map(|(path, content)| format!("{path}:{content}\n"));
        assert_eq!(self.setting.shell(list).ok().stdout, expected.collect::<String>());
    }
}

/// Runs a history in which each event happens once, in a random order.
fn run_history(setting: &mut dyn Setting, seed: u64, ranks: u64, options: &str, events: &[Event]) {
    let mut history = History {
        setting,
        random: SeededRng::from_seed(seed),
        ranks,
        options: format!("--nodes {ranks} --image busybox --restart-args again {options}"),
        folder: BTreeMap::new(),
        owners: BTreeMap::new(),
        edits: 0,
    };
    history.setting.shell("rm -rf out").ok();
    history.submit("");
    history.wait_for_start(0);

    let mut events = events.to_vec();
    while !events.is_empty() {
        for _ in 0..4 {
            history.change_file();
        }
        let event = events.swap_remove(history.random.below(events.len() as u64) as usize);
        println!("seed {seed}: {event:?} with {:?}", history.folder);
        history.interrupt(event);
        history.check_fetch();
    }

    let is_only_copy = !history.folder.is_empty() && !options.contains("shared");
    let deleted = history.setting.shell("muster delete train").ok();
    assert_eq!(deleted.stderr.contains("out ("), is_only_copy, "{deleted:#?}");
}

#[test]
#[ignore = "long: starts daemons"]
fn on_one_machine() {
    run_history(&mut Instance::up(), 1, 2, "--workspace private", &EVENTS);
}

#[test]
#[ignore = "verify: needs root"]
fn as_a_user_without_namespaces() {
    let Some(mut instance) = up_without("user") else { return };
    run_history(&mut instance, 2, 2, "--workspace private", &EVENTS);
}

#[test]
#[ignore = "long: needs root"]
fn on_nodes_that_share_a_folder() {
    let Some(mut machines) = Machines::start(1, 3) else { return };
    run_history(&mut machines, 3, 2, "--workspace shared", &EVENTS);
    run_history(&mut machines, 4, 2, "--workspace private", &EVENTS);
}

#[test]
#[ignore = "verify: needs root"]
fn as_a_member_on_nodes_that_share_nothing() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    run_history(&mut cluster, 5, 2, "", &EVENTS);
    run_history(&mut cluster, 6, 1, "", &EVENTS);
}

#[test]
#[ignore = "long: needs root, and runs several histories"]
fn with_moves_of_data() {
    use Event::{EditAndResume, Kill, MoveData};

    let Some(mut machines) = Machines::start(1, 3) else { return };
    let events = [MoveData, MoveData, MoveData, Kill, EditAndResume];
    for seed in 7..13 {
        run_history(&mut machines, seed, 1 + seed % 3, "--workspace private", &events);
    }
}
