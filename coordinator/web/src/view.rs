//! The inputs for rendering a page for a user, and helpers for lists.

use std::cmp::Reverse;
use std::time::Duration;

use muster_apimachinery::Query;
use muster_apiserver::{Caller, LeaderView};
use muster_diagnosis::reports::Reports;
use muster_kinds::{ResourceStatus, UnreadableStatus};
use muster_model::{
    EventId, MetaField, Namespace, ObjectKey, ObjectMeta, Resources, RoleSpec, Severity, Uid,
};
pub(super) use muster_run_records::text::truncate_text;
use muster_sessions::traffic::Traffic;
use muster_state::{Object, Owned, State};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Value, json};

use super::results::RecordCache;
use super::subject::{Subject, is_allowed, resource};
use super::utilization::Utilization;

/// Number of list rows that are sent at a time.
pub(super) const PAGE_ROWS: usize = 50;
/// A stream ends after this time. The page then reconnects, and its session and credentials are
/// checked again.
pub(super) const MAX_STREAM_DURATION: Duration = Duration::from_secs(300);

#[derive(Clone, Copy)]
pub(super) struct View<'v> {
    pub(super) state: &'v State,
    pub(super) leader: LeaderView<'v>,
    pub(super) health: &'v Mutex<Reports>,
    pub(super) utilization: &'v Utilization,
    pub(super) traffic: &'v Traffic,
    pub(super) records: &'v RecordCache,
    pub(super) folders: &'v muster_folders::Store,
    pub(super) caller: &'v Caller,
    pub(super) query: &'v Query,
}

/// One page of a list.
#[derive(Serialize)]
pub(super) struct Rows<R> {
    total: usize,
    from: usize,
    rows: Vec<R>,
}

impl<R> Rows<R> {
    /// Renders the rows of [`page_of`].
    pub(super) fn page<T>(query: &Query, items: &[T], row: impl FnMut(&T) -> Option<R>) -> Self {
        let (from, page) = page_of(query, items);
        Self { total: items.len(), from, rows: page.iter().filter_map(row).collect() }
    }
}

/// Returns the position and the items of the page that a query requests, or of the last page if
/// the list has become shorter.
pub(super) fn page_of<'i, T>(query: &Query, items: &'i [T]) -> (usize, &'i [T]) {
    let last = items.len().saturating_sub(1) / PAGE_ROWS * PAGE_ROWS;
    let from = query.get("from").and_then(|from| from.parse().ok()).unwrap_or(0).min(last);
    (from, &items[from..items.len().min(from + PAGE_ROWS)])
}

