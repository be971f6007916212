//! GET requests for single objects and lists.

use std::sync::Arc;

use axum::http::{HeaderMap, header};
use muster_apimachinery::{
    ApiStatus, Cause, FieldSelector, Include, LabelSelector, Query, StatusReason, render_table,
};
use muster_driver::Clock;
use muster_kinds::{Resource, Source};
use muster_model::{JobId, MetaField, ObjectMeta, OwnerReference};
use muster_state::Index;
use serde_json::{Value, json};

use super::archive::{self, Archive};
use super::cached::CachedObject;
use super::context::{ResourceRequest, RestContext};
use super::feed::run_blocking_if_large;
use super::history::{CachedEntry, Entry, History, Key};
use super::list_body::ListBody;
use super::render;
use super::response::{self, HttpResponse, driver_status};
use crate::access::Caller;

/// The label and field selectors of a list or watch.
#[derive(Debug, Clone, Default)]
pub(super) struct Filter {
    pub(super) labels: LabelSelector,
    pub(super) fields: FieldSelector,
}

/// The representation in which a client wants objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OutputFormat {
    Full,
    /// Only the metadata (`PartialObjectMetadata`).
    Metadata,
    /// Table rows, each including the given part of its object.
    Table(Include),
}

pub(super) fn bad_request(error: impl std::fmt::Display) -> ApiStatus {
    ApiStatus::bad_request(error.to_string())
}

impl Filter {
    pub(super) fn of_request(request: &ResourceRequest) -> Result<Self, ApiStatus> {
        let text = |name: &str| request.query.get(name).unwrap_or_default();
        let labels = LabelSelector::parse(text("labelSelector")).map_err(bad_request)?;
        let fields = FieldSelector::parse(text("fieldSelector")).map_err(bad_request)?;
        if let Some(path) =
            fields.paths().find(|path| !request.target.resource.may_have_field(path))
        {
            return Err(bad_request(format!("field label not supported: {path}")));
        }
        Ok(Self { labels, fields })
    }

    /// Returns the query for the archived objects that a request with this filter asks for.
    pub(super) fn archive_query<'q>(&'q self, request: &'q ResourceRequest) -> archive::Query<'q> {
        let namespace = request.target.namespace.as_ref().map(|namespace| namespace.as_str());
        archive::Query { resource: request.target.resource.collection(), namespace, filter: self }
    }

    /// Redirects a filter for the events of a replica's pod to the events of its job, because
    /// events are recorded for the whole gang.
    fn with_events_of_gang(&self, history: &History, request: &ResourceRequest) -> Self {
        let involved = |field: &str| self.fields.get(&format!("involvedObject.{field}"));
        let is_pod_events = request.target.source() == Source::Events
            && involved("kind").is_none_or(|kind| kind == "Pod");
        let pod_name = if is_pod_events { involved("name") } else { None };
        let pod = pod_name.and_then(|name| {
            let namespace = request.target.namespace_text().to_owned();
            history.find(&(render::pods(), namespace, name.to_owned()))
        });
        match pod.as_ref().and_then(|pod| pod.object.owner()) {
            Some(OwnerReference { uid, .. }) => {
                Self { fields: FieldSelector::equal("involvedObject.uid", uid), ..self.clone() }
            }
            None => self.clone(),
        }
    }

    /// Returns the name if the filter selects a single one, as `kubectl wait` does.
    pub(super) fn name(&self) -> Option<&str> {
        self.fields.get("metadata.name")
    }

    pub(super) fn matches(&self, object: &CachedObject) -> bool {
        object.matches_labels(&self.labels) && object.matches_fields(&self.fields)
    }
}

/// Returns the media types in the `Accept` header, in order, each split at its parameters.
pub(super) fn accepted(headers: &HeaderMap) -> impl Iterator<Item = Vec<&str>> {
    let accepts = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    let types = accepts.unwrap_or_default().split(',');
    types.map(|media_type| media_type.split(';').map(str::trim).collect())
}

