//! Compatibility with earlier versions: their data opens completely, and their clusters can be
//! upgraded one member at a time.

mod data_of_0_4;
mod data_of_0_5;
mod data_of_0_6;
mod data_of_0_7;

use std::path::{Path, PathBuf};
use std::process::Command;

use muster_tests::{Instance, Job, Members, Outcome, Role, muster, released_binary, skip, until};
use serde_json::Value;

use crate::gateway::gateway_url;
use crate::pipeline_commands::states;
use crate::slots::{
    allow_preemption, holder, kill_holder, offer_slots, release, submit, urgent, with_slots,
};

/// The release whose commands, flags, metrics and resources must still exist.
const LAST_RELEASE: &str = "0.7";

/// Returns the path of a file that `version` left behind; see `tests/released/README.md`.
fn released_file(version: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("released").join(version).join(name)
}

fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(path).expect("the file exists")
}

fn read_json(path: &Path) -> Value {
    serde_json::from_str(&read(path)).expect("the file holds JSON")
}

/// Whether a field may differ between two versions of the object that has it.
fn is_ignored(field: &str, old: &Value, new: &Value) -> bool {
    match field {
        // A version only signals change, and messages are for people.
        "resourceVersion" | "message" => true,
        // It dates the message. An experiment reports why it waits some time after the start.
        "lastUpdateTime" => old["message"] != new["message"],
        _ => false,
    }
}

/// Collects the fields of `old` that are missing or different in `new`. Added fields are allowed.
fn differences(at: &str, old: &Value, new: &Value, found: &mut Vec<String>) {
    match (old, new) {
        (Value::Object(fields), Value::Object(_)) => {
            for (name, value) in fields.iter().filter(|(name, _)| !is_ignored(name, old, new)) {
                differences(&format!("{at}.{name}"), value, &new[name], found);
            }
        }
        (Value::Array(old), Value::Array(items)) if old.len() == items.len() => {
            for (index, (value, new)) in old.iter().zip(items).enumerate() {
                differences(&format!("{at}[{index}]"), value, new, found);
            }
        }
        // Built-in roles cover the resources that were added since.
        (Value::Array(old), Value::Array(new))
            if at.starts_with("clusterroles ") && old.iter().all(|item| new.contains(item)) => {}
        // JSON does not distinguish 1 from 1.0.
        (_, Value::Number(new)) if new.is_f64() && old.as_f64() == new.as_f64() => {}
        _ if old == new => {}
        _ => found.push(format!("{at}: {old} is now {new}")),
    }
}

/// Returns an instance with a copy of the data directory that `version` wrote.
pub(crate) fn unpack_data_of(version: &str) -> Instance {
    let instance = Instance::new();
    unpack(&released_file(version, "data.tar.gz"), instance.data());
    instance
}

fn unpack(archive: &Path, directory: &Path) {
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(archive).args(["--strip-components", "1", "-C"]).arg(directory);
    assert!(tar.status().expect("tar runs").success());
}

/// Starts the current binary on a copy of the data directory that `version` wrote.
fn open_data_of(version: &str, flags: &[&str]) -> Instance {
    let mut instance = unpack_data_of(version);
    instance.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    instance.start(Role::Up);
    instance.wait_until_ready();
    instance
}

/// Compares every object that `version` showed with what is shown now.
fn changed_objects(instance: &Instance, version: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(released_file(version, "objects")).expect("it exists") {
        let path = entry.expect("it is readable").path();
        let resource = path.file_stem().expect("a name").to_string_lossy();
        let new = instance.muster(&["get", &resource, "-A", "-o", "json"]).ok().json();
        let items = new["items"].as_array().expect("a list");
        for old in read_json(&path)["items"].as_array().expect("a list") {
            let uid = &old["metadata"]["uid"];
            let name = &old["metadata"]["name"];
            let is_same =
                |new: &&Value| new["metadata"]["uid"] == *uid && new["metadata"]["name"] == *name;
            match items.iter().find(is_same) {
                Some(new) => differences(&format!("{resource} {name}"), old, new, &mut found),
                None => found.push(format!("{resource} {name} is gone")),
            }
        }
    }

    // The node is another machine now, and the job that was running starts again.
    let may_differ = [
        "nodes \"vm\".",
        "jobs \"running\".status",
        "pytorchjobs \"running\".status",
        "pods \"running-",
    ];
    found.retain(|difference| !may_differ.iter().any(|prefix| difference.starts_with(prefix)));
    // Built-in runtimes come with the binary, not with the data, and these have other images now.
    for framework in ["jax", "xgboost", "deepspeed"] {
        let runtime = format!("clustertrainingruntimes \"{framework}-distributed\".");
        found.retain(|difference| {
            let field = difference.strip_prefix(&runtime).and_then(|it| it.split_once(": "));
            !field.is_some_and(|(field, _)| {
                field.ends_with(".image") || field.contains("].template.spec.template.metadata")
            })
        });
    }
    found
}

