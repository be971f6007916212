//! `muster describe`

#[cfg(test)]
mod tests;

use std::process::ExitCode;

use muster_client::{Client, JobPhases as _, api};
use muster_kinds::experiments::ExperimentStatus;
use muster_kinds::{CommonStatus, ResourceStatus};
use muster_launch::shell::shell_line;
use muster_model::run_record::Code;
use muster_model::{MetaField, ObjectMeta};
use muster_runs::Description;
use serde_json::{Value, json};

use super::experiment::queued::QueuedTrials;
use super::experiment::{front, metrics, results};
use super::pipeline::summary;
use crate::args::{Format, Global, NamedObject};
use crate::cluster::objects::{parse, parse_all};
use crate::connect::connect;
use crate::exit::Failure;
use crate::inference;
use crate::jobs::next_restart::NextRestart;
use crate::jobs::outputs::{self, Known};
use crate::jobs::{findings, indexes, time_limit, training};
use crate::json::decode;
use crate::output::age;
use crate::output::secrets::hide_in_object;
use crate::output::{
    TableOptions, TextTable, counted, line, print_field, print_message, print_rows, print_value,
    printable, table_of,
};
use crate::resolve::{Family, Intent, notebook_pod, resolve};
use crate::target::get_request;

pub(super) async fn run(global: &Global, args: &NamedObject) -> Result<ExitCode, Failure> {
    let target = args.target()?;
    let client = connect(global)?;
    let has_kind = !target.kind.is_empty();
    let mut target = resolve(&client, global, target, Intent::Show, Family::ALL).await?;
    // The pod of a running notebook says more about it.
    if !has_kind
        && Family::Notebook.includes(&target)
        && let Some(pod) = notebook_pod(&client, global, &target.name).await?
    {
        target = pod;
    }

    let kind = target.kind.clone();
    let found = client.get(get_request(&kind, &global.namespace, &target.name)).await?;
    let object = parse(&found)?;
    let events = events(&client, &found, global).await?;

    let training = training::of(&client, &found).await?;
    let next_restart = NextRestart::of(&client, &found).await?;
    let outputs = match (&found.summary, &found.r#ref) {
        (Some(_), Some(job)) => outputs::known(&client, job).await,
        _ => Known::Nothing,
    };
    if matches!(outputs, Known::Unknown) {
        print_message(
            "the job's outputs are not listed: that takes the role of an editor, and nodes that \
             list them within ten seconds",
        );
    }

    let run = recorded_run(&client, &found).await?;

    if matches!(args.output.output, Format::Json | Format::Yaml) {
        let events = parse_all(&events)?;
        let mut description = json!({"object": object, "events": events});
        hide_in_object(&mut description["object"]);
        if let Some(training) = training {
            description["training"] = training;
        }
        if let Some(next_restart) = next_restart {
            description["nextRestart"] = next_restart.to_json();
        }
        if let Some(summary) = &found.summary {
            description["timeLimit"] = time_limit::to_json(summary);
        }
        if let Known::Listed(listing) = &outputs {
            description["outputs"] = outputs::to_json(listing);
        }
        if let Some(code @ (Code::Stored(_) | Code::Expired)) = run.as_ref().map(|run| &run.code) {
            description["code"] = json!({"missing": *code == Code::Expired});
        }
        if let Some(run) = &run {
            description["run"] = json!(run);
        }
        print_value(&description, args.output.output)?;
        return Ok(ExitCode::SUCCESS);
    }

    print_header(&object, run.as_ref());
    match &found.summary {
        Some(summary) => {
            let reference = found.r#ref.clone().unwrap_or_default();
            let kind = reference.kind;
            let namespace = reference.namespace;
            let name = reference.name;
            let explained = client.explain(api::ExplainRequest { kind, namespace, name }).await?;
            if let Some(array) = &explained.array {
                print_job(&object, summary, &[])?;
                indexes::print(array, &explained.replicas, summary.is_finished());
            } else {
                print_job(&object, summary, &explained.replicas)?;
            }
            findings::print(summary);
            if let Some(next_restart) = next_restart {
                next_restart.print();
            }
            training.map_or(Ok(()), training::show)?;
        }
        None if object["kind"] == "PipelineRun" => {
            summary::describe(&client, global, &object).await?;
        }
        None if object["kind"].as_str().is_some_and(inference::can_explain) => {
            inference::describe(&client, global, &object).await?;
        }
        None if object["kind"] == "Experiment" => {
            print_experiment(&client, global, &object).await?;
        }
        None => {
            print_remaining_fields(&object)?;
            if object["kind"] == "Trial" {
                metrics::show(&client, &object).await?;
            }
        }
    }

    if let Known::Listed(listing) = &outputs {
        outputs::print(listing);
    }

    print_events(&events)?;
    Ok(ExitCode::SUCCESS)
}

