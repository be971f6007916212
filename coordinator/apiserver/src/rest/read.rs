//! GET of objects and of lists.

use std::sync::Arc;

use axum::http::{HeaderMap, header};
use muster_apimachinery::{
    ApiStatus, Cause, FieldSelector, Include, LabelSelector, Query, StatusReason, render_table,
};
use muster_driver::Clock;
use muster_kinds::{Resource, Source};
use muster_state::Index;
use serde_json::{Value, json};

use super::answer::{self, Answer, driver_status};
use super::context::{ResourceRequest, RestContext};
use super::feed::aside;
use super::history::{Entry, History, Key};
use super::render;
use crate::access::Caller;

/// What objects a list or a watch is about.
#[derive(Debug, Clone, Default)]
pub(super) struct Filter {
    labels: LabelSelector,
    fields: FieldSelector,
}

/// How objects are to be shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Whole,
    /// Only their metadata.
    Metadata,
    /// As rows, each with as much of its object.
    Table(Include),
}

pub(super) fn bad(error: impl std::fmt::Display) -> ApiStatus {
    ApiStatus::bad_request(error.to_string())
}

impl Filter {
    pub(super) fn of(query: &Query) -> Result<Self, ApiStatus> {
        Ok(Self {
            labels: LabelSelector::parse(query.get("labelSelector").unwrap_or_default())
                .map_err(bad)?,
            fields: FieldSelector::parse(query.get("fieldSelector").unwrap_or_default())
                .map_err(bad)?,
        })
    }

    /// The same, with the events of its job for those of a replica's pod: what happens to one happens to the whole gang.
    fn with_events_of_gang(&self, history: &History, asked: &ResourceRequest) -> Self {
        let about = |field: &str| self.fields.get(&format!("involvedObject.{field}"));
        let is_of_pod = asked.target.source() == Source::Events
            && about("kind").is_none_or(|kind| kind == "Pod");
        let pod = about("name").filter(|_| is_of_pod).and_then(|name| {
            let namespace = asked.target.namespace_text().to_owned();
            history.get(&(render::pods(), namespace, name.to_owned()))
        });
        let owner =
            pod.and_then(|pod| pod.object["metadata"]["ownerReferences"][0]["uid"].as_str());
        match owner {
            Some(uid) => {
                Self { fields: FieldSelector::equal("involvedObject.uid", uid), ..self.clone() }
            }
            None => self.clone(),
        }
    }

    /// The only name that matches, as with `kubectl wait`.
    pub(super) fn name(&self) -> Option<&str> {
        self.fields.get("metadata.name")
    }

    pub(super) fn matches(&self, object: &Value) -> bool {
        self.labels.matches(object) && self.fields.matches(object)
    }
}

/// The media types that a client accepts, in its order, each with its parameters.
pub(super) fn accepted(headers: &HeaderMap) -> impl Iterator<Item = Vec<&str>> {
    let accepts = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    let types = accepts.unwrap_or_default().split(',');
    types.map(|one| one.split(';').map(str::trim).collect())
}

impl Form {
    /// What a client asks for, in the first type that it accepts.
    pub(super) fn of(headers: &HeaderMap, query: &Query) -> Self {
        for parameters in accepted(headers) {
            let has = |wanted: &str| parameters.contains(&wanted);
            if !has("g=meta.k8s.io") || !has("v=v1") {
                continue;
            }
            if has("as=Table") {
                return Self::Table(match query.get("includeObject") {
                    Some("None") => Include::None,
                    Some("Object") => Include::Object,
                    _ => Include::Metadata,
                });
            }
            if has("as=PartialObjectMetadata") || has("as=PartialObjectMetadataList") {
                return Self::Metadata;
            }
        }
        Self::Whole
    }

    /// One object in this form. The columns of a table are told once.
    pub(super) fn one(self, resource: Resource, object: &Value, with_columns: bool) -> Value {
        match self {
            Self::Whole => object.clone(),
            Self::Metadata => metadata(object),
            Self::Table(include) => {
                let mut table = render_table(resource.columns(), &[object], now_s(), include);
                if !with_columns {
                    table["columnDefinitions"] = json!([]);
                }
                let version = object["metadata"]["resourceVersion"].clone();
                table["metadata"] = json!({"resourceVersion": version});
                table
            }
        }
    }

