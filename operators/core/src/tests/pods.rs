//! The pods and dependents of each kind.

use muster_kinds::Resource;
use muster_model::annotations::OPERATOR_STATE;
use muster_model::{Generation, Rank, Timestamp};
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::operator::Operator;
use super::{manifest, mpi, pytorch, replicas};
use crate::{Dependents, GATE, InvalidJob, Job, Ledger, Plan, Settings, kinds};

fn plan_with(
    manifest: &Value,
    runtime: Option<Value>,
    settings: &Settings,
) -> Result<Plan, InvalidJob> {
    Plan::new(&Job::read(Resource::of_manifest(manifest).unwrap(), manifest), runtime, settings)
}

fn plan(manifest: &Value) -> Plan {
    plan_with(manifest, None, &Settings::default()).unwrap()
}

fn pod(plan: &Plan, rank: u32) -> Value {
    let ledger =
        Ledger { generation: Generation(1), ..Ledger::new(plan.job.uid.clone(), Timestamp(0)) };
    plan.pod(Rank(rank), &ledger, &[])
}

fn variable<'p>(pod: &'p Value, name: &str) -> Option<&'p str> {
    let env = pod["spec"]["containers"][0]["env"].as_array()?;
    env.iter().find(|variable| variable["name"] == name)?["value"].as_str()
}

fn dependents(plan: &Plan) -> Vec<String> {
    let dependents = plan.dependents(Dependents::All).into_iter();
    dependents
        .map(|dependent| {
            format!("{} {}", dependent.object["kind"].as_str().unwrap(), dependent.name)
        })
        .collect()
}

#[test]
fn there_are_eight_kinds_and_the_newer_mpi_job_is_preferred() {
    let versions = kinds().into_iter().filter(|resource| resource.info().kind == "MPIJob");
    assert_eq!(
        versions.map(|resource| resource.info().version).collect::<Vec<_>>(),
        ["v2beta1", "v1"]
    );
    assert_eq!(kinds().len(), 9);
}

#[test]
fn a_pod_keeps_its_whole_template_and_gets_upstreams_variables() {
    let mut job = pytorch("j", 2);
    let spec = &mut job["spec"]["pytorchReplicaSpecs"]["Worker"]["template"]["spec"];
    spec["volumes"] = json!([{"name": "data", "csi": {"driver": "example.org"}}]);
    spec["resourceClaims"] = json!([{"name": "gpu", "resourceClaimTemplateName": "gpu"}]);
    spec["fieldOfTheFuture"] = json!(7);

    let written = spec.clone();
    let plan = plan(&job);
    assert_eq!(plan.warnings, [""; 0]);
    let pod = pod(&plan, 2);
    for field in ["volumes", "resourceClaims", "fieldOfTheFuture"] {
        assert_eq!(pod["spec"][field], written[field]);
    }

    assert_eq!(pod["metadata"]["name"], "j-worker-1");
    assert_eq!(pod["spec"]["schedulingGates"], json!([{"name": GATE}]));
    for (name, value) in [
        ("MASTER_ADDR", "j-master-0"),
        ("MASTER_PORT", "23456"),
        ("RANK", "2"),
        ("WORLD_SIZE", "3"),
    ] {
        assert_eq!(variable(&pod, name), Some(value));
    }

    for name in ["TORCHELASTIC_USE_AGENT_STORE", "PET_RDZV_ENDPOINT", "OMP_NUM_THREADS"] {
        assert_eq!(variable(&pod, name), None);
    }
    assert_eq!(
        dependents(&plan),
        ["Service j-master-0", "Service j-worker-0", "Service j-worker-1"]
    );
}

#[test]
fn a_large_gang_has_two_services() {
    let plan = plan(&pytorch("j", 999));
    assert_eq!(dependents(&plan), ["Service j-master-0", "Service j"]);
    assert_eq!(pod(&plan, 5)["spec"]["dnsConfig"]["searches"], json!(["j.team.svc.cluster.local"]));
}

