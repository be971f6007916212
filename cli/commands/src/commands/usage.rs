//! `muster usage`: who has used how many GPU hours.

use std::cmp::Reverse;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::Offset;
use muster_client::api;
use muster_client::api::ledger_request::Period;
use muster_model::{BareNumber, DurationError, parse_duration};
use serde_json::{Map, Value, json};

use crate::args::{Format, Global};
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::{TextTable, csv_line, elapsed, line, print_message, print_rows, print_value};

const RECORD_COLUMNS: [&str; 19] = [
    "job",
    "kind",
    "uid",
    "index",
    "attempt",
    "user",
    "namespace",
    "queue",
    "priority",
    "replicas",
    "gpu_type",
    "gpus",
    "submitted",
    "queued",
    "start",
    "end",
    "gpu_hours",
    "cpu_hours",
    "reason",
];

/// The columns of records that a table leaves out.
const WIDE_COLUMNS: [&str; 7] =
    ["kind", "uid", "priority", "replicas", "submitted", "queued", "cpu_hours"];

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
    #[arg(long, value_name = "NAME", value_parser = crate::args::stored_name)]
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

const WEEK_MS: u64 = 7 * 24 * 3600 * 1000;

/// Parses a time into milliseconds since the epoch. Earlier times become the epoch.
fn parse_time(text: &str, now: Timestamp) -> Option<u64> {
    let millis = |time: Timestamp| u64::try_from(time.as_millisecond()).unwrap_or(0);
    if text == "all" {
        return Some(0);
    }
    if let Some(weeks) = text.strip_suffix('w').and_then(|count| count.parse::<u64>().ok()) {
        return Some(millis(now).saturating_sub(weeks.saturating_mul(WEEK_MS)));
    }
    // An age needs a unit, because `09:00:00` could mean a time of day, and `0` the epoch.
    match parse_duration(text, BareNumber::Refused) {
        Ok(span) if text.ends_with(char::is_alphabetic) => {
            let span_ms = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
            return Some(millis(now).saturating_sub(span_ms));
        }
        Err(DurationError::TooLong) => return Some(0),
        _ => {}
    }

    // jiff would also take the date of a time without an offset, and drop the rest.
    if text.len() == "2026-10-01".len() {
        let midnight = text.parse::<Date>().ok()?.at(0, 0, 0, 0);
        return Offset::UTC.to_timestamp(midnight).ok().map(millis);
    }
    text.parse().ok().map(millis)
}

/// Rows of typed cells, which every format is made from.
struct Report {
    columns: Vec<&'static str>,
    rows: Vec<Vec<Value>>,
}

pub(super) async fn run(global: &Global, args: &Usage) -> Result<ExitCode, Failure> {
    let mut periods = args.by.iter().filter_map(|field| period(*field));
    let period = periods.next();
    if periods.any(|other| Some(other) != period) {
        return Err(Failure::usage("--by takes only one of hour, day, week and month"));
    }
    if args.until.is_some_and(|until| until <= args.since) {
        return Err(Failure::usage("--until must be later than --since, which is 30d by default"));
    }

    let request = api::LedgerRequest {
        namespace: if args.all_namespaces { String::new() } else { global.namespace.clone() },
        user: args.user.clone().unwrap_or_default(),
        since_ms: args.since,
        until_ms: args.until,
        records: args.records,
        period: period.unwrap_or(Period::Unspecified).into(),
        by_user: args.by.contains(&UsageField::User),
        by_namespace: args.by.contains(&UsageField::Namespace),
        by_queue: args.by.contains(&UsageField::Queue),
        by_gpu_type: args.by.contains(&UsageField::GpuType),
    };

    let reply = connect(global)?.ledger(request).await?;

    if reply.summarized_attempts > 0 {
        print_message(format!(
            "warning: {} older attempts in this time are kept only as sums; `muster usage` without \
             --records includes them",
            reply.summarized_attempts
        ));
    }

    let report = if args.records { records(reply.records) } else { sums(reply.rows, args) };
    match args.output {
        UsageFormat::Table => report.print_table(),
        UsageFormat::Csv => report.print_csv(),
        UsageFormat::Json => print_value(&report.into_value(args), Format::Json)?,
        UsageFormat::Yaml => print_value(&report.into_value(args), Format::Yaml)?,
    }

    Ok(ExitCode::SUCCESS)
}

fn period(field: UsageField) -> Option<Period> {
    match field {
        UsageField::Hour => Some(Period::Hour),
        UsageField::Day => Some(Period::Day),
        UsageField::Week => Some(Period::Week),
        UsageField::Month => Some(Period::Month),
        UsageField::User | UsageField::Namespace | UsageField::Queue | UsageField::GpuType => None,
    }
}