    /// A list as JSON. Its objects are written as they are kept: there may be many.
    fn list(self, resource: Resource, objects: &[Arc<Value>], about: Value) -> Answer {
        let info = resource.info();
        let (kind, version) = match self {
            Self::Whole => (info.list_kind(), info.api_version()),
            Self::Metadata => ("PartialObjectMetadataList".into(), "meta.k8s.io/v1".into()),
            Self::Table(include) => {
                let objects: Vec<&Value> = objects.iter().map(|object| &**object).collect();
                let mut table = render_table(resource.columns(), &objects, now_s(), include);
                table["metadata"] = about;
                return answer::json(200, &table);
            }
        };
        let mut text = json!({"kind": kind, "apiVersion": version, "metadata": about}).to_string();
        text.pop();
        text.push_str(",\"items\":[");
        let mut bytes = text.into_bytes();
        for (place, object) in objects.iter().enumerate() {
            if place > 0 {
                bytes.push(b',');
            }
            let written = match self {
                Self::Whole => serde_json::to_writer(&mut bytes, &**object),
                _ => serde_json::to_writer(&mut bytes, &metadata(object)),
            };
            written.expect("memory takes it, and all keys are texts");
        }
        bytes.extend_from_slice(b"]}");
        answer::bytes(200, "application/json", bytes)
    }
}

fn metadata(object: &Value) -> Value {
    json!({
        "kind": "PartialObjectMetadata",
        "apiVersion": "meta.k8s.io/v1",
        "metadata": object["metadata"],
    })
}

fn now_s() -> u64 {
    Clock.now().0 / 1000
}

/// What there is of a name in the collection that a path names.
pub(super) async fn named(
    context: &RestContext,
    asked: &ResourceRequest,
    name: &str,
) -> Result<Option<Entry>, ApiStatus> {
    let target = &asked.target;
    let key: Key = (target.resource.collection(), target.namespace_text().into(), name.to_owned());
    let entry = context.feed.read(|history| history.get(&key).cloned()).await;
    entry.map_err(|error| driver_status(&error))
}

/// As [`named`], as it is with everything up to an entry that this member has applied.
pub(super) async fn named_at(
    context: &RestContext,
    asked: &ResourceRequest,
    name: &str,
    index: Index,
) -> Result<Option<Entry>, ApiStatus> {
    let target = &asked.target;
    let key: Key = (target.resource.collection(), target.namespace_text().into(), name.to_owned());
    let entry = context.feed.read_from(index, |history| history.get(&key).cloned()).await;
    entry.map_err(|error| driver_status(&error))
}

/// What a path names.
pub(super) async fn entry(
    context: &RestContext,
    asked: &ResourceRequest,
) -> Result<Entry, ApiStatus> {
    let name = &asked.target.name;
    let found = named(context, asked, name).await?;
    found.ok_or_else(|| ApiStatus::not_found(asked.target.info(), name))
}

/// The object that a path names, and the index at which it was so.
pub(super) async fn found_at(
    context: &RestContext,
    asked: &ResourceRequest,
) -> Result<(Arc<Value>, Index), ApiStatus> {
    let target = &asked.target;
    let key: Key =
        (target.resource.collection(), target.namespace_text().into(), target.name.clone());
    let read = context.feed.read(|history| {
        let entry = history.get(&key)?;
        Some((Arc::clone(&entry.object), Index(history.applied())))
    });
    let found = read.await.map_err(|error| driver_status(&error))?;
    found.ok_or_else(|| ApiStatus::not_found(target.info(), &target.name))
}

/// The object that a path names.
pub(super) async fn found(
    context: &RestContext,
    asked: &ResourceRequest,
) -> Result<Arc<Value>, ApiStatus> {
    Ok(found_at(context, asked).await?.0)
}

