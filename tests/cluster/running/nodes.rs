//! Runs on nodes that are renamed, silent, started again or short of memory.

use std::fs;
use std::path::PathBuf;
use std::process::Stdio;

use muster_tests::{
    Instance, Outcome, Role, muster_binary, skip, until, until_message, write_executable,
};
use rustix::process::Signal;
use serde_json::Value;

use super::Project;

const TRAIN: &str = "echo $1 | tee model.txt";

fn muster(project: &Project, line: &str) -> Outcome {
    let mut command = project.instance.command(&line.split(' ').collect::<Vec<_>>());
    Outcome::of(command.current_dir(&project.folder).output().unwrap())
}

fn model(project: &Project) -> String {
    fs::read_to_string(project.folder.join("model.txt")).unwrap()
}

fn is_root() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        skip!(Machine, "it takes root to set a host name or a memory limit");
    }
    is_root
}

/// Returns a project whose daemons have not started.
fn stopped_project(script: &str) -> Project {
    let instance = Instance::new();
    let folder = instance.data().join("project");
    fs::create_dir(&folder).unwrap();
    let project = Project { instance, folder };
    project.write("train.sh", script);
    project
}

/// Starts a daemon from a shell command that ends with the program and its arguments.
fn start_with(instance: &mut Instance, role: Role, command: &str) {
    let wrapper = instance.data().join("wrapper");
    write_executable(
        &wrapper,
        &format!("#!/bin/sh\n{command} '{}' \"$@\"", muster_binary().display()),
    );
    instance.binary = Some(wrapper);
    instance.start(role);
    instance.binary = None;
    instance.wait_for_node();
}

fn start_on_host(instance: &mut Instance, role: Role, host: &str) {
    let script = format!("echo {host} > /proc/sys/kernel/hostname; exec \"$@\"");
    start_with(instance, role, &format!("exec unshare --uts sh -ec '{script}' sh"));
}

/// Makes the agent's directory one of a version before 0.7.
fn forget_name(instance: &Instance) {
    let file = instance.data().join("agent/identity.json");
    let mut identity: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    identity.as_object_mut().unwrap().remove("node").unwrap();
    fs::write(file, identity.to_string()).unwrap();
}

#[test]
#[ignore = "verify: needs root"]
fn a_node_keeps_its_runs_under_a_new_host_name_which_also_selects_it() {
    if !is_root() {
        return;
    }
    for role in [Role::Up, Role::Agent] {
        let mut project = stopped_project(TRAIN);
        if role == Role::Agent {
            project.instance.start(Role::Coordinator);
            project.instance.wait_until_ready();
        }
        start_on_host(&mut project.instance, role, "box-a");
        muster(&project, "run --no-install -- sh train.sh first").ok();

        for host in ["box-b", "box-c"] {
            project.instance.stop(role);
            if host == "box-b" {
                forget_name(&project.instance);
            }
            start_on_host(&mut project.instance, role, host);
            until("the node has connected", || {
                let node = project.instance.get("node", "box-a");
                (node["metadata"]["labels"]["muster.dev/host-name"] == host).then_some(())
            });

            for name in [host, "box-a"] {
                let selector = format!("--node-selector kubernetes.io/hostname={name}");
                muster(&project, &format!("run --no-install {selector} -- sh train.sh {name}"))
                    .ok();
                assert_eq!(model(&project).trim(), name);
            }
            assert_eq!(muster(&project, "nodes -o name").ok().stdout, "node/box-a\n");
            assert!(muster(&project, "logs train@1").ok().stdout.contains("first"));
            muster(&project, "cp train@1:model.txt model.txt").ok();
            assert_eq!(model(&project), "first\n");
        }
        muster(&project, "nodes drain box-c").ok();
        assert_eq!(project.instance.get("node", "box-a")["spec"]["unschedulable"], true);
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_silent_node_does_not_move_a_run_out_of_its_folder() {
    let project = Project::new("train.sh", TRAIN);
    let mut other = Instance::new();
    other.servers = Some(project.instance.server());
    other.token = Some(project.instance.data().join("token"));
    other.flags = ["--node-name", "other"].map(String::from).to_vec();
    other.start(Role::Agent);
    until("both nodes are ready", || (project.instance.sessions() == Some(2)).then_some(()));

    other.daemon(Role::Agent).signal(Signal::STOP);
    let words = ["run", "--no-install", "--", "sh", "train.sh", "first"];
    let mut command = project.instance.command(&words);
    command.current_dir(&project.folder).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    until_message(&mut child, "waiting for an answer from other");
    other.daemon(Role::Agent).signal(Signal::CONT);
    Outcome::of(child.wait_with_output().unwrap()).ok();
    assert_eq!(model(&project), "first\n");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_run_ends_with_the_daemon_that_it_has_started_after_a_crash() {
    let mut project =
        Project::new("train.sh", "touch started; until [ -e go ]; do sleep 0.05; done");
    // The next daemon has other ports than the test's.
    let local = |project: &Project, words: &[&str]| {
        let mut command = project.instance.command(words);
        command.env_remove("MUSTER_SERVER").current_dir(&project.folder);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let mut child = local(&project, &["run", "--no-install", "--rm", "--", "sh", "train.sh"]);
    until("the job runs", || project.folder.join("started").exists().then_some(()));
    until_message(&mut child, "Running");
    project.instance.kill(Role::Up);
    project.write("go", "");

    let outcome = Outcome::of(child.wait_with_output().unwrap());
    Outcome::of(local(&project, &["down"]).wait_with_output().unwrap()).ok();
    outcome.ok();
}

/// A memory group, such as that of a Slurm job.
struct MemoryGroup(PathBuf);

impl MemoryGroup {
    fn new(megabytes: u64) -> Option<Self> {
        let name = format!("muster-test-{}", std::process::id());
        let trees = [("memory", "memory.limit_in_bytes"), ("", "memory.max")];
        trees.into_iter().find_map(|(tree, limit)| {
            let group = Self(PathBuf::from("/sys/fs/cgroup").join(tree).join(&name));
            fs::create_dir(&group.0).ok()?;
            let mut file = fs::File::options().write(true).open(group.0.join(limit)).ok()?;
            std::io::Write::write_all(&mut file, format!("{megabytes}M").as_bytes()).ok()?;
            Some(group)
        })
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

#[test]
#[ignore = "verify: needs root"]
fn a_rank_that_exceeds_the_memory_of_the_agents_own_group_is_out_of_memory() {
    let Some(group) = MemoryGroup::new(500) else {
        return skip!(Machine, "no memory group can be created");
    };
    let script = "[ $1 = kill ] && kill -9 $$; exec tail /dev/zero";
    let mut project = stopped_project(script);
    project.instance.flags = vec!["--no-cgroups".into()];
    let join = format!("echo 0 > '{}/cgroup.procs' && exec", group.0.display());
    start_with(&mut project.instance, Role::Up, &join);

    let run = |how: &str| {
        muster(&project, &format!("run --no-install --max-restarts 0 -- sh train.sh {how}")).stderr
    };
    let exceeded = run("grow");
    assert!(exceeded.contains("out of memory"), "{exceeded}");
    let killed = run("kill");
    assert!(killed.contains("signal 9") && !killed.contains("out of memory"), "{killed}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn up_names_the_caches_that_are_outside_its_data_directory() {
    let instance = Instance::up();
    let place = muster_tests::environments().display().to_string();
    let is_named = |line: &str| line.contains(&place) && line.contains("MUSTER_ENVIRONMENTS");
    until("the place is printed", || instance.logs().lines().any(is_named).then_some(()));
}
