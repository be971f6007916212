//! Data sets on a single machine: without root, and from a bucket.

use std::fs;
use std::process::Command;
use std::time::SystemTime;

use muster_tests::{
    Instance, Outcome, Role, ShellPipeline, free_port, muster_binary, skip, until, write_executable,
};
use serde_json::Value;

use super::{place, start_paused};
use crate::pipelines::Minio;

#[test]
#[ignore = "verify: needs root"]
fn an_ordinary_user_reads_a_version_with_or_without_the_right_to_mount() {
    if !rustix::process::geteuid().is_root() {
        return skip!(Machine, "it takes root to limit namespaces");
    }

    // The daemon's own user namespace is the first.
    for namespaces in [100, 1] {
        let folder = tempfile::tempdir().unwrap();
        let wrapper = folder.path().join("muster");
        let script = format!(
            "#!/bin/sh\nexec unshare --user --map-root-user sh -ec '
            echo {namespaces} >/proc/sys/user/max_user_namespaces
            exec unshare --map-user=1000 --map-group=1000 \"$@\"' sh {} \"$@\"",
            muster_binary().display()
        );
        write_executable(&wrapper, &script);
        let mut instance = Instance::new();
        instance.binary = Some(wrapper);
        instance.start(Role::Up);
        instance.binary = None;
        instance.wait_until_ready();

        let labels = folder.path().join("labels");
        fs::write(&labels, "seven\n").unwrap();
        instance.muster(&["data", "add", "digits", labels.to_str().unwrap()]).ok();

        let script = "rm -f $1/labels || touch $1/new || (echo >$1/labels) || cat $1/labels";
        fs::write(folder.path().join("read.sh"), script).unwrap();
        let mut job =
            instance.command(&["run", "--image", "busybox", "--volume", "digits@1:/digits"]);
        job.args(["--", "sh", "read.sh", "/digits"]).current_dir(folder.path());
        let outcome = Outcome::of(job.output().unwrap()).ok();
        assert!(outcome.stdout.contains("seven"), "{outcome:?}");
        assert_eq!(outcome.stderr.contains("instead of /digits"), namespaces == 1, "{outcome:?}");
    }
}

