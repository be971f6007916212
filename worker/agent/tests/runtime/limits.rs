//! The limits that control groups enforce, and how violations are reported.

use muster_model::{ExitStatus, HostPathKind, Resources, Volume, VolumeSource};
use muster_tests::skip;

use crate::lab::Lab;
use crate::replica::{at_rank, container, replica, script};

/// Whether this user can create control groups with a memory controller.
pub(crate) fn has_control_groups() -> bool {
    let writable = |file: &str| std::fs::OpenOptions::new().write(true).open(file).is_ok();
    writable("/sys/fs/cgroup/memory/cgroup.procs")
        || writable("/sys/fs/cgroup/cgroup.procs")
            && std::fs::read_to_string("/sys/fs/cgroup/cgroup.controllers")
                .is_ok_and(|text| text.contains("memory"))
}

/// Whether this machine enforces limits. Reports a skip if it does not.
fn enforced(what: &str) -> bool {
    let found = has_control_groups();
    if !found {
        skip!(Machine, "{what} (no memory controller can be written here)");
    }
    found
}

/// Allocates 256 MiB.
const MEMORY_HOG: &str = "x = bytearray(256 << 20); print(len(x))";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs control groups"]
async fn passing_the_memory_limit_is_distinguished_from_being_killed() {
    if !enforced("running out of memory") {
        return;
    }

    let lab = Lab::new();
    let mut node = lab.open().await;
    let limit = |mut spec: muster_model::LaunchSpec, mebibytes: u64| {
        let limits = Resources::new().with("memory", mebibytes << 20);
        spec.role.pod.containers[0].limits = limits;
        spec
    };

    let hog = container("main", &["python3", "-c", MEMORY_HOG]);
    let spec = limit(at_rank(replica(&lab.job, hog.clone()), 1), 64);
    assert_eq!(node.run(&spec).await, ExitStatus::OutOfMemory);

    // The shell's child runs out of memory, and the shell passes on its status.
    let shell = script("main", &format!("python3 -c '{MEMORY_HOG}'; exit $?"));
    let spec = limit(at_rank(replica(&lab.job, shell), 2), 64);
    assert_eq!(node.run(&spec).await, ExitStatus::OutOfMemory);

    // One replica has enough memory, and another is killed for an unrelated reason.
    let spec = limit(at_rank(replica(&lab.job, hog), 3), 512);
    assert_eq!(node.run(&spec).await, ExitStatus::Code(0));
    let spec = limit(at_rank(replica(&lab.job, script("main", "kill -9 $$")), 4), 64);
    assert_eq!(node.run(&spec).await, ExitStatus::Signal(9));

    // A child runs out of memory and the program exits with its own code. Both are reported.
    let handled = script("main", &format!("python3 -c '{MEMORY_HOG}'; exit 12"));
    let spec = limit(at_rank(replica(&lab.job, handled), 5), 64);
    assert_eq!(node.run(&spec).await, ExitStatus::Code(12));
    assert!(node.notice(&spec).await.contains("memory ran out"));
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs control groups"]
async fn a_failing_init_container_can_be_out_of_memory_too() {
    if !enforced("an init container that runs out of memory") {
        return;
    }
    let lab = Lab::new();
    let mut node = lab.open().await;
    let mut spec = replica(&lab.job, container("main", &["true"]));
    let mut init = container("load", &["python3", "-c", MEMORY_HOG]);
    init.limits = Resources::new().with("memory", 64 << 20);
    spec.role.pod.init_containers.push(init);
    assert_eq!(node.run(&spec).await, ExitStatus::OutOfMemory.of_init_container("load"));
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs control groups"]
async fn a_cpu_limit_slows_a_program_down() {
    if !enforced("a cpu limit") {
        return;
    }
    let lab = Lab::new();
    let mut node = lab.open().await;
    // Prints the percentage of the elapsed time during which it had a core.
    let text = "import time
began, used = time.monotonic(), time.process_time()
while time.monotonic() - began < 1.0: pass
print(int(100 * (time.process_time() - used) / (time.monotonic() - began)))";
    let mut main = container("main", &["python3", "-c", text]);
    main.limits = Resources::new().with("cpu", 200);
    let spec = replica(&lab.job, main);
    assert!(node.run(&spec).await.is_success());
    let percent: u32 = node.output(&spec).await.trim().parse().unwrap();
    assert!(percent <= 40, "a limit of 20% of a core let it have {percent}%");
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_that_cannot_be_enforced_are_reported_once_for_each_job() {
    let mut lab = Lab::new();
    lab.options.cgroups = false;
    let mut node = lab.open().await;
    let mut main = container("main", &["true"]);
    let free = at_rank(replica(&lab.job, main.clone()), 1);
    main.limits = Resources::new().with("memory", 1 << 30);
    let first = at_rank(replica(&lab.job, main.clone()), 2);
    let second = at_rank(replica(&lab.job, main), 3);
    for spec in [&free, &first, &second] {
        assert!(node.run(spec).await.is_success());
    }
    let notices = |spec: &muster_model::LaunchSpec| {
        let events = node.received((spec.id, spec.fence));
        let notice = |event: &&muster_agent::runtime::EventKind| matches!(event, muster_agent::runtime::EventKind::Notice { text } if text.contains("not enforced"));
        events.iter().filter(notice).count()
    };
    assert_eq!((notices(&free), notices(&first), notices(&second)), (0, 1, 0));
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_counts_as_ephemeral_storage_and_a_shared_tmp_is_warned_about() {
    let lab = Lab::new();
    let mut node = lab.open().await;
    let mut chatty = script("main", "seq 100000; exec sleep 1000");
    chatty.limits = Resources::new().with("ephemeral-storage", 500 << 10);
    let mut spec = replica(&lab.job, chatty);
    let source = VolumeSource::HostPath { path: "/tmp".into(), kind: HostPathKind::Directory };
    spec.role.pod.volumes.push(Volume { name: "tmp".into(), source });

    node.start(&spec).await;
    let notice = node.notice(&spec).await;
    assert!(notice.contains("does not cover /tmp"), "{notice}");

    let exit = node.exit(&spec).await;
    let ExitStatus::Evicted { reason } = &exit.status else { panic!("{exit:?}") };
    assert!(reason.contains("ephemeral-storage limit of 500Ki"), "{reason}");
    assert!(!exit.after_stop);
    node.remove(&spec);
    node.finish(&lab).await;
}
