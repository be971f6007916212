//! What protects the owner of a cluster from a loss: of a team's files, of their own account, and
//! of a service's settings.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};

use muster_tests::{Instance, Job, Outcome, Role, has_programs, until};
use serde_json::json;

fn muster(instance: &Instance, line: &str) -> Outcome {
    let project = instance.data().join("project");
    fs::create_dir_all(&project).unwrap();
    fs::write(project.join("fit.sh"), "echo weights > model").unwrap();
    let mut command = instance.command(&line.split(' ').collect::<Vec<_>>());
    Outcome::of(command.current_dir(project).env("SHOP_KEY", "sesame").output().unwrap()).ok()
}

/// Runs a command in a terminal, and types an answer. Returns its exit code.
fn answer(instance: &Instance, arguments: &str, answer: &str) -> i32 {
    let muster = instance.command(&[]);
    let mut script = Command::new("script");
    script.args(["-qec", &format!("{:?} {arguments}", muster.get_program()), "/dev/null"]);
    script.envs(muster.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    // `script` ends the terminal when its own input ends.
    let mut input = child.stdin.take().unwrap();
    writeln!(input, "{answer}").unwrap();
    Outcome::of(child.wait_with_output().unwrap()).code
}

#[test]
fn the_deletion_of_a_team_names_its_files_and_asks_only_a_person() {
    if !has_programs(&["script"]) {
        return;
    }
    let instance = Instance::up();
    let muster = |line: &str| muster(&instance, line);
    for team in ["vision", "speech"] {
        muster(&format!("team create {team} --owner lead"));
        muster(&format!("-n {team} model add net fit.sh --alias production"));
    }
    muster("-n vision data add labels .");
    muster("-n vision run --no-install --workspace private -- sh fit.sh");

    let destroyed = muster("team delete vision --dry-run -o json").json()["destroyed"].take();
    assert_eq!(destroyed["runs"], 1, "{destroyed:#}");
    assert_eq!(destroyed["versions"][0]["uri"], "data://labels@1");
    assert_eq!(destroyed["versions"][1]["aliases"], json!(["production"]));
    assert_eq!(destroyed["data"][0]["kind"], "outputs", "{destroyed:#}");

    assert_eq!(answer(&instance, "team delete vision", ""), 3);
    muster("-n vision model show net@1");
    assert_eq!(answer(&instance, "team delete vision", "y"), 0);

    let in_script = muster("team delete speech");
    assert_eq!(in_script.stdout, "team/speech deleted\n");
    assert!(in_script.stderr.contains("model://net@1"), "{in_script:#?}");
    assert_eq!(muster("get profiles -o name").stdout, "");
}

#[test]
fn a_node_without_isolation_takes_other_peoples_jobs_only_if_its_owner_allows_it() {
    let mut instance = Instance::new();
    instance.environment.push(("MUSTER_ALLOW_OTHER_USERS".into(), "false".into()));
    instance.start(Role::Up);
    instance.wait_until_ready();
    for (user, grant) in [("me", "admin"), ("member", "editor:default")] {
        let token = muster(&instance, &format!("token create --user {user} --grant {grant}"));
        let file = instance.data().join(user);
        fs::write(&file, token.stdout).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    }
    let as_user = |instance: &Instance, user: &str, arguments: &[&str]| {
        let mut command = instance.command(arguments);
        Outcome::of(command.env("MUSTER_TOKEN_FILE", instance.data().join(user)).output().unwrap())
    };
    for user in ["member", "me"] {
        let file = Job::shell(&format!("of-{user}"), 0, "exec sleep 1000").write(instance.data());
        as_user(&instance, user, &["apply", "-f", &file.to_string_lossy()]).ok();
    }

    instance.wait_for_phase("of-me", "Running");
    until("the member's job says why it waits", || {
        let explained = as_user(&instance, "member", &["explain", "of-member"]).stdout;
        explained.contains("--allow-other-users").then_some(())
    });
    assert_eq!(instance.job("of-member").unwrap()["phase"], "Queued");
    let exec = ["exec", "of-me", "--", "true"];
    as_user(&instance, "me", &exec).ok();
    let refused = as_user(&instance, "member", &exec);
    assert!(refused.stderr.contains("only for the cluster's owner"), "{refused:#?}");

    instance.stop(Role::Up);
    instance.flags.push("--allow-other-users".into());
    instance.start(Role::Up);
    instance.wait_until_ready();
    instance.wait_for_phase("of-member", "Running");

    // A job that runs is left alone when its node is closed again, as by an upgrade.
    instance.stop(Role::Up);
    instance.flags.clear();
    instance.start(Role::Up);
    instance.wait_until_ready();
    until("the node is closed", || {
        muster(&instance, "get nodes -o json")
            .stdout
            .contains("muster.dev/owner-only")
            .then_some(())
    });
    until("the job is reachable", || {
        (instance.muster(&["exec", "of-member", "--", "true"]).code == 0).then_some(())
    });
    assert_eq!(instance.job("of-member").unwrap()["generation"], 1);
}

#[test]
fn a_canary_keeps_the_settings_that_another_version_drops() {
    let instance = Instance::up();
    let serve = |options: &str| {
        // No node has such GPUs, so no environment is built.
        muster(&instance, &format!("serve fit.sh --name api --gpus 64 -d -o json {options}")).json()
    };
    let predictor = || instance.get("isvc", "api")["spec"]["predictor"].take();
    serve("-e PROBA=true --secret SHOP_KEY --min-replicas 2 --max-replicas 4");
    let mut expected = predictor();
    let settings =
        json!(["--env PROBA", "--max-replicas 4", "--min-replicas 2", "--secret SHOP_KEY"]);

    let printed = serve("--canary 20 --dry-run");
    assert_eq!(printed["spec"]["predictor"]["maxReplicas"], 4);
    let canary = serve("--canary 20");
    assert_eq!((&canary["kept"], &canary["dropped"]), (&settings, &json!([])));
    expected["canaryTrafficPercent"] = 20.into();
    assert_eq!(predictor(), expected);

    assert_eq!(serve("--memory 1Gi")["dropped"], settings);
    assert_eq!(predictor()["maxReplicas"], 1);
}
