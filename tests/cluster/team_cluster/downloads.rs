//! A member mounts buckets, the hub and read-only claims on nodes that share no files.

use std::fs;
use std::process::Stdio;

use muster_tests::{Net, Outcome, ShellPipeline, TeamCluster, until, until_message};
use serde_json::json;
use tempfile::TempDir;

use super::fine_tuning::{HUB_FOLDER, hub_address, start_hub, tuning};
use super::{apply, run};
use crate::pipelines::Minio;

const ON_BOTH: &str = "--nodes 2 --image busybox";

/// Runs a shell script as a job.
fn job(cluster: &TeamCluster, options: &str, script: &str) -> Outcome {
    let words = ["run"].into_iter().chain(options.split(' ')).chain(["--", "sh", "-ec", script]);
    cluster.muster(&words.collect::<Vec<_>>())
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is missing in:\n{text}");
}

#[track_caller]
fn assert_both_print(outcome: Outcome, line: &str) {
    let outcome = outcome.ok();
    assert_eq!(outcome.stdout.matches(&format!("{line}\n")).count(), 2, "{outcome:?}");
}

#[track_caller]
fn assert_never_starts(outcome: &Outcome, reason: &str) {
    assert!(outcome.code != 0 && outcome.stdout.is_empty(), "{outcome:?}");
    assert_has(&outcome.stderr, reason);
}

/// MinIO in the coordinator's network, with the Secret `s3` for it.
struct Bucket {
    _server: Minio,
    _folder: TempDir,
}

impl Bucket {
    fn address() -> String {
        format!("{}:9000", Net::address(TeamCluster::COORDINATOR))
    }

    fn start(cluster: &TeamCluster) -> Option<Self> {
        let folder = tempfile::tempdir().unwrap();
        let wrap = |command| cluster.machines.net.on(TeamCluster::COORDINATOR, &command);
        let server = Minio::spawn(folder.path(), &Self::address(), wrap)?;
        until("MinIO stores an object", || {
            (Self::put(cluster, "up", "up").code == 0).then_some(())
        });
        let entries = json!({
            "AWS_ENDPOINT_URL": format!("http://{}", Self::address()),
            "AWS_ACCESS_KEY_ID": "tester",
            "AWS_SECRET_ACCESS_KEY": "open-sesame",
        });
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s3"}, "stringData": entries,
        });
        apply(cluster, &secret);
        Some(Self { _server: server, _folder: folder })
    }

    fn put(cluster: &TeamCluster, key: &str, text: &str) -> Outcome {
        cluster.shell(&format!(
            "curl -fsS --noproxy '*' -X PUT --aws-sigv4 aws:amz:us-east-1:s3 -u tester:open-sesame \
             -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' -d {text} 'http://{}/runs/{key}'",
            Self::address()
        ))
    }
}

#[test]
#[ignore = "verify: needs root, MinIO and curl"]
fn ranks_trials_and_restarts_read_the_same_files_of_a_bucket() {
    let Some(cluster) = TeamCluster::up() else { return };
    let Some(_bucket) = Bucket::start(&cluster) else { return };
    Bucket::put(&cluster, "set/part/a", "1").ok();
    let mount = "--secret s3 --volume s3://runs/set:/data";
    let read = "touch /data/x 2>&- && exit 1; echo loss=$(cat /data/part/a)";
    assert_both_print(job(&cluster, &format!("{ON_BOTH} {mount}"), read), "loss=1");
    let search = format!("--name search --search x=1,2 --minimize loss --image busybox {mount}");
    job(&cluster, &search, &format!(": {{x}}; {read}")).ok();

    // The job moves to a node that has never had its files, after the bucket has lost them too.
    Bucket::put(&cluster, "set/part/a", "2").ok();
    cluster.admin(&["nodes", "cordon", "node-2"]).ok();
    let options = format!("-d --name long --image busybox {mount}");
    job(&cluster, &options, &format!("{read} $(hostname); exec sleep 600")).ok();
    cluster.wait_for_logs("long", "loss=2 node-1", 1);
    run(&cluster, "suspend long");
    Bucket::put(&cluster, "set/part/a", "3").ok();
    cluster.admin(&["nodes", "cordon", "node-1"]).ok();
    cluster.admin(&["nodes", "uncordon", "node-2"]).ok();
    run(&cluster, "resume long");
    cluster.wait_for_logs("long", "loss=2 node-2", 1);
}

