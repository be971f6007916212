//! Prints runs for `muster get`.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use muster_client::{Client, api};
use muster_launch::shell::shell_line;
use muster_model::run_summary::{RunMark, RunSummary};
use muster_runs::columns::{self, key_of, options};
use muster_runs::listing;
use muster_runs::settings::setting_text;
use serde_json::{Value, json};

use super::{Filter, Listing, Run, fetch};
use crate::args::{Format, Global};
use crate::exit::Failure;
use crate::output::{
    Spinner, TableOptions, TextTable, age, counted, elapsed, line, print_list, print_message,
    print_table, print_value, printable, rounded,
};

/// How many runs `muster get` lists below the jobs.
const MAX_RECENT_RUNS: usize = 10;
/// A table shows this many finished runs before it asks for the older ones.
const FIRST_ROWS: u32 = 100;
/// The maximum width of a command in a table.
const MAX_COMMAND_WIDTH: usize = 60;
const MAX_NOTE_WIDTH: usize = 40;
const MAX_SETTING_WIDTH: usize = 24;
/// How many metrics a row has, unless the table is wide.
const MAX_METRICS: usize = 3;
/// The same for settings.
const MAX_SETTINGS: usize = 4;

/// The options of `muster get runs`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Query<'a> {
    pub(crate) name: Option<&'a str>,
    pub(crate) sort: Option<&'a str>,
    /// Whether a table on a terminal has the runs of all projects.
    pub(crate) all: bool,
    pub(crate) format: Format,
}

/// Where the runs of a list come from.
#[derive(Debug)]
pub(crate) struct Sources<'a> {
    /// The coordinator, if there is one.
    pub(crate) client: Option<&'a Client>,
    /// The runs of Slurm jobs.
    pub(crate) others: Vec<Run>,
}

impl Sources<'_> {
    /// Returns the runs, the newest first. The filter applies only to those of the coordinator.
    async fn fetch(
        self,
        global: &Global,
        filter: Filter<'_>,
        with_settings: bool,
    ) -> Result<Listing, Failure> {
        let mut listing = match self.client {
            Some(client) => fetch(client, global, filter, with_settings).await?,
            None => Listing { runs: Vec::new(), is_partial: false },
        };
        listing.runs.extend(self.others);
        listing.runs.sort_by_key(|run| Reverse(run.record.created_ms));
        Ok(listing)
    }
}

/// `muster get runs [NAME]`
pub(crate) async fn print(
    sources: Sources<'_>,
    global: &Global,
    query: Query<'_>,
) -> Result<(), Failure> {
    let Query { name, sort, format, .. } = query;
    let is_table = matches!(format, Format::Table | Format::Wide);
    // The first rows decide the columns, and a wide table has all of them.
    let is_paged =
        format == Format::Table && name.is_none() && sort.is_none() && sources.others.is_empty();
    let max_ended = is_paged.then_some(FIRST_ROWS);
    let with_settings = format != Format::Name || sort.is_some();
    let client = sources.client;
    let listing = sources.fetch(global, Filter { name, max_ended }, with_settings);
    let Listing { mut runs, is_partial } = Spinner::show_during("listing", listing).await?;
    if let Some(name) = name {
        // The runs of `train` include those that became `train-2` because it was still running.
        runs.retain(|run| run.record.name == name || run.record.program.as_deref() == Some(name));
        // What a script gets does not depend on its directory.
        if !query.all && is_table && io::stdout().is_terminal() {
            let others = listing::retain_one_project(&mut runs, name, &std::env::current_dir()?);
            if others > 0 {
                print_message(format!("--all adds {} of other folders", counted(others, "run")));
            }
        }
    }
    if let Some(column) = sort {
        columns::sort_by(&mut runs, column)
            .map_err(|error| Failure::usage(format!("--sort: {error}; `-o wide` shows them")))?;
    }

    match format {
        Format::Table | Format::Wide if runs.is_empty() => {
            print_message("nothing found; `muster pipeline list` lists pipeline runs");
        }
        Format::Table | Format::Wide => {
            // What a script gets stays one table, and so does a ranking.
            let is_grouped = sort.is_none() && io::stdout().is_terminal();
            let mut tables = Tables { format, sort, is_grouped, is_partial, last: None };
            tables.print(&runs);
            if is_partial && let Some(client) = client {
                let key = |run: &Run| listing::key(&run.record);
                let shown: BTreeSet<_> = runs.iter().map(key).collect();
                let with_settings = tables.needs_settings();
                let mut older = fetch(client, global, Filter::default(), with_settings).await?.runs;
                older.retain(|run| !shown.contains(&key(run)));
                tables.print(&older);
            }
        }
        Format::Name => runs.iter().for_each(|run| {
            line(format!("run/{}", run.label.as_ref().unwrap_or(&run.record.name)))
        }),
        Format::Json | Format::Yaml => {
            let items: Vec<Value> = runs.iter().map(to_json).collect();
            print_value(&json!({"kind": "List", "items": items}), format)?;
        }
    }
    Ok(())
}

