//! The flags of `muster usage`.

use clap::{Args, ValueEnum};
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::Offset;

/// `muster usage`
#[derive(Debug, Args)]
pub(crate) struct Usage {
    /// What to group by: any of user, namespace (or team), queue and gpu-type, and one of hour,
    /// day, week and month.
    #[arg(
        long,
        value_name = "FIELD,..",
        value_enum,
        value_delimiter = ',',
        default_value = "user,namespace",
        hide_possible_values = true
    )]
    pub(crate) by: Vec<UsageField>,
    /// The start of the report: a time ago such as 12h or 7d, a date in UTC such as 2026-10-01, an
    /// RFC 3339 time, or all.
    #[arg(long, value_name = "TIME", value_parser = unix_millis, default_value = "30d")]
    pub(crate) since: u64,
    /// The end of the report, which is not included. [default: now]
    #[arg(long, value_name = "TIME", value_parser = unix_millis)]
    pub(crate) until: Option<u64>,
    /// Show only this user.
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Show all namespaces that you may view. This is the default unless --namespace is on the
    /// command line.
    #[arg(long, short = 'A')]
    pub(crate) all_namespaces: bool,
    /// List each attempt instead of sums. `muster queue replay` reads the CSV.
    #[arg(long, conflicts_with = "by")]
    pub(crate) records: bool,
    /// The output format.
    #[arg(long, short, value_enum, default_value_t)]
    pub(crate) output: UsageFormat,
}

/// A field by which usage is grouped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum UsageField {
    User,
    #[value(alias = "team")]
    Namespace,
    Queue,
    GpuType,
    Hour,
    Day,
    Week,
    Month,
}

/// An output format of `muster usage`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum UsageFormat {
    /// A table.
    #[default]
    Table,
    /// CSV, for spreadsheets.
    Csv,
    /// JSON, for scripts.
    Json,
    /// YAML, for scripts.
    Yaml,
}

fn unix_millis(text: &str) -> Result<u64, String> {
    parse_time(text, Timestamp::now()).ok_or_else(|| {
        "write a time ago such as 12h or 7d, a date such as 2026-10-01, a time such as \
         2026-10-01T09:00:00+02:00, or all"
            .into()
    })
}

/// Parses a time into milliseconds since the epoch. Earlier times become the epoch.
fn parse_time(text: &str, now: Timestamp) -> Option<u64> {
    let millis = |time: Timestamp| u64::try_from(time.as_millisecond()).unwrap_or(0);
    if text == "all" {
        return Some(0);
    }
    for (unit, seconds) in [('s', 1), ('m', 60), ('h', 3600), ('d', 86_400), ('w', 604_800)] {
        if let Some(count) = text.strip_suffix(unit).and_then(|count| count.parse::<u64>().ok()) {
            return Some(millis(now).saturating_sub(count.saturating_mul(seconds * 1000)));
        }
    }
    // jiff would also take the date of a time without an offset, and drop the rest.
    if text.len() == "2026-10-01".len() {
        let midnight = text.parse::<Date>().ok()?.at(0, 0, 0, 0);
        return Offset::UTC.to_timestamp(midnight).ok().map(millis);
    }
    text.parse().ok().map(millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_ages_dates_or_instants() {
        let now = "1970-01-10T00:00:00Z".parse().unwrap();
        let hours = |text: &str| parse_time(text, now).map(|millis| millis / 3_600_000);
        for (text, expected) in [
            ("all", 0),
            ("12h", 204),
            ("1w", 48),
            ("18446744073709551615d", 0),
            ("1970-01-02", 24),
            ("1969-01-01", 0),
            ("1970-01-02T09:00:00+02:00", 31),
        ] {
            assert_eq!(hours(text), Some(expected), "{text}");
        }
        for text in
            ["", "7", "d", "-1d", "1.5h", "yesterday", "1970-02-30", "1970-01-02T09:00", "é"]
        {
            assert_eq!(hours(text), None, "{text}");
        }
    }
}
