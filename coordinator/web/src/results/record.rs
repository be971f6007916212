//! What the table of results sorts and filters a row by.

use std::collections::BTreeMap;

use muster_model::run_record::ParsedSettings;
use muster_model::run_summary::RunMark;
use muster_model::{Timestamp, Uid};
use muster_runs::settings::{parsed_option, setting_text, without_file_value};
use muster_state::Owned;
use serde_json::{Value, json};

use super::column::{Column, SortKey, Statistic};
use crate::view::truncate_text;

/// Limit for the parameters of one row, and for its metrics.
const MAX_VALUES: usize = 200;

/// A job, a trial, a run, a version of a model, or the owner of jobs.
#[derive(Debug, Clone, Default)]
pub(crate) struct Record {
    /// What the address holds if the row is chosen or expanded: a uid, or else its number.
    pub(crate) id: String,
    pub(crate) source: Option<Owned>,
    pub(crate) owner: Option<Uid>,
    pub(crate) kind: String,
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) title: String,
    pub(crate) pipeline: String,
    /// The folder from which a job was submitted.
    pub(crate) directory: String,
    pub(crate) mark: RunMark,
    pub(crate) user: String,
    pub(crate) phase: String,
    pub(crate) number: Option<usize>,
    pub(crate) created: Option<Timestamp>,
    pub(crate) started: Option<Timestamp>,
    pub(crate) ended: Option<Timestamp>,
    pub(crate) gpus: Option<f64>,
    pub(crate) restarts: Option<u32>,
    pub(crate) result: Option<f64>,
    pub(crate) values: Values,
}

/// Parameters and metrics. These are lists, because a long history has many of them in memory.
#[derive(Debug, Clone, Default)]
pub(crate) struct Values {
    parameters: Vec<(String, String)>,
    metrics: Vec<(String, MetricSummary)>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct MetricSummary {
    /// May be `nan`.
    pub(crate) last: f64,
    /// The minimum and the maximum, if they were recorded.
    pub(crate) range: Option<[f64; 2]>,
}

impl From<f64> for MetricSummary {
    fn from(last: f64) -> Self {
        Self { last, range: None }
    }
}

impl Values {
    /// Of several values with one name, the last counts.
    pub(crate) fn new<'n>(
        parameters: impl IntoIterator<Item = (&'n str, &'n str)>,
        metrics: impl IntoIterator<Item = (&'n str, MetricSummary)>,
    ) -> Self {
        let parameters = parameters.into_iter().map(|(name, value)| (name, truncate_text(value)));
        Self { parameters: by_name(parameters), metrics: by_name(metrics) }
    }

    /// Reads metrics that are stored as text. One that is no number was not reported.
    pub(crate) fn from_texts(
        parameters: &BTreeMap<String, String>,
        metrics: &BTreeMap<String, String>,
    ) -> Self {
        let metrics = metrics.iter().filter_map(|(name, text)| {
            Some((name.as_str(), text.trim().parse::<f64>().ok()?.into()))
        });
        Self::new(parameters.iter().map(|(name, value)| (name.as_str(), value.as_str())), metrics)
    }

    /// Gives the options of a command the values that its program has used.
    pub(super) fn correct_options(&mut self, parsed: &ParsedSettings) {
        for (name, text) in &mut self.parameters {
            if let Some((_, value)) = parsed_option(parsed, name) {
                *text = truncate_text(&setting_text(value, false));
            }
        }
    }

    /// Adds the parameters whose names are new.
    pub(super) fn add_parameters<'n>(&mut self, added: impl Iterator<Item = (&'n str, String)>) {
        self.parameters.extend(added.map(|(name, value)| (truncate_text(name), value)));
        self.parameters.sort_by(|left, right| left.0.cmp(&right.0));
        self.parameters.dedup_by(|later, earlier| later.0 == earlier.0);
    }

    pub(super) fn parameters(&self) -> &[(String, String)] {
        &self.parameters
    }

    pub(super) fn metrics(&self) -> &[(String, MetricSummary)] {
        &self.metrics
    }

    fn metric(&self, name: &str, statistic: Statistic) -> Option<f64> {
        let summary = find(&self.metrics, name)?;
        match statistic {
            Statistic::Last => Some(summary.last),
            Statistic::Min => summary.range.map(|[min, _]| min),
            Statistic::Max => summary.range.map(|[_, max]| max),
        }
    }

    /// Returns the content of a cell. JSON has no `nan` and `inf`, so those are text.
    pub(super) fn cell(&self, column: Column<'_>) -> Value {
        match column {
            Column::Parameter(name) => json!(find(&self.parameters, name)),
            Column::Metric(name, statistic) => match self.metric(name, statistic) {
                Some(value) if !value.is_finite() => value.to_string().to_lowercase().into(),
                value => json!(value),
            },
            _ => Value::Null,
        }
    }
}

fn by_name<'n, V>(values: impl IntoIterator<Item = (&'n str, V)>) -> Vec<(String, V)> {
    let named = values.into_iter().map(|(name, value)| (truncate_text(name), value));
    named.collect::<BTreeMap<_, _>>().into_iter().take(MAX_VALUES).collect()
}

fn find<'v, V>(sorted: &'v [(String, V)], name: &str) -> Option<&'v V> {
    let index = sorted.binary_search_by(|(other, _)| other.as_str().cmp(name)).ok()?;
    Some(&sorted[index].1)
}

impl Record {
    /// Returns the name of its project, which is that of its folder. It is empty without one.
    pub(super) fn project(&self) -> &str {
        self.directory.rsplit('/').find(|name| !name.is_empty()).unwrap_or(&self.directory)
    }

    /// Returns `None` for an empty cell, and for a metric that is not finite.
    pub(super) fn sort_key(&self, column: Column<'_>, now: Timestamp) -> Option<SortKey<'_>> {
        let number = match column {
            Column::Name => return text_key(&self.name),
            Column::Kind => return text_key(&self.kind),
            Column::Namespace => return text_key(&self.namespace),
            Column::User => return text_key(&self.user),
            Column::State => return text_key(&self.phase),
            Column::Pipeline => return text_key(&self.pipeline),
            Column::Project => return text_key(self.project()),
            Column::Parameter(name) => {
                let text = find(&self.values.parameters, name)?;
                return Some(SortKey::parse(without_file_value(text)));
            }
            Column::Number => self.number? as f64,
            Column::Created => self.created?.0 as f64,
            Column::Duration => self.ended.unwrap_or(now).since(self.started?).0 as f64 / 1000.0,
            Column::Gpus => self.gpus?,
            Column::Restarts => self.restarts?.into(),
            Column::Result => self.result?,
            Column::Metric(name, statistic) => self.values.metric(name, statistic)?,
        };
        number.is_finite().then_some(SortKey::Number(number))
    }

    pub(super) fn has(&self, column: Column<'_>) -> bool {
        match column {
            Column::Parameter(name) => find(&self.values.parameters, name).is_some(),
            Column::Metric(name, statistic) => self.values.metric(name, statistic).is_some(),
            Column::Number => self.number.is_some(),
            Column::Result => self.result.is_some(),
            Column::Gpus => self.gpus.is_some(),
            Column::Restarts => self.restarts.is_some(),
            Column::Kind => !self.kind.is_empty(),
            Column::Pipeline => !self.pipeline.is_empty(),
            Column::Project => !self.directory.is_empty(),
            _ => true,
        }
    }
}

fn text_key(text: &str) -> Option<SortKey<'_>> {
    (!text.is_empty()).then_some(SortKey::Text(text))
}
