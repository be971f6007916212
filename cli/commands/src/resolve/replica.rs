//! Finds the job and the replica in which a command reads logs or files, or runs a program.

use muster_client::{Client, api};
use muster_kinds::ResourceStatus as _;
use muster_kinds::experiments::{EXPERIMENTS, ExperimentStatus};
use muster_kinds::notebooks::{self, NOTEBOOKS};
use muster_model::annotations::RANK;
use muster_model::steps::REPLICATED_JOB_LABEL;
use muster_model::{ErrorCode, MetaField, ObjectMeta};
use serde_json::Value;

use super::{Family, Intent, find, rules_out};
use crate::args::Global;
use crate::cluster::objects::parse;
use crate::exit::Failure;
use crate::inference;
use crate::json::decode;
use crate::output::print_message;
use crate::target::{Target, get_request};

/// Where a program runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Replica {
    /// The job. The pods of notebooks and services are jobs, too.
    pub(crate) job: Target,
    /// The replica of the job, if the user has named its pod.
    pub(crate) name: Option<String>,
    pub(crate) is_notebook: bool,
}

/// Resolves the name of a job, a notebook, a service with one replica, or a pod. For
/// [`Intent::Use`], an experiment stands for its best trial if nothing else has the name.
pub(crate) async fn replica(
    client: &Client,
    global: &Global,
    target: Target,
    intent: Intent,
) -> Result<Replica, Failure> {
    let families = [Family::Job, Family::Service, Family::Notebook, Family::Replica];
    let target = match find(client, global, &target, intent, &families).await? {
        Some(found) => found,
        None if intent == Intent::Use => {
            best_trial(client, global, &target).await?.unwrap_or(target)
        }
        None => target,
    };
    replica_of(client, global, target).await
}

/// Returns the job of the best trial, if the target is an experiment.
pub(crate) async fn best_trial(
    client: &Client,
    global: &Global,
    target: &Target,
) -> Result<Option<Target>, Failure> {
    let name = &target.name;
    if !target.kind.is_empty() && !Family::Experiment.includes(target) {
        return Ok(None);
    }
    let experiment = match client.get(get_request(EXPERIMENTS, &global.namespace, name)).await {
        Ok(experiment) => parse(&experiment)?,
        Err(error) if rules_out(&error) => return Ok(None),
        Err(error) => return Err(error.into()),
    };

    let status = ExperimentStatus::of(&experiment)?;
    let Some(trial) = status.best_trial() else {
        let message = format!("experiment {name} has no best trial yet; name one of its trials");
        return Err(Failure::not_found(message));
    };
    print_message(format!("the best trial of {name} is {trial}"));
    Ok(Some(Target { kind: String::new(), name: trial.to_owned() }))
}

/// Like [`replica`], for a target that is resolved.
pub(crate) async fn replica_of(
    client: &Client,
    global: &Global,
    target: Target,
) -> Result<Replica, Failure> {
    let is_notebook = Family::Notebook.includes(&target);
    let mut replica = Replica { job: target.clone(), name: None, is_notebook };
    if is_notebook {
        replica.job = match notebook_pod(client, global, &target.name).await? {
            Some(pod) => pod,
            None => return Err(explain_missing_pod(client, global, &target.name).await?),
        };
    } else if Family::Service.includes(&target) {
        replica.job = only_pod(client, global, &target).await?;
    } else if Family::Trial.includes(&target) {
        replica.job.kind.clear();
    } else if Family::Replica.includes(&target)
        && let Some((job, name)) = owner_of_pod(client, &global.namespace, &target).await?
    {
        replica.job = job;
        replica.name = Some(name);
    }
    Ok(replica)
}

