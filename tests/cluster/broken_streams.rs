//! Commands that read a stream to its end, and what they do if it breaks.

use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Read as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Stdio;

use muster_tests::{Instance, Job, Outcome, Role, until, until_message};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

/// More than the replies that precede a stream, and less than each stream of these tests.
const BYTES_BEFORE_CUT: u64 = 150_000;

/// Runs a command through a relay that cuts its first `cuts` connections.
fn with_cuts(instance: &Instance, cuts: usize, arguments: &[&str]) -> Outcome {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let relay = format!("http://{}", listener.local_addr().unwrap());
    let server = instance.server().replace("http://", "");
    std::thread::spawn(move || {
        for (number, client) in listener.incoming().map_while(Result::ok).enumerate() {
            let server = TcpStream::connect(&server).unwrap();
            let [from, to] = [&client, &server].map(|stream| stream.try_clone().unwrap());
            std::thread::spawn(move || io::copy(&mut &from, &mut &to));

            let limit = if number < cuts { BYTES_BEFORE_CUT } else { u64::MAX };
            std::thread::spawn(move || {
                let _ = io::copy(&mut (&server).take(limit), &mut &client);
                let _ = client.shutdown(Shutdown::Write);
            });
        }
    });

    let mut command = instance.command(arguments);
    command.env("MUSTER_SERVER", relay).env("MUSTER_TOKEN_FILE", instance.data().join("token"));
    Outcome::of(command.output().unwrap())
}

#[test]
#[ignore = "verify: starts daemons"]
fn logs_curves_and_backups_are_whole_although_their_streams_break() {
    let instance = Instance::up();
    instance.submit(Job::shell("train", 0, "seq 20000 | sed 's/.*/step=& loss=0.&/'")).ok();
    instance.wait_for_phase("train", "Succeeded");

    for arguments in [
        &["logs", "train"][..],
        &["logs", "train", "--tail", "15000"],
        &["curves", "train", "--csv"],
    ] {
        let whole = instance.muster(arguments).ok().stdout;
        let cut = with_cuts(&instance, 2, arguments).ok();
        assert!(cut.stdout == whole, "{arguments:?}: {}", cut.stderr);
        assert_eq!(with_cuts(&instance, usize::MAX, arguments).code, 4, "{arguments:?}");
    }

    // Random text, which no compression shortens.
    let random = RandomState::new();
    let noise: Vec<u64> = (0..30_000).map(|number| random.hash_one(number)).collect();
    let noise = format!("{noise:?}");
    let metadata = json!({"name": "noise"});
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"a": noise}});
    instance.apply("noise.json", &map.to_string()).ok();

    let path = instance.data().join("backup");
    let backup = ["backup", path.to_str().unwrap()];
    assert_eq!(with_cuts(&instance, usize::MAX, &backup).code, 4);
    with_cuts(&instance, 2, &backup).ok();
    let restored = Instance::new().muster(&["restore", "--force", backup[1], "-o", "json"]).ok();
    assert_eq!(restored.json()["jobs"], 1);
}

#[test]
#[ignore = "verify: starts daemons"]
fn curves_are_whole_right_after_a_crash_of_the_coordinator() {
    let mut instance = Instance::up();
    instance.submit(Job::shell("train", 0, "seq 2000 | sed 's/.*/step=& loss=0.&/'")).ok();
    instance.wait_for_phase("train", "Succeeded");
    let whole = instance.muster(&["curves", "train", "--csv"]).ok().stdout;

    instance.kill(Role::Up);
    instance.start(Role::Up);
    instance.wait_until_ready();
    assert!(instance.muster(&["curves", "train", "--csv"]).ok().stdout == whole);
}

#[test]
#[ignore = "verify: starts daemons"]
fn ctrl_c_ends_the_logs_of_an_experiment_during_an_outage() {
    let mut instance = Instance::up_separately();
    let project = tempfile::tempdir().unwrap();
    let search =
        "run --detach --no-install --name tune --search x=1,2 --minimize loss --parallel 1";
    let mut run = instance.command(&search.split(' ').collect::<Vec<_>>());
    run.args(["--", "sh", "-c", "echo started; exec sleep 600"]).current_dir(&project);
    Outcome::of(run.output().unwrap()).ok();

    let path = instance.data().join("output");
    let mut logs = instance.command(&["logs", "--follow", "tune"]);
    logs.stdout(std::fs::File::create(&path).unwrap()).stderr(Stdio::piped());
    let mut logs = logs.spawn().unwrap();
    until("a trial is followed", || {
        std::fs::read_to_string(&path).unwrap().contains("started").then_some(())
    });

    instance.kill(Role::Coordinator);
    // A request says this once it has retried for a second.
    until_message(&mut logs, "; retrying");
    kill_process(Pid::from_child(&logs), Signal::INT).unwrap();
    // Had it waited for the retries of its request, it would have failed with their error.
    assert!(logs.wait().unwrap().success());
}