/// Prints jobs, and the most recent runs below them. `max_ended` has limited the jobs.
pub(crate) async fn print_jobs_and_runs(
    sources: Sources<'_>,
    global: &Global,
    jobs: &[api::Object],
    max_ended: Option<u32>,
    options: TableOptions,
) -> Result<(), Failure> {
    let mut runs = sources.fetch(global, Filter { name: None, max_ended }, true).await?.runs;
    // A manifest that has run only once is among the jobs above.
    runs.retain(|run| {
        let RunSummary { program, is_replaced, number, .. } = &run.record;
        run.job.is_none()
            || run.label.is_some()
            || program.is_some()
            || *is_replaced
            || number.is_some_and(|it| it.0 > 1)
    });
    runs.truncate(MAX_RECENT_RUNS);
    if runs.is_empty() {
        return print_list(jobs, options);
    }
    if !jobs.is_empty() {
        print_list(jobs, options)?;
        line("");
    }
    let runs = Vec::from_iter(&runs);
    Table::new(&runs, options.format, None).print(&runs);
    Ok(())
}

/// Prints runs as one table, or as one for each project, which is the folder of their submission.
struct Tables<'a> {
    format: Format,
    sort: Option<&'a str>,
    is_grouped: bool,
    /// Whether older runs follow.
    is_partial: bool,
    /// The table that was printed last, with its project.
    last: Option<(String, Table<'a>)>,
}

impl Tables<'_> {
    fn needs_settings(&self) -> bool {
        self.is_grouped || self.last.as_ref().is_some_and(|(_, table)| !table.settings.is_empty())
    }

    fn print(&mut self, runs: &[Run]) {
        let projects = listing::by_project(runs, self.is_grouped);
        let has_headings = projects.len() > 1 || self.last.is_some();
        for (project, runs) in projects {
            if let Some((_, table)) = self.last.as_mut().filter(|(last, _)| last == project) {
                table.print(&runs);
                continue;
            }
            if self.last.is_some() {
                line("");
            }
            if has_headings {
                line(if project.is_empty() {
                    "Without a folder".into()
                } else {
                    printable(project)
                });
            }
            let mut table = Table::new(&runs, self.format, self.sort);
            table.has_metrics |= self.is_partial;
            table.print(&runs);
            self.last = Some((project.to_owned(), table));
        }
    }
}

/// The columns that the first runs have decided.
struct Table<'a> {
    is_wide: bool,
    has_metrics: bool,
    has_notes: bool,
    settings: Vec<String>,
    /// The name that the runs are sorted by. It is always shown.
    sorted: &'a str,
    widths: Vec<u16>,
}

impl<'a> Table<'a> {
    fn new(runs: &[&Run], format: Format, sort: Option<&'a str>) -> Self {
        let is_wide = format == Format::Wide;
        let sorted = sort.unwrap_or_default().trim_start_matches('-');
        let mut settings = columns::settings(runs, sorted, is_wide);
        settings.truncate(if is_wide { usize::MAX } else { MAX_SETTINGS });
        Self {
            is_wide,
            has_metrics: runs.iter().any(|run| !run.record.metrics.is_empty()),
            // `muster model add` sets marks, which must not change the table of a script.
            has_notes: runs
                .iter()
                .map(|run| &run.record.mark)
                .any(|mark| mark.note.is_some() || mark.is_marked && io::stdout().is_terminal()),
            settings: settings.into_iter().map(str::to_owned).collect(),
            sorted,
            widths: Vec::new(),
        }
    }