/// Returns the pod of a notebook, if it has one at the moment.
pub(crate) async fn notebook_pod(
    client: &Client,
    global: &Global,
    notebook: &str,
) -> Result<Option<Target>, Failure> {
    let pod = Target { kind: "pod".to_owned(), name: format!("{notebook}-0") };
    match client.get(get_request(&pod.kind, &global.namespace, &pod.name)).await {
        // The pod of another job's replica has no summary.
        Ok(found) => Ok(found.summary.is_some().then_some(pod)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(error.into()),
    }
}

async fn explain_missing_pod(
    client: &Client,
    global: &Global,
    name: &str,
) -> Result<Failure, Failure> {
    let notebook = parse(&client.get(get_request(NOTEBOOKS, &global.namespace, name)).await?)?;
    let message = if notebooks::is_stopped(&notebook) {
        format!("notebook {name} is stopped; `muster notebook start {name}` starts it")
    } else {
        format!("notebook {name} has no pod yet; `muster describe notebook/{name}` says why")
    };
    Ok(Failure::not_found(message))
}

async fn only_pod(client: &Client, global: &Global, service: &Target) -> Result<Target, Failure> {
    let name = &service.name;
    match &inference::replicas(client, global, name).await?[..] {
        [pod] => Ok(Target { kind: pod.kind.clone(), name: pod.name.clone() }),
        [] => {
            inference::fetch(client, global, service).await?;
            let message =
                format!("service {name} has no replica now; `muster explain isvc/{name}` says why");
            Err(Failure::not_found(message))
        }
        pods @ [first, ..] => {
            let message = format!(
                "service {name} has {} replicas; name one, such as {}. `muster describe \
                 isvc/{name}` lists them",
                pods.len(),
                first.name
            );
            Err(Failure::refused(ErrorCode::AMBIGUOUS_NAME, message))
        }
    }
}

/// Returns the job and the replica that a pod stands for.
async fn owner_of_pod(
    client: &Client,
    namespace: &str,
    target: &Target,
) -> Result<Option<(Target, String)>, Failure> {
    let pod = match client.get(get_request("pod", namespace, &target.name)).await {
        // A pod that was submitted directly is itself a job.
        Ok(pod) if pod.summary.is_some() => return Ok(None),
        Ok(pod) => pod,
        Err(error) if error.is_not_found() => return Ok(None),
        Err(error) => return Err(error.into()),
    };

    let pod: Value = decode(&pod.json)?;
    let (kind, name) = pod.owner().map(|owner| (owner.kind, owner.name)).unwrap_or_default();
    let annotations = pod.meta(MetaField::Annotations);
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let job = Target { kind: kind.to_owned(), name: name.to_owned() };
    // The pod of a finished step has a rank of another gang than the job's current one.
    let labels = pod.meta(MetaField::Labels);
    if job.kind == "TrainJob" || job.kind == "JobSet" {
        let step = text(&labels[REPLICATED_JOB_LABEL]);
        let suffix = target.name.strip_prefix(&format!("{}-", job.name)).unwrap_or_default();
        let index = suffix.rsplit('-').next().unwrap_or_default();
        let replica =
            if job.kind == "JobSet" { suffix.to_owned() } else { format!("{step}-{index}") };
        return Ok(Some((job, replica)));
    }

    let rank = text(&annotations[RANK]).parse::<usize>().ok();
    let kind = job.kind.clone();
    let name = job.name.clone();
    let request = api::ExplainRequest { kind, namespace: namespace.to_owned(), name };
    let explained = client.explain(request).await?;
    // Cancelled indexes leave gaps in the list of an array.
    let position = if explained.array.is_none() { rank } else { None };
    let replica = position.and_then(|position| explained.replicas.into_iter().nth(position));

    // The coordinator may no longer list a replica that has ended, so fall back to the pod's name.
    let suffix = target.name.strip_prefix(&format!("{}-", job.name)).map(str::to_owned);
    let suffix = suffix.map(|suffix| match suffix.parse::<u32>() {
        // A bare number would select an index, which need not be the pod's position.
        Ok(position) => format!("pod-{position}"),
        Err(_) => suffix,
    });
    Ok(replica.map(|replica| replica.name).or(suffix).map(|replica| (job, replica)))
}
