//! Performs the actions behind the page's buttons.

use std::collections::BTreeSet;

use muster_apimachinery::{ApiStatus, Query};
use muster_apiserver::response::driver_status;
use muster_apiserver::{
    Caller, Change, Deletion, Patch, Propagation, RestContext, Write, audit, write_error_status,
};
use muster_model::Uid;
use muster_state::{Body, CordonNode, EvictGang, MarkRun};
use serde_json::{Value, json};

use super::subject::{Result, Subject};
use super::{nodes, notebook, submit};

pub(super) async fn perform(context: &RestContext, caller: &Caller, query: &Query) -> Result {
    let action = query.get("action").unwrap_or_default();
    audit::detail(action);
    if matches!(action, "cordon" | "uncordon" | "drain") {
        return perform_on_node(context, caller, action, query).await;
    }

    let subject = Subject::from_query(query)?;
    subject.require(caller, if action == "delete" { "delete" } else { "patch" })?;
    // The uid ensures that the action applies to the object the user saw, not to a later one of the
    // same name.
    let uid = query.get("uid").ok_or_else(|| ApiStatus::bad_request("the uid is missing"))?;
    if matches!(action, "checkpoint" | "mark" | "unmark") {
        return perform_on_job(context, &subject, uid, action).await;
    }

    let resource = subject.resource;
    let name = subject.name.clone();
    let result = if action == "delete" {
        let deletion = Deletion {
            resource,
            namespace: subject.namespace.to_string(),
            name,
            uid: Some(Uid(uid.to_owned())),
            unchanged_since: None,
            propagation: Propagation::Background,
            grace: None,
            dry_run: false,
        };
        context.writer.delete(None, &deletion).await.map(drop)
    } else {
        let mut patch = json!({"metadata": {"uid": uid}});
        add_action(&mut patch, &subject, action, query)?;
        let change = Change::Patch(Patch::Merge(patch));
        let write = Write { resource, namespace: subject.namespace.clone(), name, change };
        context.writer.write(None, &[write], &submit::options(caller, false)).await.map(drop)
    };

    result
        .map(|()| json!({}))
        .map_err(|error| write_error_status(resource.info(), &subject.name, error))
}

async fn perform_on_job(
    context: &RestContext,
    subject: &Subject,
    uid: &str,
    action: &str,
) -> Result {
    audit::object("jobs", subject.namespace.as_str(), &subject.name);
    let state = context.driver.snapshot().await.map_err(|error| driver_status(&error))?;
    let job = subject.job(&state)?;
    if job.uid.0 != uid {
        return Err(subject.missing());
    }
    let body = if action == "checkpoint" {
        Body::RequestCheckpoint(job.id)
    } else {
        Body::MarkRun(Box::new(MarkRun::of(job, action == "mark")))
    };
    let request = context.driver.submit(None, body).await;
    request.map(|_| json!({})).map_err(|error| driver_status(&error))
}

/// Adds the fields that an action sets to a merge patch.
fn add_action(patch: &mut Value, subject: &Subject, name: &str, query: &Query) -> Result<()> {
    if subject.kind() == "Notebook" && matches!(name, "stop" | "start") {
        notebook::set_stopped(patch, name == "stop");
        return Ok(());
    }
    let action = subject.resource.action(name).ok_or_else(|| {
        ApiStatus::bad_request(format!("a {} has no action {name:?}", subject.kind()))
    })?;
    let count = query.number("count").ok().flatten();
    if action.needs_count() && count.is_none() {
        return Err(ApiStatus::bad_request("the count must be a whole number"));
    }
    action.apply(patch, count);
    Ok(())
}

async fn perform_on_node(
    context: &RestContext,
    caller: &Caller,
    action: &str,
    query: &Query,
) -> Result {
    let name = query.get("name").unwrap_or_default();
    nodes::require(caller, "patch", name)?;
    if action == "drain" {
        nodes::require_eviction(caller)?;
        audit::object("nodes", "", name);
    }

    let cordon = CordonNode { name: name.to_owned(), cordon: action != "uncordon" };
    context
        .driver
        .submit(None, Body::CordonNode(cordon))
        .await
        .map_err(|error| driver_status(&error))?;

    if action == "drain" {
        let state = context.driver.snapshot().await.map_err(|error| driver_status(&error))?;
        let replicas = state.node_id(name).into_iter().flat_map(|node| state.replicas_on(node));
        let live = replicas
            .filter(|id| state.replica(*id).is_some_and(|replica| !replica.phase.is_exited()));
        let jobs: BTreeSet<_> = live.map(|replica| replica.job).collect();
        for job in jobs {
            let evict =
                EvictGang { job, node: name.to_owned(), grace: None, force: query.flag("force") };
            context
                .driver
                .submit(None, Body::EvictGang(evict))
                .await
                .map_err(|error| driver_status(&error))?;
        }
    }

    Ok(json!({}))
}
