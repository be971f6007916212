//! `muster-operator crds` and `runtimes`: what a cluster without Kubeflow lacks, generated from the
//! register of kinds.

mod status_schema;

use std::io::Write as _;
use std::process::ExitCode;

use muster_kinds::{Resource, Runtimes};
use muster_model::ObjectMeta;
use muster_model::annotations::PACKAGES;
use serde_json::{Value, json};

const TRAINER_GROUP: &str = "trainer.kubeflow.org";
/// The images below this name are environments of a Muster cluster, which no registry has.
const OWN_IMAGES: &str = "muster.dev/trainers/";
const UPSTREAM_TORCHTUNE_IMAGE: &str = "ghcr.io/kubeflow/trainer/torchtune-trainer";
/// The images of built-in runtimes, with those of the same runtimes in Kubeflow Trainer.
const UPSTREAM_IMAGES: [(&str, &str); 2] = [
    ("muster.dev/trainers/torchtune", UPSTREAM_TORCHTUNE_IMAGE),
    ("ghcr.io/nvidia/jax:jax", "nvcr.io/nvidia/jax:25.10-py3"),
];
/// This image has Open MPI, and an sshd for the user `mpiuser`.
const DEEPSPEED_IMAGE: &str = "ghcr.io/kubeflow/trainer/deepspeed-runtime";
const MPI_USER_ID: u32 = 1000;
const SSH_PORT: u16 = 2222;

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The version of MPIJob. A cluster can have only one: v2beta1 is mpi-operator's, and v1 the
    /// training operator's.
    #[arg(long, default_value = "v2beta1", value_parser = ["v2beta1", "v1"])]
    mpi_version: String,
}

/// Prints the CustomResourceDefinitions.
pub(crate) fn print_definitions(arguments: &Arguments) -> ExitCode {
    print_list(&definitions(&arguments.mpi_version))
}

/// Prints the built-in runtimes that work on Kubernetes.
pub(crate) fn print_runtimes() -> ExitCode {
    print_list(&runtimes())
}

/// Returns the built-in runtimes whose images have all that they need. On Kubernetes, nothing
/// installs the packages that the others name.
fn runtimes() -> Vec<Value> {
    Runtimes::shipped().iter().filter_map(for_kubernetes).collect()
}

/// Returns a runtime with upstream's images, or `None` if it needs a Muster cluster.
fn for_kubernetes(runtime: &Value) -> Option<Value> {
    let mut runtime = runtime.clone();
    let jobs = runtime.pointer_mut("/spec/template/spec/replicatedJobs")?.as_array_mut()?;
    let mut has_sshd = false;
    for job in jobs {
        let is_launcher = job["name"] == "launcher";
        let pod = job.pointer_mut("/template/spec/template")?;
        if pod["spec"]["containers"][0]["image"] == DEEPSPEED_IMAGE {
            has_sshd = true;
            *pod = deepspeed_pod(is_launcher);
        }
        if pod.annotations().contains_key(PACKAGES) {
            return None;
        }

        for container in pod.pointer_mut("/spec/containers")?.as_array_mut()? {
            let image = container["image"].as_str()?;
            match UPSTREAM_IMAGES.iter().find(|(own, _)| *own == image) {
                Some((_, upstream)) => container["image"] = (*upstream).into(),
                None if image.starts_with(OWN_IMAGES) => return None,
                None => {}
            }
        }
    }
    if has_sshd {
        runtime["spec"]["mlPolicy"]["mpi"]["sshAuthMountPath"] = "/home/mpiuser/.ssh".into();
    }
    Some(runtime)
}

/// Returns a pod template in which ranks are started over SSH, not through a Muster agent.
fn deepspeed_pod(is_launcher: bool) -> Value {
    let security = json!({"runAsUser": MPI_USER_ID});
    let mut container =
        json!({"name": "node", "image": DEEPSPEED_IMAGE, "securityContext": security});
    if !is_launcher {
        container["command"] = json!(["/usr/sbin/sshd", "-De", "-f", "/home/mpiuser/.sshd_config"]);
        container["readinessProbe"] = json!({"tcpSocket": {"port": SSH_PORT}});
    }
    json!({"spec": {"securityContext": {"fsGroup": MPI_USER_ID}, "containers": [container]}})
}

fn print_list(items: &[Value]) -> ExitCode {
    let list = format!("{:#}\n", json!({"apiVersion": "v1", "kind": "List", "items": items}));
    match std::io::stdout().write_all(list.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: the output cannot be written: {error}");
            ExitCode::FAILURE
        }
    }
}

