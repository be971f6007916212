//! Validates manifests from the page, previews their scheduling, and creates their objects
//! atomically.

use muster_apimachinery::{ApiStatus, Query};
use muster_apiserver::response::driver_status;
use muster_apiserver::{
    AccessRequest, Caller, Change, MUSTER_MANAGER, Reader, Refusal, RestContext, UnknownFields,
    Write, WriteError, WriteOptions, WriteSummary, audit, name_suffix, require, wait_text,
    write_error_status,
};
use muster_coordinator_core::Planner;
use muster_driver::{Clock, DriverError};
use muster_kinds::pipelines::Package;
use muster_kinds::{Document, Rejection, Resource, parse_documents};
use muster_model::annotations::{ORIGIN, RUN};
use muster_model::{Action, MetaField, Namespace, ObjectMeta, Uid};
use serde::Serialize;
use serde_json::{Value, json};

use super::subject::{Result, Subject, has_page};
use super::view::truncate_text;

/// The annotations that are not copied when an object is submitted again.
pub(super) const RUN_SPECIFIC_ANNOTATIONS: &[&str] =
    &["kubectl.kubernetes.io/last-applied-configuration", RUN, muster_model::run_summary::REPEATS];

/// An error in a manifest, or a warning about it.
#[derive(Serialize)]
pub(super) struct Problem {
    /// The line on which the document starts.
    line: Option<usize>,
    pub(super) field: String,
    pub(super) message: String,
}

impl Problem {
    pub(super) fn new(document: Option<&Document>, field: &str, message: impl ToString) -> Self {
        let line = document.map(|document| document.place.line);
        Self { line, field: truncate_text(field), message: truncate_text(&message.to_string()) }
    }
}

/// The result of [`create_one`].
pub(super) enum Outcome {
    Written { name: String, uid: Uid, warnings: Vec<Problem> },
    Refused { problems: Vec<Problem>, is_name_taken: bool },
}

pub(super) fn options(caller: &Caller, dry_run: bool) -> WriteOptions {
    WriteOptions {
        dry_run,
        unknown_fields: UnknownFields::RefuseTypos,
        ..WriteOptions::by(caller, MUSTER_MANAGER)
    }
}

/// Submits a manifest. The response has `problems` or `objects`, or says that the text is a
/// compiled pipeline, which the page uploads instead.
pub(super) async fn submit(
    context: &RestContext,
    caller: &Caller,
    query: &Query,
    text: &[u8],
) -> Result {
    let single_problem = |message: String| {
        audit::refused("");
        Ok(json!({"problems": [Problem::new(None, "", message)]}))
    };
    let default = caller.default_namespace();
    let namespace = match Namespace::new(query.get("namespace").unwrap_or(default.as_str())) {
        Ok(namespace) => namespace,
        Err(error) => return single_problem(format!("namespace: {error}")),
    };

    let documents = match parse_documents(text) {
        Ok(documents) if documents.is_empty() => {
            return single_problem("the manifest is empty".into());
        }
        Ok(documents) => documents,
        Err(error) => return single_problem(format!("the manifest cannot be read: {error}")),
    };

    if documents.iter().any(|document| Package::is_pipeline(&document.value)) {
        audit::dry_run();
        return Ok(json!({"isPipeline": true}));
    }

    let mut writes = Vec::new();
    let mut sources = Vec::new();
    let mut problems = Vec::new();
    for document in &documents {
        match write(caller, document, &namespace) {
            Ok(write) => {
                writes.push(write);
                sources.push(document);
            }
            Err(problem) => problems.push(problem),
        }
    }

    // After a problem, the other documents are still checked so that all problems are reported at
    // once.
    let dry_run = query.flag("dryRun") || !problems.is_empty();
    match context.writer.write(None, &writes, &options(caller, dry_run)).await {
        Ok(summary) if problems.is_empty() => {
            let caller = caller.clone();
            let preview = tokio::task::spawn_blocking(move || preview(&caller, &summary)).await;
            return preview.map_err(|_| driver_status(&DriverError::Stopping));
        }
        Ok(_) => {}
        Err(WriteError::Refused(refusals)) => {
            problems.extend(
                refusals
                    .iter()
                    .flat_map(|(index, refusal)| problems_of(Some(sources[*index]), refusal)),
            );
        }
        Err(WriteError::Driver(DriverError::Rejected(reason))) => {
            problems.push(Problem::new(None, "", reason))
        }
        Err(WriteError::Driver(error)) => return Err(driver_status(&error)),
        Err(WriteError::Contended) => {
            return single_problem("somebody else keeps changing these objects; try again".into());
        }
    }

    audit::refused("");
    problems.sort_by_key(|problem| problem.line);
    Ok(json!({"problems": problems}))
}

