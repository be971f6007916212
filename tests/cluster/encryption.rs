//! Secrets at rest: their encryption, its keys, and backups.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use muster_tests::{Instance, Job, Members, Outcome, Role, until};
use serde_json::{Value, json};

use crate::kubernetes::Clients;
use crate::released::unpack_data_of;

const VALUE: &str = "correct-horse-battery-staple";

/// Returns the files below `directory` that hold `value`, plain or at any offset within base64.
pub(crate) fn files_with(directory: &Path, value: &str) -> Vec<String> {
    let mut grep = std::process::Command::new("grep");
    grep.env("LC_ALL", "C").args(["-rlaFs", "-D", "skip", "-e", value]);
    for offset in 0..3 {
        let encoded = BASE64_STANDARD.encode(format!("{}{value}", " ".repeat(offset)));
        // The first and last characters also depend on the neighbouring bytes.
        let stable = (offset * 8).div_ceil(6)..(offset + value.len()) * 8 / 6;
        grep.args(["-e", &encoded[stable]]);
    }
    assert!(directory.is_dir());
    let found = Outcome::of(grep.arg(directory).output().expect("grep runs"));
    found.stdout.lines().map(str::to_owned).collect()
}

#[track_caller]
fn assert_nowhere(instance: &Instance, value: &str) {
    assert_eq!(files_with(instance.data(), value), [""; 0]);
}

fn secret(name: &str, value: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name},
        "stringData": {"token": value}})
}

/// Writes a manifest outside of the data directories.
fn manifest_file(manifest: &Value) -> tempfile::NamedTempFile {
    let file = tempfile::Builder::new().suffix(".json").tempfile().unwrap();
    fs::write(file.path(), manifest.to_string()).unwrap();
    file
}

