//! Job policies, tested with programs on the host.

use muster_tests::{Instance, Job, Role, replica_processes, skip, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

/// Returns the types of a job's conditions that are true.
fn conditions(instance: &Instance, name: &str) -> Vec<String> {
    let job = instance.object(name);
    let all = job["status"]["conditions"].as_array().cloned().unwrap_or_default();
    let holding = all.iter().filter(|condition| condition["status"] == "True");
    holding.filter_map(|condition| condition["type"].as_str().map(ToOwned::to_owned)).collect()
}

fn wait_for_no_processes(instance: &Instance) {
    until("nothing is left", || replica_processes(instance.data()).is_empty().then_some(()));
}

/// An allocator can turn them off for its process and all descendants.
#[test]
fn a_job_keeps_transparent_huge_pages() {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let setting = status.lines().find(|line| line.starts_with("THP_enabled")).unwrap();

    let instance = Instance::up();
    let job = Job::shell("pages", 0, "grep THP_enabled /proc/self/status");
    let outcome = instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]).ok();
    assert!(outcome.stdout.contains(setting), "{outcome:?}");
}

#[test]
fn ranks_get_the_environment_of_the_training_operator() {
    let instance = Instance::up();
    let script =
        "env | grep -E '^(RANK|WORLD_SIZE|MASTER_|PET_|PYTHONUNBUFFERED|TORCHELASTIC_)' | sort";
    let job = Job::shell("env", 1, script).with("/spec/nprocPerNode", "2".into());
    let outcome = instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]).ok();
    let of = |rank: &str| -> Vec<String> {
        let prefix = format!("[{rank}] ");
        outcome
            .stdout
            .lines()
            .filter_map(|l| l.strip_prefix(&*prefix).map(ToOwned::to_owned))
            .collect()
    };

    let master = of("master-0");
    let worker = of("worker-0");
    for expected in [
        "MASTER_ADDR=127.0.0.1",
        "PET_MASTER_ADDR=127.0.0.1",
        "PET_NNODES=2",
        "PET_NODE_RANK=0",
        "PET_NPROC_PER_NODE=2",
        "PET_RDZV_BACKEND=c10d",
        "PYTHONUNBUFFERED=1",
        "RANK=0",
        "TORCHELASTIC_RESTART_COUNT=0",
        "TORCHELASTIC_USE_AGENT_STORE=True",
        "WORLD_SIZE=4",
    ] {
        assert!(master.iter().any(|line| line == expected), "{expected} is not in {master:#?}");
    }

    assert!(worker.iter().any(|line| line == "RANK=1"), "{worker:#?}");
    assert!(worker.iter().any(|line| line == "PET_NODE_RANK=1"), "{worker:#?}");
    let port =
        |lines: &[String]| lines.iter().find(|line| line.starts_with("MASTER_PORT=")).cloned();
    assert!(port(&master).is_some() && port(&master) == port(&worker));
}

#[test]
fn a_program_that_always_fails_ends_the_job_with_a_sentence() {
    let instance = Instance::up();
    let job = Job::shell("fails", 1, "echo about to fail; exit 3");
    let outcome = instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]);
    assert_eq!(outcome.code, 1, "{outcome:#?}");
    assert!(outcome.stdout.contains("about to fail"), "{outcome:#?}");
    assert!(outcome.stderr.contains("exit code 3"), "{outcome:#?}");
    assert!(outcome.stderr.contains("4 times in a row"), "{outcome:#?}");
    assert_eq!(conditions(&instance, "fails").last().map(String::as_str), Some("Failed"));
    wait_for_no_processes(&instance);
}

#[test]
#[ignore = "verify: starts daemons"]
fn backoff_limit_counts_restarts_and_never_allows_none() {
    let instance = Instance::up();
    let limited = Job::shell("limited", 0, "exit 9").with("/spec/runPolicy/backoffLimit", 1.into());
    instance.submit(limited).ok();
    instance.submit(Job::shell("never", 1, "exit 9").restart_policy("Never")).ok();
    instance.submit(Job::shell("permanent", 0, "exit 9").restart_policy("ExitCode")).ok();
    assert_eq!(instance.wait_for_phase("limited", "Failed")["restarts"], 1);
    assert_eq!(instance.wait_for_phase("never", "Failed")["restarts"], 0);
    assert_eq!(instance.wait_for_phase("permanent", "Failed")["restarts"], 0);
    assert!(!conditions(&instance, "never").contains(&"Restarting".to_owned()));
}