#[test]
#[ignore = "long: needs MinIO and curl"]
fn a_version_outlives_changes_of_its_bucket_and_none_is_made_during_one() {
    let objects = tempfile::tempdir().unwrap();
    let server = format!("127.0.0.1:{}", free_port());
    let Some(_minio) = Minio::start(objects.path(), &server) else { return };
    let instance = Instance::up();

    let put = |key: &str, text: &str| {
        let file = instance.data().join("object");
        fs::write(&file, text).unwrap();
        let mut curl = Command::new("curl");
        curl.args("-fsS --retry 20 --retry-delay 1 --aws-sigv4 aws:amz:us-east-1:s3".split(' '));
        curl.args(["-u", "tester:open-sesame", "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
        curl.args(["--noproxy", "*", "-T"])
            .arg(file)
            .arg(format!("http://{server}/runs/set/{key}"));
        Outcome::of(curl.output().unwrap()).ok();
    };
    let add = |name: &str| {
        let mut command = instance.command(&["data", "add", name, "s3://runs/set", "-o", "json"]);
        command.env("AWS_ENDPOINT_URL", format!("http://{server}"));
        command.envs([("AWS_ACCESS_KEY_ID", "tester"), ("AWS_SECRET_ACCESS_KEY", "open-sesame")]);
        command
    };
    put("a/b/images", &"pixel".repeat(1_000_000));
    put("a.txt", "old\n");
    put("empty.txt", "");

    for (key, sent_bytes) in [("a.txt", 5_000_004), ("further", 4)] {
        let version = Outcome::of(add("digits").output().unwrap()).ok().json();
        assert_eq!([&version["files"], &version["sentBytes"]], [3, sent_bytes]);

        let store = instance.data().join("agent/data-sets/default.torn");
        let (client, locks) = start_paused(add("torn"), &[store], &version);
        put(key, "new\n");
        drop(locks);
        let refused = Outcome::of(client.wait_with_output().unwrap());
        assert!(refused.stderr.contains(&format!("has changed at set/{key}")), "{refused:?}");
    }
    assert_eq!(instance.muster(&["data", "list", "-o", "name"]).stdout, "digits@1\ndigits@2\n");

    let job =
        "run --image busybox --volume digits@1:/digits -- cat /digits/a.txt /digits/empty.txt";
    let outcome = instance.muster(&job.split(' ').collect::<Vec<_>>()).ok();
    assert!(outcome.stdout.contains("old\n"), "{outcome:?}");
}

/// Adds a version of `digits` with the files `a/labels` and `b/labels`.
fn add_clean(instance: &Instance, text: &str) -> Value {
    let folder = tempfile::tempdir().unwrap();
    for part in ["a", "b"] {
        fs::create_dir(folder.path().join(part)).unwrap();
        fs::write(folder.path().join(part).join("labels"), format!("{part}-{text}\n")).unwrap();
    }
    let source = folder.path().to_str().unwrap();
    instance
        .muster(&["data", "add", "digits", source, "--alias", "clean", "-o", "json"])
        .ok()
        .json()
}

#[test]
#[ignore = "verify: needs mounts"]
fn a_resumed_job_keeps_its_version_when_the_alias_has_moved() {
    let instance = Instance::up();
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("fit.sh"), "cat $1 | tee model; false").unwrap();
    let run = |options: &str| {
        let words = format!(
            "run --image busybox --workspace private {options} -- sh fit.sh /digits/a/labels"
        );
        let mut command = instance.command(&Vec::from_iter(words.split(' ')));
        Outcome::of(command.current_dir(folder.path()).output().unwrap())
    };
    add_clean(&instance, "one");
    run("--volume digits@clean:/digits");
    add_clean(&instance, "two");

    let resumed = run("--resume fit -e LR=1 --volume digits@clean:/digits");
    assert!(resumed.stdout.contains("a-one") && !resumed.stdout.contains("a-two"), "{resumed:?}");
    assert!(resumed.stderr.contains("continues with data://digits@1"), "{resumed:?}");
    let changed = run("--resume fit --volume digits@2:/digits");
    assert!(changed.stdout.contains("a-two"), "{changed:?}");
    assert!(changed.stderr.contains("from data://digits@1 to data://digits@2"), "{changed:?}");

    instance.muster(&["model", "add", "net", "job://fit/model"]).ok();
    let shown = instance.muster(&["model", "show", "net"]).ok().stdout;
    assert!(shown.contains("volume:/digits = data://digits@2\n"), "{shown}");
    assert!(shown.contains("volume:/digits:earlier = data://digits@1\n"), "{shown}");
}

#[test]
#[ignore = "verify: needs mounts"]
fn a_custom_cache_key_tells_the_folders_of_a_version_apart() {
    let instance = Instance::up();
    add_clean(&instance, "one");
    let text =
        ShellPipeline::new("reads").step("read", &[], "grep a-one /digits/labels > $0").to_yaml();
    let text = text.replace(r#""enableCache":"#, r#""cacheKey":"mine","enableCache":"#);
    assert!(text.contains("mine"), "{text}");
    let file = instance.data().join("pipeline.yaml");
    fs::write(&file, text).unwrap();

    let run =
        |volume| instance.muster(&["pipeline", "run", file.to_str().unwrap(), "--volume", volume]);
    run("digits@1/a:/digits").ok();
    let other = run("digits@1/b:/digits");
    assert_eq!(other.code, 1);
    assert!(other.stderr.contains("code 1"), "{}", other.stderr);
}

#[test]
fn a_copy_of_an_unknown_version_stays_for_a_week_however_old_it_is() {
    let instance = Instance::up();
    let version = add_clean(&instance, "one");
    let sets = instance.data().join("agent/data-sets");
    let copy = place(&sets.join("default.later"), "entries", &version);
    let make_old =
        |path| fs::File::open(path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();

    // This is what a coordinator finds that is restored after a long outage.
    make_old(place(&sets.join("default.digits"), "entries", &version).join("kept"));
    fs::rename(sets.join("default.digits"), sets.join("default.later")).unwrap();
    add_clean(&instance, "two");
    assert!(copy.join("files/a/labels").exists());

    make_old(copy.join("unknown"));
    add_clean(&instance, "three");
    until("the copy is deleted", || (!copy.exists()).then_some(()));
}

#[test]
fn a_data_set_counts_for_its_team_and_one_without_room_is_not_read() {
    let instance = Instance::up();
    let file = instance.data().join("rows");
    let add = || instance.muster(&["data", "add", "rows", file.to_str().unwrap(), "-n", "default"]);
    fs::write(&file, "12345").unwrap();
    add().ok();

    let listed = instance.muster(&["data", "list", "-A", "-n", "other", "-o", "json"]).ok().json();
    assert_eq!(listed["items"][0]["namespace"], "default");
    let node = &instance.muster(&["disk", "--cluster", "-o", "json"]).ok().json()[0];
    let item = node["data"].as_array().unwrap().iter().find(|item| item["kind"] == "data-set");
    let item = item.unwrap_or_else(|| panic!("{node:#}"));
    assert!(item["namespace"] == "default" && item["name"] == "rows" && item["size"] == 5);

    // Hashing it would take hours.
    fs::File::create(&file).unwrap().set_len(15 << 40).unwrap();
    assert_eq!(add().code, 3);
}
