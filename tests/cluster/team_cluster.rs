//! Each part of the product, as a member of a team uses it. See [`TeamCluster`].

mod adapters;
mod adding_nodes;
mod admission;
mod amd_gpus;
mod applied_folders;
mod artifacts;
mod auto_resume;
mod auto_resume_settings;
mod background_saves;
mod browser;
mod claim_merges;
mod clocks;
mod closed_network;
mod curves;
mod dashboard;
mod data_sets;
mod deleted_folders;
mod downloads;
mod earlier_runs;
mod examples;
mod fine_tuning;
mod folder_copies;
mod gpu_quotas;
mod gpu_sites;
mod gpu_test;
mod job_steps;
mod launchers;
mod leaving;
mod login_failover;
mod long_jobs;
mod maintenance;
mod model_pins;
mod model_versions;
mod moved_outputs;
mod moving_files;
mod names;
mod nginx;
mod node_health;
mod notebook_owners;
mod notebook_projects;
mod people;
mod pipeline_editor;
mod predictors;
mod preemption;
mod private_tmp;
mod ray;
mod readme;
mod reboots;
mod recovery;
mod repeated_runs;
mod restarts;
mod results_table;
mod resuming;
mod scratch_space;
mod secrets;
mod single_sign_on;
mod sites;
mod ssh;
mod storage;
mod store_access;
mod tables;
mod tensorboard;
mod trial_metrics;
mod tutorial;
mod warm_restarts;
mod workstation;

use std::process::Command;

use muster_tests::{Outcome, TeamCluster, muster_binary, until};
use serde_json::{Value, json};

const TRAINING: &str = include_str!("team_cluster/train.py");
const RESUMING: &str = include_str!("team_cluster/resume.py");
const PIPELINE: &str = include_str!("../released/0.3/pipeline.yaml");

fn apply(cluster: &TeamCluster, object: &Value) {
    cluster.apply("object.json", &object.to_string()).ok();
}

/// Runs `muster` as the member. The arguments are separated by spaces.
#[track_caller]
fn run(cluster: &TeamCluster, arguments: &str) -> Outcome {
    cluster.muster(&arguments.split(' ').collect::<Vec<_>>()).ok()
}

/// Returns the weights that each rank of `train.py` has printed.
fn weights(output: &str) -> Vec<&str> {
    output.lines().filter_map(|line| Some(line.split_once("weights: ")?.1)).collect()
}

#[test]
#[ignore = "verify: needs root"]
fn the_machines_share_no_files_or_processes() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("train.py", "");
    for node in TeamCluster::NODES {
        cluster
            .shell_on(node, "for d in /tmp /dev/shm /etc; do touch $d/of-$(hostname); done")
            .ok();
    }

    for machine in TeamCluster::COORDINATOR..=TeamCluster::WORKSTATION {
        let is_node = TeamCluster::NODES.contains(&machine);
        let marks = cluster.shell_on(machine, "find /tmp /dev/shm /etc -name 'of-node-*'").ok();
        assert_eq!(marks.stdout.lines().count(), if is_node { 3 } else { 0 }, "{marks:?}");

        let has_project = cluster.path(machine, TeamCluster::PROJECT).exists();
        assert_eq!(has_project, machine == TeamCluster::WORKSTATION, "machine {machine}");
        for owner in TeamCluster::COORDINATOR..TeamCluster::WORKSTATION {
            let has_data = cluster.path(machine, cluster.machines.data(owner)).exists();
            assert_eq!(has_data, machine == owner, "the data of {owner} on {machine}");
        }

        let agents =
            "cat /proc/[0-9]*/cmdline | tr '\\0' '\\n' | grep -cx -e '--isolate-user[s]' || :";
        let agents = cluster.shell_on(machine, agents).ok().stdout;
        assert_eq!(agents.trim(), if is_node { "1" } else { "0" }, "agents on {machine}");
    }

    assert_eq!(cluster.shell("id -un; hostname").ok().stdout, "ada\nworkstation\n");
    assert_eq!(cluster.muster(&["whoami", "-o", "name"]).ok().stdout.trim(), "ada");
}

