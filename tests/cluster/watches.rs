//! What `muster get --watch` reports after a broken stream.

use std::process::Child;
use std::time::Duration;

use muster_client::api::watch_event::Type;
use muster_client::{Client, Credentials, api};
use muster_tests::{Instance, Job, Role, default_timeout, until, until_within};
use rustix::process::{Pid, Signal, kill_process};

/// Returns the names of the objects that a new watch sends before `Synced`.
fn initial_names(instance: &Instance, kind: &str, name: &str) -> Vec<String> {
    let token = std::fs::read_to_string(instance.data().join("token")).expect("a token");
    let credentials = Credentials::plain(token.trim()).expect("a token");
    let request =
        api::WatchRequest { kind: kind.into(), name: name.into(), ..api::WatchRequest::default() };

    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let client = Client::new(&instance.server(), credentials).expect("an address");
        let mut events = client.watch(request).await.expect("the watch opens");
        let mut names = Vec::new();
        loop {
            let next = tokio::time::timeout(default_timeout(), events.next()).await;
            let event = next.expect("it answers").expect("no error").expect("the stream goes on");
            if event.r#type() == Type::Synced {
                return names;
            }
            names.push(event.object.expect("an object").r#ref.expect("a reference").name);
        }
    })
}

/// A stopped command never ends by itself, so a test that fails must kill it too.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "long: runs 1,100 jobs"]
fn a_reopened_watch_reports_a_deleted_job_but_not_an_archived_one() {
    // The newest 1,000 finished jobs stay, and older ones are archived in full batches of 100.
    const NEWER_JOBS: usize = 1_100;
    let mut instance = Instance::up();
    for name in ["archived", "removed"] {
        instance.submit(Job::new(name, 0, &["true"])).ok();
        instance.wait_for_phase(name, "Succeeded");
    }
    let uid = instance.object("archived")["metadata"]["uid"].take();

    let path = instance.data().join("table");
    let file = std::fs::File::create(&path).expect("the file system is writable");
    let get = instance.command(&["get", "--watch"]).stdout(file).spawn();
    let get = KillOnDrop(get.expect("muster runs"));
    let read_table = || std::fs::read_to_string(&path).expect("it exists");
    let shows = |text: &str| read_table().contains(text);
    until("the table has both jobs", || (shows("archived") && shows("removed")).then_some(()));

    // The stream breaks first, so that none of the changes reaches the command's socket.
    kill_process(Pid::from_child(&get.0), Signal::STOP).expect("it is watching");
    instance.kill(Role::Up);
    instance.start(Role::Up);
    instance.wait_until_ready();

    instance.muster(&["delete", "removed"]).ok();
    let manifests: Vec<String> = (0..NEWER_JOBS)
        .map(|number| Job::new(&format!("newer-{number}"), 0, &["true"]).manifest().to_string())
        .collect();
    instance.apply("newer.yaml", &manifests.join("\n---\n")).ok();

    // A job is archived if it still exists although a watch of all jobs starts without it.
    until_within(Duration::from_secs(600), "the oldest job is archived", || {
        // Each poll renders all jobs, which slows down those that still have to run.
        std::thread::park_timeout(Duration::from_secs(2));
        initial_names(&instance, "jobs", "").iter().all(|name| name != "archived").then_some(())
    });
    assert_eq!(instance.object("archived")["metadata"]["uid"], uid);

    kill_process(Pid::from_child(&get.0), Signal::CONT).expect("it is stopped");
    until("the table has a deletion", || shows("(deleted)").then_some(()));
    // The row of a job that is created now follows all deletions that the command has missed.
    instance.submit(Job::new("marker", 0, &["true"])).ok();
    until("the table has the marker", || shows("marker").then_some(()));

    let table = read_table();
    let rows = table.lines().filter(|row| row.contains("(deleted)"));
    let deleted: Vec<&str> = rows.filter_map(|row| row.split_whitespace().next()).collect();
    assert_eq!(deleted, ["removed"]);
}