impl<'v> View<'v> {
    pub(super) fn text(self, name: &str) -> &'v str {
        self.query.get(name).unwrap_or_default()
    }

    /// Returns the items of a comma-separated parameter.
    pub(super) fn list(self, name: &str) -> impl Iterator<Item = &'v str> {
        self.query.list(name)
    }

    /// Returns a predicate that is true if each word of the page's filter occurs in one of the
    /// given texts.
    pub(super) fn filter(self) -> impl Fn(&[&str]) -> bool {
        let words: Vec<String> =
            self.text("filter").split_whitespace().take(8).map(str::to_lowercase).collect();
        move |texts| {
            words.iter().all(|word| texts.iter().any(|text| text.to_lowercase().contains(word)))
        }
    }

    pub(super) fn rows<T, R>(self, items: &[T], row: impl FnMut(&T) -> Option<R>) -> Rows<R> {
        Rows::page(self.query, items, row)
    }

    /// Returns the objects of a kind that the user may list.
    pub(super) fn objects(
        self,
        kind: &'static str,
    ) -> impl Iterator<Item = (&'v ObjectKey, &'v Object)> {
        let objects = resource(kind).into_iter();
        let objects =
            objects.flat_map(move |resource| self.state.objects_of(&resource.info().qualified()));
        objects.filter(move |(key, _)| {
            is_allowed(self.caller, "list", kind, Namespace::new(&*key.namespace).ok().as_ref())
        })
    }

    pub(super) fn newest_first(self, kind: &'static str) -> Vec<(&'v ObjectKey, &'v Object)> {
        let mut objects: Vec<_> = self.objects(kind).collect();
        objects.sort_by_key(|(_, object)| Reverse(object.created));
        objects
    }

    /// Lists the objects of a kind whose name or namespace matches the filter, newest first.
    pub(super) fn list_objects(
        self,
        kind: &'static str,
        row: impl Fn(&ObjectKey, &Object) -> Option<Value>,
    ) -> Value {
        let mut objects = self.newest_first(kind);
        let matches = self.filter();
        objects.retain(|(key, _)| matches(&[&key.name, &key.namespace]));
        json!({"objects": self.rows(&objects, |(key, object)| row(key, object))})
    }

    /// Returns the key of the object of a kind with this uid, if the user may read it.
    pub(super) fn find(self, kind: &str, uid: &str) -> Option<&'v ObjectKey> {
        let key = self.state.object_by_uid(&Uid(uid.to_owned()))?;
        let namespace = Namespace::new(&*key.namespace).ok()?;
        let is_of_kind = resource(kind)?.info().qualified() == key.resource;
        (is_of_kind && is_allowed(self.caller, "get", kind, Some(&namespace))).then_some(key)
    }

    /// Returns the events of an object, if the user may list them.
    pub(super) fn events(self, subject: &Subject, object: &Object) -> Vec<Value> {
        let may_list = is_allowed(self.caller, "list", "Event", Some(&subject.namespace));
        let range = (subject.key(), EventId(0))..=(subject.key(), EventId(u64::MAX));
        let events = self.state.tables().object_events.range(range).map(|(_, event)| event);
        let rows = events.filter(|event| may_list && event.uid == object.uid).map(|event| {
            json!({
                "at": event.last,
                "warns": event.severity == Severity::Warning,
                "message": truncate_text(&event.message),
                "count": event.count,
            })
        });
        rows.collect()
    }

    /// Returns the object that a job or object is part of, if the user may see it. For the job of a
    /// trial, that is the experiment.
    pub(super) fn owner(self, owned: Owned) -> Option<Subject> {
        let owner_of = |owned| self.state.object_by_uid(self.state.owners_of(&owned).first()?);
        let mut key = owner_of(owned)?;
        if key.resource == muster_kinds::experiments::TRIALS {
            key = owner_of(Owned::Object(key.clone()))?;
        }
        Subject::of_object(key).filter(|owner| owner.require(self.caller, "get").is_ok())
    }
}

/// Returns an object with its uid and status.
pub(super) fn parse_object(key: &ObjectKey, object: &Object) -> Result<Value, UnreadableStatus> {
    let mut value: Value = object.manifest(key)?;
    value.set_meta(MetaField::Uid, object.uid.0.as_str());
    if let Some(text) = &object.status {
        value["status"] = muster_kinds::shown_status(text);
    }
    Ok(value)
}

pub(super) fn status_of<S: ResourceStatus>(
    key: &ObjectKey,
    object: &Object,
) -> Result<S, UnreadableStatus> {
    S::read(key, object.status.as_deref())
}

/// Renders the row of an object from its status. If that is unreadable, the row shows the error in
/// place of a phase, so that the rest of a list stays usable.
pub(super) fn row_with_status<S: ResourceStatus>(
    key: &ObjectKey,
    object: &Object,
    row: impl FnOnce(S) -> Option<Value>,
) -> Option<Value> {
    match status_of(key, object) {
        Ok(status) => row(status),
        Err(error) => Some(with_error(row(S::default())?, &error)),
    }
}

/// Like [`row_with_status`], for a row that is rendered from the manifest.
pub(super) fn row_with_manifest(
    key: &ObjectKey,
    object: &Object,
    row: impl FnOnce(&Value) -> Option<Value>,
) -> Option<Value> {
    match parse_object(key, object) {
        Ok(manifest) => row(&manifest),
        Err(error) => Some(with_error(row(&Value::Null)?, &error)),
    }
}

fn with_error(mut row: Value, error: &UnreadableStatus) -> Value {
    row["phase"] = "Unreadable".into();
    row["detail"] = truncate_text(&error.to_string()).into();
    row
}

/// Counts the GPUs of any vendor, including MIG slices.
pub(super) fn gpus(resources: &Resources) -> u64 {
    let found =
        resources.iter().filter(|(name, _)| name.0.ends_with("/gpu") || name.0.contains("/mig-"));
    found.map(|(_, count)| count).fold(0, u64::saturating_add)
}

/// Like [`gpus`], in thousandths, for one replica and including its share of a GPU.
pub(super) fn milli_gpus(role: &RoleSpec) -> f64 {
    gpus(&role.pod.request()) as f64 * 1000.0 + f64::from(role.gpu_share())
}