#[test]
fn the_other_kinds_name_their_peers_as_upstream_does() {
    let tf_config = r#"{"cluster":{"worker":["j-worker-0.team.svc:2222","j-worker-1.team.svc:2222"]},"task":{"type":"worker","index":1},"environment":"cloud"}"#;
    for (kind, field, container, roles, rank, name, value) in [
        ("TFJob", "tf", "tensorflow", &["Worker"][..], 1, "TF_CONFIG", tf_config),
        ("JAXJob", "jax", "jax", &["Worker"], 1, "COORDINATOR_PORT", "6666"),
        (
            "XGBoostJob",
            "xgb",
            "xgboost",
            &["Master", "Worker"],
            0,
            "WORKER_ADDRS",
            "j-worker-0,j-worker-1",
        ),
        ("PaddleJob", "paddle", "paddle", &["Worker"], 0, "PADDLE_MASTER", "$(POD_IP_DUMMY):36543"),
        ("PaddleJob", "paddle", "paddle", &["Worker"], 1, "PADDLE_MASTER", "j-worker-0:36543"),
        ("MXJob", "mx", "mxnet", &["Scheduler", "Worker"], 1, "DMLC_PS_ROOT_URI", "j-scheduler-0"),
    ] {
        let mut spec = json!({"jobMode": "MXTrain"});
        for role in roles {
            spec[format!("{field}ReplicaSpecs")][role] =
                replicas(if *role == "Worker" { 2 } else { 1 }, container);
        }
        let plan = plan(&manifest("kubeflow.org/v1", kind, "j", spec));
        assert_eq!(variable(&pod(&plan, rank), name), Some(value), "{kind}");
    }
}

#[test]
fn a_train_job_runs_its_initializers_first_and_gets_its_claims() {
    let step = |name: &str| {
        let container = json!({"name": name, "image": "image", "volumeMounts": [{"name": "data", "mountPath": "/d"}]});
        json!({"name": name, "template": {"spec": {"template": {"spec": {"containers": [container]}}}}})
    };
    let mut node = step("node");
    node["dependsOn"] = json!([{"name": "dataset-initializer", "status": "Complete"}]);
    let job_set = json!({
        "replicatedJobs": [step("dataset-initializer"), node],
        "volumeClaimPolicies": [{"templates": [{"metadata": {"name": "data"}, "spec": {}}]}],
    });
    let spec = json!({"mlPolicy": {"torch": {}}, "podGroupPolicy": {"coscheduling": {}}, "template": {"spec": job_set}});
    let runtime =
        json!({"kind": "ClusterTrainingRuntime", "metadata": {"name": "r"}, "spec": spec});
    let spec = json!({"runtimeRef": {"name": "r"}, "trainer": {"numNodes": 2}});
    let job = manifest("trainer.kubeflow.org/v1alpha1", "TrainJob", "j", spec);
    let plan = plan_with(&job, Some(runtime), &Settings::default()).unwrap();
    let pod = pod(&plan, 1);
    assert_eq!(pod["spec"]["hostname"], "j-node-0-1");
    assert_eq!(pod["spec"]["initContainers"][0]["name"], "dataset-initializer");
    assert_eq!(pod["metadata"]["labels"]["jobset.sigs.k8s.io/jobset-name"], "j");
    assert_eq!(variable(&pod, "PET_MASTER_ADDR"), Some("j-node-0-0.j"));
    assert_eq!(dependents(&plan), ["Service j", "PodGroup j", "PersistentVolumeClaim data-j"]);
}

#[test]
fn a_launcher_may_enter_only_its_own_workers() {
    let ssh = plan(&mpi("v2beta1", "j", 2));
    assert_eq!(dependents(&ssh), ["Service j", "ConfigMap j-config", "Secret j-ssh-uid-j"]);
    assert_eq!(pod(&ssh, 1)["spec"]["containers"][0]["command"], json!(["/usr/sbin/sshd", "-De"]));
    assert_eq!(variable(&pod(&ssh, 0), "OMPI_MCA_plm_rsh_agent"), None);

    let exec = plan(&mpi("v1", "j", 2));
    let objects = exec.dependents(Dependents::All);
    assert_eq!(objects[0].object["data"]["hostfile"], "j-worker-0 slots=1\nj-worker-1 slots=1\n");
    assert_eq!(objects[1].object["rules"][1]["resourceNames"], json!(["j-worker-0", "j-worker-1"]));
    assert_eq!(pod(&exec, 0)["spec"]["serviceAccountName"], "j-launcher");
    assert_eq!(dependents(&plan(&mpi("v1", "j", 0))), ["ConfigMap j-config"]);
}

