//! Clients keep writing while leaders are killed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use muster_client::{Client, Credentials, RetryPolicy, api};
use muster_tests::{Job, Members, Role, until};

fn term(members: &Members) -> u64 {
    let list = members.muster(&["members", "-o", "json"]).ok().json();
    list["term"].as_u64().expect("a term")
}

#[test]
#[ignore = "verify: starts daemons"]
fn each_write_on_a_shared_connection_is_done_once_while_two_leaders_die() {
    write_while_leaders_die(2);
}

#[test]
#[ignore = "long: injects a series of faults"]
fn each_write_on_a_shared_connection_is_done_once_while_five_leaders_die() {
    write_while_leaders_die(5);
}

fn write_while_leaders_die(kills: u64) {
    const WRITER_COUNT: usize = 32;
    let mut members = Members::start(3);
    let token =
        std::fs::read_to_string(members.instances[0].data().join("token")).expect("a token");
    let credentials = Credentials::plain(token.trim()).expect("a token");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let client = runtime.block_on(async { Client::new(&members.agent.server(), credentials) });
    let retry_policy = RetryPolicy { timeout: Duration::from_secs(100), ..RetryPolicy::default() };
    let client = client.expect("addresses").with_retry(retry_policy);

    let job = Job::shell("written-NUMBER", 0, "true");
    let job = job.with("/spec/runPolicy", serde_json::json!({ "suspend": true }));
    let manifest =
        std::fs::read_to_string(job.write(members.agent.data())).expect("it was written");
    let is_over = Arc::new(AtomicBool::new(false));
    let written = Arc::new(AtomicUsize::new(0));

    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..WRITER_COUNT {
        let client = client.clone();
        let manifest = manifest.clone();
        let is_over = Arc::clone(&is_over);
        let written = Arc::clone(&written);
        let write = async move {
            let mut names = Vec::new();
            while !is_over.load(Ordering::Relaxed) {
                let name = format!("{writer}-{}", names.len());
                let manifest = manifest.replace("NUMBER", &name).into();
                // With `create_only`, a request that is applied twice is refused the second time.
                let request =
                    api::ApplyRequest { manifest, create_only: true, ..Default::default() };
                let reply = client.apply(request).await.expect("a leader is found in time");
                assert!(reply.refused.is_empty(), "{:?}", reply.refused);
                names.push(format!("written-{name}"));
                written.fetch_add(1, Ordering::Relaxed);
            }
            names
        };

        writers.spawn_on(write, runtime.handle());
    }

    let wait_for_writes = || {
        let before = written.load(Ordering::Relaxed);
        until("they write", || {
            (written.load(Ordering::Relaxed) > before + 2 * WRITER_COUNT).then_some(())
        });
    };

    let first_term = term(&members);
    for _ in 0..kills {
        wait_for_writes();
        let leader = members.leader();
        members.instances[leader].kill(Role::Coordinator);
        wait_for_writes();
        members.instances[leader].start(Role::Coordinator);
        members.wait_for_voters(3);
    }

    // Expect one election per kill, plus a few split votes. Reports of a dead leader must not
    // depose a live one.
    let terms = term(&members) - first_term;
    assert!((kills..=4 * kills).contains(&terms), "{terms} terms for {kills} dead leaders");
    is_over.store(true, Ordering::Relaxed);
    let mut names = runtime.block_on(writers.join_all()).concat();
    names.sort();
    members.wait_for_agreement(&[0, 1, 2]);

    let list = members.muster(&["get", "jobs", "-o", "json"]).ok().json();
    let items = list["items"].as_array().expect("a list");
    let mut found: Vec<&str> =
        items.iter().filter_map(|job| job["metadata"]["name"].as_str()).collect();
    found.sort_unstable();
    assert!(found == names, "{} of {} are there", found.len(), names.len());
}