async fn print_experiment(client: &Client, global: &Global, object: &Value) -> Result<(), Failure> {
    let status = ExperimentStatus::of(object)?;
    let results = results::Results::fetch(client, object).await?;
    let queued = QueuedTrials::fetch(client, &global.namespace, &results).await?;

    if let Some(text) = queued.describe() {
        print_field("Waiting:", &printable(&text));
    }
    for warning in &status.warnings {
        print_field("Warning:", &printable(warning));
    }
    print_conditions(object)?;
    if let Some(failure) = &status.first_failure {
        line(format!("\nFirst trial without a result: {failure}"));
    }

    super::experiment::summary::show(&results, &queued);
    front::show_front(&status.pareto_front);
    Ok(())
}

fn print_header(object: &Value, run: Option<&Description>) {
    let text = |value: &Value| value.as_str().unwrap_or("-").to_owned();
    print_field("Name:", &text(object.meta(MetaField::Name)));
    if let Some(description) = run {
        print_run(description);
    }
    if let Some(namespace) = object.namespace() {
        print_field("Namespace:", namespace);
    }

    print_field("Kind:", &format!("{} ({})", text(&object["kind"]), text(&object["apiVersion"])));
    print_field("UID:", &text(object.meta(MetaField::Uid)));
}

fn print_run(description: &Description) {
    let run = &description.run;
    let mut fields = vec![("Run", run.id().into_iter().collect())];
    fields.extend((!run.command.is_empty()).then(|| ("Command", vec![shell_line(&run.command)])));
    for (label, lines) in fields.into_iter().chain(description.fields()) {
        for (index, text) in lines.iter().enumerate() {
            print_field(
                &if index == 0 { format!("{label}:") } else { String::new() },
                &printable(text),
            );
        }
    }
    line("");
}