#[test]
#[ignore = "verify: needs root"]
fn the_member_uses_tls_is_no_admin_and_runs_unprivileged_on_both_nodes() {
    let Some(cluster) = TeamCluster::up() else { return };
    assert!(cluster.machines.servers().starts_with("https://"));
    for forbidden in [&["user", "list"][..], &["get", "jobs", "-n", "default"]] {
        let refused = cluster.muster(forbidden);
        assert!(refused.code != 0 && refused.stderr.contains("ada"), "{refused:?}");
    }

    cluster.write("who.sh", "echo \"uid $(id -u) on $(hostname)\"");
    let output = run(&cluster, "run --nodes 2 --image busybox -- sh who.sh").stdout;
    assert!(output.contains(" on node-1") && output.contains(" on node-2"), "{output}");
    assert!(!output.contains("uid 0 "), "{output}");
}

#[test]
#[ignore = "long: installs PyTorch and the libraries around it"]
fn a_training_in_the_full_environment_gives_the_weights_of_torchrun() {
    let Some((cluster, python)) = TeamCluster::up_with_frameworks() else { return };
    cluster.write("train.py", TRAINING);
    let packages = TeamCluster::PACKAGES;
    let command = format!("run --nodes 2 --image python --packages {packages} -- python train.py");
    let output = run(&cluster, &command).stdout;

    let mut torchrun = Command::new(python);
    torchrun.args(["-m", "torch.distributed.run", "--nproc-per-node=2", "train.py"]);
    let reference = Outcome::of(cluster.as_member(&torchrun).output().unwrap()).ok().stdout;
    assert_eq!(weights(&reference).len(), 2, "{reference}");
    assert_eq!(weights(&output), weights(&reference), "{output}");
}

#[test]
#[ignore = "verify: needs root"]
fn a_job_whose_rank_is_killed_resumes_from_its_checkpoint() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("resume.py", RESUMING);
    let output = run(&cluster, "run --nodes 2 --image python -- python resume.py").stdout;

    for rank in 0..2 {
        assert!(
            output.contains(&format!("resumed at 3 with the state of rank {rank}")),
            "{output}"
        );
    }
    assert_eq!(cluster.wait_for_phase("resume", "Succeeded")["restarts"], 1);
}

