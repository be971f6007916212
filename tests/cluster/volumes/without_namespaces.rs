//! An ordinary user who may not mount anything.

use std::fs;

use muster_tests::{Instance, Outcome, Role, muster_binary, skip, write_executable};
use serde_json::{Value, json};

/// Starts Muster as uid 4321, with a limit of zero for one kind of namespaces.
pub(crate) fn up_without(kind: &str) -> Option<Instance> {
    if !rustix::process::geteuid().is_root() {
        skip!(Machine, "it takes root to imitate a restricted user");
        return None;
    }
    let mut instance = Instance::new();
    let wrapper = instance.data().join("restricted");
    let script = format!(
        "#!/bin/sh
        exec unshare --user --map-user=4321 --map-group=4321 --keep-caps sh -ec '
            echo 0 >/proc/sys/user/max_{kind}_namespaces
            exec setpriv --inh-caps=-all --ambient-caps=-all \"$@\"' sh '{}' \"$@\"",
        muster_binary().display()
    );
    write_executable(&wrapper, &script);

    instance.binary = Some(wrapper);
    instance.start(Role::Up);
    instance.wait_until_ready();
    Some(instance)
}

/// Runs a shell command in a job that has `script` as `/muster-script/run.sh`, and further mounts.
fn run(instance: &Instance, name: &str, command: &str, script: &str, mounts: &[Value]) -> Outcome {
    let mounts = [&[json!({"name": "script", "mountPath": "/muster-script"})], mounts].concat();
    let config_map = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name},
        "data": {"run.sh": script},
    });
    let job = json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name},
        "spec": {"backoffLimit": 0, "template": {"spec": {
            "restartPolicy": "Never",
            "containers": [{
                "name": "main", "image": "ubuntu", "command": ["sh", "-ec", command],
                "volumeMounts": mounts,
            }],
            "volumes": [
                {"name": "script", "configMap": {"name": name}},
                {"name": "data", "hostPath": {"path": instance.data()}},
            ],
        }}},
    });
    let file = instance.data().join("job.yaml");
    fs::write(&file, format!("---\n{config_map}\n---\n{job}")).unwrap();
    instance.muster(&["run", file.to_str().unwrap()])
}

#[test]
#[ignore = "verify: needs root"]
fn volumes_are_relocated_and_doctor_says_why() {
    // Without mount namespaces, a user namespace can be entered but is useless, as on Ubuntu.
    for kind in ["user", "mnt"] {
        let Some(mut instance) = up_without(kind) else { return };
        // This user owns root's files, but nobody can create a folder in /proc.
        let data = json!({"name": "data", "mountPath": "/proc/results", "subPath": "new"});
        let command = "sh /muster-script/run.sh >/proc/results/namespace";
        let outcome = run(&instance, "hello", command, "readlink /proc/self/ns/user", &[data]).ok();
        assert!(outcome.stderr.contains("instead of /muster-script"), "{outcome:#?}");

        let own = fs::read_link(format!("/proc/{}/ns/user", instance.daemon(Role::Up).pid()));
        let seen = fs::read_to_string(instance.data().join("new/namespace")).unwrap();
        assert_eq!(seen.trim(), own.unwrap().to_str().unwrap());

        let findings = instance.muster(&["doctor", "-o", "json"]).json();
        let finding = findings.as_array().unwrap().iter().find(|found| found["check"] == "mounts");
        assert_eq!(finding.unwrap()["status"], "Warning");
    }
}

#[test]
#[ignore = "verify: needs root"]
fn a_relocation_that_could_change_the_result_is_refused() {
    let Some(instance) = up_without("user") else { return };
    let cases = [
        ("/proc/in", "", "", "neither the command nor a variable"),
        ("/proc/in", "/proc/in", "test -e /proc/in/last", "also names the path"),
        ("/proc/in", "host:/proc/in", "", "cannot be replaced safely"),
        ("/usr", "/usr", "", "by mistake"),
        ("/tmp/muster-missing", "/tmp/muster-missing", "", "by mistake"),
        ("/muster-script/in", "/muster-script/in", "", "another volume is mounted in it"),
    ];
    for (index, (path, argument, script, reason)) in cases.into_iter().enumerate() {
        let mount = json!({"name": "data", "mountPath": path});
        let command = format!("sh /muster-script/run.sh {argument}");
        let outcome = run(&instance, &format!("case-{index}"), &command, script, &[mount]);
        assert!(outcome.code == 1 && outcome.stderr.contains(reason), "{reason}: {outcome:#?}");
    }
}