#[test]
fn volcano_gets_a_pod_group_unless_kueue_admits_the_job() {
    let settings = Settings { gang_scheduler: Some("volcano".to_owned()), ..Settings::default() };
    let mut job = pytorch("j", 2);
    job["spec"]["runPolicy"] = json!({"schedulingPolicy": {"queue": "q"}});
    job["spec"]["pytorchReplicaSpecs"]["Worker"]["template"]["spec"]["containers"][0]["resources"] =
        json!({"limits": {"nvidia.com/gpu": 4}});
    let plan = plan_with(&job, None, &settings).unwrap();
    let expected = json!({"minMember": 3, "minResources": {"nvidia.com/gpu": "8"}, "queue": "q"});
    assert_eq!(plan.pod_group().unwrap().object["spec"], expected);
    assert_eq!(pod(&plan, 0)["spec"]["schedulerName"], "volcano");

    job["metadata"]["labels"] = json!({"kueue.x-k8s.io/queue-name": "team"});
    let plan = plan_with(&job, None, &settings).unwrap();
    assert_eq!((plan.pod_group(), plan.warnings.len()), (None, 1));
}

fn volcano() -> Settings {
    Settings { gang_scheduler: Some("volcano".to_owned()), ..Settings::default() }
}

#[test]
fn a_pod_group_has_the_annotations_of_its_job() {
    let annotations = json!({"volcano.sh/preemptable": "true", "sla-waiting-time": "1h"});
    let mut job = pytorch("j", 2);
    job["metadata"]["annotations"] = annotations.clone();
    job["metadata"]["annotations"][OPERATOR_STATE] = json!("{}");

    let plan = plan_with(&job, None, &volcano()).unwrap();
    assert_eq!(plan.pod_group().unwrap().object["metadata"]["annotations"], annotations);
    assert_eq!(plan.warnings, [""; 0]);
}

#[test]
fn a_train_job_chooses_its_volcano_queue_in_a_patch_or_in_its_spec() {
    let queue = |name: &str| json!({"scheduling.volcano.sh/queue-name": name});
    let patch = |name: &str| {
        let template = json!({"metadata": {"annotations": queue(name)}});
        let manager = format!("example.org/{name}");
        json!({"manager": manager, "trainingRuntimeSpec": {"template": template}})
    };
    for (field, value) in [
        ("runtimePatches", json!([patch("first"), patch("research")])),
        ("annotations", queue("research")),
    ] {
        let spec = json!({"runtimeRef": {"name": "torch-distributed"}, field: value});
        let job = manifest("trainer.kubeflow.org/v1alpha1", "TrainJob", "j", spec);

        let with_volcano = plan_with(&job, None, &volcano()).unwrap();
        assert_eq!(with_volcano.pod_group().unwrap().object["spec"]["queue"], "research");
        assert_eq!(with_volcano.warnings, [""; 0]);
        assert!(plan(&job).warnings[0].contains(field));
    }
}

#[test]
fn a_pod_group_counts_a_launcher_that_is_a_worker_and_does_not_wait() {
    for (is_worker, policy, members) in
        [(true, "AtStartup", 3), (true, "WaitForWorkersReady", 2), (false, "AtStartup", 2)]
    {
        let mut job = mpi("v2beta1", "j", 2);
        job["spec"]["runLauncherAsWorker"] = json!(is_worker);
        job["spec"]["launcherCreationPolicy"] = json!(policy);
        let plan = plan_with(&job, None, &volcano()).unwrap();
        assert_eq!(plan.pod_group().unwrap().object["spec"]["minMember"], members);

        // The scheduler places nothing before that many pods exist.
        let mut cluster = Cluster::new();
        cluster.capacity = 0;
        cluster.put_job(job);
        let mut operator = Operator::default();
        operator.settings = volcano();
        operator.run(&mut cluster);
        assert_eq!(cluster.pods.len(), members);
        assert!(cluster.current().pods.values().all(|pod| !pod.is_gated));

        cluster.capacity = 3;
        operator.run(&mut cluster);
        assert_eq!(cluster.state("j")["type"], "Running");
    }
}

/// Changes the main container of every role of a PyTorchJob.
fn with_container_field(mut job: Value, field: &str, value: &Value) -> Value {
    for role in job["spec"]["pytorchReplicaSpecs"].as_object_mut().unwrap().values_mut() {
        role["template"]["spec"]["containers"][0][field] = value.clone();
    }
    job
}

#[test]
fn a_replica_that_may_have_several_devices_gets_no_local_rank() {
    for (resources, expected) in [
        (json!({"claims": [{"name": "gpus"}]}), None),
        (json!({"limits": {"habana.ai/gaudi": 8}}), None),
        (json!({"limits": {"nvidia.com/gpu": 1, "vpc.amazonaws.com/efa": 4}}), Some("0")),
        (json!({"limits": {"cpu": 8}}), Some("0")),
    ] {
        let job = with_container_field(pytorch("j", 1), "resources", &resources);
        assert_eq!(variable(&pod(&plan(&job), 0), "LOCAL_RANK"), expected, "{resources}");
    }
}

