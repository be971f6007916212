//! Coming back after Muster has stopped for lack of work.

use std::path::Path;
use std::process::Command;

use muster_tests::{Outcome, has_programs, muster, muster_binary, remove_user_settings, until};

#[test]
#[ignore = "verify: starts daemons"]
fn commands_and_the_python_client_start_muster_again_unless_the_user_has_stopped_it() {
    if !has_programs(&["python3"]) {
        return;
    }
    let data = tempfile::tempdir().unwrap();
    let project = tempfile::tempdir().unwrap();
    let output = |command: &mut Command| {
        command.env("MUSTER_DATA_DIR", data.path()).current_dir(&project);
        Outcome::of(command.output().unwrap())
    };
    let run = |line: &str| output(muster().args(line.split(' ')));
    let wait_for_stop = || {
        until("Muster has stopped", || (!data.path().join("endpoint.json").exists()).then_some(()));
    };

    let listeners = "--listen 127.0.0.1:0 --http-listen 127.0.0.1:0 --gateway-listen 127.0.0.1:0";
    run(&format!("up -d --node-name own --exit-when-idle 4s {listeners}")).ok();
    run("run --no-install --gpus 0 --name fit -- echo result").ok();
    wait_for_stop();
    assert_eq!(run("status").code, 4, "asking whether it runs does not start it");
    assert_eq!(run("logs fit").ok().stdout, "[worker-0] result\n");
    assert_eq!(run("nodes -o name").ok().stdout, "node/own\n", "it has its options again");

    wait_for_stop();
    let mut python = Command::new("python3");
    remove_user_settings(&mut python);
    let folder = muster_binary().parent().unwrap().display();
    python.env("PATH", format!("{folder}:{}", std::env::var("PATH").unwrap()));
    python.env("PYTHONPATH", Path::new(env!("CARGO_MANIFEST_DIR")).join("../python"));
    python.args(["-Bc", "import muster; print(muster.runs()[0]['name'])"]);
    assert_eq!(output(&mut python).ok().stdout, "fit@1\n");

    wait_for_stop();
    run("down").ok();
    assert_eq!(run("get runs").code, 4);
}