/// Whether a difference is only the path of the data directory, or the port of the gateway.
fn is_of_another_place(instance: &Instance, difference: &str) -> bool {
    let mut moved =
        difference.replace("/srv/muster-release/data", &instance.data().to_string_lossy());
    for gateway in ["http://127.0.0.1:25022", "http://127.0.0.1:21302"] {
        moved = moved.replace(gateway, &gateway_url(instance));
    }
    moved.split_once(" is now ").is_some_and(|(old, new)| old.ends_with(&format!(": {new}")))
}

#[test]
fn data_of_0_1_opens_whole_and_can_be_used() {
    let instance = open_data_of("0.1", &[]);
    let mut found = changed_objects(&instance, "0.1");
    // Version 0.1 showed `Never` for all replicas, regardless of their role's policy.
    found.retain(|difference| !difference.contains(".spec.restartPolicy: \"Never\" is now"));
    assert_eq!(found, [""; 0], "{found:#?}");
    instance.muster(&["resume", "held"]).ok();
    instance.wait_for_phase("held", "Succeeded");
    assert!(instance.muster(&["logs", "held"]).ok().stdout.contains("rate 0.1"));
}

/// Runs a command in the namespace that holds the work of 0.2 and later.
#[track_caller]
fn in_team(instance: &Instance, arguments: &[&str]) -> Outcome {
    instance.muster(&[&["-n", "team-a"], arguments].concat()).ok()
}

/// Runs a command of the team in a folder.
#[track_caller]
fn run_in(instance: &Instance, folder: &Path, line: &str) -> Outcome {
    let arguments: Vec<&str> = ["-n", "team-a"].into_iter().chain(line.split(' ')).collect();
    Outcome::of(instance.command(&arguments).current_dir(folder).output().unwrap()).ok()
}

/// Compares the output of a command with the file that `version` wrote.
fn changed_output(instance: &Instance, version: &str, command: &str, file: &str) -> Vec<String> {
    let arguments: Vec<&str> = command.split(' ').chain(["-o", "json"]).collect();
    let shown = in_team(instance, &arguments).json();
    let mut found = Vec::new();
    differences(file, &read_json(&released_file(version, file)), &shown, &mut found);
    found
}

/// Compares the objects, and the output of commands, with what `version` showed.
fn changes(instance: &Instance, version: &str, commands: &[(&str, &str)]) -> Vec<String> {
    let mut found = changed_objects(instance, version);
    for (command, file) in commands {
        found.extend(changed_output(instance, version, command, file));
    }
    found.retain(|difference| !is_of_another_place(instance, difference));
    found
}

/// Compares the records of the data on nodes with what `version` showed.
fn changed_disks(instance: &Instance, version: &str) -> Vec<String> {
    let mut found = changed_output(instance, version, "disk list --cluster", "disk.json");
    // Sizes depend on the file system.
    found.retain(|difference| difference.contains(".data[") && !difference.contains(".size:"));
    found
}

/// Opens the data of 0.5 or later on a node like the one that wrote it.
fn open_runs_of(version: &str) -> Instance {
    let flags = ["--node-name", "node-1", "--capacity", "cpu=8,nvidia.com/gpu=2"];
    let instance = open_data_of(version, &flags);
    instance.wait_for_node();
    instance
}

/// Starts a coordinator from the backup that `version` wrote.
fn restore_backup_of(version: &str) -> Instance {
    let mut instance = Instance::new();
    instance.muster(&["restore", &released_file(version, "state.backup").to_string_lossy()]).ok();
    instance.start(Role::Coordinator);
    instance.wait_until_ready();
    instance
}

