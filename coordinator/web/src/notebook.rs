//! The list of notebooks, the page of one, and the links that open one.

use muster_apimachinery::{ApiStatus, Query, StatusReason};
use muster_apiserver::response::{HttpResponse, driver_status};
use muster_apiserver::{Caller, Reader, RestContext, audit};
use muster_driver::Clock;
use muster_kinds::notebooks::{NotebookPhase, NotebookStatus, STOPPED_ANNOTATION, is_stopped};
use muster_kinds::tensorboards::ROUTE_PREFIX;
use muster_kinds::{rfc3339, timestamp};
use muster_model::{GpuVendor, ObjectKey};
use muster_model::{ObjectMeta, TokenId};
use muster_proto::v1::NotebookLink;
use muster_state::State;
use muster_state::{Job, Object};
use serde_json::{Value, json};

use super::subject::{Result, Subject, not_found};
use super::view::{View, row_with_manifest, row_with_status, status_of, truncate_text};
use super::{jobs, log, tensorboards};

/// Makes the links that sign a browser in to a notebook. The gateway implements them; the trait
/// lets the two crates compile side by side.
pub trait NotebookLinker: std::fmt::Debug + Send + Sync {
    /// Returns the port at which the browser of this coordinator's own user needs no proxy.
    fn local_port(&self) -> Option<u16>;

    /// Returns a link for a browser that reaches the gateway through a loopback port.
    ///
    /// # Errors
    /// When the notebook does not exist, or the caller may not open it.
    fn create(
        &self,
        state: &State,
        caller: &Caller,
        namespace: &str,
        name: &str,
    ) -> std::result::Result<NotebookLink, tonic::Status>;

    /// Returns a URL that signs the browser of `session` in, and then leads to `target`.
    ///
    /// # Errors
    /// When `target` is not within a notebook that the caller may open, or notebooks have no
    /// domain.
    fn create_for_session(
        &self,
        state: &State,
        caller: &Caller,
        session: &TokenId,
        target: &str,
    ) -> std::result::Result<String, tonic::Status>;
}

/// The response header with the loopback port at which the browser reaches notebooks. Must match
/// `notebook.js`.
const PORT_HEADER: &str = "muster-notebook-port";

pub(super) fn pod<'v>(view: View<'v>, notebook: &Object) -> Option<&'v Job> {
    let replica = view.state.service_replicas(&notebook.uid).last()?;
    Some(replica.job).filter(|job| Reader::Caller(view.caller).may_list(job))
}

pub(super) fn row(view: View<'_>, key: &ObjectKey, object: &Object) -> Option<Value> {
    row_with_manifest(key, object, |manifest| {
        row_with_status(key, object, |status| render_row(view, key, object, manifest, &status))
    })
}

fn render_row(
    view: View<'_>,
    key: &ObjectKey,
    object: &Object,
    notebook: &Value,
    status: &NotebookStatus,
) -> Option<Value> {
    let phase = if object.status.is_some() { status.phase } else { NotebookPhase::Starting };
    let container = &notebook["spec"]["template"]["spec"]["containers"][0];
    let limits = &container["resources"]["limits"];
    Some(json!({
        "kind": "Notebook",
        "namespace": key.namespace,
        "name": key.name,
        "uid": object.uid,
        "user": object.owner,
        "created": object.created,
        "phase": phase,
        "detail": status.message.lines().next()
            .map(truncate_text),
        "isStopped": is_stopped(notebook),
        "node": status.node,
        "image": container["image"],
        "requestedGpus": GpuVendor::ALL.iter()
            .find_map(|vendor| limits.get(vendor.resource().0.as_str())),
        "active": status.last_activity.as_deref().and_then(timestamp),
        "checked": status.last_activity_check.as_deref().and_then(timestamp),
        "job": pod(view, object).and_then(|job| jobs::row(view, job.id)),
        "verbs": Subject::of_object(key)?.verbs(view.caller),
    }))
}

pub(super) fn list(view: View<'_>) -> Value {
    view.list_objects("Notebook", |key, object| row(view, key, object))
}

pub(super) fn page(view: View<'_>, subject: &Subject) -> Result {
    let object = subject.object(view.state)?;
    status_of::<NotebookStatus>(&subject.key(), object)?;
    Ok(json!({
        "notebook": row(view, &subject.key(), object),
        "log": pod(view, object).and_then(|job| log::most_relevant(view, job)),
        "events": view.events(subject, object),
    }))
}

/// Returns a single-use link to a notebook or a TensorBoard, without its port.
pub(super) async fn link(
    context: &RestContext,
    links: &dyn NotebookLinker,
    caller: &Caller,
    query: &Query,
) -> Result {
    let subject = Subject::from_query(query)?;
    let namespace = subject.namespace.as_str();
    let prefix = if subject.kind() == tensorboards::KIND { ROUTE_PREFIX } else { "" };
    let name = format!("{prefix}{}", subject.name);
    audit::object(subject.resource.info().plural, namespace, &subject.name);
    let state = context.driver.snapshot().await.map_err(|error| driver_status(&error))?;
    let link =
        links.create(&state, caller, namespace, &name).map_err(|status| match status.code() {
            tonic::Code::NotFound => subject.missing(),
            _ => ApiStatus::new(StatusReason::Forbidden, status.message()),
        })?;
    Ok(json!({"host": link.host, "target": link.target}))
}

/// Returns the URL that opens a notebook for the caller's session. The member that serves the
/// browser makes it, from its applied state.
pub(super) fn session_link(
    context: &RestContext,
    links: &dyn NotebookLinker,
    caller: &Caller,
    query: &Query,
) -> Result {
    let session = caller.credential().ok_or_else(ApiStatus::no_such_resource)?;
    let target = query.get("target").unwrap_or_default();
    let url = links.create_for_session(&context.driver.applied(), caller, session, target);
    let url = url.map_err(|status| match status.code() {
        tonic::Code::NotFound => not_found(status.message()),
        tonic::Code::PermissionDenied => ApiStatus::new(StatusReason::Forbidden, status.message()),
        _ => ApiStatus::bad_request(status.message()),
    })?;
    Ok(json!({"url": url}))
}

/// Adds the port for links to notebooks, which only the process that serves the browser knows.
pub(super) fn with_port(mut response: HttpResponse, port: Option<u16>) -> HttpResponse {
    response.headers_mut().remove(PORT_HEADER);
    if let Some(port) = port {
        response.headers_mut().insert(PORT_HEADER, port.into());
    }
    response
}

/// Adds to a merge patch what stops or starts a notebook.
pub(super) fn set_stopped(patch: &mut Value, stops: bool) {
    patch.set_annotation(STOPPED_ANNOTATION, stops.then(|| rfc3339(Clock.now())));
}