/// What a list without pages would show.
pub(super) async fn matching(
    context: &RestContext,
    asked: &ResourceRequest,
) -> Result<Vec<(Key, Entry)>, ApiStatus> {
    let filter = Filter::of(&asked.query)?;
    let target = &asked.target;
    let namespace = target.namespace.as_ref().map(|namespace| namespace.as_str());
    let found = context.feed.scan(|history| {
        let all = history.list(target.resource.collection(), namespace);
        let wanted = all.filter(|(_, entry)| filter.matches(&entry.object));
        wanted.map(|(key, entry)| (key.clone(), entry.clone())).collect()
    });
    found.await.map_err(|error| driver_status(&error))
}

/// The answer to the deletion of a collection: what is gone, or on its way.
pub(super) fn deleted_all(resource: Resource, objects: impl Iterator<Item = Arc<Value>>) -> Answer {
    let objects: Vec<Arc<Value>> = objects.collect();
    Form::Whole.list(resource, &objects, json!({}))
}

pub(super) async fn get(
    context: &RestContext,
    asked: &ResourceRequest,
) -> Result<Answer, ApiStatus> {
    let object = found(context, asked).await?;
    let form = Form::of(&asked.headers, &asked.query);
    if form == Form::Whole {
        return Ok(answer::json(200, &object));
    }
    Ok(answer::json(200, &form.one(asked.target.resource, &object, true)))
}

/// One page of a list, and where the next begins.
struct Page {
    objects: Vec<Arc<Value>>,
    next: Option<Key>,
    /// How many objects all pages have together, without selectors.
    total: usize,
    version: u64,
}

/// The objects that a request is about, as far as its caller may see them.
fn page(
    history: &History,
    asked: &ResourceRequest,
    filter: &Filter,
    limit: usize,
    after: Option<&Continue>,
) -> Page {
    let target = &asked.target;
    let filter = filter.with_events_of_gang(history, asked);
    let namespace = target.namespace.as_ref().map(|namespace| namespace.as_str());
    let resource = target.resource.collection();
    let all = history.list_after(
        resource,
        namespace,
        filter.name(),
        after.map(|after| after.last.clone()),
    );
    let mut wanted = all.filter(|(_, entry)| filter.matches(&entry.object));
    let (mut objects, mut last) = (Vec::new(), None);
    for (key, entry) in wanted.by_ref().take(limit) {
        last = Some(key);
        objects.push(Arc::clone(&entry.object));
    }
    let next = wanted.next().and(last).cloned();
    Page { objects, next, total: history.count(resource, namespace), version: history.version() }
}

/// Where a list goes on.
struct Continue {
    /// The version of its first page.
    version: u64,
    /// The last object of the page before.
    last: Key,
    /// How many objects came before. With it a page tells how many remain without walking over them.
    listed: usize,
}

fn go_on(text: &str, resource: Resource) -> Option<Continue> {
    let mut parts = text.splitn(4, '/');
    Some(Continue {
        version: parts.next()?.parse().ok()?,
        last: (resource, parts.next()?.into(), parts.next()?.into()),
        // Tokens of version 0.1 end here.
        listed: parts.next().unwrap_or("0").parse().ok()?,
    })
}

/// Refuses options that say nothing together, as API servers do.
fn check_options(asked: &ResourceRequest) -> Result<(), ApiStatus> {
    let query = &asked.query;
    let forbidden = |field: &str, why: &str| {
        let (reason, message) = ("FieldValueForbidden".into(), format!("Forbidden: {field} {why}"));
        let cause = Cause { reason, message, field: field.into() };
        Err(ApiStatus::invalid(asked.target.info(), "", vec![cause]))
    };
    match query.get("resourceVersionMatch").filter(|wanted| !wanted.is_empty()) {
        Some(_) if query.get("resourceVersion").is_none_or(str::is_empty) => {
            forbidden("resourceVersionMatch", "is forbidden unless resourceVersion is provided")
        }
        Some(other) if !["Exact", "NotOlderThan"].contains(&other) => {
            let known = ["Exact", "NotOlderThan"];
            Err(unsupported_value(asked, "resourceVersionMatch", other, &known))
        }
        _ if query.get("sendInitialEvents").is_some() => {
            forbidden("sendInitialEvents", "is forbidden for list")
        }
        _ => Ok(()),
    }
}