#[test]
#[ignore = "verify: needs root"]
fn a_dry_run_names_the_packages_of_an_environment_that_the_nodes_do_not_see() {
    let Some(cluster) = TeamCluster::up() else { return };
    let script = "/usr/bin/python3 -m venv --without-pip ../own; . ../own/bin/activate
        package=$(echo ../own/lib/*/site-packages)/six-1.17.0.dist-info; mkdir $package
        printf 'Name: six\\nVersion: 1.17.0\\n' >$package/METADATA; touch $package/RECORD
        muster run --dry-run --workspace private -- python -c pass";

    let manifest = cluster.shell(script).ok().stdout;

    assert!(manifest.contains("six==1.17.0") && !manifest.contains("/own"), "{manifest}");

    let in_place = ". ../own/bin/activate; muster run --dry-run -- python -c pass";
    let in_place = cluster.shell(in_place).ok();
    assert!(in_place.stdout.contains("/own"), "{in_place:?}");
    assert!(in_place.stderr.contains("`--workspace private`"), "{in_place:?}");

    cluster.write("../outside.py", "pass");
    let outside = cluster.muster(&["run", "--dry-run", "--", "python", "../outside.py"]).ok();
    assert!(outside.stderr.contains("needs nodes that see this folder"), "{outside:?}");
}

#[test]
#[ignore = "verify: needs root"]
fn an_experiment_finds_the_best_value() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("loss.sh", "echo loss=$((($1 - 2) * ($1 - 2)))");
    let search = "--name search --search x=1,2,3 --minimize loss";
    run(&cluster, &format!("run {search} --image busybox -- sh loss.sh {{x}}"));

    let status = &run(&cluster, "get experiment search -o json").json()["status"];
    assert_eq!(status["trialsSucceeded"], 3, "{status:#}");
    assert_eq!(status["currentOptimalTrial"]["parameterAssignments"][0]["value"], "2");
}

#[test]
#[ignore = "verify: needs root"]
fn a_pipeline_passes_an_artifact_between_its_steps() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("pipeline.yaml", PIPELINE);

    let finished = run(&cluster, "pipeline run pipeline.yaml -p text=abc -o json").json();
    assert_eq!(finished["outputs"]["parameters"]["Output"], "abc\n".len(), "{finished:#}");
}

#[test]
#[ignore = "verify: needs root and curl"]
fn a_service_answers_the_member_and_refuses_a_request_without_a_token() {
    let Some(cluster) = TeamCluster::up() else { return };
    let server = "cd /tmp; echo 42 > answer; exec python -m http.server 8080";
    let container =
        json!({"name": "kserve-container", "image": "python", "command": ["sh", "-c", server]});
    let service = json!({
        "apiVersion": "serving.kserve.io/v1beta1", "kind": "InferenceService",
        "metadata": {"name": "model"}, "spec": {"predictor": {"containers": [container]}},
    });
    apply(&cluster, &service);
    run(&cluster, "wait isvc/model --timeout 120s");

    let authority = cluster.machines.data(TeamCluster::COORDINATOR).join("trust/ca.crt");
    let authority = std::fs::read_to_string(cluster.path(TeamCluster::COORDINATOR, authority));
    cluster.write("ca.crt", &authority.unwrap());
    let service = run(&cluster, "get isvc model -o json").json();
    let curl = format!("curl -sS --cacert ca.crt {}/answer", service["status"]["url"]);
    let header = format!("echo \"Authorization: Bearer $(cat {})\"", TeamCluster::TOKEN_FILE);

    assert_eq!(cluster.shell(&format!("{header} | {curl} -H @-")).ok().stdout, "42\n");
    let anonymous = cluster.shell(&format!("{curl} -o /dev/null -w '%{{http_code}}'")).ok();
    assert_eq!(anonymous.stdout, "401");
}

#[test]
#[ignore = "verify: needs root and curl"]
fn a_notebook_keeps_its_home_when_it_is_stopped_and_started() {
    let Some(cluster) = TeamCluster::up() else { return };
    let server = "echo started >> starts; exec python -m http.server 8888";
    let container = json!({"name": "lab", "image": "python", "command": ["sh", "-c", server]});
    let annotations = json!({"notebooks.kubeflow.org/http-rewrite-uri": "/"});
    let notebook = json!({
        "apiVersion": "kubeflow.org/v1", "kind": "Notebook",
        "metadata": {"name": "lab", "annotations": annotations},
        "spec": {"template": {"spec": {"containers": [container]}}},
    });
    apply(&cluster, &notebook);
    run(&cluster, "wait notebook/lab --for=condition=Ready --timeout 120s");

    run(&cluster, "notebook stop lab");
    assert_eq!(run(&cluster, "get notebook lab -o json").json()["status"]["phase"], "Stopped");
    run(&cluster, "notebook start lab --detach");
    run(&cluster, "wait notebook/lab --for=condition=Ready --timeout 120s");
    let starts = run(&cluster, "exec pod/lab-0 -- cat /home/jovyan/starts");
    assert_eq!(starts.stdout, "started\nstarted\n");

    // Without --detach, the command is the proxy of its link until it is stopped.
    run(&cluster, "notebook stop lab");
    let script = format!(
        r#"mkfifo link
        timeout 120 {muster} notebook start lab --no-open > link &
        read -r link < link
        curl -fsSL -c cookies -o /dev/null -w '%{{url_effective}}' "$link" > page
        curl -fsS -b cookies "$(cat page)starts"
        kill $!
        wait $!"#,
        muster = muster_binary().display()
    );
    assert_eq!(cluster.shell(&script).ok().stdout, "started\n".repeat(3));
}

#[test]
#[ignore = "verify: needs root"]
fn a_job_waits_in_the_queue_until_the_quota_is_free() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.admin(&["queue", "create", TeamCluster::TEAM, "--cpus", "1", "--no-cohort"]).ok();
    run(&cluster, "run -d --name first --cpus 1 --image busybox -- sleep 600");
    cluster.wait_for_phase("first", "Running");

    run(&cluster, "run -d --name second --cpus 1 --image busybox -- true");
    until("the second job waits for quota", || {
        run(&cluster, "explain second").stdout.contains("quota").then_some(())
    });
    run(&cluster, "delete first");
    cluster.wait_for_phase("second", "Succeeded");
}
