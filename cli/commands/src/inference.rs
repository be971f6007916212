//! The replicas of an InferenceService, and what `muster describe` and `explain` show for it.

use std::process::ExitCode;

use muster_client::{Client, api};
use muster_kinds::ResourceStatus;
use muster_kinds::serving::{
    Condition, ConditionStatus, ConditionType, GRAPHS, SERVICE_LABEL, SERVICES, ServiceStatus,
};
use muster_model::ObjectMeta;
use serde_json::{Value, json};

use crate::args::{Format, Global};
use crate::cluster::objects::parse;
use crate::exit::Failure;
use crate::output::{TextTable, line, print_field, print_rows, print_value};
use crate::target::{Target, get_request, is_type, list_of};

pub(crate) async fn fetch(
    client: &Client,
    global: &Global,
    target: &Target,
) -> Result<Value, Failure> {
    parse(&client.get(get_request(&target.kind, &global.namespace, &target.name)).await?)
}

/// Reads the status of a service, or the part of it that a graph has, too.
fn status_of(object: &Value) -> Result<ServiceStatus, Failure> {
    Ok(ServiceStatus::of(object)?)
}

/// Returns the pods of a service.
pub(crate) async fn replicas(
    client: &Client,
    global: &Global,
    service: &str,
) -> Result<Vec<api::Ref>, Failure> {
    let request = api::ListRequest {
        selector: format!("{SERVICE_LABEL}={service}"),
        ..list_of("pods", &global.namespace)
    };
    Ok(client.list(request).await?.items.into_iter().filter_map(|pod| pod.r#ref).collect())
}

/// What a replica does.
struct Replica {
    pub(crate) name: String,
    pub(crate) phase: String,
    pub(crate) node: String,
    pub(crate) restarts: u32,
    pub(crate) detail: String,
}

async fn explain_replicas(
    client: &Client,
    global: &Global,
    service: &Value,
) -> Result<Vec<Replica>, Failure> {
    let mut explained = Vec::new();
    if service["kind"] != "InferenceService" {
        return Ok(explained);
    }
    let name = service.name();
    for api::Ref { kind, namespace, name, .. } in replicas(client, global, name).await? {
        let reply =
            match client.explain(api::ExplainRequest { kind, namespace, name: name.clone() }).await
            {
                Err(error) if error.is_not_found() => continue,
                reply => reply?,
            };
        let summary = reply.summary.unwrap_or_default();
        let process = reply.replicas.into_iter().next().unwrap_or_default();
        explained.push(Replica {
            name,
            phase: if summary.deleting { "Stopping".to_owned() } else { summary.phase },
            node: process.node,
            restarts: summary.restarts,
            detail: if process.detail.is_empty() { summary.detail } else { process.detail },
        });
    }
    Ok(explained)
}

fn print_replicas(replicas: Vec<Replica>) {
    if replicas.is_empty() {
        return;
    }
    line("\nReplicas:");
    let rows = replicas.into_iter().map(|replica| {
        let detail = replica.detail.lines().next().unwrap_or_default().to_owned();
        let name = format!("  {}", replica.name);
        vec![name, replica.phase, replica.node, replica.restarts.to_string(), detail]
    });
    let header = vec!["  NAME", "PHASE", "NODE", "RESTARTS", "DETAIL"];
    print_rows(&TextTable { header, rows: rows.collect() });
}

/// Returns the conditions that say whether the service answers and is up to date, if they do not
/// hold.
fn unmet(status: &ServiceStatus) -> [Option<&Condition>; 2] {
    let [ready, latest] =
        [ConditionType::Ready, ConditionType::LatestDeploymentReady].map(|kind| {
            status
                .conditions
                .get(kind)
                .filter(|condition| condition.status != ConditionStatus::True)
        });
    [ready, latest.filter(|latest| ready.is_none_or(|ready| ready.message != latest.message))]
}

/// Returns the condition of a service that answers although some of its replicas are missing.
fn shortage(status: &ServiceStatus) -> Option<&Condition> {
    let ready = status.conditions.get(ConditionType::Ready);
    ready.filter(|ready| ready.status == ConditionStatus::True && !ready.reason.is_empty())
}

fn print_message_of(condition: &Condition, indent: usize) {
    condition.message.lines().for_each(|text| line(format!("{:indent$}{text}", "")));
}

/// Prints the sections of `muster describe` for a service or a graph.
pub(crate) async fn describe(
    client: &Client,
    global: &Global,
    object: &Value,
) -> Result<(), Failure> {
    let status = status_of(object)?;
    print_field("Created:", object.creation_timestamp().unwrap_or("-"));
    print_field("URL:", status.url.as_deref().unwrap_or("-"));
    if let Some(runtime) =
        status.serving_runtime_name.as_ref().or(status.cluster_serving_runtime_name.as_ref())
    {
        print_field("Runtime:", runtime);
    }

    if let Some(condition) = shortage(&status) {
        print_field("Ready:", &format!("True ({})", condition.reason));
        print_message_of(condition, 13);
    } else if status.conditions.is_true(ConditionType::Ready) {
        print_field("Ready:", "True");
    }

    for (label, condition) in ["Ready:", "Update:"].into_iter().zip(unmet(&status)) {
        let Some(condition) = condition else { continue };
        let state = match condition.kind {
            ConditionType::Ready => format!("{:?} ({})", condition.status, condition.reason),
            _ => condition.reason.clone(),
        };
        print_field(label, &state);
        print_message_of(condition, 13);
    }

    print_revisions(&status);
    print_replicas(explain_replicas(client, global, object).await?);
    line("");
    print_value(&json!({"Spec": object["spec"]}), Format::Yaml)
}

fn print_revisions(status: &ServiceStatus) {
    let mut rows = Vec::new();
    for component in status.components.values() {
        for revision in &component.revisions {
            let target =
                component.traffic.iter().find(|target| target.revision_name == revision.name);
            rows.push(vec![
                format!("  {}", revision.name),
                format!("{}%", target.map_or(0, |target| target.percent)),
                format!("{}/{}", revision.ready_replicas, revision.replicas),
                revision.storage_uri.clone().unwrap_or_default(),
                revision.pins.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
                target.and_then(|target| target.url.clone()).unwrap_or_default(),
            ]);
        }
    }
    if !rows.is_empty() {
        line("\nRevisions:");
        print_rows(&TextTable {
            header: vec!["  NAME", "TRAFFIC", "READY", "MODEL", "PIN", "TAG URL"],
            rows,
        });
    }
}

/// Whether [`explain`] handles objects of a type.
pub(crate) fn can_explain(kind: &str) -> bool {
    is_type(kind, SERVICES) || is_type(kind, GRAPHS)
}

/// Says whether a service or a graph answers, and what it waits for.
pub(crate) async fn explain(
    client: &Client,
    global: &Global,
    target: &Target,
    format: Format,
) -> Result<ExitCode, Failure> {
    let object = fetch(client, global, target).await?;
    let status = status_of(&object)?;
    let replicas = explain_replicas(client, global, &object).await?;
    let is_ready = status.conditions.is_true(ConditionType::Ready);

    let [ready, latest] = unmet(&status);
    if matches!(format, Format::Json | Format::Yaml) {
        let replicas =
            replicas.into_iter().map(|Replica { name, phase, node, restarts, detail }| {
                json!({
                    "name": name,
                    "node": node,
                    "phase": phase,
                    "restarts": restarts,
                    "detail": detail,
                })
            });
        let cause = ready.or(latest).or(shortage(&status));
        let value = json!({
            "kind": object["kind"],
            "namespace": global.namespace,
            "name": target.name,
            "ready": is_ready,
            "url": status.url,
            "reason": cause.map(|condition| &condition.reason),
            "detail": cause.map(|condition| &condition.message),
            "replicas": replicas.collect::<Value>(),
        });
        print_value(&value, format)?;
        return Ok(ExitCode::SUCCESS);
    }

    let subject = format!("{} {}", object["kind"].as_str().unwrap_or_default(), target.name);
    match ready {
        Some(condition) => {
            line(format!("{subject} is not ready ({})", condition.reason));
            print_message_of(condition, 2);
        }
        None if is_ready => {
            line(format!("{subject} is ready at {}", status.url.as_deref().unwrap_or("-")))
        }
        None => line(format!("{subject} has just been created")),
    }

    if let Some(condition) = shortage(&status) {
        print_message_of(condition, 2);
    }
    if let Some(condition) = latest {
        line(format!("Its latest revision is not ready ({})", condition.reason));
        print_message_of(condition, 2);
    } else if is_ready && replicas.is_empty() && !status.components.is_empty() {
        line("  It is scaled to zero; the next request starts a replica.");
    }

    print_replicas(replicas);
    Ok(ExitCode::SUCCESS)
}
