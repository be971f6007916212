//! Chooses the parameters and metrics that the table shows, and those that its menu offers.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::column::{Column, Statistic};
use super::record::Record;

/// Limit for the columns in the menu. Its search reaches the others.
const MAX_OFFERED: usize = 100;

/// How the rows use a parameter or a metric.
#[derive(Clone, Copy, Default)]
struct Use<'r> {
    rows: usize,
    /// Whether the rows differ in a parameter, or a metric has changed in a row.
    varies: bool,
    first_value: Option<&'r str>,
}

/// The parameters and metrics of some rows.
#[derive(Default)]
pub(super) struct Names<'r> {
    metrics: BTreeMap<&'r str, Use<'r>>,
    parameters: BTreeMap<&'r str, Use<'r>>,
}

impl<'r> Names<'r> {
    pub(super) fn add(&mut self, record: &'r Record) {
        for (name, summary) in record.values.metrics() {
            let found = self.metrics.entry(name).or_default();
            found.rows += 1;
            found.varies |= summary.range.is_some_and(|[min, max]| min < max);
        }
        for (name, value) in record.values.parameters() {
            let found = self.parameters.entry(name).or_default();
            found.rows += 1;
            found.varies |= *found.first_value.get_or_insert(value) != value.as_str();
        }
    }

    /// Adds the names of other rows.
    pub(super) fn merge(&mut self, other: &Self) {
        let both = [(&mut self.metrics, &other.metrics), (&mut self.parameters, &other.parameters)];
        for (own, others) in both {
            for (name, other) in others {
                let found = own.entry(name).or_insert(Use { rows: 0, ..*other });
                found.rows += other.rows;
                found.varies |= other.varies || found.first_value != other.first_value;
            }
        }
    }

    /// Returns up to `limit` metrics and as many parameters: those that vary, and that most rows
    /// have. A name that few rows have would make a column of gaps.
    pub(super) fn defaults(&self, limit: usize) -> Vec<Column<'r>> {
        let most_telling = |uses: &BTreeMap<&'r str, Use<'r>>| {
            let most = uses.values().map(|found| found.rows).max().unwrap_or(0);
            let mut ranked: Vec<_> = uses.iter().filter(|(_, it)| it.rows * 3 >= most).collect();
            ranked.sort_by_key(|(_, found)| Reverse((found.varies, found.rows)));
            ranked.into_iter().take(limit).map(|(name, _)| *name).collect::<Vec<_>>()
        };
        let metrics = most_telling(&self.metrics).into_iter();
        let metrics = metrics.map(|name| Column::Metric(name, Statistic::Last));
        metrics.chain(most_telling(&self.parameters).into_iter().map(Column::Parameter)).collect()
    }

    /// Returns the first columns whose names contain a text, and the number of all such columns.
    pub(super) fn offered(&self, search: &str) -> (Vec<Column<'r>>, usize) {
        let search = search.to_lowercase();
        let commonest_first = |uses: &BTreeMap<&'r str, Use<'r>>| {
            let mut found: Vec<(&'r str, Use<'r>)> = Vec::new();
            for (name, used) in uses {
                if name.to_lowercase().contains(&search) {
                    found.push((name, *used));
                }
            }
            found.sort_by_key(|(_, used)| Reverse(used.rows));
            found
        };
        let parameters = commonest_first(&self.parameters).into_iter();
        let parameters: Vec<_> = parameters.map(|(name, _)| Column::Parameter(name)).collect();

        let mut metrics = Vec::new();
        for (name, used) in commonest_first(&self.metrics) {
            metrics.push(Column::Metric(name, Statistic::Last));
            if used.varies {
                metrics.extend([Statistic::Min, Statistic::Max].map(|it| Column::Metric(name, it)));
            }
        }

        let total = metrics.len() + parameters.len();
        let room_for_metrics = MAX_OFFERED - parameters.len().min(MAX_OFFERED / 2);
        let offered = metrics.into_iter().take(room_for_metrics).chain(parameters);
        (offered.take(MAX_OFFERED).collect(), total)
    }
}
