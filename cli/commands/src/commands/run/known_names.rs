//! Looks up the nodes, and the queue, priority class and jobs that the options of a program name.

use muster_client::Client;
use muster_launch::nodes::LabelledNode;
use muster_launch::options::Program;
use muster_launch::scheduling::KnownNames;
use muster_model::annotations::DEFAULT_GPUS;
use muster_model::{Dependency, ObjectMeta};

use crate::cluster::{isolation, nodes, objects};
use crate::exit::Failure;
use crate::output::{counted, print_message};
use crate::target::get_request;

pub(crate) async fn with_nodes(
    client: &Client,
    namespace: &str,
    flags: &Program,
) -> Result<(Vec<LabelledNode>, KnownNames), Failure> {
    let (nodes, mut known) = tokio::join!(nodes::of(client), look_up(client, namespace, flags));
    let mut nodes = nodes?;
    isolation::keep_usable(client, namespace, &mut nodes).await?;
    if flags.gpus.is_none() {
        leave_out_notebook_gpus(&mut nodes);
    }
    if nodes.is_empty() {
        known.gpu_vendor = nodes::gpu_vendor(client).await?;
        let outline = nodes::outline_for(client, namespace, &flags.node_selector).await?;
        known.has_no_gpus = outline.has_no_gpus;
        // A number that the user or the queue has set is not checked: the job waits for its GPUs.
        let is_open = flags.gpus.is_none() && known.default_gpus.is_none();
        let has_gpus = outline.nodes.iter().any(|node| node.size.gpus > 0);
        // Other runs of such a user have always been one process on the cores. A script that relies
        // on that would run once for each GPU, so they only get a warning.
        let needs_gpus = flags.nproc_per_node.as_deref().is_some_and(|processes| {
            matches!(processes, "gpu" | "auto") || processes.parse::<u64>().is_ok()
        });
        known.has_unused_gpus = has_gpus && !needs_gpus;
        if is_open && has_gpus && needs_gpus {
            known.unnamed_nodes = outline.nodes;
            leave_out_notebook_gpus(&mut known.unnamed_nodes);
        }
    }
    if !flags.gpu_model.is_empty() {
        known.gpu_models = Some(nodes::gpu_models(client).await?);
    }
    Ok((nodes, known))
}

/// In a notebook, a job that took all GPUs of its node by default would wait for that notebook.
fn leave_out_notebook_gpus(nodes: &mut [LabelledNode]) {
    let Ok(name) = std::env::var("NB_PREFIX").and_then(|_| std::env::var("MUSTER_NODE")) else {
        return;
    };
    // Among nodes without names, it may be the largest.
    let is_own = |node: &&mut LabelledNode| {
        node.labels.get("kubernetes.io/hostname").is_none_or(|own| *own == name)
    };
    let Some(node) = nodes.iter_mut().find(is_own) else { return };

    let visible = std::env::var(node.gpu_vendor.visibility_variable()).unwrap_or_default();
    let held = visible.split(',').filter(|gpu| !["", "-1"].contains(gpu)).count();
    if held > 0 {
        node.size.gpus = node.size.gpus.saturating_sub(held as u64);
        print_message(format!(
            "this notebook holds {} of node {name}; with --gpus, the job can wait for them",
            counted(held, "GPU")
        ));
    }
}

/// Whatever cannot be read is left to the coordinator, which warns about names that it does not
/// know.
async fn look_up(client: &Client, namespace: &str, flags: &Program) -> KnownNames {
    let get = |kind: &str, name: &str| client.get(get_request(kind, namespace, name));
    let mut known = KnownNames::default();
    if flags.gpus.is_none()
        && let Ok(queue) = get("localqueues", flags.queue.as_deref().unwrap_or("default")).await
        && let Ok(queue) = objects::parse(&queue)
    {
        known.default_gpus = queue.annotation(DEFAULT_GPUS).map(|text| text.trim().to_owned());
    }
    if let Some(class) = &flags.priority {
        known.is_workload_class = get("workloadpriorityclasses", class).await.is_ok();
    }
    for dependency in flags.after.iter().filter_map(|text| text.parse::<Dependency>().ok()) {
        let job =
            get(dependency.kind.as_deref().unwrap_or_default(), dependency.name.as_str()).await;
        if !job.is_err_and(|error| error.is_not_found()) {
            continue;
        }

        if dependency.kind.is_none() {
            for kind in Dependency::object_kinds() {
                if get(kind, dependency.name.as_str()).await.is_ok() {
                    known.object_kinds.insert(dependency.clone(), kind.to_owned());
                    break;
                }
            }
        }
        if !known.object_kinds.contains_key(&dependency) && !flags.dry_run {
            known.missing_jobs.push(dependency);
        }
    }
    known
}