#[test]
#[ignore = "verify: needs root, MinIO and curl"]
fn no_job_starts_on_a_bucket_that_is_misspelt_closed_or_changing() {
    let Some(cluster) = TeamCluster::up() else { return };
    let Some(_bucket) = Bucket::start(&cluster) else { return };
    let attempt =
        |options: &str| job(&cluster, &format!("--image busybox {options}"), "echo started");
    assert_never_starts(&attempt("--secret s3 --volume s3://runs/sett:/data"), "nothing is there");
    assert_never_starts(&attempt("--secret s3 --volume s3://rnus/set:/data"), "NoSuchBucket");
    let endpoint = format!("--env AWS_ENDPOINT_URL=http://{}", Bucket::address());
    let anonymous = attempt(&format!("{endpoint} --volume s3://runs/up:/data"));
    assert_never_starts(&anonymous, "--secret AWS_ACCESS_KEY_ID");

    // The relay holds back the download, so that the change is certain to fall into it.
    Bucket::put(&cluster, "set/a", "1").ok();
    cluster.write("relay.py", include_str!("relay.py"));
    let relay = "run -d --name relay --image python --node-selector kubernetes.io/hostname=node-1";
    run(
        &cluster,
        &format!("{relay} -- python relay.py {}", Net::address(TeamCluster::COORDINATOR)),
    );
    cluster.wait_for_logs("relay", "listening", 1);
    let endpoint =
        format!("--env AWS_ENDPOINT_URL=http://{}:9000", Net::address(TeamCluster::NODES[0]));
    attempt(&format!("-d --name moving --secret s3 {endpoint} --volume s3://runs/set:/data")).ok();
    cluster.wait_for_logs("relay", "holding", 1);
    Bucket::put(&cluster, "set/b", "2").ok();
    run(&cluster, "exec relay -- touch go");
    cluster.wait_for_phase("moving", "Failed");
    assert_has(&run(&cluster, "describe moving").stdout, "changed during the download, at b");
}

fn put_on_hub(cluster: &TeamCluster, path: &str, text: &str) {
    let file = cluster.path(TeamCluster::NODES[0], format!("{HUB_FOLDER}/{path}"));
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, text).unwrap();
}

#[test]
#[ignore = "long: needs root"]
fn a_slow_download_shows_progress_and_leaves_the_gpus_to_others() {
    let flags = ["--capacity", "cpu=16,nvidia.com/gpu=1"];
    let Some(cluster) = TeamCluster::up_with(&[], &flags) else { return };
    put_on_hub(&cluster, "datasets/team/rows/a", "1234");
    put_on_hub(&cluster, "paused", "");
    start_hub(&cluster);
    cluster.write("read.sh", "echo $(cat /data/a) after $TORCHELASTIC_RESTART_COUNT restarts");
    let command = format!(
        "run --name slow {ON_BOTH} --gpus 1 --max-restarts 0 --env HF_ENDPOINT={} \
         --volume hf://datasets/team/rows:/data -- sh read.sh",
        hub_address()
    );
    let mut slow = cluster.command(&command.split(' ').collect::<Vec<_>>());
    let mut slow = slow.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    until_message(&mut slow, "fetching hf://datasets/team/rows: 2");

    assert_both_print(job(&cluster, &format!("{ON_BOTH} --gpus 1"), "echo other"), "other");
    cluster.shell_on(TeamCluster::NODES[0], &format!("rm {HUB_FOLDER}/paused")).ok();
    assert_both_print(Outcome::of(slow.wait_with_output().unwrap()), "1234 after 0 restarts");
}