/// Whether a difference is in a condition that has changed because a restored cluster has no node
/// yet.
fn is_judged_anew(difference: &str) -> bool {
    let is_judged = difference.starts_with("inference") || difference.starts_with("workloads");
    is_judged && difference.contains(".status.conditions[")
}

/// Opens the data of 0.2 to 0.4 on a node like the one that wrote it.
fn open_team_data_of(version: &str) -> Instance {
    open_data_of(version, &["--node-name", "vm", "--capacity", "cpu=8,nvidia.com/gpu=2"])
}

/// Compares the objects, tokens and checkpoints of 0.2 or later with what is shown now.
fn changed_team_data(instance: &Instance, version: &str) -> Vec<String> {
    let mut found = changed_objects(instance, version);
    for (file, command) in [
        ("tokens.json", &["token", "list"][..]),
        ("checkpoints.json", &["checkpoints", "ls", "saved"]),
    ] {
        let shown = in_team(instance, &[command, &["-o", "json"]].concat()).json();
        differences(file, &read_json(&released_file(version, file)), &shown, &mut found);
    }
    for token in
        read_json(&released_file(version, "tokens.json"))["items"].as_array().expect("a list")
    {
        // Since 0.4, a token names its user, and the comparison above covers that.
        if token["user"].is_string() {
            continue;
        }
        let Some(name) = token["id"].as_str().and_then(|id| id.strip_prefix("user-")) else {
            continue;
        };
        let person = in_team(instance, &["user", "describe", name, "-o", "json"]).json();
        assert_eq!(
            (&person["owner"], &person["credentials"][0]["id"]),
            (&name.into(), &token["id"])
        );
    }
    in_team(instance, &["delete", "running"]);
    found
}

/// Lets the experiment `half` go on, and checks that it tries each value once.
fn finish_experiment(instance: &Instance, version: &str) {
    in_team(instance, &["apply", "-f", &released_file(version, "gates.yaml").to_string_lossy()]);
    in_team(
        instance,
        &["wait", "experiment/half", "--for=condition=Succeeded", "--timeout", "120s"],
    );
    let trials = in_team(
        instance,
        &["get", "trials", "-l", "katib.kubeflow.org/experiment=half", "-o", "json"],
    )
    .json();
    let trials = trials["items"].as_array().expect("a list").iter();
    let mut values: Vec<_> = trials
        .filter_map(|trial| trial["spec"]["parameterAssignments"][0]["value"].as_str())
        .collect();
    values.sort_unstable();
    assert_eq!(values, ["1", "2", "3", "4", "5", "6"]);
}

/// Version 0.2 showed `OnFailure` for the pods of a Job whose template says `Never`.
fn is_corrected_restart_policy(difference: &str) -> bool {
    difference.ends_with(".spec.restartPolicy: \"OnFailure\" is now \"Never\"")
}

#[test]
fn data_of_0_2_opens_whole_and_its_work_continues() {
    let instance = open_team_data_of("0.2");
    let mut found = changed_team_data(&instance, "0.2");
    found.retain(|difference| !is_corrected_restart_policy(difference));
    assert_eq!(found, [""; 0], "{found:#?}");

    finish_experiment(&instance, "0.2");
}

#[test]
fn data_of_0_3_opens_whole_and_its_work_continues() {
    let instance = open_team_data_of("0.3");
    let mut found = changed_team_data(&instance, "0.3");
    found.retain(|difference| !is_of_another_place(&instance, difference));
    assert_eq!(found, [""; 0], "{found:#?}");

    assert!(in_team(&instance, &["logs", "archived"]).stdout.contains("from the archive"));
    // The ledger keeps only sums after 90 days, so its single records are not compared.
    let usage = instance.muster(&["usage", "-A", "--since", "all", "-o", "csv"]).ok().stdout;
    for sums in ["bob,team-b,0.0012,0.0,1,", "operator,default,0.0,0.11658,1100,"] {
        assert!(usage.contains(sums), "{usage}");
    }

    continue_queues_and_pipelines(&instance, "0.3");
}

