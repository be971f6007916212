//! RayJobs, with the real Ray. The network of a team's cluster has no route out.

use std::fs;
use std::process::Command;

use muster_tests::{Net, TeamCluster, build_environment, has_programs, until};
use serde_json::{Value, json};

use super::{apply, run};

/// What stands in for the image `rayproject/ray`.
const RAY: &str = "ray[data,default,train,tune]";
const OLDEST_RAY: &str = "ray[default]==2.52.0";
const RAY_WITHOUT_TOKENS: &str = "ray==2.51.1";

/// The old releases have no build for Python 3.14.
fn image_for(packages: &str) -> &'static str {
    if [OLDEST_RAY, RAY_WITHOUT_TOKENS].contains(&packages) { "python:3.11" } else { "python" }
}

fn cluster_with(packages: &str) -> Option<TeamCluster> {
    let cluster = TeamCluster::up_with_image(image_for(packages), packages, &["--capacity=cpu=4"])?;
    compile_bytecode(packages);
    cluster.write("actors.py", include_str!("ray/actors.py"));
    Some(cluster)
}

/// Compiles an environment's modules. Otherwise Ray's agent compiles its imports at every start,
/// and may miss Ray's fixed limit of 15 seconds.
fn compile_bytecode(packages: &str) {
    let environment = build_environment(&[image_for(packages), "--packages", packages]);
    let mut compile = Command::new(environment.join("bin/python"));
    compile.args(["-m", "compileall", "-q", "-j0"]).arg(environment.join("lib"));
    let output = compile.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Returns the arguments that run a driver on two nodes with one CPU each.
fn on_two_nodes(packages: &str, rest: &str) -> String {
    format!("run --ray --nodes 2 --cpus 1 --image python --packages {packages} {rest}")
}

fn manifest(name: &str, packages: &str, entrypoint: &str) -> Value {
    let template = json!({
        "metadata": {"annotations": {"muster.dev/packages": packages}},
        "spec": {"containers": [{"name": "ray", "image": image_for(packages)}]},
    });
    json!({
        "apiVersion": "ray.io/v1",
        "kind": "RayJob",
        "metadata": {"name": name},
        "spec": {
            "entrypoint": entrypoint,
            "rayClusterSpec": {"headGroupSpec": {"template": template}},
        },
    })
}

fn add_two_workers(job: &mut Value) {
    let groups = &mut job["spec"]["rayClusterSpec"];
    let template = groups["headGroupSpec"]["template"].clone();
    groups["workerGroupSpecs"] =
        json!([{"groupName": "small", "replicas": 2, "template": template}]);
}

/// Requests so many of a node's four CPUs that no worker fits beside the head.
fn give_the_head_its_own_machine(job: &mut Value) {
    for (group, cpus) in [("headGroupSpec", 4), ("workerGroupSpecs/0", 1)] {
        let path = format!("/spec/rayClusterSpec/{group}/template/spec/containers/0");
        job.pointer_mut(&path).unwrap()["resources"] = json!({"requests": {"cpu": cpus}});
    }
}

/// Returns the machine of a pod.
fn machine_of(cluster: &TeamCluster, pod: &str) -> usize {
    let pod = run(cluster, &format!("get pod {pod} -o json")).json();
    TeamCluster::NODES[usize::from(pod["spec"]["nodeName"] == "node-2")]
}

/// Sends SIGKILL to the only process of this name on a machine, which has its own process table.
fn kill(cluster: &TeamCluster, machine: usize, name: &str) {
    let pids = cluster.shell_on(machine, &format!("pgrep -x {name}")).ok().stdout;
    assert_eq!(pids.lines().count(), 1, "{name}: {pids}");
    cluster.shell_on(machine, &format!("kill -9 {pids}")).ok();
}

fn wait_for_generation(cluster: &TeamCluster, generation: u32) {
    until(&format!("the driver of generation {generation} has its actors"), || {
        let job = run(cluster, "explain job -o json").json();
        assert_ne!(job["phase"], "Failed", "{job:#}");
        let is_current = job["generation"] == generation && job["phase"] == "Running";
        (is_current && cluster.muster(&["logs", "job"]).stdout.contains("head at")).then_some(())
    });
}

fn wait_until_no_process_is_left(cluster: &TeamCluster) {
    for node in TeamCluster::NODES {
        until("the node runs nothing of Ray", || {
            let processes = cluster.shell_on(node, "ps -eo args").ok().stdout;
            let names = ["ray::", "ray-dashboard", "muster-ray", "packages/ray/", "actors.py"];
            names.iter().all(|name| !processes.contains(name)).then_some(())
        });
    }
}

#[test]
#[ignore = "verify: needs root and kubectl"]
fn kubectl_shows_why_a_job_without_ray_has_failed() {
    if !has_programs(&["kubectl"]) {
        return;
    }
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("config", &run(&cluster, "kubeconfig").stdout);
    let kubectl = |rest: &str| cluster.shell(&format!("kubectl --kubeconfig config {rest}"));

    let mut job = manifest("plain", "", "true");
    job["spec"]["rayClusterSpec"]["headGroupSpec"]["template"]["metadata"] = json!({});
    cluster.write("job.json", &job.to_string());
    kubectl("apply -f job.json").ok();
    kubectl("wait rayjob/plain --for=jsonpath={.status.jobStatus}=FAILED --timeout=100s").ok();

    let status = &kubectl("get rayjob plain -o json").ok().json()["status"];
    assert_eq!([&status["jobDeploymentStatus"], &status["reason"]], ["Failed", "AppFailed"]);
    assert!(status["message"].as_str().unwrap().contains("has no Ray"), "{status:#}");
    assert!(kubectl("get rayjobs").ok().stdout.contains("DEPLOYMENT STATUS"));
    assert_eq!(kubectl("get pods -l ray.io/node-type=head -o name").stdout, "pod/plain-head-0\n");
}

/// Returns a job whose pods have one GPU each, and run a command before the launcher.
fn with_setup(name: &str, workers: u32, command: &str) -> Value {
    let resources = json!({"limits": {"nvidia.com/gpu": 1}});
    let container =
        json!({"name": "ray", "image": "python", "args": [command], "resources": resources});
    let template = json!({"spec": {"containers": [container]}});

    let mut job = manifest(name, "", "true");
    job["spec"]["rayClusterSpec"] = json!({
        "headGroupSpec": {"template": template},
        "workerGroupSpecs": [{"groupName": "gpu", "replicas": workers, "template": template}],
    });
    job
}

#[test]
#[ignore = "verify: needs root"]
fn jobs_wait_for_quota_count_in_the_ledger_and_do_not_succeed_without_a_driver() {
    let capacity = "--capacity=cpu=4,nvidia.com/gpu=2";
    let Some(cluster) = TeamCluster::up_with(&[], &[capacity]) else { return };
    cluster.admin(&["team", "update", TeamCluster::TEAM, "--gpus", "3"]).ok();
    apply(&cluster, &with_setup("holder", 2, "sleep 600"));
    cluster.wait_for_phase("holder", "Running");

    let cases = [
        ("comment", "true # a comment", "has no Ray"),
        ("exit", "exit 0", "before Ray could start"),
        ("exec", "exec true", "exec: command not found"),
    ];
    for (name, command, _) in cases {
        apply(&cluster, &with_setup(name, 0, command));
        cluster.wait_for_phase(name, "Queued");
    }
    let usage = run(&cluster, "usage --records -o json").json();
    let records = usage["items"].as_array().unwrap().iter();
    let held: Vec<_> = records.map(|row| json!([row["job"], row["kind"], row["gpus"]])).collect();
    assert_eq!(held, [json!(["holder", "RayJob", 3])]);

    run(&cluster, "delete rayjob holder");
    for (name, _, expected) in cases {
        cluster.wait_for_phase(name, "Failed");
        cluster.wait_for_logs(name, expected, 1);
    }
}

#[test]
#[ignore = "long: installs Ray, and runs alone because of its fixed timeouts"]
fn actors_run_on_both_nodes_and_the_driver_decides() {
    let Some(cluster) = cluster_with(RAY) else { return };
    let arguments = on_two_nodes(RAY, "--memory 4Gi --exit-code --env EXIT_CODE=7 -- actors.py");
    let outcome = cluster.muster(&arguments.split(' ').collect::<Vec<_>>());
    assert_eq!(outcome.code, 7, "{outcome:?}");
    assert_eq!(outcome.stdout.matches("actors on node-1 node-2").count(), 1, "{outcome:?}");
    assert!(outcome.stdout.contains("resources [2.0, 0, 8589934592.0]"), "{outcome:?}");
    wait_until_no_process_is_left(&cluster);

    cluster.write("pi.py", include_str!("../../../examples/ray/pi.py"));
    cluster.write("rayjob.yaml", include_str!("../../../examples/ray/rayjob.yaml"));
    let output = run(&cluster, "run rayjob.yaml").stdout;
    assert!(output.contains("pi is about 3.14, from 2 tasks"), "{output}");
    let status = &run(&cluster, "get rayjob pi -o json").json()["status"];
    assert_eq!([&status["jobStatus"], &status["jobDeploymentStatus"]], ["SUCCEEDED", "Complete"]);
    wait_until_no_process_is_left(&cluster);
}

#[test]
#[ignore = "long: installs Ray and torch, and runs alone because of its fixed timeouts"]
fn ray_train_computes_what_one_process_does() {
    let packages = format!("{RAY},torch");
    let Some(cluster) = cluster_with(&packages) else { return };
    cluster.write("train.py", include_str!("ray/train.py"));
    let output = run(&cluster, &on_two_nodes(&packages, "--env RAY_DEDUP_LOGS=0 -- train.py"));
    for node in ["node-1", "node-2"] {
        assert!(output.stdout.contains(&format!("of one process on {node}")), "{output:?}");
    }
    wait_until_no_process_is_left(&cluster);
}

#[test]
#[ignore = "long: installs Ray, and runs alone because of its fixed timeouts"]
fn the_gang_recovers_from_a_killed_worker_and_a_killed_head() {
    let Some(cluster) = cluster_with(RAY) else { return };
    run(&cluster, &on_two_nodes(RAY, "-d --name job -- actors.py hold"));

    wait_for_generation(&cluster, 1);
    kill(&cluster, machine_of(&cluster, "job-worker-0"), "raylet");
    wait_for_generation(&cluster, 2);
    kill(&cluster, machine_of(&cluster, "job-head-0"), "gcs_server");
    wait_for_generation(&cluster, 3);

    // The actors outlive the request to stop, so that a driver can save their state.
    run(&cluster, "suspend job");
    cluster.wait_for_logs("job", "saved the state of node-1 node-2", 1);
    wait_until_no_process_is_left(&cluster);

    run(&cluster, "resume job");
    wait_for_generation(&cluster, 4);
    run(&cluster, "exec job-head-0 -- touch /tmp/go");
    cluster.wait_for_phase("job", "Succeeded");
    wait_until_no_process_is_left(&cluster);
}

#[test]
#[ignore = "long: installs Ray, and runs alone because of its fixed timeouts"]
fn a_failure_of_the_job_api_restarts_the_gang_and_a_bad_request_does_not() {
    let Some(cluster) = cluster_with(RAY) else { return };
    let mut job = manifest("job", RAY, "python -u actors.py hold");
    // Only a driver with such settings is started through the job API.
    job["spec"]["runtimeEnvYAML"] = "env_vars: {GREETING: hello}".into();
    cluster.write("job.json", &job.to_string());
    run(&cluster, "run -d job.json");

    wait_for_generation(&cluster, 1);
    // The brackets keep the pattern from matching the shell's own command line.
    let kill_dashboard = "pkill -9 -f 'dashboard/dashboard[.]py'";
    cluster.shell_on(machine_of(&cluster, "job-head-0"), kill_dashboard).ok();
    wait_for_generation(&cluster, 2);
    cluster.shell_on(machine_of(&cluster, "job-head-0"), "pkill -9 -f '^ray::JobSupervisor'").ok();
    wait_for_generation(&cluster, 3);

    run(&cluster, "exec job-head-0 -- touch /tmp/go");
    cluster.wait_for_phase("job", "Succeeded");

    let mut job = manifest("bad", RAY, "true");
    job["spec"]["runtimeEnvYAML"] = "working_dir: /missing".into();
    apply(&cluster, &job);
    let job = cluster.wait_for_phase("bad", "Failed");
    assert_eq!(job["generation"], 1, "{job:#}");
    assert!(job.to_string().contains("/missing"), "{job:#}");
    wait_until_no_process_is_left(&cluster);
}

#[test]
#[ignore = "long: installs Ray, and runs alone because of its fixed timeouts"]
fn two_jobs_share_their_nodes_and_not_their_heads() {
    let Some(cluster) = cluster_with(RAY) else { return };
    run(&cluster, &on_two_nodes(RAY, "-d --name first -- actors.py hold"));
    let logs = cluster.wait_for_logs("first", "head at ", 1);
    let head = logs.lines().find_map(|line| line.split_once("head at ")).unwrap().1;

    cluster.write("neighbour.py", include_str!("ray/neighbour.py"));
    let output = run(&cluster, &on_two_nodes(RAY, &format!("-- neighbour.py {head}"))).stdout;
    assert!(output.contains("own nodes: 2"), "{output}");
    assert!(output.contains("the other head: AuthenticationError"), "{output}");

    let token = run(&cluster, "exec first-head-0 -- printenv RAY_AUTH_TOKEN").stdout;
    let token = token.trim();
    assert_eq!(token.len(), 64);
    let mut visible = run(&cluster, "logs first").stdout;
    visible += &run(&cluster, "get rayjobs,pods,events -o json").stdout;
    for pod in ["first-head-0", "first-worker-0"] {
        let machine = machine_of(&cluster, pod);
        visible += &cluster.shell_on(machine, "ps -eww -o args").ok().stdout;
        visible += &cluster.machines.log(machine);
        let ray_logs = "cat /tmp/muster-ray-*/ray/session_latest/logs/*.*";
        visible += &cluster.muster(&["exec", pod, "--", "sh", "-c", ray_logs]).ok().stdout;
    }
    assert!(!visible.contains(token));

    run(&cluster, "exec first-head-0 -- touch /tmp/go");
    let first = cluster.wait_for_phase("first", "Succeeded");
    assert_eq!(first["generation"], 1, "{}", run(&cluster, "logs first --generation 1").stdout);
}

#[test]
#[ignore = "long: installs Ray, and runs alone because of its fixed timeouts"]
fn ray_sends_no_report_and_asks_no_metadata_service() {
    let Some(cluster) = cluster_with(RAY) else { return };
    cluster.write("proxy.py", include_str!("ray/proxy.py"));
    cluster.shell("python3 proxy.py >/dev/null 2>&1 &").ok();
    let log = cluster.path(TeamCluster::WORKSTATION, TeamCluster::PROJECT).join("requests");
    until("the proxy listens", || log.exists().then_some(()));

    // The driver's own request shows that the proxy would see those of Ray.
    cluster.write("ask.py", "import ray, requests\nray.init()\nrequests.get('http://own.invalid')");
    let proxy = format!("http://{}:28080", Net::address(TeamCluster::WORKSTATION));
    let variables = format!("--env http_proxy={proxy} --env https_proxy={proxy}");
    run(&cluster, &on_two_nodes(RAY, &format!("{variables} -- ask.py")));
    assert_eq!(fs::read_to_string(log).unwrap(), "GET http://own.invalid/ HTTP/1.1\n");
}

#[test]
#[ignore = "long: installs two versions of Ray, and runs alone because of its fixed timeouts"]
fn a_runtime_environment_reaches_the_driver_in_the_newest_and_the_oldest_ray() {
    for packages in [RAY, OLDEST_RAY] {
        let Some(cluster) = cluster_with(packages) else { return };
        let mut job = manifest("job", packages, "python actors.py");
        job["spec"]["runtimeEnvYAML"] = "env_vars: {GREETING: hello, EXIT_CODE: '5'}".into();
        add_two_workers(&mut job);
        if packages == OLDEST_RAY {
            give_the_head_its_own_machine(&mut job);
        }

        cluster.write("job.json", &job.to_string());
        let outcome = cluster.muster(&["run", "--exit-code", "job.json"]);
        assert_eq!(outcome.code, 5, "{outcome:?}");
        assert_eq!(outcome.stdout.matches("with hello").count(), 1, "{outcome:?}");
        assert!(!outcome.stdout.contains("may attach the driver"), "{outcome:?}");
        wait_until_no_process_is_left(&cluster);
    }
}

#[test]
#[ignore = "long: installs Ray, and runs alone because of its fixed timeouts"]
fn an_old_ray_warns_if_the_head_shares_its_machine_with_an_isolated_worker() {
    let Some(cluster) = cluster_with(OLDEST_RAY) else { return };
    let mut job = manifest("job", OLDEST_RAY, "sleep 600");
    add_two_workers(&mut job);
    apply(&cluster, &job);
    cluster.wait_for_logs("job", "may attach the driver to a worker", 1);
}

#[test]
#[ignore = "long: installs Ray"]
fn a_ray_without_tokens_is_not_started() {
    let Some(cluster) = cluster_with(RAY_WITHOUT_TOKENS) else { return };
    apply(&cluster, &manifest("old", RAY_WITHOUT_TOKENS, "true"));
    let job = cluster.wait_for_phase("old", "Failed");
    assert!(job.to_string().contains("Ray 2.51.1 has no token authentication"), "{job:#}");
}
