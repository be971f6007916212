//! The columns of the table of results, and the order of their values.

use std::cmp::Ordering;
use std::fmt;

/// Which of the reported values of a metric a column shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Statistic {
    Last,
    Min,
    Max,
}

/// A column. Its text form, such as `duration` or `metric:loss`, is part of the page's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Column<'n> {
    Name,
    Number,
    Kind,
    Namespace,
    User,
    State,
    Pipeline,
    /// The name of the folder from which a job was submitted.
    Project,
    Created,
    Duration,
    Gpus,
    Restarts,
    /// The objective of a trial.
    Result,
    Metric(&'n str, Statistic),
    Parameter(&'n str),
}

const FIXED: [(&str, Column<'static>); 13] = [
    ("name", Column::Name),
    ("number", Column::Number),
    ("kind", Column::Kind),
    ("namespace", Column::Namespace),
    ("user", Column::User),
    ("state", Column::State),
    ("pipeline", Column::Pipeline),
    ("project", Column::Project),
    ("created", Column::Created),
    ("duration", Column::Duration),
    ("gpus", Column::Gpus),
    ("restarts", Column::Restarts),
    ("result", Column::Result),
];

impl<'n> Column<'n> {
    pub(super) fn parse(text: &'n str) -> Option<Self> {
        match text.split_once(':') {
            Some(("parameter", name)) => Some(Self::Parameter(name)),
            Some(("metric", name)) => Some(Self::Metric(name, Statistic::Last)),
            Some(("min", name)) => Some(Self::Metric(name, Statistic::Min)),
            Some(("max", name)) => Some(Self::Metric(name, Statistic::Max)),
            _ => FIXED.iter().find(|(name, _)| *name == text).map(|(_, column)| *column),
        }
    }

    /// The name of its parameter or metric. The other columns have none.
    pub(super) fn name(self) -> Option<&'n str> {
        match self {
            Self::Metric(name, _) | Self::Parameter(name) => Some(name),
            _ => None,
        }
    }
}

impl fmt::Display for Column<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = match self {
            Self::Parameter(_) => "parameter:",
            Self::Metric(_, Statistic::Last) => "metric:",
            Self::Metric(_, Statistic::Min) => "min:",
            Self::Metric(_, Statistic::Max) => "max:",
            _ => FIXED.iter().find(|(_, column)| column == self).map_or("", |(name, _)| name),
        };
        write!(formatter, "{prefix}{}", self.name().unwrap_or_default())
    }
}

/// The value by which a cell is sorted and filtered.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum SortKey<'t> {
    Number(f64),
    Text(&'t str),
}

impl<'t> SortKey<'t> {
    pub(super) fn parse(text: &'t str) -> Self {
        let number = text.trim().parse::<f64>().ok().filter(|number| number.is_finite());
        number.map_or(Self::Text(text), Self::Number)
    }

    /// Numbers come before text.
    pub(super) fn compare(self, other: Self) -> Ordering {
        match (self, other) {
            (Self::Number(ours), Self::Number(theirs)) => ours.total_cmp(&theirs),
            (Self::Text(ours), Self::Text(theirs)) => ours.cmp(theirs),
            (Self::Number(_), Self::Text(_)) => Ordering::Less,
            (Self::Text(_), Self::Number(_)) => Ordering::Greater,
        }
    }
}