    fn print(&mut self, runs: &[&Run]) {
        // The header is a row, because the names of settings keep their case.
        let mut rows = Vec::new();
        if self.widths.is_empty() {
            self.widths.push(0);
            rows.push(self.header());
        }
        rows.extend(runs.iter().map(|run| self.row(run)));
        print_table(&TextTable { header: Vec::new(), rows }, &mut self.widths);
    }

    fn header(&self) -> Vec<String> {
        let mut header = vec!["RUN", "RESULT", "DURATION", "AGE", "COMMAND"];
        if self.is_wide {
            header.extend(["DIRECTORY", "DETAIL"]);
        }
        for name in &self.settings {
            let is_unique =
                self.settings.iter().filter(|it| key_of(it) == key_of(name)).count() == 1;
            header.push(if is_unique && !self.is_wide { key_of(name) } else { name });
        }
        header.extend(self.has_metrics.then_some("METRICS"));
        header.extend(self.has_notes.then_some("NOTE"));
        header.into_iter().map(printable).collect()
    }

    fn row(&self, run: &Run) -> Vec<String> {
        let record = &run.record;
        let mut name = run.id().unwrap_or_else(|| record.name.clone());
        // A script that splits rows into words would take the mark for the result.
        if run.job.is_none() && io::stdout().is_terminal() {
            name += " (deleted)";
        }
        let duration = run.duration().map_or("-".to_owned(), format_duration);
        let command = self.shortened(shell_line(&record.command), MAX_COMMAND_WIDTH);
        let mut row =
            vec![name, record.phase.to_string(), duration, age(record.created_ms), command];
        if self.is_wide {
            let detail = record.detail.lines().next().unwrap_or_default();
            row.extend([record.directory.as_str(), detail].map(printable));
        }

        for name in &self.settings {
            let text =
                record.settings.get(name).map(|value| printable(&setting_text(value, false)));
            let text = self.shortened(text.unwrap_or("-".into()), MAX_SETTING_WIDTH);
            row.push(setting_text(&text.into(), record.uncertain_settings.contains(name)));
        }
        if self.has_metrics {
            row.push(self.metrics(record));
        }
        if self.has_notes {
            let RunMark { is_marked, note } = &record.mark;
            let words = is_marked.then_some("(marked)").into_iter();
            let words = words.chain(note.iter().flat_map(|note| note.split_whitespace()));
            row.push(self.shortened(printable(&Vec::from_iter(words).join(" ")), MAX_NOTE_WIDTH));
        }
        row
    }

    fn shortened(&self, text: String, width: usize) -> String {
        if self.is_wide || text.chars().count() <= width {
            return text;
        }
        text.chars().take(width - 3).chain("...".chars()).collect()
    }

    fn metrics(&self, run: &RunSummary) -> String {
        let mut metrics = run.results();
        metrics.sort_by_key(|(name, _)| *name != self.sorted);
        let limit = if self.is_wide { usize::MAX } else { MAX_METRICS };
        let mut words = Vec::new();
        for (name, value) in metrics.iter().take(limit) {
            words.push(format!("{}={}", name.escape_debug(), rounded(*value)));
        }
        if metrics.len() > limit {
            words.push("...".to_owned());
        }
        words.join(" ")
    }
}

/// Formats a duration, with tenths of a second if it is short.
fn format_duration(span: Duration) -> String {
    if span < Duration::from_secs(10) {
        format!("{:.1}s", span.as_secs_f64())
    } else {
        elapsed(span)
    }
}

fn to_json(run: &Run) -> Value {
    let mut item = json!(run.record);
    item["durationMs"] = run.duration().and_then(|it| u64::try_from(it.as_millis()).ok()).into();
    item["output"] = run.log.as_ref().map(|file| file.to_string_lossy()).into();
    item["run"] = run.id().into();
    item["isDeleted"] = run.job.is_none().into();
    item["parameters"] = json!(options(&run.record));
    // An old history does not know them.
    if run.job.is_none() && run.record.metrics.is_empty() {
        item["metrics"] = Value::Null;
    }
    item
}
