//! Looks up the nodes, and the queue, priority class and jobs that the options of a program name.

use muster_client::Client;
use muster_launch::nodes::LabelledNode;
use muster_launch::options::Program;
use muster_launch::scheduling::KnownNames;
use muster_model::Dependency;
use muster_model::annotations::DEFAULT_GPUS;

use crate::cluster::{nodes, objects};
use crate::exit::Failure;
use crate::target::get_request;

pub(super) async fn with_nodes(
    client: &Client,
    namespace: &str,
    flags: &Program,
) -> Result<(Vec<LabelledNode>, KnownNames), Failure> {
    let (nodes, mut known) = tokio::join!(nodes::of(client), look_up(client, namespace, flags));
    let nodes = nodes?;
    if nodes.is_empty() {
        known.gpu_vendor = nodes::gpu_vendor(client).await?;
    }
    if !flags.gpu_model.is_empty()
        && let Some(models) = nodes::gpu_models(client).await?
    {
        known.gpu_models = Some(models.vendors);
        known.matches_gpu_models = models.are_matched_by_coordinator;
    }
    Ok((nodes, known))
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
        known.default_gpus = queue["metadata"]["annotations"][DEFAULT_GPUS]
            .as_str()
            .map(|text| text.trim().to_owned());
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