#[test]
fn the_backup_of_0_1_has_its_jobs_and_secrets() {
    let instance = restore_backup_of("0.1");
    assert_eq!(in_team(&instance, &["get", "job", "plain", "-o", "json"]).json()["kind"], "Job");
    assert!(in_team(&instance, &["get", "secret", "key", "-o", "json"]).json()["data"].is_object());
}

#[test]
fn the_backups_of_0_2_and_0_3_have_all_objects() {
    for version in ["0.2", "0.3"] {
        let instance = restore_backup_of(version);
        let mut found = changes(&instance, version, &[]);
        found.retain(|it| !is_corrected_restart_policy(it) && !is_judged_anew(it));
        assert_eq!(found, [""; 0], "{version}: {found:#?}");
    }
}

/// Runs the pipeline, whose cache keys have changed since, and lets the experiment and the queued
/// jobs finish.
fn continue_queues_and_pipelines(instance: &Instance, version: &str) {
    let pipeline = released_file(version, "pipeline.yaml");
    for expected in ["SUCCEEDED", "CACHED"] {
        let run =
            in_team(instance, &["pipeline", "run", &pipeline.to_string_lossy(), "-o", "json"]);
        assert_eq!(states(&run), [expected; 2]);
        assert_eq!(run.json()["outputs"]["parameters"]["Output"], 6);
    }

    finish_experiment(instance, version);

    let mut queue = instance.get("clusterqueue", "paused");
    queue["spec"]["stopPolicy"] = "None".into();
    instance.apply("queue.json", &queue.to_string()).ok();
    for job in ["queued", "dependent"] {
        in_team(instance, &["wait", job, "--timeout", "120s"]);
    }
}

#[test]
#[ignore = "verify: needs root to mount the claim"]
fn jobs_of_earlier_versions_resume_from_their_checkpoints() {
    if !rustix::process::geteuid().is_root() {
        return skip!(Machine, "mounting the claim with the checkpoints needs root");
    }
    for version in ["0.2", "0.3", "0.4"] {
        let instance = open_team_data_of(version);
        in_team(&instance, &["resume", "saved"]);
        in_team(&instance, &["wait", "saved", "--for=condition=Succeeded", "--timeout", "120s"]);

        // The job succeeds with its master, which may be before the worker has printed.
        until(&format!("both ranks of {version} have resumed"), || {
            let logs = in_team(&instance, &["logs", "saved"]).stdout;
            (logs.matches("resumed at 3: 3").count() == 2).then_some(())
        });
    }
}

#[test]
#[ignore = "verify: needs root and curl"]
fn the_services_and_notebooks_of_0_3_and_0_4_start_again() {
    if !rustix::process::geteuid().is_root() {
        return skip!(Machine, "mounting the notebook's home needs root");
    }
    start_service_and_notebook(&open_team_data_of("0.3"));

    let instance = open_team_data_of("0.4");
    start_service_and_notebook(&instance);
    assert_eq!(predict(&instance, "stored", "stored"), "first");
    in_team(&instance, &["model", "alias", "words", "live", "2"]);
    until("the service follows the alias", || {
        (predict(&instance, "stored", "stored") == "second").then_some(())
    });
}

fn predict(instance: &Instance, route: &str, model: &str) -> Value {
    let service = format!("{}/serving/team-a/{route}", gateway_url(instance));
    let mut curl = Command::new("curl");
    curl.args(["-fsS", "--noproxy", "*", "-d", "{}"]);
    curl.arg(format!("{service}/v1/models/{model}:predict"));
    Outcome::of(curl.output().expect("curl runs")).ok().json()["predictions"][0].take()
}

fn start_service_and_notebook(instance: &Instance) {
    assert_eq!(predict(instance, "prev-echo-predictor", "echo"), "two");
    assert_eq!(predict(instance, "latest-echo-predictor", "echo"), "three");
    let metrics = instance.get_http("/metrics").expect("metrics are served");
    let released = read(released_file(LAST_RELEASE, "metrics.txt"));
    for line in released.lines() {
        assert!(metrics.contains(line), "{line} is missing");
    }

    in_team(instance, &["notebook", "start", "lab", "--no-open"]);
    until("the notebook has found its home", || {
        in_team(instance, &["logs", "pod/lab-0"]).stdout.find("hello, start 2")
    });
}