pub(super) async fn list(
    context: &RestContext,
    asked: &ResourceRequest,
) -> Result<Answer, ApiStatus> {
    check_options(asked)?;
    let filter = Filter::of(&asked.query)?;
    let form = Form::of(&asked.headers, &asked.query);
    let limit = asked.query.number("limit").map_err(bad)?.filter(|limit| *limit > 0);
    let limit = limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX));
    let after = match asked.query.get("continue") {
        None => None,
        Some(text) => Some(go_on(text, asked.target.resource.collection()).ok_or_else(|| {
            ApiStatus::bad_request("continue: this is no token that a list of Muster gave")
        })?),
    };
    let read = context.feed.scan(|history| page(history, asked, &filter, limit, after.as_ref()));
    let page = read.await.map_err(|error| driver_status(&error))?;
    if after.is_none()
        && let Some(wanted) = since(&asked.query)?
    {
        if wanted > page.version {
            return Err(too_new(wanted, page.version));
        }
        // Objects are kept as they are now.
        if wanted < page.version && asked.query.get("resourceVersionMatch") == Some("Exact") {
            return Err(ApiStatus::expired(wanted, page.version));
        }
    }
    let version = after.as_ref().map_or(page.version, |after| after.version);
    let listed = after.map_or(0, |after| after.listed).saturating_add(page.objects.len());
    let mut about = json!({"resourceVersion": version.to_string()});
    if let Some((_, namespace, name)) = &page.next {
        about["continue"] = format!("{version}/{namespace}/{name}/{listed}").into();
        if !["labelSelector", "fieldSelector"].iter().any(|one| asked.query.get(one).is_some()) {
            about["remainingItemCount"] = page.total.saturating_sub(listed).max(1).into();
        }
    }
    Ok(aside(page.objects.len(), || {
        let objects = visible(&asked.caller, asked, page.objects);
        form.list(asked.target.resource, &objects, about)
    }))
}

/// Without those namespaces that a caller may not know of.
fn visible(caller: &Caller, asked: &ResourceRequest, objects: Vec<Arc<Value>>) -> Vec<Arc<Value>> {
    if asked.target.source() != Source::Namespaces {
        return objects;
    }
    let may = |object: &Arc<Value>| {
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        let namespace = muster_model::Namespace::new(name).ok();
        caller.require(muster_model::AccessRole::Viewer, namespace.as_ref(), "get").is_ok()
    };
    objects.into_iter().filter(may).collect()
}

/// The version that a watch begins behind; `None`: with everything that there is.
pub(super) fn since(query: &Query) -> Result<Option<u64>, ApiStatus> {
    let version = query.number("resourceVersion").map_err(bad)?;
    Ok(version.filter(|version| *version > 0))
}

/// A version that is not there yet. Clients know it by its cause.
pub(super) fn too_new(wanted: u64, now: u64) -> ApiStatus {
    let message = format!("Too large resource version: {wanted}, current: {now}");
    let mut status = ApiStatus::new(StatusReason::Timeout, message.clone());
    status.details.causes =
        vec![Cause { reason: "ResourceVersionTooLarge".into(), message, field: String::new() }];
    status.retry_after = Some(1);
    status
}

/// A value of an option that is none of those that there are.
pub(super) fn unsupported_value(
    asked: &ResourceRequest,
    option: &str,
    value: &str,
    known: &[&str],
) -> ApiStatus {
    let known: Vec<String> = known.iter().map(|one| format!("{one:?}")).collect();
    let cause = Cause {
        reason: "FieldValueNotSupported".into(),
        message: format!("Unsupported value: {value:?}: supported values: {}", known.join(", ")),
        field: option.into(),
    };
    ApiStatus::invalid(asked.target.info(), &asked.target.name, vec![cause])
}