#[track_caller]
fn apply(instance: &Instance, manifest: &Value) {
    instance.muster(&["apply", "-f", text(manifest_file(manifest).path())]).ok();
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Returns a Secret's value, or `None` if it cannot be read now.
fn value_of(instance: &Instance, name: &str) -> Option<String> {
    let read = instance.muster(&["get", "secret", name, "-o", "json"]);
    if read.code != 0 {
        return None;
    }
    let encoded = read.json()["data"]["token"].as_str().expect("it is never empty").to_owned();
    Some(String::from_utf8(BASE64_STANDARD.decode(encoded).unwrap()).unwrap())
}

/// Returns a job that prints the length of a Secret's value, from a variable and from a file. Both
/// references are optional, so that the job could start without the value.
fn reader(name: &str, secret: &str) -> Value {
    let script = "echo length ${#TOKEN} $(wc -c < /tmp/muster-secret/token)";
    let reference = json!({"name": secret, "key": "token", "optional": true});
    let job = Job::shell(name, 0, script).each_template(|template| {
        let pod = &mut template["spec"];
        pod["volumes"] = json!([{"name": "s", "secret": {"secretName": secret, "optional": true}}]);
        let container = &mut pod["containers"][0];
        container["env"] = json!([{"name": "TOKEN", "valueFrom": {"secretKeyRef": reference}}]);
        container["volumeMounts"] = json!([{"name": "s", "mountPath": "/tmp/muster-secret"}]);
    });
    job.manifest()
}

#[track_caller]
fn assert_has_read(instance: &Instance, job: &str, value: &str) {
    instance.wait_for_phase(job, "Succeeded");
    let logs = instance.muster(&["logs", job]).ok().stdout;
    assert!(logs.contains(&format!("length {0} {0}", value.len())), "{logs}");
}

fn status(instance: &Instance) -> Value {
    instance.muster(&["encryption", "-o", "json"]).ok().json()
}

fn key_files(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter_map(|name| Some(name.strip_suffix(".key")?.to_owned())).collect()
}

fn keys_of(instance: &Instance) -> Vec<String> {
    key_files(&instance.data().join("keys"))
}

fn backup_key(folder: &Path, name: &str) -> PathBuf {
    let path = folder.join(name);
    fs::write(&path, format!("{name:x<44}\n")).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    path
}

#[track_caller]
fn assert_refused(instance: &Instance, arguments: &[&str], reason: &str) {
    let outcome = instance.muster(arguments);
    assert!(outcome.code == 3 && outcome.stderr.contains(reason), "{outcome:?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn no_file_holds_a_secret_and_a_lost_key_loses_only_secrets_until_it_is_back() {
    let mut instance = Instance::up();
    apply(&instance, &secret("kept", VALUE));
    apply(&instance, &secret("recreated", "the-first-value"));
    apply(&instance, &reader("first", "kept"));
    assert_has_read(&instance, "first", VALUE);
    until("the replica's files are removed", || {
        files_with(instance.data(), VALUE).is_empty().then_some(())
    });

    instance.kill(Role::Up);
    assert_nowhere(&instance, VALUE);
    let [key] = &keys_of(&instance)[..] else { panic!("one key") };
    let key_file = instance.data().join(format!("keys/{key}.key"));
    let saved_key = fs::read(&key_file).unwrap();
    fs::remove_dir_all(instance.data().join("keys")).unwrap();
    instance.start(Role::Up);
    instance.wait_until_ready();

    let missing = format!("its encryption key {key} is missing");
    assert_refused(&instance, &["get", "secret", "kept", "-o", "json"], &missing);
    assert!(instance.muster(&["get", "secrets"]).ok().stdout.contains("unreadable"));
    assert!(instance.muster(&["status"]).ok().stdout.contains("2 cannot be read"));
    assert_eq!(
        status(&instance)["unreadableSecrets"],
        json!(["default/kept", "default/recreated"])
    );
    until("the log says so", || instance.logs().contains("no member has this").then_some(()));
    apply(&instance, &reader("waiting", "kept"));
    until("the job says why it waits", || {
        instance.muster(&["describe", "waiting"]).ok().stdout.contains(&missing).then_some(())
    });

    apply(&instance, &secret("recreated", "the-second-value"));
    apply(&instance, &reader("second", "recreated"));
    assert_has_read(&instance, "second", "the-second-value");

    fs::write(&key_file, saved_key).unwrap();
    assert_has_read(&instance, "waiting", VALUE);
    assert_eq!(value_of(&instance, "recreated").unwrap(), "the-second-value");
    until("the returned key is replaced", || (!key_file.exists()).then_some(()));
    assert_eq!(value_of(&instance, "kept").unwrap(), VALUE);
}

#[test]
#[ignore = "long: starts daemons"]
fn one_command_removes_every_plain_value_from_the_data_of_a_release() {
    let values = [("0.1", "not a real one"), ("0.2", "s3cr3t"), ("0.3", "s3cr3t")];
    for (version, value) in values {
        let mut instance = unpack_data_of(version);
        instance.start(Role::Coordinator);
        instance.wait_until_ready();
        apply(&instance, &secret("deleted", VALUE));
        instance.muster(&["delete", "secret", "deleted"]).ok();
        assert_eq!(status(&instance)["enabled"], false);
        assert!(!files_with(instance.data(), value).is_empty(), "{version}");
        let read = |instance: &Instance| {
            let mut list = instance.muster(&["get", "secrets", "-A", "-o", "json"]).ok().json();
            list["items"][0]["metadata"]["resourceVersion"].take();
            list["items"].take()
        };
        let before = read(&instance);

        instance.muster(&["encryption", "enable"]).ok();
        instance.kill(Role::Coordinator);
        assert_nowhere(&instance, value);
        assert_nowhere(&instance, VALUE);

        instance.start(Role::Coordinator);
        instance.wait_until_ready();
        assert_eq!(read(&instance), before);
        let key = status(&instance)["key"].take();
        assert_eq!(
            instance.muster(&["encryption", "enable", "-o", "json"]).ok().json()["key"],
            key
        );
    }
}

#[test]
#[ignore = "long: starts daemons"]
fn backups_restore_without_the_clusters_key_and_only_with_the_owners() {
    let folder = tempfile::tempdir().unwrap();
    let key = backup_key(folder.path(), "right");
    let scheduled = folder.path().join("scheduled");
    let mut original = Instance::new();
    let flags = ["--backup-dir", text(&scheduled), "--backup-interval", "1s", "--backup-key-file"];
    original.coordinator_flags = flags.iter().chain([&text(&key)]).map(|&f| f.into()).collect();
    original.start(Role::Coordinator);
    original.wait_until_ready();
    apply(&original, &secret("token", VALUE));

    let plain = folder.path().join("plain.backup");
    let encrypted = folder.path().join("encrypted.backup");
    let taken = original.muster(&["backup", text(&plain)]).ok();
    assert!(taken.stderr.contains("holds 1 Secret in plain text"), "{taken:?}");
    original.muster(&["backup", text(&encrypted), "--key-file", text(&key)]).ok();
    until("a scheduled backup has it", || original.logs().contains("secrets=1").then_some(()));
    original.stop(Role::Coordinator);
    assert_eq!(files_with(folder.path(), VALUE), [text(&plain)]);

    let empty = Instance::new();
    let wrong = backup_key(folder.path(), "wrong");
    let cut = folder.path().join("cut.backup");
    let bytes = fs::read(&encrypted).unwrap();
    fs::write(&cut, &bytes[..bytes.len() - 1]).unwrap();
    assert_refused(&empty, &["restore", text(&encrypted)], "is encrypted");
    assert_refused(
        &empty,
        &["restore", text(&scheduled), "--key-file", text(&wrong)],
        "another key",
    );
    assert_refused(&empty, &["restore", text(&cut), "--key-file", text(&key)], "truncated");
    assert_eq!(fs::read_dir(empty.data()).unwrap().count(), 0);

    let with_key = |place| vec!["restore", place, "--key-file", text(&key)];
    let restores =
        [vec!["restore", text(&plain)], with_key(text(&encrypted)), with_key(text(&scheduled))];
    for restore in restores {
        let mut restored = Instance::new();
        restored.muster(&restore).ok();
        let keys = tempfile::tempdir().unwrap();
        restored.coordinator_flags = vec!["--encryption-key-dir".into(), text(keys.path()).into()];
        restored.start(Role::Coordinator);
        restored.wait_until_ready();

        assert_eq!(value_of(&restored, "token").unwrap(), VALUE);
        assert_nowhere(&restored, VALUE);
        assert_eq!(keys_of(&restored), [""; 0]);
        assert_eq!(json!(key_files(keys.path())), json!([status(&restored)["key"]]));
        assert_ne!(key_files(keys.path()), keys_of(&original));
    }
}

#[test]
#[ignore = "long: starts daemons"]
fn a_schedule_keeps_the_backups_from_before_a_key_was_lost() {
    let folder = tempfile::tempdir().unwrap();
    let backups = || {
        let entries = fs::read_dir(folder.path()).unwrap().flatten();
        entries.filter(|entry| entry.path().extension().is_some_and(|end| end == "backup")).count()
    };
    let mut instance = Instance::new();
    let flags =
        ["--backup-dir", text(folder.path()), "--backup-interval", "1s", "--backup-keep", "1"];
    instance.coordinator_flags = flags.map(Into::into).into();
    instance.start(Role::Coordinator);
    instance.wait_until_ready();
    apply(&instance, &secret("token", VALUE));
    until("the only backup has it", || {
        (instance.logs().contains("secrets=1") && backups() == 1).then_some(())
    });

    instance.kill(Role::Coordinator);
    fs::remove_dir_all(instance.data().join("keys")).unwrap();
    instance.start(Role::Coordinator);
    instance.wait_until_ready();
    until("old backups have been deleted once", || {
        (instance.logs().matches("before its loss are kept").count() >= 2).then_some(())
    });
    assert_eq!(files_with(folder.path(), VALUE).len(), 1);

    instance.muster(&["delete", "secret", "token"]).ok();
    until("the usual retention applies", || {
        (backups() == 1 && files_with(folder.path(), VALUE).is_empty()).then_some(())
    });
}

#[test]
#[ignore = "long: needs kubectl"]
fn kubectl_leaves_no_copy_and_can_replace_an_unreadable_secret_with_a_finalizer() {
    let Some(mut clients) = Clients::of(Instance::up()) else { return };
    let mut held = secret("held", VALUE);
    held["metadata"]["finalizers"] = json!(["example.org/hold"]);
    let file = manifest_file(&held);
    clients.run(&["apply", "-f", text(file.path())]).ok();
    let annotations = clients.json(&["get", "secret", "held"])["metadata"]["annotations"].take();
    assert!(annotations.to_string().contains(VALUE), "{annotations}");

    clients.instance.stop(Role::Up);
    assert_nowhere(&clients.instance, VALUE);
    fs::remove_dir_all(clients.instance.data().join("keys")).unwrap();
    clients.instance.start(Role::Up);
    clients.instance.wait_until_ready();

    clients
        .assert_refused(&["get", "secret", "held", "-o", "jsonpath={.data.token}"], "is missing");
    let mut copy = clients.json(&["get", "secrets"])["items"][0].take();
    copy["metadata"] = json!({"name": "copy"});
    clients
        .assert_refused(&["create", "-f", text(manifest_file(&copy).path())], "lacks its values");

    // `kubectl patch` reads the object first, so the finalizer goes with the new values.
    let replacement = manifest_file(&secret("held", "another-value"));
    clients.run(&["replace", "-f", text(replacement.path())]).ok();
    assert_eq!(value_of(&clients.instance, "held").unwrap(), "another-value");
    clients.run(&["delete", "secret", "held"]).ok();
}

/// Waits until all members have finished, and checks that they have only the current key.
fn wait_for_one_key(members: &Members) -> String {
    let status = until("all members are up to date", || {
        let status = members.muster(&["encryption", "-o", "json"]);
        (status.code == 0).then(|| status.json()).filter(|status| status["complete"] == true)
    });
    let key = status["key"].as_str().unwrap();
    assert_eq!(status["keys"].as_array().unwrap().len(), 1, "{status}");
    assert_eq!(status["keys"][0]["id"], key);
    for member in &members.instances {
        assert!(keys_of(member).iter().any(|file| file == key));
        assert_nowhere(member, VALUE);
    }
    key.to_owned()
}

#[test]
#[ignore = "long: starts daemons"]
fn members_that_were_down_joined_later_or_lost_the_key_get_it_over_tls() {
    let mut members = Members::start_secure(3);
    apply(&members.instances[0], &secret("token", VALUE));
    let first = wait_for_one_key(&members);

    members.instances[2].kill(Role::Coordinator);
    let partial = members.muster(&["encryption", "rotate", "--timeout", "2"]);
    assert!(partial.code == 5 && partial.stderr.contains("member 3"), "{partial:?}");
    members.instances[2].start(Role::Coordinator);
    members.join();
    members.wait_for_voters(4);
    let second = wait_for_one_key(&members);
    assert_ne!(first, second);

    let leader = members.leader();
    members.instances[leader].kill(Role::Coordinator);
    fs::remove_dir_all(members.instances[leader].data().join("keys")).unwrap();
    members.instances[leader].start(Role::Coordinator);
    members.instances[leader].wait_until_ready();
    assert_eq!(wait_for_one_key(&members), second);

    let key = fs::read_to_string(members.instances[0].data().join(format!("keys/{second}.key")));
    let key = key.unwrap();
    for member in &mut members.instances {
        member.kill(Role::Coordinator);
        assert_eq!(keys_of(member), [second.as_str()]);
        assert_eq!(files_with(member.data(), key.trim()).len(), 1, "only the key's own file");
    }

    let survivor = &mut members.instances[3];
    survivor.muster(&["recover"]).ok();
    survivor.start(Role::Coordinator);
    survivor.wait_until_ready();
    assert_eq!(value_of(survivor, "token").unwrap(), VALUE);
}

#[test]
#[ignore = "long: kills members"]
fn a_migration_and_rotations_survive_kills_at_every_step() {
    let mut first = unpack_data_of("0.3");
    first.start(Role::Coordinator);
    first.wait_until_ready();
    // The release's own node may have this machine's name.
    let mut agent = Instance::new();
    agent.flags = vec!["--node-name".into(), "added".into()];
    let mut members = Members::around(first, agent, 3);

    // These need several commands to be rewritten.
    let padding = "p".repeat(200_000);
    let value = |number: usize| format!("{VALUE}-{number}-{padding}");
    for number in 0..8 {
        apply(&members.agent, &secret(&format!("s{number}"), &value(number)));
    }
    members.wait_for_agreement(&[0, 1, 2]);
    assert!(members.instances.iter().all(|member| !files_with(member.data(), VALUE).is_empty()));

    let steps = ["encrypted with a new key", "snapshot written", "an earlier form of a Secret"];
    for round in 0..9 {
        let leader = members.leader();
        let victim = if round % 2 == 0 { leader } else { (leader + 1) % 3 };
        let watched = if round % 3 == 0 { leader } else { victim };
        let count =
            |members: &Members| members.instances[watched].logs().matches(steps[round % 3]).count();
        let before = count(&members);

        let mut rotate = members.agent.command(&["encryption", "rotate"]);
        let mut rotate = rotate.stdout(Stdio::null()).spawn().unwrap();
        until("the step is reached", || {
            (count(&members) > before || rotate.try_wait().unwrap().is_some()).then_some(())
        });
        members.instances[victim].kill(Role::Coordinator);
        members.instances[victim].start(Role::Coordinator);
        assert!(rotate.wait().unwrap().success(), "round {round}");

        wait_for_one_key(&members);
        for number in 0..8 {
            let name = format!("s{number}");
            assert!(until("it is read", || value_of(&members.agent, &name)) == value(number));
        }
    }

    members.wait_for_agreement(&[0, 1, 2]);
    for member in &members.instances {
        assert_nowhere(member, "s3cr3t");
    }
}
