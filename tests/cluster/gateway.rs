//! The gateway, with a small HTTP server as the model. The checks are in `scripts/gateway.py`.

use std::process::{Command, Stdio};

use muster_tests::{
    Instance, Members, Outcome, Role, free_port, has_programs, muster_binary, script_path, until,
};
use serde_json::Value;

pub(crate) fn gateway_url(instance: &Instance) -> String {
    until("the daemon has published its addresses", || {
        let endpoint = std::fs::read(instance.data().join("endpoint.json")).ok()?;
        Some(serde_json::from_slice::<Value>(&endpoint).ok()?["gateway"].as_str()?.to_owned())
    })
}

/// Returns a command for a script that calls `muster` as a client of the instance.
pub(crate) fn script(client: &Instance, name: &str) -> Command {
    let muster = client.command(&[]);
    let mut command = Command::new("python3");
    command.arg(script_path(name)).env("MUSTER", muster_binary());
    command.envs(muster.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command
}

#[test]
#[ignore = "verify: starts daemons"]
fn requests_are_authorized_limited_scaled_batched_logged_and_combined() {
    let instance = Instance::up();
    let output = script(&instance, "gateway.py").args(["single", &gateway_url(&instance)]).output();
    let _ = Outcome::of(output.unwrap()).ok();
}

#[test]
#[ignore = "verify: needs curl"]
fn the_certificate_names_the_host_of_the_shown_url() {
    if !has_programs(&["curl"]) {
        return;
    }
    let listen = format!("127.0.0.1:{}", free_port());
    let url = "https://models.example.com";
    let instance = Instance::up_with(&["--gateway-listen", &listen, "--gateway-url", url]);
    let mut curl = Command::new("curl");
    curl.args(["-fsS", "--noproxy", "*", "--connect-to", &format!("::{listen}"), "--cacert"]);
    curl.arg(instance.data().join("https/ca.crt")).arg(format!("{url}/serving/healthz"));
    let _ = Outcome::of(curl.output().unwrap()).ok();
}

#[test]
#[ignore = "verify: starts daemons"]
fn no_request_fails_when_a_replica_the_leader_and_the_agent_die_or_a_version_rolls_out() {
    let mut members = Members::start(3);
    let leader = members.leader();
    let mut command = script(&members.agent, "gateway.py");
    command.arg("failures");
    for offset in 0..3 {
        let member = &mut members.instances[(leader + offset) % 3];
        let pid = member.daemon(Role::Coordinator).pid();
        command.arg(format!("{}={pid}", gateway_url(member)));
    }
    let agent = members.agent.daemon(Role::Agent).pid();
    let mut running = command.arg(agent.to_string()).stdout(Stdio::null()).spawn().unwrap();
    until("the script has killed the agent", || {
        let stat = std::fs::read_to_string(format!("/proc/{agent}/stat")).ok()?;
        (stat.contains(") Z ") || running.try_wait().unwrap().is_some()).then_some(())
    });
    members.agent.kill(Role::Agent);
    members.agent.start(Role::Agent);
    assert!(running.wait().unwrap().success(), "{}", members.agent.logs());
}
