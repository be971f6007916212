//! The chart, the kustomize folder, the admission policies, and installations with few rights.

use std::fs;
use std::path::Path;
use std::process::Command;

use muster_tests::{
    Image, Kubernetes, OPERATOR_NAMESPACE, Outcome, chart, kubernetes_programs, skip, until,
};
use serde_json::{Value, json};

use super::{
    JOBS, PODS, TORCH_IMAGE, condition, create_volume, in_operator_pod, last_number, shell_job,
    wait_for_condition,
};

const KUSTOMIZE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/kustomize");
const REGENERATE: &str =
    "UPDATE_DOCS=1 cargo test -p muster-tests --test cluster -- --ignored the_kustomize_folder";

#[test]
#[ignore = "verify: needs Helm"]
fn the_kustomize_folder_is_the_chart_with_its_defaults() {
    let programs = match kubernetes_programs() {
        Ok(programs) => programs,
        Err(reason) => return skip!(Package, "{reason}"),
    };
    let run = |program: &str, arguments: &[&str]| {
        Outcome::of(Command::new(programs.join(program)).args(arguments).output().expect("it runs"))
    };
    let template = ["template", "muster-operator", chart(), "--namespace", OPERATOR_NAMESPACE];
    let rendered = run("helm", &template).ok().stdout;
    assert!(rendered.contains(concat!("muster-operator:", env!("CARGO_PKG_VERSION"), "\"")));
    // Versions of Helm differ in the empty lines between documents.
    let lines = rendered.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#'));
    let lines: Vec<&str> = lines.collect();
    let expected = format!("# Generated from the Helm chart: {REGENERATE}\n{}\n", lines.join("\n"));
    let path = Path::new(KUSTOMIZE).join("operator.yaml");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&path, &expected).expect("the folder is writable");
    }
    assert!(fs::read_to_string(path).is_ok_and(|text| text == expected), "run: {REGENERATE}");

    // An overlay names the image once, for the operator and the sidecar.
    let overlay = tempfile::tempdir().expect("a temporary directory");
    std::os::unix::fs::symlink(KUSTOMIZE, overlay.path().join("base")).expect("a new name");
    let images = json!([{"name": "muster-operator", "newName": "example.com/ours"}]);
    let settings = json!({"resources": ["base"], "images": images}).to_string();
    fs::write(overlay.path().join("kustomization.yaml"), settings).expect("it is writable");
    let built = run("kubectl", &["kustomize", &overlay.path().to_string_lossy()]).ok().stdout;
    assert_eq!(built.matches(": example.com/ours:").count(), 2, "{built}");

    let mistyped = run("helm", &[&template[..], &["--set", "watchNamespaces=a"]].concat());
    assert!(mistyped.code != 0 && mistyped.stderr.contains("watchNamespaces"), "{mistyped:?}");
}