impl OutputFormat {
    /// Selects the first representation in the `Accept` header that is supported.
    pub(super) fn negotiate(headers: &HeaderMap, query: &Query) -> Self {
        for parameters in accepted(headers) {
            let has = |requested: &str| parameters.contains(&requested);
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
        Self::Full
    }

    /// Renders one object in this format. A watch sends the columns of a table only once.
    pub(super) fn render_object(
        self,
        resource: Resource,
        object: &Value,
        with_columns: bool,
    ) -> Value {
        match self {
            Self::Full => object.clone(),
            Self::Metadata => metadata(object),
            Self::Table(include) => {
                let mut table = render_table(resource.columns(), &[object], now_secs(), include);
                if !with_columns {
                    table["columnDefinitions"] = json!([]);
                }
                let version = object.meta(MetaField::ResourceVersion).clone();
                table["metadata"] = json!({"resourceVersion": version});
                table
            }
        }
    }
}

pub(super) fn metadata(object: &Value) -> Value {
    json!({
        "kind": "PartialObjectMetadata",
        "apiVersion": "meta.k8s.io/v1",
        "metadata": object["metadata"],
    })
}

pub(super) fn now_secs() -> u64 {
    Clock.now().0 / 1000
}

/// Looks up `name` in the collection that the request targets.
pub(super) async fn find_entry(
    context: &RestContext,
    request: &ResourceRequest,
    name: &str,
) -> Result<Option<Entry>, ApiStatus> {
    let target = &request.target;
    let key: Key = (target.resource.collection(), target.namespace_text().into(), name.to_owned());
    let entry = context.feed.read(|history| history.find(&key)).await;
    entry.map_err(|error| driver_status(&error))
}

/// Like [`find_entry`], but waits only for `index`, which this member has already applied.
pub(super) async fn find_entry_at(
    context: &RestContext,
    request: &ResourceRequest,
    name: &str,
    index: Index,
) -> Result<Option<Entry>, ApiStatus> {
    let target = &request.target;
    let key: Key = (target.resource.collection(), target.namespace_text().into(), name.to_owned());
    let entry = context.feed.read_from(index, |history| history.find(&key)).await;
    entry.map_err(|error| driver_status(&error))
}

/// Returns the entry that the request targets, or a `NotFound` status.
pub(super) async fn target_entry(
    context: &RestContext,
    request: &ResourceRequest,
) -> Result<Entry, ApiStatus> {
    let name = &request.target.name;
    let found = find_entry(context, request, name).await?;
    found.ok_or_else(|| ApiStatus::not_found(request.target.info(), name))
}

/// Returns the object that the request targets, and the index at which it was read.
pub(super) async fn target_object_at(
    context: &RestContext,
    request: &ResourceRequest,
) -> Result<(Arc<Value>, Index), ApiStatus> {
    let target = &request.target;
    let key: Key =
        (target.resource.collection(), target.namespace_text().into(), target.name.clone());
    let read =
        context.feed.read(|history| Some((history.find(&key)?.object, Index(history.applied()))));
    let found = read.await.map_err(|error| driver_status(&error))?;
    found.ok_or_else(|| ApiStatus::not_found(target.info(), &target.name))
}

/// Returns the object that the request targets, or a `NotFound` status.
pub(super) async fn target_object(
    context: &RestContext,
    request: &ResourceRequest,
) -> Result<Arc<Value>, ApiStatus> {
    Ok(target_object_at(context, request).await?.0)
}

/// Returns all entries that match the request's selectors, without pagination.
pub(super) async fn matching_entries(
    context: &RestContext,
    request: &ResourceRequest,
) -> Result<Vec<(Key, CachedEntry)>, ApiStatus> {
    let filter = Filter::of_request(request)?;
    let target = &request.target;
    let namespace = target.namespace.as_ref().map(|namespace| namespace.as_str());
    let found = context.feed.scan(|history| {
        let entries = history.list(target.resource.collection(), namespace);
        let matches = entries.filter(|(_, entry)| filter.matches(&entry.object));
        let matches = matches.map(|(key, entry)| (key.clone(), entry));
        (matches.collect::<Vec<_>>(), history.archive.clone())
    });
    let (mut entries, archive) = found.await.map_err(|error| driver_status(&error))?;
    let query = filter.archive_query(request);
    tokio::task::block_in_place(|| {
        entries.extend(archive.jobs(query, JobId(0)).flat_map(|id| archive.matching(query, id)));
    });
    Ok(entries)
}

/// Builds the response to a collection deletion, which lists the deleted objects.
pub(super) fn deleted_list_response(
    resource: Resource,
    objects: Vec<CachedObject>,
) -> HttpResponse {
    ListBody::new(OutputFormat::Full, resource, objects, json!({})).into_response()
}

pub(super) async fn get(
    context: &RestContext,
    request: &ResourceRequest,
) -> Result<HttpResponse, ApiStatus> {
    let object = target_object(context, request).await?;
    let reason = crate::objects::unreadable_reason(&object).map(|reason| reason.to_string());
    if let Some(message) = reason.as_deref().or_else(|| muster_controllers::outline_error(&object))
    {
        let status = ApiStatus::new(StatusReason::InternalError, message);
        return Err(status.about(request.target.info(), &request.target.name));
    }

    let format = OutputFormat::negotiate(&request.headers, &request.query);
    if format == OutputFormat::Full {
        return Ok(response::json(200, &object));
    }
    Ok(response::json(200, &format.render_object(request.target.resource, &object, true)))
}

/// One page of a list. `next` is the key after which the next page starts.
struct Page {
    objects: Vec<CachedObject>,
    next: Option<Key>,
    /// The number of objects in all pages, ignoring selectors. It is not known if some are
    /// archived.
    total: Option<usize>,
    version: u64,
    /// The filter as it was applied.
    filter: Filter,
    archive: Archive,
}

/// In a `continue` token, this takes the place of the namespace once the list has reached the
/// archive, and the id of the next job takes that of the name. It sorts after every namespace.
const IN_ARCHIVE: &str = "~";

impl Page {
    /// Fills the rest of the page with the objects of archived jobs, which follow all others.
    fn add_archived(&mut self, request: &ResourceRequest, limit: usize, after: Option<&Key>) {
        let after = after.filter(|after| after.1 == IN_ARCHIVE);
        let first = JobId(after.and_then(|after| after.2.parse().ok()).unwrap_or(0));
        let query = self.filter.archive_query(request);
        for id in self.archive.jobs(query, first) {
            self.total = None;
            if self.objects.len() >= limit {
                self.next.get_or_insert((query.resource, IN_ARCHIVE.to_owned(), id.to_string()));
                return;
            }
            let entries = self.archive.matching(query, id).into_iter();
            self.objects.extend(entries.map(|(_, entry)| entry.object));
        }
    }
}

/// Reads one page of the objects that match `filter`.
fn page(
    history: &History,
    request: &ResourceRequest,
    filter: &Filter,
    limit: usize,
    after: Option<&ContinueToken>,
) -> Page {
    let target = &request.target;
    let filter = filter.with_events_of_gang(history, request);
    let namespace = target.namespace.as_ref().map(|namespace| namespace.as_str());
    let resource = target.resource.collection();
    let entries = history.list_after(
        resource,
        namespace,
        filter.name(),
        after.map(|after| after.last.clone()),
    );
    let mut matches = entries.filter(|(_, entry)| filter.matches(&entry.object));
    let mut objects = Vec::new();
    let mut last = None;
    for (key, entry) in matches.by_ref().take(limit) {
        last = Some(key);
        objects.push(entry.object);
    }
    let next = matches.next().and(last).cloned();
    let total = Some(history.count(resource, namespace));
    let version = history.version();
    Page { objects, next, total, version, filter: filter.clone(), archive: history.archive.clone() }
}

/// A parsed `continue` token.
struct ContinueToken {
    /// The version of the first page.
    version: u64,
    /// The key of the last object on the previous page.
    last: Key,
    /// The number of objects on earlier pages, which gives `remainingItemCount` without a scan.
    listed: usize,
}

fn parse_continue_token(text: &str, resource: Resource) -> Option<ContinueToken> {
    let mut parts = text.splitn(4, '/');
    Some(ContinueToken {
        version: parts.next()?.parse().ok()?,
        last: (resource, parts.next()?.into(), parts.next()?.into()),
        listed: parts.next()?.parse().ok()?,
    })
}

/// Rejects invalid combinations of list options, as `kube-apiserver` does.
fn check_options(request: &ResourceRequest) -> Result<(), ApiStatus> {
    let query = &request.query;
    let forbidden = |field: &str, detail: &str| {
        let reason = "FieldValueForbidden".into();
        let message = format!("Forbidden: {field} {detail}");
        let cause = Cause { reason, message, field: field.into() };
        Err(ApiStatus::invalid(request.target.info(), "", vec![cause]))
    };
    match query.get("resourceVersionMatch").filter(|requested| !requested.is_empty()) {
        Some(_) if query.get("resourceVersion").is_none_or(str::is_empty) => {
            forbidden("resourceVersionMatch", "is forbidden unless resourceVersion is provided")
        }
        Some(other) if !["Exact", "NotOlderThan"].contains(&other) => {
            let supported = ["Exact", "NotOlderThan"];
            Err(unsupported_value(request, "resourceVersionMatch", other, &supported))
        }
        _ if query.get("sendInitialEvents").is_some() => {
            forbidden("sendInitialEvents", "is forbidden for list")
        }
        _ => Ok(()),
    }
}

pub(super) async fn list(
    context: &RestContext,
    request: &ResourceRequest,
) -> Result<HttpResponse, ApiStatus> {
    check_options(request)?;
    let filter = Filter::of_request(request)?;
    let format = OutputFormat::negotiate(&request.headers, &request.query);
    let limit = request.query.number("limit").map_err(bad_request)?.filter(|limit| *limit > 0);
    let limit = limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX));

    let after = match request.query.get("continue") {
        None => None,
        Some(text) => Some(
            parse_continue_token(text, request.target.resource.collection()).ok_or_else(|| {
                ApiStatus::bad_request(
                    "continue: this token was not issued by Muster; start the list again",
                )
            })?,
        ),
    };

    let read = context.feed.scan(|history| page(history, request, &filter, limit, after.as_ref()));
    let mut page = read.await.map_err(|error| driver_status(&error))?;
    run_blocking_if_large(page.archive.0.tables().archive.len(), || {
        page.add_archived(request, limit, after.as_ref().map(|after| &after.last));
    });

    if after.is_none()
        && let Some(requested) = requested_version(&request.query)?
    {
        if requested > page.version {
            return Err(version_too_large(requested, page.version));
        }
        // Only the current version of each object is kept.
        if requested < page.version && request.query.get("resourceVersionMatch") == Some("Exact") {
            return Err(ApiStatus::expired(requested, page.version));
        }
    }

    let version = after.as_ref().map_or(page.version, |after| after.version);
    let listed = after.map_or(0, |after| after.listed).saturating_add(page.objects.len());
    let mut list_metadata = json!({"resourceVersion": version.to_string()});
    if let Some((_, namespace, name)) = &page.next {
        list_metadata["continue"] = format!("{version}/{namespace}/{name}/{listed}").into();
        let mut selectors = ["labelSelector", "fieldSelector"].into_iter();
        let has_selector = selectors.any(|name| request.query.get(name).is_some());
        if let Some(total) = page.total
            && !has_selector
        {
            list_metadata["remainingItemCount"] = total.saturating_sub(listed).max(1).into();
        }
    }

    Ok(run_blocking_if_large(page.objects.len(), || {
        let objects = visible(&request.caller, request, page.objects);
        ListBody::new(format, request.target.resource, objects, list_metadata).into_response()
    }))
}

