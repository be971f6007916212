//! People with ordinary names and groups, their own tokens, and their removal.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use muster_tests::{Outcome, TeamCluster, until};
use serde_json::json;

use super::run;

/// Runs `muster` as the admin. The arguments are separated by spaces.
#[track_caller]
fn admin(cluster: &TeamCluster, arguments: &str) -> Outcome {
    cluster.admin(&arguments.split(' ').collect::<Vec<_>>()).ok()
}

fn save_token(cluster: &TeamCluster, file: &str, token: &str) {
    let path = cluster.write(file, token);
    fs::set_permissions(path, Permissions::from_mode(0o600)).expect("root may");
}

fn with_token(cluster: &TeamCluster, file: &str, arguments: &str) -> Outcome {
    let server = cluster.machines.servers();
    let mut all = vec!["--server", &server, "--token-file", file];
    all.extend(arguments.split(' '));
    cluster.muster(&all)
}

#[test]
#[ignore = "verify: needs root"]
fn a_member_by_group_rotates_a_token_and_is_removed_and_a_namesake_inherits_nothing() {
    const NAME: &str = "zoë.l@example.org";
    let Some(cluster) = TeamCluster::up() else { return };
    admin(&cluster, &format!("user add {NAME} --group /ml/vision"));
    admin(&cluster, "team add vision --group /ml/vision");
    admin(&cluster, &format!("role add viewer {NAME}"));
    save_token(&cluster, "first", &admin(&cluster, &format!("token create --user {NAME}")).stdout);
    let me = with_token(&cluster, "first", "whoami -o json").ok().json();
    assert_eq!((&me["who"], &me["groups"]), (&json!(NAME), &json!(["/ml/vision"])));

    let first = with_token(&cluster, "first", "token list -o json").ok().json();
    assert_eq!(first["items"].as_array().map(Vec::len), Some(1), "only her own: {first}");
    save_token(&cluster, "second", &with_token(&cluster, "first", "token create").ok().stdout);
    let first_id = first["items"][0]["id"].as_str().expect("an id");
    with_token(&cluster, "second", &format!("token remove {first_id}")).ok();
    assert!(with_token(&cluster, "first", "whoami").stderr.contains("M1009"));
    let escalation = format!("token create --user {NAME} --grant admin");
    for forbidden in
        [&escalation, "token remove user-ada", "token create --role agent", "user list"]
    {
        let refused = with_token(&cluster, "second", forbidden);
        assert!(refused.stderr.contains("M1014"), "{forbidden}: {refused:?}");
    }

    // A certificate, a running job and an open stream.
    let login = format!("login {} --certificate --token-file second", cluster.machines.servers());
    run(&cluster, &login);
    cluster.write("wait.sh", "echo started; sleep 600");
    run(&cluster, "run -d --name hers --image busybox -- sh wait.sh");
    assert_eq!(cluster.wait_for_phase("hers", "Running")["user"], NAME);
    let mut exec = cluster.command(&["exec", "hers", "--", "sh", "-c", "echo open; sleep 600"]);
    let output = cluster.write("exec.out", "");
    let file = fs::File::create(&output).expect("root may");
    let mut exec = exec.stdin(Stdio::null()).stdout(file).spawn().expect("muster runs");
    until("the program has started", || cluster.read("exec.out").contains("open").then_some(()));
    admin(&cluster, &format!("account map {NAME} --to zoe --uid 61002"));

    let removed = admin(&cluster, &format!("user remove {NAME} -o json")).json();
    assert_eq!(removed["bindings"], json!(["muster-viewers"]), "{removed:#}");
    assert_eq!(removed["unixAccount"], true);
    assert!(removed["remaining"][0].as_str().is_some_and(|job| job.ends_with("vision/hers")));
    let status = until("the stream has ended", || exec.try_wait().expect("it is a child"));
    assert!(!status.success());
    assert!(cluster.muster(&["whoami"]).stderr.contains("M1009"), "the certificate has ended");
    assert!(with_token(&cluster, "second", "whoami").stderr.contains("M1009"));

    save_token(
        &cluster,
        "namesake",
        &admin(&cluster, &format!("token create --user {NAME}")).stdout,
    );
    let me = with_token(&cluster, "namesake", "whoami -o json").ok().json();
    assert_eq!((&me["grants"], &me["groups"]), (&json!([]), &json!([])));
    assert!(cluster.muster(&["whoami"]).stderr.contains("M1009"), "the certificate stays invalid");
    admin(&cluster, &format!("team add vision {NAME}"));
    with_token(&cluster, "namesake", "run --name theirs --image busybox -- true").ok();
    let usage = admin(&cluster, "usage -n vision --by user -o csv").stdout;
    assert!(
        usage.contains(&format!("{NAME},")) && usage.contains(&format!("{NAME}~2,")),
        "{usage}"
    );
}

#[test]
#[ignore = "long: needs root"]
fn the_token_commands_of_0_3_still_end_all_access_that_they_gave() {
    let Some(cluster) = TeamCluster::up() else { return };
    let create = "token create --user grace --grant editor";
    save_token(&cluster, "first", &admin(&cluster, create).stdout);
    let repeated = cluster.admin(&create.split(' ').collect::<Vec<_>>());
    assert!(repeated.stderr.contains("add --description"), "{repeated:?}");
    save_token(&cluster, "ci", &admin(&cluster, &format!("{create} --description ci")).stdout);

    save_token(&cluster, "second", &with_token(&cluster, "first", "token create").ok().stdout);
    with_token(&cluster, "second", "token remove user-grace").ok();
    with_token(&cluster, "second", "whoami").ok();

    let removed = admin(&cluster, "token remove user-grace");
    assert!(with_token(&cluster, "second", "whoami").stderr.contains("M1009"));
    assert!(removed.stderr.contains("grace can still sign in"), "{removed:?}");
    with_token(&cluster, "ci", "whoami").ok();
}
