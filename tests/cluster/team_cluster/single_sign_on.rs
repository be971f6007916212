//! A member logs in over ssh, and is in the team through a group of the identity provider.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use muster_tests::{Net, OidcProvider, PendingLogin, TeamCluster};
use serde_json::json;

use super::run;

#[test]
#[ignore = "long: needs root and an identity provider"]
fn a_member_of_a_group_logs_in_without_a_local_browser_and_runs_a_job() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    let machine = TeamCluster::COORDINATOR;
    let provider = OidcProvider::mock_on(&cluster.machines.net, machine, cluster.machines.shared());
    let claims = json!({"email": "ada@example.org", "email_verified": true, "groups": ["/ml"]});
    provider.set_user("1", &claims);

    let secret = cluster.path(machine, "/etc/client-secret");
    fs::write(&secret, OidcProvider::CLIENT_SECRET).unwrap();
    fs::set_permissions(&secret, Permissions::from_mode(0o600)).unwrap();
    let url = format!("https://{}:7451", Net::address(machine));
    let flags = &mut cluster.machines.coordinator_flags;
    flags.extend(provider.coordinator_flags());
    flags.retain(|flag| !flag.starts_with("--oidc-client-secret-file"));
    flags.push("--oidc-client-secret-file=/etc/client-secret".into());
    flags.extend([format!("--public-url={url}"), "--http-listen=0.0.0.0:7451".into()]);
    cluster.machines.kill(machine);
    cluster.machines.launch(machine);
    cluster.machines.wait_for_ready_nodes();
    cluster.admin(&["team", "add", TeamCluster::TEAM, "--group", "/ml"]).ok();

    let authority = cluster.path(machine, cluster.machines.data(machine).join("trust/ca.crt"));
    cluster.write("../ca.pem", &fs::read_to_string(authority).unwrap());
    cluster.muster(&["logout"]).ok();
    let login = PendingLogin::start(cluster.command(&["login", &url, "--ca-file", "../ca.pem"]));
    let page = provider.visit(&provider.authorize(&login.url, "1"));
    let outcome = login.finish(&[PendingLogin::code_on(&page)]).ok();
    assert!(outcome.stdout.contains("as ada@example.org (editor:vision)"), "{outcome:?}");

    drop(provider);
    cluster.write("hello.py", "print('signed in')");
    assert!(run(&cluster, "run --image python -- python hello.py").stdout.contains("signed in"));
    cluster.muster(&["logout"]).ok();
    assert_ne!(cluster.muster(&["get"]).code, 0);
}
