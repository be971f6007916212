//! What one page shows to one user.

use std::time::Duration;

use muster_apimachinery::Query;
use muster_apiserver::{Caller, LeaderView};
use muster_model::{Namespace, ObjectKey, Resources};
use muster_state::{Job, Object, State};
use serde::Serialize;

use super::subject::{may, resource};

/// The rows of a list that are sent at a time.
pub(super) const ROWS: usize = 50;
/// A stream ends after this time. The page then reconnects, and its session and credentials are checked again.
pub(super) const MAX_STREAM_DURATION: Duration = Duration::from_secs(300);
/// Longer messages and values are cut.
const LONGEST_TEXT: usize = 1000;

#[derive(Clone, Copy)]
pub(super) struct View<'v> {
    pub(super) state: &'v State,
    pub(super) leader: LeaderView<'v>,
    pub(super) caller: &'v Caller,
    pub(super) query: &'v Query,
}

/// Some rows of a list.
#[derive(Serialize)]
pub(super) struct Rows<R> {
    total: usize,
    from: usize,
    rows: Vec<R>,
}

impl<'v> View<'v> {
    pub(super) fn text(self, name: &str) -> &'v str {
        self.query.get(name).unwrap_or_default()
    }

    /// Whether each word of the page's filter is in one of some texts.
    pub(super) fn filter(self) -> impl Fn(&[&str]) -> bool {
        let words: Vec<String> =
            self.text("filter").split_whitespace().take(8).map(str::to_lowercase).collect();
        move |texts| {
            words.iter().all(|word| texts.iter().any(|text| text.to_lowercase().contains(word)))
        }
    }

    /// The rows that the page asks for; the last ones if the list has become shorter.
    pub(super) fn rows<T, R>(self, all: &[T], row: impl FnMut(&T) -> Option<R>) -> Rows<R> {
        let last = all.len().saturating_sub(1) / ROWS * ROWS;
        let from = self.text("from").parse().unwrap_or(0).min(last);
        Rows {
            total: all.len(),
            from,
            rows: all[from..].iter().take(ROWS).filter_map(row).collect(),
        }
    }

    /// The objects of a kind that the user may list.
    pub(super) fn objects(
        self,
        kind: &'static str,
    ) -> impl Iterator<Item = (&'v ObjectKey, &'v Object)> {
        let all = resource(kind).into_iter();
        let all = all.flat_map(move |resource| self.state.objects_of(&resource.info().qualified()));
        all.filter(move |(key, _)| {
            may(self.caller, "list", kind, Namespace::new(&*key.namespace).ok().as_ref())
        })
    }
}

pub(super) fn is_visible(caller: &Caller, job: &Job) -> bool {
    *caller == Caller::Owner || may(caller, "list", &job.key.kind.0, Some(&job.key.namespace))
}

/// GPUs of any maker, and slices of them.
pub(super) fn gpus(resources: &Resources) -> u64 {
    let found =
        resources.iter().filter(|(name, _)| name.0.ends_with("/gpu") || name.0.contains("/mig-"));
    found.map(|(_, count)| count).fold(0, u64::saturating_add)
}

pub(super) fn shortened(text: &str) -> String {
    match text.char_indices().nth(LONGEST_TEXT) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