#[test]
#[ignore = "verify: needs root"]
fn a_version_names_what_the_initializers_have_downloaded() {
    let Some(cluster) = TeamCluster::up() else { return };
    put_on_hub(&cluster, "team/base-git/weights", "base");
    start_hub(&cluster);
    let exact = format!("hf://team/base-git:{}", "c0".repeat(20));
    for file in ["first.jsonl", "second.jsonl"] {
        cluster.write(file, "{}");
        let mut tune = tuning("tune", "base-git", file);
        let script = "touch /workspace/model/new; cat /workspace/model/.source | tee result";
        tune["spec"]["trainer"] = json!({"image": "busybox", "command": ["sh", "-ec", script]});
        cluster.write("job.json", &tune.to_string());
        let outcome = run(&cluster, "run job.json");
        assert_has(&outcome.stdout, &exact);
        assert!(!outcome.stderr.contains("/mnt/models"), "{outcome:?}");
    }

    run(&cluster, "model add tuned job://tune/result");
    let shown = run(&cluster, "model show tuned").stdout;
    assert_has(&shown, &format!("base-model = {exact}"));
    assert_has(&shown, "data = file://second.jsonl");
}

#[test]
#[ignore = "long: needs root"]
fn a_read_only_claim_has_its_files_on_all_nodes() {
    let Some(cluster) = TeamCluster::up() else { return };
    let read = |volume: &str| {
        job(&cluster, &format!("{ON_BOTH} --volume {volume}"), "echo read $(cat /data/in/*)")
    };
    for (change, expected) in [
        ("mkdir in; echo 1 >in/a; echo 2 >in/b", "read 1 2"),
        ("echo 3 >in/a", "read 3 2"),
        ("rm in/b", "read 3"),
        ("mkdir .cache; echo 4 >.cache/c; ln -s ../.cache/c in/c", "read 3 4"),
    ] {
        job(&cluster, "--image busybox --volume sets:/data", &format!("cd /data; {change}")).ok();
        let outcome = read("sets:/data:ro");
        assert!(!outcome.stderr.contains("--claims-dir"), "{outcome:?}");
        assert_both_print(outcome, expected);
    }
    assert_has(&read("stes:/data:ro").ok().stderr, "the read-only claim stes is empty");

    // Only the volume says that it is read-only.
    let script = "echo $(cat /data/in/a; grep ' /data ' /proc/mounts | cut -d' ' -f4 | cut -c1-2)";
    let container = json!({
        "name": "pytorch", "image": "busybox", "command": ["sh", "-c", script],
        "volumeMounts": [{"name": "v", "mountPath": "/data"}],
    });
    let volume =
        json!({"name": "v", "persistentVolumeClaim": {"claimName": "sets", "readOnly": true}});
    let template = json!({
        "metadata": {"annotations": {"muster.dev/spread": "true"}},
        "spec": {"containers": [container], "volumes": [volume]},
    });
    let manifest = json!({
        "apiVersion": "kubeflow.org/v1", "kind": "PyTorchJob", "metadata": {"name": "flags"},
        "spec": {"pytorchReplicaSpecs": {"Worker": {"replicas": 2, "template": template}}},
    });
    cluster.write("flags.json", &manifest.to_string());
    assert_both_print(cluster.muster(&["run", "flags.json"]), "3 ro");

    let shards = "rm -rf /data/in; mkdir /data/in; echo shard-$RANK >/data/in/a";
    job(&cluster, &format!("{ON_BOTH} --volume sets:/data"), shards).ok();
    let own = read("sets:/data:ro").ok();
    assert_has(&own.stdout, "read shard-1");
    assert_has(&own.stderr, "mount pvc://sets");
    assert_both_print(read("pvc://sets:/data"), "read shard-0");
    assert_both_print(read("pvc://sets/in/a:/data/in"), "read shard-0");
}