#[test]
fn the_commands_flags_defaults_and_metrics_of_the_last_release_still_exist() {
    let mut missing = Vec::new();
    let commands = read_json(&released_file(LAST_RELEASE, "commands.json"));
    for (command, fragments) in commands.as_object().expect("an object") {
        let output = muster().args(command.split_whitespace()).arg("--help").output();
        let help = Outcome::of(output.expect("muster runs")).ok().stdout;
        let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
        let fragments = fragments.as_array().expect("a list").iter().filter_map(Value::as_str);
        let absent = fragments.filter(|fragment| !help.contains(fragment));
        missing.extend(absent.map(|fragment| format!("muster {command}: {fragment}")));
    }
    let metrics = Instance::up().get_http("/metrics").expect("metrics are served");
    let released = read(released_file(LAST_RELEASE, "metrics.txt"));
    // These appear after a request and a placement, so the test of the service checks them.
    let appear_later = ["muster_gateway_", "muster_scheduler_wait_seconds"];
    let expected =
        released.lines().filter(|line| !appear_later.iter().any(|name| line.contains(name)));
    missing.extend(expected.filter(|line| !metrics.contains(line)).map(str::to_owned));
    // The changelog has the upgrade step for each of these.
    assert_eq!(missing, ["muster pipeline schedule: [default: 100]"]);
}

#[test]
fn the_resources_and_short_names_of_the_last_release_still_exist() {
    let shown = Instance::new().muster(&["api-resources"]).ok().stdout;
    let rows: Vec<Vec<&str>> = shown.lines().map(|row| row.split_whitespace().collect()).collect();
    for released in read(released_file(LAST_RELEASE, "api-resources.txt")).lines() {
        let has_all_cells =
            |row: &Vec<&str>| released.split_whitespace().all(|it| row.contains(&it));
        assert!(rows.iter().any(has_all_cells), "{released} is missing from\n{shown}");
    }
}

#[test]
#[ignore = "long: needs the binary of the last release"]
fn members_are_upgraded_one_by_one_while_a_job_trains_and_clients_write() {
    let Some(earlier) = released_binary() else { return };
    let mut members = Members::start_with_binary(3, Some(&earlier));
    let data = members.agent.data().to_path_buf();
    let count = data.join("count");
    let gate = data.join("gate");
    let ticks = count.display();
    let open = gate.display();
    let script = format!("while [ ! -e {open} ]; do echo tick >> {ticks}; sleep 0.1; done");
    let trains = Job::shell("trains", 1, &script).write(&data);
    members.muster(&["apply", "-f", &trains.to_string_lossy()]).ok();

    members.agent.wait_for_phase("trains", "Running");
    let steps = || std::fs::read_to_string(&count).map_or(0, |text| text.lines().count());
    let mut written = 0;
    let mut write = |members: &Members| {
        for _ in 0..10 {
            let job = Job::shell(&format!("written-{written}"), 0, "true");
            let job = job.with("/spec/runPolicy", serde_json::json!({ "suspend": true }));
            let file = job.write(&data);
            members.muster(&["apply", "-f", &file.to_string_lossy()]).ok();
            written += 1;
        }
    };

    let leader = members.leader();
    let order = (0..3).filter(|member| *member != leader).chain([leader]).collect::<Vec<_>>();
    for member in order {
        let before = steps();
        members.instances[member].stop(Role::Coordinator);
        write(&members);
        members.instances[member].binary = None;
        members.instances[member].start(Role::Coordinator);
        members.instances[member].wait_until_ready();
        members.wait_for_voters(3);
        write(&members);
        members.wait_for_agreement(&[0, 1, 2]);
        until("the job goes on", || (steps() > before).then_some(()));
    }

    members.agent.stop(Role::Agent);
    members.agent.binary = None;
    members.agent.start(Role::Agent);
    members.agent.wait_for_node();
    std::fs::write(&gate, "").expect("the file system is writable");
    members.agent.wait_for_phase("trains", "Succeeded");
    assert_eq!(members.agent.job("trains").expect("it exists")["restarts"], 0);

    let list = members.muster(&["get", "jobs", "-o", "json"]).ok().json();
    assert_eq!(list["items"].as_array().map(Vec::len), Some(written + 1));
    let held = Job::shell("held", 0, "true");
    let held = held.with("/metadata/finalizers", serde_json::json!(["muster.dev/test"]));
    members.muster(&["apply", "-f", &held.write(&data).to_string_lossy()]).ok();
    members.muster(&["encryption", "rotate"]).ok();
    members.wait_for_agreement(&[0, 1, 2]);
}