#[test]
fn only_variables_that_upstream_sets_override_the_manifest() {
    let env = json!([{"name": "WORLD_SIZE", "value": "16"}, {"name": "NODE_RANK", "value": "7"}]);
    let mut job = with_container_field(pytorch("j", 2), "env", &env);
    let with_master = plan(&job);
    assert_eq!(variable(&pod(&with_master, 1), "WORLD_SIZE"), Some("3"));
    assert_eq!(variable(&pod(&with_master, 1), "NODE_RANK"), Some("7"));
    assert_eq!(with_master.warnings.len(), 1);

    job["spec"]["pytorchReplicaSpecs"].as_object_mut().unwrap().shift_remove("Master");
    let without_master = plan(&job);
    assert_eq!(variable(&pod(&without_master, 1), "WORLD_SIZE"), Some("16"));
    assert_eq!(without_master.warnings, [""; 0]);
}

#[test]
fn the_sidecar_leaves_the_rendezvous_to_a_command_that_may_start_torchrun() {
    let settings = Settings {
        sidecar_image: Some("sidecar".to_owned()),
        sidecar_by_default: true,
        ..Settings::default()
    };
    for (command, has_store) in [
        (json!(["python3", "train.py"]), true),
        (json!(["python3", "-m", "torch.distributed.run", "train.py"]), false),
        (json!(["bash", "run.sh"]), false),
        (json!([]), false),
    ] {
        let job = with_container_field(pytorch("j", 1), "command", &command);
        let pod = pod(&plan_with(&job, None, &settings).unwrap(), 0);
        for name in ["TORCHELASTIC_USE_AGENT_STORE", "PET_RDZV_BACKEND"] {
            assert_eq!(variable(&pod, name).is_some(), has_store, "{name} for {command}");
        }
    }
}

#[test]
fn what_needs_a_muster_cluster_gets_a_warning_or_an_error() {
    let mut job = pytorch("j", 2);
    job["metadata"]["annotations"] =
        json!({"muster.dev/after": "other", "muster.dev/sidecar": "true"});
    let template = &mut job["spec"]["pytorchReplicaSpecs"]["Worker"]["template"];
    template["metadata"] =
        json!({"annotations": {"muster.dev/packages": "numpy", "muster.dev/hang-after": "5m"}});
    let warnings = plan(&job).warnings;
    assert_eq!(
        warnings.iter().filter(|warning| warning.contains("has no effect")).count(),
        4,
        "{warnings:?}"
    );

    job["metadata"]["annotations"] = json!({"muster.dev/launcher": "agent"});
    assert!(plan_with(&job, None, &Settings::default()).unwrap_err().message.contains("torchrun"));
}

#[test]
fn no_value_in_any_field_makes_the_plan_or_the_pod_panic() {
    let settings = Settings {
        sidecar_image: Some("sidecar".to_owned()),
        sidecar_by_default: true,
        ..Settings::default()
    };

    let fields = [
        "metadata",
        "metadata/labels",
        "metadata/annotations",
        "spec",
        "spec/volumes",
        "spec/dnsConfig",
        "spec/containers",
        "spec/initContainers",
        "spec/schedulingGates",
        "spec/securityContext",
        "spec/hostAliases",
    ];

    let container_fields = ["env", "ports", "lifecycle", "resources", "volumeMounts", "command"];
    let container_fields = container_fields.map(|field| format!("spec/containers/0/{field}"));
    for job in [pytorch("j", 40), mpi("v1", "j", 1), mpi("v2beta1", "j", 1)] {
        for path in fields.iter().copied().chain(container_fields.iter().map(String::as_str)) {
            for value in
                [json!(null), json!(1), json!("x"), json!([1]), json!([null]), json!({"a": []})]
            {
                let mut job = job.clone();
                let specs = job["spec"].as_object_mut().unwrap().values_mut().next().unwrap();
                for replica_spec in specs.as_object_mut().unwrap().values_mut() {
                    let field =
                        path.split('/').fold(&mut replica_spec["template"], |parent, name| {
                            match name {
                                "0" => &mut parent[0],
                                name => &mut parent[name],
                            }
                        });
                    *field = value.clone();
                }

                if let Ok(plan) = plan_with(&job, None, &settings) {
                    assert!(
                        pod(&plan, 0).is_object()
                            && pod(&plan, 1).is_object()
                            && !plan.dependents(Dependents::All).is_empty()
                    );
                }
            }
        }
    }
}
