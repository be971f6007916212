//! What the owner of a cluster is told before a loss: of a team's files, of their own account, and
//! of a service's settings.

use std::fs;
use std::io::Write as _;
use std::process::{Command, Stdio};

use muster_tests::{Instance, Outcome, has_programs};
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
fn adding_people_warns_until_their_jobs_cannot_run_as_the_owner() {
    let instance = Instance::up();
    let warns = |line: &str| muster(&instance, line).stderr.contains("account require-isolation");
    let doctor = || {
        let findings = instance.muster(&["doctor", "-o", "json"]).json();
        let mut findings = findings.as_array().unwrap().iter();
        findings.find(|finding| finding["check"] == "isolation").map(|it| it["status"].clone())
    };
    assert_eq!(doctor(), None, "nobody else uses the cluster");

    for line in [
        "user add ada",
        "token create --user bob --grant editor:default",
        "team create vision --owner ada",
        "team add vision bob",
        "role add editor bob",
    ] {
        assert!(warns(line), "{line}");
    }
    assert!(!warns("token create --user prometheus --grant viewer"));
    assert_eq!(doctor(), Some(json!("Warning")));

    muster(&instance, "account require-isolation vision");
    assert!(!warns("team add vision bob --role admin") && warns("user add eve"));
    muster(&instance, "account require-isolation");
    assert!(!warns("user add joe"));
    assert_eq!(doctor(), Some(json!("Ok")));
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