/// Builds the write that creates a document's object, if the page supports its kind and the caller
/// may create it.
fn write(
    caller: &Caller,
    document: &Document,
    namespace: &Namespace,
) -> std::result::Result<Write, Problem> {
    let problem = |field, message: &str| Problem::new(Some(document), field, message);
    let resource = Resource::of_manifest(&document.value)
        .map_err(|error| problem("kind", &error.to_string()))?;
    let kind = resource.info().kind;
    if !has_page(resource) && !matches!(kind, "ConfigMap" | "PersistentVolumeClaim") {
        return Err(problem(
            "kind",
            &format!("the page does not create a {kind}; use `muster apply`"),
        ));
    }

    let named = document.value.namespace().and_then(|name| Namespace::new(name).ok());
    let namespace = named.unwrap_or_else(|| namespace.clone());
    let access_request = AccessRequest::new("create", resource, Some(&namespace));

    access_request
        .require(caller)
        .inspect_err(|_| audit::denied())
        .map_err(|status| problem("metadata.namespace", status.message()))?;

    Ok(Write {
        resource,
        namespace,
        name: String::new(),
        change: Change::Create(document.value.clone()),
    })
}

/// Creates an object whose manifest the coordinator has built from a request of the page.
pub(super) async fn create_one(
    context: &RestContext,
    caller: &Caller,
    namespace: &Namespace,
    manifest: Value,
    dry_run: bool,
) -> Result<Outcome> {
    let resource = Resource::of_manifest(&manifest)
        .map_err(|error| ApiStatus::bad_request(error.to_string()))?;
    let verb = "create";
    let access_request =
        AccessRequest { resource, name: "", subresource: "", verb, namespace: Some(namespace) };
    require(caller, access_request)?;

    let change = Change::Create(manifest);
    let write = Write { resource, namespace: namespace.clone(), name: String::new(), change };
    match context.writer.write(None, &[write], &options(caller, dry_run)).await {
        Ok(summary) => {
            let written = summary.written.into_iter().next();
            let written = written.ok_or_else(|| driver_status(&DriverError::Stopping))?;
            let mut warnings = Vec::new();
            for warning in &written.warnings {
                let field = written.warning_fields.get(warning).map_or("", String::as_str);
                warnings.push(Problem::new(None, field, warning));
            }
            Ok(Outcome::Written { name: written.name, uid: written.uid, warnings })
        }
        Err(WriteError::Refused(refusals)) => Ok(Outcome::Refused {
            problems: refusals.values().flat_map(|refusal| problems_of(None, refusal)).collect(),
            is_name_taken: refusals.values().any(|it| matches!(it, Refusal::Exists { .. })),
        }),
        Err(error) => Err(write_error_status(resource.info(), "", error)),
    }
}

fn problems_of(document: Option<&Document>, refusal: &Refusal) -> Vec<Problem> {
    let problem = |field: &str, message: String| Problem::new(document, field, message);
    match refusal {
        Refusal::Rejected(Rejection::Invalid { errors, .. }) => {
            errors.iter().map(|error| problem(&error.path.to_string(), error.to_string())).collect()
        }
        Refusal::Exists { .. } => {
            vec![problem("metadata.name", "this name is taken; choose another one".into())]
        }
        other => vec![problem("", other.to_string())],
    }
}