/// Checks that each kind with a definition has a policy, which names every wrong field at once.
pub(super) fn assert_bad_input_is_refused(cluster: &Kubernetes) {
    let definitions = cluster.list("/apis/apiextensions.k8s.io/v1/customresourcedefinitions");
    let kinds = definitions.iter().map(|definition| &definition["spec"]);
    let text = |value: &Value| value.as_str().expect("a string").to_owned();
    let jobs: Vec<&Value> =
        kinds.filter(|kind| text(&kind["names"]["kind"]).ends_with("Job")).collect();
    assert_eq!(jobs.len(), 8);
    for kind in jobs {
        let version = &kind["versions"][0];
        let api_version = format!("{}/{}", text(&kind["group"]), text(&version["name"]));
        let path =
            format!("/apis/{api_version}/namespaces/default/{}", text(&kind["names"]["plural"]));
        let assert_refused = |name: &str, spec: Value, fields: &[&str]| {
            let job = json!({
                "apiVersion": api_version, "kind": kind["names"]["kind"],
                "metadata": {"name": name}, "spec": spec,
            });
            // The API server loads a new policy within a second.
            let refuses = || {
                Some(cluster.post(&format!("{path}?dryRun=All"), &job))
                    .filter(|answer| answer.code != 201)
            };
            let answer = until(&format!("{job} is refused"), refuses);
            let message = text(&answer.json()["message"]);
            assert!(fields.iter().all(|field| message.contains(field)), "{fields:?}: {message}");
        };
        let long_name = "a".repeat(60);
        let fields =
            version["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"].as_object();
        let Some(specs) =
            fields.expect("a spec").keys().find(|name| name.ends_with("ReplicaSpecs"))
        else {
            let fields =
                ["metadata.name: Too long", "spec.runtimeRef.name", "spec.trainer.numNodes"];
            assert_refused(&long_name, json!({"trainer": {"numNodes": -1}}), &fields);
            continue;
        };
        assert_refused("empty", json!({specs: {}}), &[&format!("spec.{specs}: Required")]);
        let spec = json!({specs: {"Boss": {"replicas": -1}, "Worker": {}}, "runPolicy": {"backoffLimit": -1}});
        let fields = [
            "metadata.name: Too long",
            "ReplicaSpecs.Boss: Unsupported",
            "ReplicaSpecs.Boss.replicas: Invalid",
            "ReplicaSpecs.Worker.template.spec.containers: Required",
            "spec.runPolicy.backoffLimit",
        ];
        assert_refused(&long_name, spec, &fields);
    }

    let command = "/spec/pytorchReplicaSpecs/Master/template/spec/containers/0/command";
    let refused = cluster.apply(&shell_job("typed", "").with(command, "python".into()).manifest());
    assert!(refused.stderr.contains("containers[0].command"), "{refused:?}");
    // The operator finds what no policy does.
    let job = shell_job("banana", "").with("/spec/nprocPerNode", "banana".into());
    cluster.post(JOBS, &job.manifest()).ok();
    let job = wait_for_condition(cluster, &format!("{JOBS}/banana"), "Failed");
    let failed = condition(&job, "Failed").expect("it has failed");
    assert!(text(&failed["message"]).contains("spec.nprocPerNode"), "{failed}");
}

#[test]
#[ignore = "long: the manual's commands for Kubernetes"]
fn the_manual_leads_from_helm_to_a_training_that_resumes() {
    let Some(cluster) = Kubernetes::start() else { return };
    cluster.load_operator_image();
    cluster.load_image(&Image::python(TORCH_IMAGE, ""));
    create_volume(&cluster);
    let programs = kubernetes_programs().expect("the cluster is made of them");
    let mut shell = cluster.command("sh");
    let page = "docs/operations/kubernetes.md";
    let commands = crate::readme::block(page, "kubectl delete pod train-worker-0");
    shell.args(["-ec", &commands.replace("REGISTRY/", "")]);
    shell.env("PATH", format!("{}:/usr/bin:/bin", programs.display()));
    shell.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    let printed = Outcome::of(shell.output().expect("a shell")).ok().stdout;
    assert!(last_number(&printed, "rank 0 (pid 1) starts at step ") > 1000, "{printed}");
}

#[test]
#[ignore = "long: installations of the Kubernetes operator"]
fn kustomize_and_a_chart_for_one_namespace_need_few_rights() {
    let Some(cluster) = Kubernetes::start() else { return };
    cluster.load_operator_image();
    cluster.apply_generated(&["crds"]);
    let may = |request: &str| {
        let account = format!("--as=system:serviceaccount:{OPERATOR_NAMESPACE}:muster-operator");
        let words: Vec<&str> = request.split(' ').collect();
        cluster.kubectl(&[&["auth", "can-i", &account], &words[..]].concat()).code == 0
    };

    cluster.kubectl(&["apply", "--kustomize", KUSTOMIZE]).ok();
    cluster.post(JOBS, &shell_job("first", "true").manifest()).ok();
    wait_for_condition(&cluster, &format!("{JOBS}/first"), "Succeeded");
    in_operator_pod(&cluster, &["check"]).ok();
    for request in ["get secrets", "create pods --subresource=exec", "create roles", "patch nodes"]
    {
        assert!(!may(request), "{request}");
    }
    // Removing the operator leaves the jobs.
    let objects = format!("{KUSTOMIZE}/operator.yaml");
    cluster.kubectl(&["delete", "--cascade=foreground", "--filename", &objects]).ok();
    assert!(cluster.exists(&format!("{JOBS}/first")));

    // One kind lacks its definition and another its permissions, and the third keeps working.
    cluster.kubectl(&["delete", "customresourcedefinition", "tfjobs.kubeflow.org"]).ok();
    cluster.create_namespace("other");
    cluster.install_chart(&[
        "watchNamespace=default",
        "kinds={pytorchjob,tfjob}",
        "extraArgs={--enable-scheme=jaxjob}",
        "rbac.readClusterObjects=false",
    ]);
    assert!(may("create pods -n default") && !may("list pods -n other") && !may("list nodes"));
    let elsewhere = JOBS.replace("default", "other");
    cluster.post(&elsewhere, &shell_job("ignored", "true").manifest()).ok();
    cluster.post(JOBS, &shell_job("second", "true").manifest()).ok();
    wait_for_condition(&cluster, &format!("{JOBS}/second"), "Succeeded");
    assert!(cluster.get(&format!("{elsewhere}/ignored")).ok()["status"].is_null());
    let kinds = "--enable-scheme=pytorchjob,tfjob,jaxjob";
    let checked = in_operator_pod(&cluster, &["check", "--namespace=default", kinds]);
    let logs = ["logs", "-n", OPERATOR_NAMESPACE, "deployment/muster-operator"];
    for said in [checked.stdout, cluster.kubectl(&logs).ok().stdout] {
        assert!(said.contains("TFJob") && said.contains("jaxjobs"), "{said}");
    }

    // Kubernetes' garbage collector removes the pods of a deleted job.
    cluster.delete(&format!("{JOBS}/second")).ok();
    cluster.wait_for(&format!("{PODS}/second-master-0"), |pod| pod.code == 404);
}