#[test]
#[ignore = "verify: starts daemons"]
fn an_exit_code_above_128_is_retried_under_exit_code() {
    let instance = Instance::up();
    let flag = instance.data().join("tried");
    let script = format!("if test -e {0}; then exit 0; fi; touch {0}; exit 130", flag.display());
    instance.submit(Job::shell("retryable", 0, &script).restart_policy("ExitCode")).ok();
    assert_eq!(instance.wait_for_phase("retryable", "Succeeded")["generation"], 2);
}

#[test]
#[ignore = "verify: starts daemons"]
fn the_deadline_ends_a_job_that_sleeps() {
    let instance = Instance::up();
    let job =
        Job::shell("late", 1, "sleep 1000").with("/spec/runPolicy/activeDeadlineSeconds", 1.into());
    instance.submit(job).ok();
    let job = instance.wait_for_phase("late", "Failed");
    assert!(job["detail"].as_str().is_some_and(|d| d.contains("activeDeadlineSeconds")), "{job:#}");
    wait_for_no_processes(&instance);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_finished_job_goes_when_its_time_to_live_is_over() {
    let instance = Instance::up();
    let job =
        Job::shell("brief", 0, "true").with("/spec/runPolicy/ttlSecondsAfterFinished", 0.into());
    instance.submit(job).ok();
    instance.muster(&["wait", "brief", "--for=delete", "--timeout=60"]).ok();
    assert_eq!(instance.muster(&["get", "pytorchjob", "brief"]).code, 3);
    until("its run is deleted too", || {
        (instance.muster(&["explain", "brief@1"]).code != 0).then_some(())
    });
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_time_to_live_frees_the_name_of_a_job_and_keeps_its_outputs() {
    let instance = Instance::up();
    let project = tempfile::tempdir().unwrap();
    let muster = |words: &str| {
        let mut command = instance.command(&Vec::from_iter(words.split(' ')));
        muster_tests::Outcome::of(command.current_dir(project.path()).output().unwrap())
    };
    for (name, script) in [("saves", "echo weights > model"), ("quiet", "true")] {
        let job = Job::shell(name, 0, script)
            .with("/metadata/annotations/muster.dev~1workspace", "private".into())
            .with("/spec/runPolicy/ttlSecondsAfterFinished", 0.into());
        muster(&format!("apply -f {}", job.write(instance.data()).display())).ok();
        muster(&format!("wait {name} --for=delete --timeout=60")).ok();
    }

    until("the run without outputs is deleted", || {
        (muster("explain quiet@1").code != 0).then_some(())
    });
    muster("cp saves@1:model .").ok();
    assert_eq!(std::fs::read_to_string(project.path().join("model")).unwrap(), "weights\n");
}

#[test]
fn suspend_frees_everything_and_resume_goes_on() {
    let instance = Instance::up();
    instance.submit(Job::shell("held", 1, "sleep 1000")).ok();
    instance.wait_for_phase("held", "Running");
    instance.muster(&["suspend", "held"]).ok();
    instance.wait_for_phase("held", "Suspended");
    wait_for_no_processes(&instance);
    assert!(conditions(&instance, "held").contains(&"Suspended".to_owned()));
    instance.muster(&["resume", "held"]).ok();
    let job = instance.wait_for_phase("held", "Running");
    assert_eq!(job["attempt"], 2, "{job:#}");
    instance.muster(&["delete", "held"]).ok();
    wait_for_no_processes(&instance);
    assert_eq!(instance.muster(&["get", "pytorchjob", "held"]).code, 3);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_job_of_kubernetes_is_suspended_and_resumed_too() {
    let instance = Instance::up();
    let file = instance.data().join("job.yaml");
    let job = "apiVersion: batch/v1\nkind: Job\nmetadata: {name: held}\nspec:\n  template: {spec: {restartPolicy: Never, containers: [{name: main, image: busybox, command: [sleep, '1000']}]}}\n";
    std::fs::write(&file, job).expect("the data directory is writable");
    instance.muster(&["apply", "-f", &file.to_string_lossy()]).ok();
    instance.wait_for_phase("held", "Running");
    instance.muster(&["suspend", "held"]).ok();
    instance.wait_for_phase("held", "Suspended");
    instance.muster(&["resume", "held"]).ok();
    instance.wait_for_phase("held", "Running");
}

#[test]
#[ignore = "verify: starts daemons"]
fn only_what_is_suspended_is_resumed() {
    let instance = Instance::up();
    instance.submit(Job::shell("short", 0, "true")).ok();
    instance.wait_for_phase("short", "Succeeded");
    for command in ["resume", "suspend"] {
        let refused = instance.muster(&[command, "short"]);
        assert!(refused.code == 3 && refused.stderr.contains("M1008"), "{refused:#?}");
    }
    instance.submit(Job::shell("long", 0, "exec sleep 1000")).ok();
    instance.wait_for_phase("long", "Running");
    let generation = || instance.object("long")["metadata"]["generation"].clone();
    let before = generation();
    assert_eq!(instance.muster(&["resume", "long"]).ok().stdout, "long is not suspended\n");
    assert_eq!(generation(), before);
    instance.muster(&["delete", "long"]).ok();
}

#[test]
#[ignore = "verify: starts daemons"]
fn whatever_a_script_forked_ends_with_its_rank() {
    let instance = Instance::up();
    let script = "(setsid sh -c 'trap \"\" TERM; while :; do sleep 1; done' &) ; nohup sleep 1000 \
        >/dev/null & sleep 0.2; exit 0";
    instance.submit(Job::shell("forks", 2, script)).ok();
    instance.wait_for_phase("forks", "Succeeded");
    wait_for_no_processes(&instance);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_worker_finishes_after_its_master_unless_the_manifest_asks_for_the_stop() {
    let instance = Instance::up();
    let folder = instance.data().display();
    for name in ["finishes", "stopped"] {
        let script = format!(
            "cd {folder}; trap 'exit 0' TERM
            if [ $RANK = 0 ]; then until [ -e {name}.begun ]; do sleep 0.05; done; exit; fi
            touch {name}.begun; until [ -e {name}.go ]; do sleep 0.05; done; touch {name}.done"
        );
        let job = Job::shell(name, 1, &script).each_template(|template| {
            template["spec"]["terminationGracePeriodSeconds"] = 1.into();
        });
        instance.submit(job).ok();
        let job = until("only the Worker is left", || {
            instance.job(name).filter(|job| job["gangPhase"] == "Draining")
        });
        assert_eq!(job["phase"], "Running");
    }

    let mut job = instance.object("stopped");
    job["spec"]["runPolicy"]["cleanPodPolicy"] = "Running".into();
    instance.apply("stopped.json", &job.to_string()).ok();
    instance.wait_for_phase("stopped", "Succeeded");
    let described = instance.muster(&["describe", "stopped"]).ok();
    assert!(described.stdout.contains("Stopped worker-0 as"), "{described:#?}");

    assert_eq!(instance.job("finishes").unwrap()["phase"], "Running");
    std::fs::write(instance.data().join("finishes.go"), "").unwrap();
    instance.wait_for_phase("finishes", "Succeeded");
    assert!(instance.data().join("finishes.done").exists());
    wait_for_no_processes(&instance);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_worker_that_has_to_be_stopped_has_not_succeeded_although_it_exits_with_0() {
    let instance = Instance::up_with(&["--node-name", "only"]);
    let script = "trap 'exit 0' TERM; echo begun; while [ $RANK = 1 ]; do sleep 0.05; done";
    instance.submit(Job::shell("cut", 1, script)).ok();
    instance.wait_for_logs("cut", "begun", 2);
    until("only the Worker is left", || {
        instance.job("cut").filter(|job| job["gangPhase"] == "Draining")
    });

    instance.muster(&["nodes", "drain", "only"]).ok();
    instance.wait_for_phase("cut", "Succeeded");
    let explained = instance.muster(&["explain", "cut", "-o", "json"]).ok().json();
    assert_eq!(explained["replicas"][1]["phase"], "Stopped", "{explained:#}");
    assert_eq!(instance.get("pod", "cut-worker-0")["status"]["phase"], "Failed");
    let described = instance.muster(&["describe", "cut"]).ok();
    assert!(described.stdout.contains("Stopped worker-0 because"), "{described:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_gang_that_does_not_fit_says_why_and_starts_when_there_is_room() {
    let instance = Instance::up_with(&["--capacity", "example.com/dongle=3"]);
    let wants = |name: &str, dongles: u32, script: &str| {
        Job::shell(name, 1, script).each_template(|template| {
            template["spec"]["containers"][0]["resources"] =
                json!({"limits": {"example.com/dongle": dongles}});
        })
    };
    instance.submit(wants("first", 1, "sleep 1000")).ok();
    instance.wait_for_phase("first", "Running");
    instance.submit(wants("second", 1, "true")).ok();
    let job = until("the second job says why it waits", || {
        instance.job("second").filter(|job| job["waitReason"] == "NotEnoughFree")
    });
    let wait = job["wait"].as_str().unwrap_or_default();
    assert!(wait.contains("example.com/dongle") && wait.contains("1 of 2 replicas"), "{wait}");
    instance.submit(wants("third", 4, "true")).ok();
    until("the third job can never run", || {
        instance.job("third").filter(|job| job["waitReason"] == "NeverFits")
    });
    instance.muster(&["delete", "first"]).ok();
    instance.wait_for_phase("second", "Succeeded");
}

#[test]
#[ignore = "verify: needs root"]
fn init_containers_run_first_and_volumes_are_shared_with_them() {
    let instance = Instance::up();
    let job = Job::shell("volumes", 1, "cat /scratch/greeting").each_template(|template| {
        let spec = &mut template["spec"];
        spec["volumes"] = json!([{"name": "scratch", "emptyDir": {}}]);
        spec["containers"][0]["volumeMounts"] =
            json!([{"name": "scratch", "mountPath": "/scratch"}]);
        spec["initContainers"] = json!([{
            "name": "greet",
            "image": "busybox",
            "command": ["sh", "-c", "echo hello from $(MUSTER_REPLICA) > /scratch/greeting"],
            "volumeMounts": [{"name": "scratch", "mountPath": "/scratch"}],
        }]);
    });
    let outcome = instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]);
    if outcome.stderr.contains("mount namespace") {
        skip!(Machine, "mount namespaces are not permitted here");
        return;
    }
    assert_eq!(outcome.code, 0, "{outcome:#?}");
    assert!(outcome.stdout.contains("[worker-0] hello from"), "{outcome:#?}");
}

#[test]
fn a_restarted_daemon_takes_running_ranks_over() {
    let mut instance = Instance::up();
    let flag = instance.data().join("go");
    let script = format!("while ! test -e {}; do sleep 0.1; done; echo done", flag.display());
    instance.submit(Job::shell("kept", 1, &script)).ok();
    instance.wait_for_phase("kept", "Running");
    let before = replica_processes(instance.data());
    instance.kill(Role::Up);
    let during = replica_processes(instance.data());
    assert!(before.iter().any(|pid| during.contains(pid)), "ranks outlive the daemon");
    instance.start(Role::Up);
    instance.wait_until_ready();
    std::fs::write(&flag, "").expect("the flag can be written");
    let job = instance.wait_for_phase("kept", "Succeeded");
    assert_eq!((&job["generation"], &job["restarts"]), (&json!(1), &json!(0)));
    instance.wait_for_logs("kept", "done", 2);
    wait_for_no_processes(&instance);
}

#[test]
#[ignore = "verify: starts daemons"]
fn an_orderly_stop_leaves_ranks_running_and_says_goodbye_quickly() {
    let mut instance = Instance::up();
    instance.submit(Job::shell("goes-on", 0, "sleep 1000")).ok();
    instance.wait_for_phase("goes-on", "Running");
    let started = std::time::Instant::now();
    instance.stop(Role::Up);
    assert!(started.elapsed() < std::time::Duration::from_secs(10));
    assert!(!replica_processes(instance.data()).is_empty());
    instance.start(Role::Up);
    instance.wait_until_ready();
    assert_eq!(instance.job("goes-on").map(|job| job["phase"].clone()), Some(json!("Running")));
    instance.muster(&["delete", "goes-on"]).ok();
    wait_for_no_processes(&instance);
}

#[test]
#[ignore = "verify: starts daemons"]
fn the_applied_records_are_made_anew_when_they_are_missing_or_damaged() {
    let mut instance = Instance::up();
    instance.submit(Job::shell("first", 0, "true")).ok();
    instance.wait_for_phase("first", "Succeeded");
    let before = instance.muster(&["status", "-o", "json"]).ok().json();
    instance.kill(Role::Up);
    let records = instance.data().join("coordinator/records");
    std::fs::remove_dir_all(&records).expect("there are records");
    instance.start(Role::Up);
    instance.wait_until_ready();
    assert_eq!(instance.object("first")["status"]["replicaStatuses"]["Master"]["succeeded"], 1);
    instance.kill(Role::Up);
    let file = records.join("db");
    let mut bytes = std::fs::read(&file).expect("sled's file");
    bytes.iter_mut().step_by(7).for_each(|byte| *byte ^= 0xff);
    std::fs::write(&file, bytes).expect("it can be written");
    instance.start(Role::Up);
    instance.wait_until_ready();
    assert!(instance.object("first")["metadata"]["uid"].is_string());
    let after = instance.muster(&["status", "-o", "json"]).ok().json();
    assert!(after["appliedIndex"].as_u64() >= before["appliedIndex"].as_u64());
    assert_eq!(after["cluster"], before["cluster"]);
}

#[test]
#[ignore = "verify: starts daemons"]
fn nothing_new_is_placed_on_a_node_whose_agent_has_gone() {
    let mut instance = Instance::up_with(&["--node-name", "before"]);
    instance.stop(Role::Up);
    instance.flags = vec!["--node-name".into(), "after".into()];
    instance.start(Role::Up);
    instance.wait_until_ready();
    instance.submit(Job::shell("here", 0, "true")).ok();
    instance.wait_for_phase("here", "Succeeded");
    let pods = instance.muster(&["get", "pods", "-o", "json"]).ok().json();
    assert_eq!(pods["items"][0]["spec"]["nodeName"], "after", "{pods:#}");
}

/// Runs a command against the embedded daemon of the instance's data directory.
fn embedded(instance: &Instance, arguments: &[&str]) -> muster_tests::Outcome {
    let mut command = instance.command(arguments);
    let output = command.env_remove("MUSTER_SERVER").output().expect("muster runs");
    muster_tests::Outcome::of(output)
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_detached_up_returns_after_its_node_has_connected() {
    let instance = Instance::new();
    let up = ["up", "-d", "--listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0"];
    // The node is new at the first start, and known at the second.
    for start in 1..=2 {
        let started = embedded(&instance, &up).ok();
        let log = std::fs::read_to_string(instance.data().join("daemon.log")).unwrap();
        let status = embedded(&instance, &["status", "-o", "json"]).ok().json();
        embedded(&instance, &["down"]).ok();

        assert!(!started.stderr.contains("has not connected"), "{started:?}");
        assert_eq!(status["sessions"], 1, "start {start}: {status:#}\n{log}");
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn whoever_starts_beside_a_dying_daemon_gets_a_living_one() {
    let instance = Instance::new();
    let up = ["up", "-d", "--listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0"];
    embedded(&instance, &up).ok();
    for signal in [Signal::TERM, Signal::KILL, Signal::TERM, Signal::KILL] {
        let status = embedded(&instance, &["status", "-o", "json"]).ok().json();
        let pid = status["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok());
        let pid = pid.and_then(Pid::from_raw).expect("a pid");
        kill_process(pid, signal).expect("it runs");
        // Wait until the daemon is shutting down but still holds the directory.
        let published = instance.data().join("endpoint.json");
        until("the signal has reached it", || {
            (signal == Signal::KILL || !published.exists()).then_some(())
        });
        embedded(&instance, &up).ok();
    }
    embedded(&instance, &["status"]).ok();
    embedded(&instance, &["down"]).ok();
}

#[test]
#[ignore = "verify: starts daemons"]
fn several_who_need_an_embedded_daemon_at_once_share_one() {
    let instance = Instance::new();
    let file = Job::shell("shared", 0, "true").write(instance.data());
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| embedded(&instance, &["run", "-d", &file.to_string_lossy()]).ok());
        }
    });
    embedded(&instance, &["down"]).ok();
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_data_directory_that_is_open_to_others_is_closed() {
    use std::os::unix::fs::PermissionsExt;
    let mut instance = Instance::new();
    let open = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(instance.data(), open).expect("it is ours");
    instance.start(Role::Up);
    instance.wait_until_ready();
    let mode = std::fs::metadata(instance.data()).expect("it exists").permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_second_start_finds_the_first_and_down_stops_it() {
    let instance = Instance::up();
    let data = instance.data().to_string_lossy().into_owned();
    let again = instance.command(&["up", "--data-dir", &data]).env_remove("MUSTER_SERVER").output();
    let again = muster_tests::Outcome::of(again.expect("muster runs")).ok();
    assert!(again.stderr.contains("already up"), "{again:#?}");
    let down =
        instance.command(&["down"]).env_remove("MUSTER_SERVER").output().expect("muster runs");
    muster_tests::Outcome::of(down).ok();
    assert_eq!(instance.get_http("/healthz"), None);
}

#[test]
fn the_http_door_tells_health_and_metrics() {
    let instance = Instance::up();
    instance.submit(Job::shell("counted", 0, "true")).ok();
    instance.wait_for_phase("counted", "Succeeded");
    assert_eq!(instance.get_http("/healthz").as_deref(), Some("ok\n"));
    assert_eq!(instance.get_http("/readyz").as_deref(), Some("ok\n"));
    until("the job is counted", || {
        let metrics = instance.get_http("/metrics")?;
        let counted = metrics.lines().any(|line| line == "muster_jobs{phase=\"Succeeded\"} 1");
        (counted && metrics.contains("muster_agent_sessions 1")).then_some(())
    });
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_missing_module_is_named_last_and_tried_twice_unless_the_job_allows_more() {
    let instance = Instance::up();
    let error = "ModuleNotFoundError: No module named 'nobody_has_it'";
    let job = |name| Job::shell(name, 0, "echo started; python3 -c 'import nobody_has_it'");
    let limited = job("limited").with("/spec/runPolicy", json!({"backoffLimit": 2}));
    for (job, starts) in [(job("plain"), 2), (limited, 3)] {
        let outcome = instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]);
        assert_eq!(
            (outcome.code, outcome.stdout.matches("started").count()),
            (1, starts),
            "{outcome:#?}"
        );
        assert!(
            outcome.stderr.lines().last().is_some_and(|line| line.contains(error)),
            "{outcome:#?}"
        );
    }
    assert!(instance.object("plain")["status"].to_string().contains(error));
    assert!(instance.muster(&["describe", "plain"]).ok().stdout.contains(error));
}

#[test]
#[ignore = "verify: needs root"]
fn a_pod_shows_its_termination_message_and_knows_its_host_name() {
    if !rustix::process::geteuid().is_root() {
        return skip!(Machine, "only root gives replicas their own /tmp and names");
    }
    let instance = Instance::up();
    let tolerations = json!([{"key": "a", "operator": "Exists", "effect": "NoSchedule"}]);
    for (name, path) in [("usual", None), ("named", Some("/tmp/last-words"))] {
        let file = path.unwrap_or("/dev/termination-log");
        let script = format!("getent hosts $HOSTNAME && printf $HOSTNAME > {file}");
        instance
            .submit(Job::shell(name, 0, &script).each_template(|template| {
                template["spec"]["containers"][0]["terminationMessagePath"] = json!(path);
                template["spec"]["tolerations"] = tolerations.clone();
            }))
            .ok();
        instance.wait_for_phase(name, "Succeeded");
        let name = format!("{name}-master-0");
        let pod = instance.muster(&["get", "pod", &name, "-o", "json"]).ok().json();
        let ended = &pod["status"]["containerStatuses"][0]["state"]["terminated"];
        assert_eq!(ended["message"], name, "{pod:#}");
        assert!(ended["startedAt"].is_string(), "{pod:#}");
        assert_eq!(pod["spec"]["tolerations"], tolerations);
        assert_ne!(std::fs::read_to_string(file).unwrap_or_default(), name, "it is on the machine");
    }
}