fn definitions(mpi_version: &str) -> Vec<Value> {
    let is_runtime =
        |resource: &Resource| resource.info().group == TRAINER_GROUP && !resource.is_job();
    let is_chosen = |resource: &Resource| {
        resource.info().kind != "MPIJob" || resource.info().version == mpi_version
    };
    let jobs = muster_operator_core::kinds().into_iter().filter(is_chosen);
    jobs.chain(Resource::all().filter(is_runtime)).map(definition).collect()
}

fn definition(resource: Resource) -> Value {
    let info = resource.info();
    let mut version = json!({"name": info.version, "served": true, "storage": true});
    let mut schema = resource.structural_schema();
    if resource.is_job() {
        schema["properties"]["status"] = status_schema::of(resource);
        add_defaults(&mut schema);
        version["subresources"] = subresources(resource, &schema);
        version["additionalPrinterColumns"] = json!([
            {"name": "State", "type": "string", "jsonPath": ".status.conditions[-1:].type"},
            {"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"},
        ]);
    }

    version["schema"] = json!({"openAPIV3Schema": schema});
    let mut names = json!({"kind": info.kind, "plural": info.plural, "singular": info.singular});
    if !info.short_names.is_empty() {
        names["shortNames"] = json!(info.short_names);
    }

    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{}.{}", info.plural, info.group)},
        "spec": {
            "group": info.group,
            "names": names,
            "scope": if info.namespaced { "Namespaced" } else { "Cluster" },
            "versions": [version],
        },
    })
}

/// Adds the defaults that clients rely on: the training SDK cannot read a job without a
/// `runPolicy`, and Kueue needs the whole reference to a TrainJob's runtime.
fn add_defaults(schema: &mut Value) {
    for (path, default) in [
        ("runPolicy", json!({})),
        ("suspend", json!(false)),
        ("runtimeRef/properties/apiGroup", json!(TRAINER_GROUP)),
        ("runtimeRef/properties/kind", json!("ClusterTrainingRuntime")),
    ] {
        if let Some(field) = schema.pointer_mut(&format!("/properties/spec/properties/{path}")) {
            field["default"] = default;
        }
    }
}

fn subresources(resource: Resource, schema: &Value) -> Value {
    let mut subresources = json!({"status": {}});
    let fields = schema["properties"]["spec"]["properties"].as_object().into_iter().flatten();
    let specs = fields.map(|(name, _)| name).find(|name| name.ends_with("ReplicaSpecs"));
    if let Some(specs) = specs
        && resource.info().subresource("scale").is_some()
    {
        subresources["scale"] = json!({
            "specReplicasPath": format!(".spec.{specs}.Worker.replicas"),
            "statusReplicasPath": ".status.replicaStatuses.Worker.active",
            "labelSelectorPath": ".status.replicaStatuses.Worker.selector",
        });
    }
    subresources
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_runtimes_have_images_from_a_registry() {
        let runtimes = runtimes();
        let named = |name: &str| runtimes.iter().find(|it| it["metadata"]["name"] == name);
        for framework in ["torch", "jax", "xgboost", "deepspeed"] {
            assert!(named(&format!("{framework}-distributed")).is_some(), "{framework}");
        }
        assert_eq!(runtimes.len(), 7);
        for runtime in &runtimes {
            let text = runtime.to_string();
            assert!(!text.contains(PACKAGES) && !text.contains(OWN_IMAGES), "{text}");
        }
        for (name, text) in [
            ("torchtune-llama3.2-1b", UPSTREAM_TORCHTUNE_IMAGE),
            ("jax-distributed", "nvcr.io/nvidia/jax:"),
            ("deepspeed-distributed", "/usr/sbin/sshd"),
        ] {
            assert!(named(name).unwrap().to_string().contains(text), "{name}");
        }
    }

    #[test]
    fn each_kind_is_defined_once_and_in_one_version() {
        for mpi_version in ["v1", "v2beta1"] {
            let definitions = definitions(mpi_version);
            assert_eq!(definitions.len(), 10);
            let version = |kind: &str| {
                let found = definitions.iter().find(|found| found["spec"]["names"]["kind"] == kind);
                &found.expect("it is defined")["spec"]["versions"][0]
            };
            assert_eq!(version("MPIJob")["name"], mpi_version);
            let scale = &version("PyTorchJob")["subresources"]["scale"];
            assert_eq!(scale["specReplicasPath"], ".spec.pytorchReplicaSpecs.Worker.replicas");
            assert!(version("TrainingRuntime")["subresources"].is_null());
        }
    }
}