/// The sums by period, the largest first. A table ends with their total.
fn sums(mut sums: Vec<api::LedgerRow>, args: &Usage) -> Report {
    sums.sort_by_key(|sum| (sum.period_ms, Reverse(sum.gpu_ms), Reverse(sum.cpu_ms)));
    let group = |field: UsageField, sum: &api::LedgerRow| {
        let start = |format: &str| timestamp(sum.period_ms).strftime(format).to_string();
        match field {
            UsageField::User => ("user", sum.user.clone()),
            UsageField::Namespace => ("namespace", sum.namespace.clone()),
            UsageField::Queue => ("queue", sum.queue.clone()),
            UsageField::GpuType => ("gpu_type", sum.gpu_type.clone()),
            UsageField::Hour => ("hour", start("%Y-%m-%dT%H:%MZ")),
            UsageField::Day => ("day", start("%Y-%m-%d")),
            UsageField::Week => ("week", start("%Y-%m-%d")),
            UsageField::Month => ("month", start("%Y-%m")),
        }
    };

    let mut total = api::LedgerRow::default();
    let mut columns: Vec<_> = args.by.iter().map(|field| group(*field, &total).0).collect();
    columns.extend(["gpu_hours", "cpu_hours", "attempts", "mean_wait_seconds"]);
    let mut rows: Vec<Vec<Value>> = Vec::new();
    for sum in &sums {
        let groups = args.by.iter().map(|field| Value::from(group(*field, sum).1));
        rows.push(groups.chain(amounts(sum)).collect());
        total.gpu_ms = total.gpu_ms.saturating_add(sum.gpu_ms);
        total.cpu_ms = total.cpu_ms.saturating_add(sum.cpu_ms);
        total.wait_ms = total.wait_ms.saturating_add(sum.wait_ms);
        total.attempts += sum.attempts;
    }

    if args.output == UsageFormat::Table && rows.len() > 1 {
        let labels = (0..args.by.len()).map(|index| json!(if index == 0 { "TOTAL" } else { " " }));
        rows.push(labels.chain(amounts(&total)).collect());
    }

    Report { columns, rows }
}

fn amounts(sum: &api::LedgerRow) -> [Value; 4] {
    let mean_wait = sum.wait_ms.checked_div(sum.attempts).map(|millis| millis / 1000);
    [hours(sum.gpu_ms), hours(sum.cpu_ms), json!(sum.attempts), json!(mean_wait)]
}

/// The attempts in the order of their start.
fn records(mut records: Vec<api::LedgerRecord>) -> Report {
    records.sort_by_key(|record| record.start_ms);
    let time = |millis: u64| json!(format!("{:.3}", timestamp(millis)));
    let rows = records.into_iter().map(|record| {
        let job = record.job.unwrap_or_default();
        let gpus = if record.milli_gpus.is_multiple_of(1000) {
            json!(record.milli_gpus / 1000)
        } else {
            json!(record.milli_gpus as f64 / 1000.0)
        };

        vec![
            json!(job.name),
            json!(job.kind),
            json!(job.uid),
            json!(record.index),
            json!(record.attempt),
            json!(record.user),
            json!(job.namespace),
            json!(record.queue),
            json!(record.priority),
            json!(record.replicas),
            json!(record.gpu_types.join("+")),
            gpus,
            time(record.submitted_ms),
            time(record.queued_ms),
            time(record.start_ms),
            time(record.end_ms),
            hours(record.gpu_ms),
            hours(record.cpu_ms),
            json!(record.reason),
        ]
    });

    Report { columns: RECORD_COLUMNS.to_vec(), rows: rows.collect() }
}

/// Converts milliseconds to hours with five decimals.
fn hours(millis: u64) -> Value {
    json!((millis as f64 / 36.0).round() / 100_000.0)
}

fn timestamp(millis: u64) -> jiff::Timestamp {
    let time = i64::try_from(millis).ok().and_then(|at| jiff::Timestamp::from_millisecond(at).ok());
    time.unwrap_or(jiff::Timestamp::MAX)
}

impl Report {
    fn print_table(&self) {
        if self.rows.is_empty() {
            return print_message("no usage in this time; --since sets its start");
        }
        let cell = |column: &str, value: &Value| match (column, value) {
            (_, Value::Null) => "-".to_owned(),
            (_, Value::String(text)) if text.is_empty() => "-".to_owned(),
            (_, Value::String(text)) => text.clone(),
            ("gpu_hours" | "cpu_hours", hours) => format!("{:.2}", hours.as_f64().unwrap_or(0.0)),
            ("mean_wait_seconds", wait) => elapsed(Duration::from_secs(wait.as_u64().unwrap_or(0))),
            (_, number) => number.to_string(),
        };
        let has_records = self.columns == RECORD_COLUMNS;
        let is_shown = |column: &str| !has_records || !WIDE_COLUMNS.contains(&column);
        let rows = self.rows.iter().map(|row| {
            let cells = self.columns.iter().zip(row).filter(|(column, _)| is_shown(column));
            cells.map(|(column, value)| cell(column, value)).collect()
        });
        let header = self.columns.iter().copied().filter(|column| is_shown(column));
        let header = header.map(|column| column.trim_end_matches("_seconds")).collect();
        print_rows(&TextTable { header, rows: rows.collect() });
    }

    fn print_csv(&self) {
        line(self.columns.join(","));
        self.rows.iter().for_each(|row| line(csv_line(row)));
    }

    fn into_value(self, args: &Usage) -> Value {
        let keys: Vec<String> = self.columns.iter().map(|column| camel_case(column)).collect();
        let rows = self.rows.into_iter().map(|row| keys.iter().cloned().zip(row).collect());
        let items: Vec<Map<String, Value>> = rows.collect();
        let time = |millis: u64| format!("{:.3}", timestamp(millis));
        json!({"since": time(args.since), "until": args.until.map(time), "items": items})
    }
}

fn camel_case(column: &str) -> String {
    let mut words = column.split('_');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |name, word| format!("{name}{}{}", word[..1].to_uppercase(), &word[1..]))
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
            ("1d12h", 180),
            ("18446744073709551615d", 0),
            ("1970-01-02", 24),
            ("1969-01-01", 0),
            ("1970-01-02T09:00:00+02:00", 31),
        ] {
            assert_eq!(hours(text), Some(expected), "{text}");
        }
        for text in [
            "",
            "7",
            "d",
            "-1d",
            "0",
            "09:00:00",
            "yesterday",
            "1970-02-30",
            "1970-01-02T09:00",
            "é",
        ] {
            assert_eq!(hours(text), None, "{text}");
        }
    }
}
