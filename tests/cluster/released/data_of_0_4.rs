//! The data of 0.4, which adds people, encrypted Secrets, model versions, curves and steps.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use muster_tests::{Instance, Outcome, Role, skip};

use super::{
    changed_objects, changed_output, changed_team_data, continue_queues_and_pipelines, in_team,
    is_of_another_place, open_team_data_of, read_json, released_file, unpack,
};

const VERSION: &str = "0.4";

/// Writes a token or key to a private file, and returns its path.
fn credential(instance: &Instance, name: &str) -> String {
    let credentials = read_json(&released_file(VERSION, "credentials.json"));
    let path = instance.data().join(name);
    fs::write(&path, credentials[name].as_str().unwrap()).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    path.display().to_string()
}

#[test]
fn it_opens_whole_and_its_work_continues() {
    let instance = open_team_data_of(VERSION);
    let mut found = changed_output(&instance, VERSION, "disk list --cluster", "disk.json");
    // Sizes depend on the file system.
    found.retain(|difference| difference.contains(".data") && !difference.contains(".size:"));
    found.extend(changed_team_data(&instance, VERSION));
    for (command, file) in [
        ("user list --removed", "people.json"),
        ("encryption status", "encryption.json"),
        ("model list", "models.json"),
        ("checkpoints ls stages", "stages.json"),
        ("pipeline artifacts first", "artifacts.json"),
    ] {
        found.extend(changed_output(&instance, VERSION, command, file));
    }
    found.retain(|difference| !is_of_another_place(&instance, difference));
    assert_eq!(found, [""; 0], "{found:#?}");

    let curves = fs::read_to_string(released_file(VERSION, "curves.csv")).unwrap();
    assert_eq!(in_team(&instance, &["curves", "curved", "--csv"]).stdout, curves);
    assert!(in_team(&instance, &["logs", "archived"]).stdout.contains("from the archive"));
    let archived = in_team(&instance, &["curves", "archived", "loss", "-o", "json"]).json();
    assert_eq!(archived["items"][0]["last"]["value"], 1.0);
    let usage = instance.muster(&["usage", "-A", "--since", "all", "-o", "csv"]).ok().stdout;
    for sums in ["left@example.org,team-a,", "left@example.org~2,team-a,", ",1100,"] {
        assert!(usage.contains(sums), "{usage}");
    }

    // Version 3 was removed, and its number is not used again.
    let file = released_file(VERSION, "gates.yaml").display().to_string();
    let added = in_team(&instance, &["model", "add", "words", &file, "-o", "json"]).json();
    assert_eq!(added["number"], 4);

    continue_queues_and_pipelines(&instance, VERSION);
}

#[test]
fn its_tokens_keep_their_roles() {
    let instance = open_team_data_of(VERSION);
    for (token, team, resource, is_allowed) in [
        ("lead.token", "team-a", "secrets", true),
        ("lead.token", "team-b", "secrets", true),
        ("viewer.token", "team-a", "jobs", true),
        ("viewer.token", "team-a", "secrets", false),
        ("viewer.token", "team-b", "secrets", true),
        ("removed.token", "team-a", "jobs", false),
    ] {
        let file = credential(&instance, token);
        let outcome = instance.muster(&["--token-file", &file, "-n", team, "get", resource]);
        assert_eq!(outcome.code == 0, is_allowed, "{token} {team} {resource}: {outcome:?}");
    }
    in_team(&instance, &["delete", "running"]);
}

#[test]
fn its_encrypted_backup_has_the_same_objects_people_and_secrets() {
    let keys = Instance::new();
    let backup = released_file(VERSION, "encrypted.backup").display().to_string();
    let mut instance = Instance::new();
    instance.muster(&["restore", &backup, "--key-file", &credential(&keys, "backup.key")]).ok();
    instance.start(Role::Coordinator);
    instance.wait_until_ready();

    let mut found = changed_objects(&instance, VERSION);
    found.extend(changed_output(&instance, VERSION, "user list --removed", "people.json"));
    found.retain(|difference| !super::is_judged_anew(difference));
    found.retain(|difference| !is_of_another_place(&instance, difference));
    assert_eq!(found, [""; 0], "{found:#?}");
}

#[test]
fn a_deleted_run_resumes_from_its_own_checkpoints() {
    let instance = open_team_data_of(VERSION);
    in_team(&instance, &["delete", "running"]);
    let project = tempfile::tempdir().unwrap();
    unpack(&released_file(VERSION, "project.tar.gz"), project.path());

    let line = "-n team-a run --no-install --gpus 0 --resume ./checkpoints -- python3 fit.py small";
    let mut command = instance.command(&line.split(' ').collect::<Vec<_>>());
    let run = Outcome::of(command.current_dir(project.path()).output().unwrap()).ok();

    assert!(run.stdout.contains("small resumed from small"), "{run:?}");
}

#[test]
#[ignore = "verify: needs root to mount the claim"]
fn its_steps_and_trainings_continue_where_they_stopped() {
    if !rustix::process::geteuid().is_root() {
        return skip!(Machine, "mounting the claim with the checkpoints needs root");
    }
    let instance = open_team_data_of(VERSION);
    in_team(&instance, &["delete", "running"]);
    in_team(&instance, &["apply", "-f", &released_file(VERSION, "gates.yaml").to_string_lossy()]);
    in_team(&instance, &["resume", "stages"]);

    for (job, line) in [
        ("steps", "prepared 1 time"),
        ("stages", "first resumed from first"),
        ("stages", "second resumed from second"),
        ("stages", "named resumed from named"),
    ] {
        in_team(&instance, &["wait", job, "--timeout", "120s"]);
        let logs = in_team(&instance, &["logs", job]).stdout;
        assert!(logs.contains(line), "{line}: {logs}");
    }
}