#[test]
#[ignore = "long: installations of the Kubernetes operator"]
fn an_editor_reads_what_the_sdk_needs_and_check_names_upstreams_finalizer() {
    let Some(cluster) = Kubernetes::start() else { return };
    cluster.install_operator(&[]);
    let level_of_runtimes = || {
        let checked = in_operator_pod(&cluster, &["check", "-o", "json"]).ok().json();
        let mut findings = checked["findings"].as_array().expect("a list").iter();
        findings.find(|it| it["subject"] == "runtimes").map(|it| it["level"].clone())
    };
    assert_eq!(level_of_runtimes(), Some(json!("warning")));
    cluster.apply_generated(&["runtimes"]);
    assert_eq!(level_of_runtimes(), Some(json!("ok")));
    cluster.kubectl(&["create", "rolebinding", "ada", "--clusterrole=edit", "--user=ada"]).ok();
    let as_editor = |line: &str| {
        let words: Vec<&str> = line.split(' ').chain(["--as=ada"]).collect();
        cluster.kubectl(&words)
    };
    let version = "get configmap kubeflow-trainer-public -n kubeflow-system \
                   -o jsonpath={.data.kubeflow_trainer_version}";

    // An upgrade keeps the namespace and the ConfigMap, which it finds in the cluster.
    cluster.install_chart(&[]);
    assert!(as_editor(version).ok().stdout.starts_with("muster-"));
    let listed = as_editor("get clustertrainingruntimes -o json").ok().json();
    assert_ne!(as_editor("get configmaps -n kubeflow-system").code, 0);

    let finalizers = ["example.com/other", "trainer.kubeflow.org/resource-in-use"];
    let runtime = json!({
        "apiVersion": listed["items"][0]["apiVersion"], "kind": "TrainingRuntime",
        "metadata": {"name": "old", "finalizers": finalizers}, "spec": listed["items"][0]["spec"],
    });
    cluster.apply(&runtime).ok();
    let checked = in_operator_pod(&cluster, &["check"]).ok().stdout;
    let finding = checked.lines().find(|line| line.contains(finalizers[1])).expect(&checked);

    let programs = kubernetes_programs().expect("the cluster is made of them");
    let mut shell = cluster.command("/bin/sh");
    shell.args(["-c", finding.split('`').nth(1).expect("a command")]);
    shell.env("PATH", format!("{}:/usr/bin:/bin", programs.display()));
    Outcome::of(shell.output().expect("a shell")).ok();
    let runtime = as_editor("get trainingruntime old -o json").ok().json();
    assert_eq!(runtime["metadata"]["finalizers"], json!([finalizers[0]]));

    // A ConfigMap that upstream has left does not keep the chart from being installed.
    cluster.helm(&["uninstall", "muster-operator", "-n", OPERATOR_NAMESPACE, "--wait"]).ok();
    let create = "create configmap kubeflow-trainer-public -n kubeflow-system \
                  --from-literal=kubeflow_trainer_version=v2.2.0";
    cluster.kubectl(&create.split(' ').collect::<Vec<_>>()).ok();
    cluster.install_chart(&["replicas=0"]);
    assert_eq!(as_editor(version).ok().stdout, "v2.2.0");
}