/// Returns the record of a job, or `None` for another object.
async fn recorded_run(
    client: &Client,
    object: &api::Object,
) -> Result<Option<Description>, Failure> {
    let (Some(_), Some(job)) = (&object.summary, object.r#ref.clone()) else { return Ok(None) };
    let run = api::RunName { kind: job.kind, namespace: job.namespace, name: job.name };
    Ok(Some(decode(&client.describe_run(run).await?.json)?))
}

fn print_events(events: &[api::Object]) -> Result<(), Failure> {
    line("\nEvents:");
    if events.is_empty() {
        line("  none");
    } else {
        let mut rows = table_of(events, TableOptions::of(Format::Table))?;
        rows.header[0] = "  LAST SEEN";
        for row in &mut rows.rows {
            row[0].insert_str(0, "  ");
        }
        print_rows(&rows);
    }

    Ok(())
}

/// Returns the events of an object. For a job, this includes the events of its pods.
async fn events(
    client: &Client,
    object: &api::Object,
    global: &Global,
) -> Result<Vec<api::Object>, Failure> {
    let reference = object.r#ref.clone().unwrap_or_default();
    let is_job = object.summary.is_some();
    let request = api::ListRequest {
        kind: "events".into(),
        namespace: if reference.namespace.is_empty() {
            global.namespace.clone()
        } else {
            reference.namespace.clone()
        },
        job: if is_job { reference.name.clone() } else { String::new() },
        ..api::ListRequest::default()
    };
    let mut events = Vec::new();
    for event in client.list(request).await?.items {
        let involved = &parse(&event)?["involvedObject"];
        if is_job || (involved["name"] == *reference.name && involved["kind"] == *reference.kind) {
            events.push(event);
        }
    }
    Ok(events)
}

/// Prints the sections that only jobs have.
fn print_job(
    object: &Value,
    summary: &api::JobSummary,
    replicas: &[api::ReplicaSummary],
) -> Result<(), Failure> {
    let created = object.creation_timestamp().unwrap_or("-");
    print_field("Created:", &format!("{created} ({} ago)", age(summary.created_ms)));
    let priority = summary.priority.filter(|priority| *priority != 0);
    let priority = priority.map(|priority| priority.to_string()).unwrap_or_default();
    for (name, value) in
        [("User:", &summary.user), ("Queue:", &summary.queue), ("Priority:", &priority)]
    {
        if !value.is_empty() {
            print_field(name, value);
        }
    }

    let phase = if summary.deleting { "Deleting" } else { &summary.phase };
    print_field("Phase:", &format!("{phase} (gang: {})", summary.gang_phase));
    if !summary.detail.is_empty() {
        print_field("", &summary.detail);
    }
    if !summary.outlook.is_empty() {
        // The outlook of a job that has ended is its closing message.
        let label = if summary.is_finished() { "Note:" } else { "" };
        print_field(label, &printable(&summary.outlook));
    }

    if let Some(limit) = time_limit::describe(summary) {
        print_field("Time limit:", &limit);
    }
    print_field("Attempt:", &summary.attempt.to_string());
    let restarts = counted(summary.restarts as usize, "restart");
    print_field("Generation:", &format!("{} ({restarts})", summary.generation));
    print_conditions(object)?;
    print_roles(summary);

    if !replicas.is_empty() {
        line("\nReplicas:");
        let rows = replicas.iter().map(|r| {
            vec![format!("  {}", r.name), r.phase.clone(), r.node.clone(), r.detail.clone()]
        });
        let header = vec!["  NAME", "PHASE", "NODE", "DETAIL"];
        print_rows(&TextTable { header, rows: rows.collect() });
    }
    Ok(())
}

/// Prints the remaining fields of an object as YAML.
fn print_remaining_fields(object: &Value) -> Result<(), Failure> {
    if let Some(created) = object.creation_timestamp() {
        print_field("Created:", created);
    }
    let common = ["apiVersion", "kind", "metadata"];
    let mut shown = serde_json::Map::new();
    for field in [
        MetaField::Labels,
        MetaField::Annotations,
        MetaField::Finalizers,
        MetaField::OwnerReferences,
        MetaField::DeletionTimestamp,
    ] {
        if !object.meta(field).is_null() {
            shown.insert(field.key().to_owned(), object.meta(field).clone());
        }
    }
    let fields = object.as_object().into_iter().flatten();
    let fields = fields.filter(|(name, _)| !common.contains(&&***name));
    shown.extend(fields.map(|(name, value)| (name.clone(), value.clone())));
    if let Some(spec) = shown.get_mut("spec").and_then(|spec| spec.get_mut("pipelineSpec")) {
        let name = spec["pipelineInfo"]["name"].as_str().unwrap_or_default();
        *spec = format!("{name} (-o yaml shows it)").into();
    }
    if object["kind"] == "Secret" {
        // Never print the values of a Secret.
        for value in shown.get_mut("data").and_then(Value::as_object_mut).into_iter().flatten() {
            *value.1 = "(not shown)".into();
        }
    }
    line("");
    let mut shown = shown.into();
    hide_in_object(&mut shown);
    print_value(&shown, Format::Yaml)
}

fn print_conditions(object: &Value) -> Result<(), Failure> {
    let conditions = CommonStatus::of(object)?.conditions;
    let cell = |text: String| if text.is_empty() { "-".to_owned() } else { text };
    let rows = conditions.into_iter().map(|condition| {
        vec![
            format!("  {}", condition.kind),
            condition.status.as_str().to_owned(),
            cell(condition.reason),
            cell(condition.last_transition_time),
            cell(condition.message),
        ]
    });

    line("\nConditions:");
    let header = vec!["  TYPE", "STATUS", "REASON", "SINCE", "MESSAGE"];
    print_rows(&TextTable { header, rows: rows.collect() });
    Ok(())
}

fn print_roles(summary: &api::JobSummary) {
    line("\nRoles:");
    let rows = summary.roles.iter().map(|role| {
        vec![
            format!("  {}", role.name),
            role.replicas.to_string(),
            role.preparing.to_string(),
            role.ready.to_string(),
            role.running.to_string(),
            role.succeeded.to_string(),
            role.failed.to_string(),
        ]
    });
    let header = vec!["  ROLE", "REPLICAS", "PREPARING", "READY", "RUNNING", "SUCCEEDED", "FAILED"];
    print_rows(&TextTable { header, rows: rows.collect() });
}
