//! Filters and sorts all rows of a table, and renders the page of them that the query asks for.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_apimachinery::Query;
use muster_model::Timestamp;
use serde_json::{Value, json};

use super::column::Column;
use super::filter::Filter;
use super::names::Names;
use super::record::Record;
use crate::view::{PAGE_ROWS, Rows, page_of};

/// Limit for the parameters and metrics that a user can show at once.
const MAX_COLUMNS: usize = 40;
/// Limit for the owners whose jobs are shown at once.
const MAX_EXPANDED: usize = 10;

/// A row, with the jobs that appear under it.
pub(crate) struct Entry {
    pub(crate) record: Arc<Record>,
    pub(crate) children: Vec<Arc<Record>>,
}

impl From<Record> for Entry {
    fn from(record: Record) -> Self {
        Self { record: Arc::new(record), children: Vec::new() }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Order<'n> {
    pub(crate) column: Column<'n>,
    pub(crate) is_descending: bool,
}

impl Order<'_> {
    pub(crate) const NEWEST_FIRST: Self = Self { column: Column::Created, is_descending: true };

    /// Rows without a value come last in both directions, and equal rows keep their order.
    fn sort<'r, T>(
        self,
        rows: Vec<T>,
        now: Timestamp,
        record: impl Fn(&T) -> &'r Record,
    ) -> Vec<T> {
        let mut keyed: Vec<_> =
            rows.into_iter().map(|row| (record(&row).sort_key(self.column, now), row)).collect();
        keyed.sort_by(|(first, _), (second, _)| match (*first, *second) {
            (Some(first), Some(second)) if self.is_descending => second.compare(first),
            (Some(first), Some(second)) => first.compare(second),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => Ordering::Equal,
        });
        keyed.into_iter().map(|(_, row)| row).collect()
    }
}

pub(crate) struct Table<'t> {
    pub(crate) query: &'t Query,
    pub(crate) now: Timestamp,
    pub(crate) entries: &'t [Entry],
    pub(crate) default_order: Order<'static>,
    /// How many metrics, and how many parameters, are shown until the user chooses.
    pub(crate) default_columns: usize,
    /// Whether the filter also finds an owner by its jobs.
    pub(crate) filters_children: bool,
}

/// An entry that the filter has selected, with those of its jobs that are listed.
struct Selected<'t> {
    record: &'t Record,
    children: Vec<&'t Record>,
}

impl<'t> Table<'t> {
    /// `row` renders the fields of a row that are not parameters or metrics.
    pub(crate) fn render(&self, row: impl Fn(&Record) -> Option<Value>) -> Value {
        let exists = |column: Column<'_>| self.records().any(|record| record.has(column));
        let filter = Filter::new(self.query, self.now, exists);
        let selected = self.entries.iter().filter_map(|it| self.select(it, &filter)).collect();
        let order = self.order();
        let selected = order.sort(selected, self.now, |selected| selected.record);

        let expanded: BTreeSet<&str> = self.query.list("open").take(MAX_EXPANDED).collect();
        let projects = names_by_project(&selected, &expanded);
        let mut names = Names::default();
        for project in projects.values() {
            names.merge(project);
        }

        // The menu helps to correct a filter that selects nothing.
        if selected.is_empty() {
            for record in self.records() {
                names.add(record);
            }
        }

        let chosen_columns: Vec<String> = self.query.list("columns").map(unescape).collect();
        let mut columns = match self.query.get("columns") {
            Some(_) => chosen_columns.iter().filter_map(|text| Column::parse(text)).collect(),
            None => self.defaults_of_projects(&selected, projects),
        };
        columns.retain(|column| column.name().is_some());
        columns.truncate(MAX_COLUMNS);
        if order.column.name().is_some() && !columns.contains(&order.column) {
            columns.insert(0, order.column);
        }

        let with_cells = |record: &Record| {
            let mut row = row(record)?;
            row["id"] = record.id.as_str().into();
            row["created"] = json!(record.created);
            row["cells"] = columns.iter().map(|column| record.values.cell(*column)).collect();
            Some(row)
        };
        let page = Rows::page(self.query, &selected, |Selected { record, children }| {
            let mut row = with_cells(record)?;
            if !children.is_empty() {
                row["childCount"] = children.len().into();
            }
            if expanded.contains(record.id.as_str()) {
                let children = order.sort(children.clone(), self.now, |child| *child);
                let shown = children.into_iter().take(PAGE_ROWS);
                row["children"] = shown.filter_map(&with_cells).collect();
            }
            Some(row)
        });

        let (offered, offered_total) = names.offered(self.query.get("find").unwrap_or_default());
        let texts = |columns: &[Column<'_>]| columns.iter().map(ToString::to_string).collect();
        let mut table = json!(page);
        table["jobCount"] =
            selected.iter().map(|it| it.children.len().max(1)).sum::<usize>().into();
        table["order"] =
            json!({"sort": order.column.to_string(), "descending": order.is_descending});
        table["columns"] = texts(&columns);
        table["offered"] = texts(&offered);
        table["offeredTotal"] = offered_total.into();
        table["problems"] = filter.problems.into();
        table
    }

    /// Returns the columns that say most about each project that the page shows.
    fn defaults_of_projects(
        &self,
        selected: &[Selected<'t>],
        mut projects: BTreeMap<&str, Names<'t>>,
    ) -> Vec<Column<'t>> {
        let (_, page) = page_of(self.query, selected);
        let mut columns = Vec::new();
        for names in page.iter().filter_map(|it| projects.remove(it.record.directory.as_str())) {
            for column in names.defaults(self.default_columns) {
                if !columns.contains(&column) {
                    columns.push(column);
                }
            }
        }
        columns
    }

    fn records(&self) -> impl Iterator<Item = &'t Arc<Record>> {
        self.entries.iter().flat_map(|entry| [&entry.record].into_iter().chain(&entry.children))
    }

    fn order(&self) -> Order<'t> {
        match self.query.get("sort").and_then(Column::parse) {
            Some(column) => Order { column, is_descending: self.query.flag("descending") },
            None => self.default_order,
        }
    }

    /// An owner is listed with its jobs that match. If only the owner matches, it has all of them.
    fn select(&self, entry: &'t Entry, filter: &Filter<'_>) -> Option<Selected<'t>> {
        let record = entry.record.as_ref();
        let all = entry.children.iter().map(Arc::as_ref);
        if self.filters_children && !entry.children.is_empty() {
            let children: Vec<_> = all.clone().filter(|child| filter.matches(child)).collect();
            if !children.is_empty() {
                return Some(Selected { record, children });
            }
        }
        filter.matches(record).then(|| Selected { record, children: all.collect() })
    }
}

/// Collects the names in the visible rows of each project.
fn names_by_project<'t>(
    selected: &[Selected<'t>],
    expanded: &BTreeSet<&str>,
) -> BTreeMap<&'t str, Names<'t>> {
    let mut projects: BTreeMap<&str, Names<'t>> = BTreeMap::new();
    for Selected { record, children } in selected {
        let names = projects.entry(&record.directory).or_default();
        names.add(record);
        if expanded.contains(record.id.as_str()) {
            for child in children {
                names.add(child);
            }
        }
    }
    projects
}

/// Reads an item of a list in which commas and percent signs are escaped.
fn unescape(item: &str) -> String {
    item.replace("%2C", ",").replace("%25", "%")
}

#[cfg(test)]
mod tests;