#[test]
#[ignore = "verify: needs root"]
fn a_step_and_a_notebook_mount_remote_files() {
    let Some(cluster) = TeamCluster::up() else { return };
    put_on_hub(&cluster, "team/base/a", "text");
    start_hub(&cluster);
    let mount = format!("{}/team/base/resolve/main/a:/data", hub_address());
    let pipeline = ShellPipeline::new("reads").step("read", &[], "grep text /data/a > $0");
    cluster.write("pipeline.yaml", &pipeline.to_yaml());
    let command = ["pipeline", "run", "pipeline.yaml", "--volume", &mount];
    cluster.muster(&command).ok();
    put_on_hub(&cluster, "team/base/a", "other");
    let repeated = cluster.muster(&command);
    assert_eq!(repeated.code, 1, "the step is not taken from the cache");
    assert!(repeated.stderr.contains("code 1"), "{}", repeated.stderr);

    let container = json!({
        "name": "lab", "image": "busybox", "command": ["sleep", "600"],
        "env": [{"name": "HF_ENDPOINT", "value": hub_address()}],
    });
    let metadata =
        json!({"name": "lab", "annotations": {"muster.dev/mounts": "hf://team/base:/data"}});
    let notebook = json!({
        "apiVersion": "kubeflow.org/v1", "kind": "Notebook", "metadata": metadata,
        "spec": {"template": {"spec": {"containers": [container]}}},
    });
    apply(&cluster, &notebook);
    let read = || cluster.muster(&["exec", "pod/lab-0", "--", "cat", "/data/a"]).stdout;
    until("the notebook has the file", || (read() == "other").then_some(()));
}

#[test]
#[ignore = "verify: needs root"]
fn cp_names_ranks_kept_runs_and_versions() {
    let Some(cluster) = TeamCluster::up() else { return };
    for text in ["first", "second"] {
        cluster.write("train.sh", &format!("echo {text} $RANK >rank; echo {text} >all"));
        run(&cluster, &format!("run {ON_BOTH} -- sh train.sh"));
    }
    let copy = |source: &str, file: &str| {
        cluster.shell("rm -rf copy").ok();
        run(&cluster, &format!("cp {source} copy"));
        cluster.read(file)
    };
    assert_eq!(copy("train/1:rank", "copy"), "second 1\n");
    assert_eq!(copy("train@1/1:rank", "copy"), "first 1\n");
    for source in ["train@1:all", "train@1/all", "job://train@1/all"] {
        assert_eq!(copy(source, "copy"), "first\n");
    }
    assert_eq!(copy("train@1", "copy/all"), "first\n");
    assert_has(&cluster.muster(&["cp", "trian@1"]).stderr, "no model, data set or run");

    for command in ["data", "model"] {
        cluster.write("files/all", command);
        cluster.write("files/other", "");
        run(&cluster, &format!("{command} add train ./files"));
        let address = format!("{command}://train@1");
        let ambiguous = cluster.muster(&["cp", "train@1"]);
        assert_eq!(ambiguous.code, 3, "{}", ambiguous.stderr);
        assert_has(&ambiguous.stderr, &address);
        assert_has(&ambiguous.stderr, "job://train@1");
        assert_eq!(copy(&address, "copy/all"), command);
    }
    assert_eq!(copy("job://train@1", "copy/all"), "first\n");

    cluster.write("files/all", "corpus");
    run(&cluster, "data add corpus ./files");
    assert_eq!(copy("corpus@1", "copy/all"), "corpus");
}

#[test]
#[ignore = "verify: needs root"]
fn an_adapter_is_not_served_on_a_base_model_that_has_changed() {
    let Some(cluster) = TeamCluster::up() else { return };
    let base = r#"mkdir /tmp/base; cd /tmp/base; echo new >model.safetensors
        echo '{"model_type": "gpt2"}' >config.json"#;
    for node in TeamCluster::NODES {
        cluster.shell_on(node, base).ok();
    }
    let config = json!({"peft_type": "LORA", "base_model_name_or_path": "/tmp/base"});
    cluster.write("adapter/adapter_config.json", &config.to_string());
    let weights = json!({"files": ["model.safetensors"], "sha256": "0".repeat(64)});
    cluster.write("adapter/muster_base.json", &weights.to_string());

    let refused = cluster.muster(&["serve", "adapter"]);
    assert_ne!(refused.code, 0);
    assert_has(&refused.stderr, "changed since the adapter was trained");
}