/// Removes the namespaces that the caller may not see from a list of namespaces.
fn visible(
    caller: &Caller,
    request: &ResourceRequest,
    objects: Vec<CachedObject>,
) -> Vec<CachedObject> {
    if request.target.source() != Source::Namespaces {
        return objects;
    }
    let is_visible = |object: &CachedObject| {
        let namespace = muster_model::Namespace::new(object.value().name()).ok();
        caller.require(muster_model::AccessRole::Viewer, namespace.as_ref(), "get").is_ok()
    };
    objects.into_iter().filter(is_visible).collect()
}

/// Returns the `resourceVersion` parameter, or `None` if it is unset or 0.
pub(super) fn requested_version(query: &Query) -> Result<Option<u64>, ApiStatus> {
    let version = query.number("resourceVersion").map_err(bad_request)?;
    Ok(version.filter(|version| *version > 0))
}

/// Builds the error for a version that does not exist yet. Clients recognize it by its cause.
pub(super) fn version_too_large(requested: u64, current: u64) -> ApiStatus {
    let message = format!("Too large resource version: {requested}, current: {current}");
    let mut status = ApiStatus::new(StatusReason::Timeout, message.clone());
    status.details.causes =
        vec![Cause { reason: "ResourceVersionTooLarge".into(), message, field: String::new() }];
    status.retry_after = Some(1);
    status
}

/// Builds the error for an unsupported value of a query option.
pub(super) fn unsupported_value(
    request: &ResourceRequest,
    option: &str,
    value: &str,
    supported: &[&str],
) -> ApiStatus {
    let supported: Vec<String> = supported.iter().map(|option| format!("{option:?}")).collect();
    let cause = Cause {
        reason: "FieldValueNotSupported".into(),
        message: format!(
            "Unsupported value: {value:?}: supported values: {}",
            supported.join(", ")
        ),
        field: option.into(),
    };
    ApiStatus::invalid(request.target.info(), &request.target.name, vec![cause])
}