#[test]
#[ignore = "long: needs the binary of the last release"]
fn jobs_are_placed_and_repaired_during_an_upgrade_and_preempted_after_it() {
    let Some(earlier) = released_binary() else { return };
    let mut members = Members::start_with_binary(3, Some(&earlier));
    offer_slots(&mut members.agent, 2);
    let agent = &members.agent;
    for name in ["old", "ending", "waiting", "last"] {
        submit(agent, holder(agent, name, 1));
    }
    agent.wait_for_phase("old", "Running");
    agent.wait_for_phase("ending", "Running");
    let restart = |member: &mut Instance, binary: Option<&Path>| {
        member.stop(Role::Coordinator);
        member.binary = binary.map(Path::to_path_buf);
        member.start(Role::Coordinator);
        member.wait_until_ready();
    };
    for member in [1, 2] {
        restart(&mut members.instances[member], None);
        members.wait_for_agreement(&[0, 1, 2]);
    }
    while members.leader() == 0 {
        restart(&mut members.instances[0], Some(&earlier));
    }

    release(agent, "ending");
    agent.wait_for_phase("waiting", "Running");
    let mut spare = Instance::new();
    spare.flags =
        ["--node-name", "spare", "--capacity", "example.com/slot=1"].map(String::from).into();
    (spare.servers, spare.token) = (agent.servers.clone(), agent.token.clone());
    agent.muster(&["suspend", "last"]).ok();
    let node_of = |name: &str| Some(agent.job(name)?["replicas"][0]["node"].as_str()?.to_owned());
    let first_node = node_of("waiting").expect("it runs");
    spare.start(Role::Agent);
    until("the spare is connected", || agent.sessions().filter(|count| *count == 2));
    agent.muster(&["nodes", "taint", "spare", "muster.dev/spare:NoSchedule"]).ok();
    agent.muster(&["resume", "last"]).ok();
    agent.muster(&["nodes", "cordon", &first_node]).ok();
    kill_holder(agent, "waiting");
    until("the spare replaces the node", || node_of("waiting").filter(|node| node == "spare"));
    members.wait_for_agreement(&[0, 1, 2]);

    restart(&mut members.instances[0], None);
    release(agent, "waiting");
    agent.muster(&["nodes", "uncordon", &first_node]).ok();
    agent.wait_for_phase("last", "Running");
    allow_preemption(agent);
    submit(agent, urgent(with_slots(Job::shell("urgent", 0, "true"), 2)));
    agent.wait_for_phase("urgent", "Succeeded");
    for name in ["old", "last"] {
        release(agent, name);
        agent.wait_for_phase(name, "Succeeded");
        assert_eq!(agent.job(name).expect("it exists")["restarts"], 0);
    }
    members.wait_for_agreement(&[0, 1, 2]);
}

#[test]
#[ignore = "long: needs the binary of the last release"]
fn logs_and_programs_work_when_only_the_agent_or_only_the_coordinator_is_upgraded() {
    let Some(earlier) = released_binary() else { return };
    for is_agent_upgraded in [true, false] {
        let mut members = Members::start_with_binary(1, Some(&earlier));
        let (instance, role) = if is_agent_upgraded {
            (&mut members.agent, Role::Agent)
        } else {
            (&mut members.instances[0], Role::Coordinator)
        };
        instance.stop(role);
        instance.binary = None;
        instance.start(role);
        members.instances[0].wait_until_ready();
        members.agent.wait_for_node();

        let job = Job::shell("mixed", 0, "echo started; sleep 600").write(members.agent.data());
        members.muster(&["apply", "-f", &job.to_string_lossy()]).ok();
        members.agent.wait_for_phase("mixed", "Running");
        until("the log has its line", || {
            members.muster(&["logs", "mixed"]).stdout.contains("started").then_some(())
        });
        let program = members.muster(&["exec", "mixed", "--", "sh", "-c", "echo inside; exit 7"]);
        assert_eq!((program.code, program.stdout.trim()), (7, "inside"));
        members.muster(&["delete", "mixed"]).ok();
    }
}