/// Describes the written objects, with what the scheduler would do with the jobs among them.
fn preview(caller: &Caller, summary: &WriteSummary) -> Value {
    let state = &summary.state;
    let mut planner = Planner::default();
    let now = Clock.now();
    let nodes = state.tables().nodes.iter().map(|(id, _)| *id).collect();
    let actions = planner.plan(state, &nodes, now).actions;
    let outlook = planner.outlook(state, &nodes, now);
    let objects = summary.written.iter().map(|object| {
        let job = state.job_by_uid(&object.uid);
        let starts = actions.iter().any(|action| match action {
            Action::Bind(placement) | Action::Extend(placement) => Some(placement.job) == job,
            _ => false,
        });
        let wait = if starts { None } else { job.and_then(|job| outlook.get(&job)) };
        json!({
            "kind": object.resource.info().kind,
            "namespace": object.namespace,
            "name": object.name,
            "hasPage": has_page(object.resource),
            "warnings": object.warnings,
            "starts": starts,
            "waits": wait.map(|pending| wait_text(state, &pending.cause, Reader::Caller(caller))),
        })
    });
    json!({"objects": objects.collect::<Vec<_>>()})
}

/// Returns a manifest that reruns an object under a new name. For a trial, it is the manifest of
/// the trial's job.
pub(super) async fn manifest(context: &RestContext, caller: &Caller, query: &Query) -> Result {
    let subject = Subject::from_query(query)?;
    subject.require(caller, "get")?;
    let state = context.driver.snapshot().await.map_err(|error| driver_status(&error))?;
    let stored = if subject.resource.is_job() {
        subject.job(&state)?.manifest()
    } else {
        subject.object(&state)?.manifest(subject.key())
    };

    let mut old = stored.map_err(muster_kinds::UnreadableStatus::from)?;
    if subject.kind() == "Trial" {
        old = old["spec"]["runSpec"].clone();
    }

    let run_specific_fields = [
        (
            "/spec",
            &["suspend", "terminate", "retries", "archived", "recurringRun", "scheduledTime"][..],
        ),
        ("/spec/runPolicy", &["suspend"]),
        ("/metadata/annotations", RUN_SPECIFIC_ANNOTATIONS),
        ("/spec/pytorchReplicaSpecs/Worker/template/metadata/annotations", &[ORIGIN]),
    ];

    for (pointer, fields) in run_specific_fields {
        if let Some(object) = old.pointer_mut(pointer).and_then(Value::as_object_mut) {
            object.retain(|field, _| !fields.contains(&field.as_str()));
        }
    }

    let name = format!("{:.32}-{}", muster_model::RunNumber::split(&subject.name).0, name_suffix());
    let mut metadata = json!({"name": name, "namespace": subject.namespace});
    for field in [MetaField::Labels, MetaField::Annotations].map(MetaField::key) {
        if let Some(kept) = old.metadata().get(field) {
            metadata[field] = kept.clone();
        }
    }

    let new = json!({
        "apiVersion": old["apiVersion"],
        "kind": old["kind"],
        "metadata": metadata,
        "spec": old["spec"],
    });
    let text =
        serde_saphyr::to_string(&new).map_err(|error| ApiStatus::bad_request(error.to_string()))?;
    let options = muster_model::annotations::JobOptions::of(&new);
    let note = match (options.submit_dir, options.sent_folder()) {
        (Some(directory), None) if subject.resource.is_job() => format!(
            "# This runs the files that {} has now.\n# `muster run --from {}` runs the recorded \
             code instead.\n",
            directory.escape_debug(),
            subject.name
        ),
        _ => String::new(),
    };
    Ok(json!({"text": note + &text}))
}
