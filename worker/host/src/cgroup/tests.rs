use std::process::Command;
use std::time::{Duration, Instant};

use muster_tests::skip;

use super::groups::effective;
use super::*;

/// The control groups of a test agent, or `None` if the machine has none.
fn cgroups(agent: &str) -> Option<Cgroups> {
    let name = format!("test-{agent}-{}", std::process::id());
    let cgroups = Cgroups::open(&Options::default(), &name);
    if let Some(reason) = cgroups.missing_limits() {
        skip!(Machine, "{reason}");
        return None;
    }
    Some(cgroups)
}

fn remove_all(cgroups: &Cgroups) {
    cgroups.remove_unused();
    assert!(cgroups.trees.iter().all(|tree| !tree.dir.exists()), "the agent's directory is empty");
}

#[test]
#[ignore = "verify: needs control groups"]
fn limits_arrive_in_the_kernel_and_groups_go_when_removed() {
    let Some(cgroups) = cgroups("limits") else {
        return;
    };
    let limits = Limits { cpu_request: 500, cpu_limit: 1500, memory_limit: 64 << 20 };
    let groups = cgroups.create("r", &[limits, Limits::default()]).unwrap();
    assert_eq!(effective(&groups, 0), (Some(64 << 20), Some(150_000)));
    assert_eq!(cgroups.replicas(), ["r"]);
    assert_eq!(groups.oom_kills(0), 0);
    cgroups.remove_unused();
    assert_eq!(cgroups.replicas(), ["r"], "what is used stays");
    assert!(groups.remove());
    assert!(groups.remove(), "removing twice is no error");
    assert!(cgroups.replicas().is_empty());
    remove_all(&cgroups);
}

#[test]
#[ignore = "verify: needs control groups"]
fn a_kill_reaches_every_member() {
    let Some(cgroups) = cgroups("kill") else {
        return;
    };
    let limits = Limits { cpu_limit: 1000, memory_limit: 64 << 20, ..Limits::default() };
    let groups = cgroups.create("r", &[limits]).unwrap();
    let mut child = Command::new("sleep").arg("1000").spawn().unwrap();
    let join = groups.join(0);
    let unified = join.unified.map(|dir| dir.join("cgroup.procs"));
    for file in join.files.into_iter().chain(unified) {
        fs::write(file, child.id().to_string()).unwrap();
    }
    assert!(!groups.is_empty());
    assert!(!groups.remove(), "a group with a member stays");
    groups.kill();
    assert!(!child.wait().unwrap().success());
    let deadline = Instant::now() + Duration::from_secs(10);
    while !groups.remove() {
        assert!(Instant::now() < deadline, "the groups do not go");
        std::thread::yield_now();
    }
    remove_all(&cgroups);
}

#[test]
fn disabled_groups_are_empty_and_say_so() {
    let options = Options { disabled: true, parent: None };
    let cgroups = Cgroups::open(&options, "x");
    assert!(cgroups.missing_limits().unwrap().contains("Delegate=yes"));
    let groups = cgroups.create("r", &[Limits::default()]).unwrap();
    assert_eq!(groups.join(0), Join::default());
    assert!(groups.is_empty() && groups.remove());
}

#[test]
fn weights_are_those_of_kubernetes() {
    let weight = |cpu_request| {
        let limits = Limits { cpu_request, ..Limits::default() };
        (limits.shares(), limits.weight())
    };
    assert_eq!(weight(1), (2, 1));
    assert_eq!(weight(1000), (1024, 39));
    assert_eq!(weight(256_000), (262_144, 10_000));
    assert_eq!(weight(1_000_000), (262_144, 10_000));
}

/// An ordinary directory in place of a v2 tree: this shows what is written, not its effect.
#[test]
fn on_a_pure_v2_machine_the_v2_files_are_written_and_read() {
    let folder = tempfile::tempdir().unwrap();
    let kind = TreeKind::Unified { cpu: true, memory: true, kill: true };
    let groups = Groups::new(vec![Tree { kind, dir: folder.path().join("r") }]);
    let limits = Limits { cpu_request: 1000, cpu_limit: 2500, memory_limit: 1 << 30 };
    groups.make(&[limits, Limits::default()]).unwrap();
    let read = |file: &str| fs::read_to_string(folder.path().join("r").join(file)).unwrap();
    assert_eq!(read("cgroup.subtree_control"), "+memory");
    assert_eq!((read("cpu.weight"), read("c0/cpu.weight")), ("39".into(), "39".into()));
    assert_eq!(read("c0/cpu.max"), "250000 100000");
    assert_eq!(read("c0/memory.max"), "1073741824");
    assert_eq!(read("c0/memory.swap.max"), "0");
    assert_eq!(read("c0/memory.oom.group"), "1");
    groups.kill_singly_on_oom(1);
    assert_eq!(read("c0/memory.oom.group"), "0");
    let unlimited: Vec<_> = fs::read_dir(folder.path().join("r/c1")).unwrap().collect();
    assert!(unlimited.is_empty());
    assert_eq!(groups.join(1).unified, Some(folder.path().join("r/c1")));
    assert_eq!(groups.join(0).files, Vec::<PathBuf>::new());
    let events = "low 0\nhigh 0\nmax 31\noom 2\noom_kill 2\noom_group_kill 0\n";
    fs::write(folder.path().join("r/c0/memory.events"), events).unwrap();
    assert_eq!((groups.oom_kills(0), groups.oom_kills(1)), (2, 0));
    let stat = "anon 50\nshmem 10\ninactive_file 20\nactive_file 15\nslab_reclaimable 5\n";
    fs::write(folder.path().join("r/c0/memory.stat"), stat).unwrap();
    fs::write(folder.path().join("r/c0/memory.current"), "100\n").unwrap();
    assert_eq!((groups.memory(1), groups.memory(2)), (Some(60), None));
    groups.kill();
    assert_eq!(read("cgroup.kill"), "1");
}

#[test]
fn replicas_lie_beside_an_agent_that_has_a_group_for_itself() {
    let unit = Path::new("/sys/fs/cgroup/system.slice/muster-agent.service");
    assert_eq!(delegated(unit.join("muster-agent")), unit);
    assert_eq!(delegated(unit.to_owned()), unit);
}
