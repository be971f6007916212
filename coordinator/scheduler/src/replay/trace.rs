//! Reads a trace, the records that `muster usage` exports, or the output of Slurm's `sacct -P`.

use std::fmt;

use muster_model::{BareNumber, Millis, Timestamp, UserName, WHOLE_GPU, parse_duration};

use super::csv::{self, DELIMITERS, Row};
use super::sacct;

/// The header must be among this many rows.
const MAX_TITLE_ROWS: usize = 50;

/// Limit for times and durations: about 3,000 years.
const MAX_SECONDS: f64 = 1e11;
const MAX_GPUS: f64 = 1e6;

/// A job of a trace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceJob {
    pub submitted: Timestamp,
    pub duration: Millis,
    /// The thousandths of GPUs. More than one GPU is rounded up to whole GPUs.
    pub gpu_millis: u64,
    /// The team, if the trace has no users.
    pub user: UserName,
    /// The team, or else the namespace, or else the user.
    pub team: String,
    /// The ClusterQueue in which the job ran, or an empty string.
    pub queue: String,
    pub priority: i32,
}

/// What is wrong with a trace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TraceError {
    /// The file is a workbook or an archive.
    NotText,
    /// No row names these columns. It lists those that the best row lacks.
    MissingColumns(Vec<&'static str>),
    RepeatedColumn {
        line: usize,
        column: &'static str,
    },
    UnclosedQuote {
        line: usize,
    },
    TooManyCells {
        line: usize,
        cells: usize,
        columns: usize,
    },
    Cell {
        line: usize,
        column: &'static str,
        text: String,
        problem: CellProblem,
    },
    /// The output of `sacct` seems to have steps, and no column tells them from jobs.
    UnmarkedStep {
        line: usize,
    },
    NoJobs,
    /// Slurm records the GPUs of jobs only if it is configured to.
    NoRecordedGpus,
}

/// Why a cell cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CellProblem {
    NotATime,
    NotADuration,
    NotAGpuCount,
    NotAResourceList,
    NotAPriority,
    /// `sacct` has no end for a job that still runs.
    StillRuns,
    /// The comma or point could mark decimals or thousands.
    Ambiguous,
    EndsBeforeStart,
}

/// The names of each column, the preferred first.
const SUBMIT: &[&str] = &["submit", "queued", "submitted"];
const DURATION: &[&str] = &["duration", "elapsedraw", "elapsed"];
const START: &[&str] = &["start"];
const END: &[&str] = &["end"];
const GPUS: &[&str] = &["gpus", sacct::RESOURCES];
const TEAM: &[&str] = &["team", "namespace", "account", "user"];
const USER: &[&str] = &["user", "team", "namespace", "account"];
const QUEUE: &[&str] = &["queue"];
const PRIORITY: &[&str] = &["priority"];
/// The columns by which the steps of a job differ from the job in the output of `sacct`.
const SACCT_ID: &[&str] = &["jobid"];
const SACCT_USER: &[&str] = &["user"];
const SACCT_TEAM: &[&str] = &["account", "user", "team", "namespace"];

/// Reads CSV with the columns `submit`, `duration`, `gpus` and `team`, or with `start` and `end` in
/// place of `duration`.
///
/// # Errors
/// All that is wrong with the trace.
pub fn read_trace(bytes: &[u8]) -> Result<Vec<TraceJob>, Vec<TraceError>> {
    let signatures: [&[u8]; 3] = [b"PK\x03\x04", b"\x1f\x8b", b"\xd0\xcf\x11\xe0"];
    if signatures.iter().any(|signature| bytes.starts_with(signature)) {
        return Err(vec![TraceError::NotText]);
    }

    let text = csv::decode(bytes);
    let text = text.trim_start_matches('\u{feff}');
    let headers = DELIMITERS.into_iter().flat_map(|delimiter| {
        csv::rows(text, delimiter).take(MAX_TITLE_ROWS).map(move |row| Header::new(row, delimiter))
    });
    let Some(header) = headers.min_by_key(|header| header.missing().len()) else {
        return Err(vec![TraceError::NoJobs]);
    };

    let mut errors = header.errors();
    if !errors.is_empty() {
        return Err(errors);
    }

    let rows = csv::rows(text, header.delimiter).filter(|row| row.line > header.line);
    // Exports that were joined repeat their header.
    let rows: Vec<Row> =
        rows.filter(|row| !header.is_repeated_by(row) && header.is_job(row)).collect();
    errors.extend(header.unmarked_step(&rows).map(|line| TraceError::UnmarkedStep { line }));
    let decimal_mark = header.decimal_mark(&rows);
    let mut jobs = Vec::with_capacity(rows.len());
    for row in &rows {
        jobs.extend(Reader { header: &header, decimal_mark, row, errors: &mut errors }.job());
    }
    if rows.is_empty() {
        errors.push(TraceError::NoJobs);
    }
    if header.is_sacct && errors.is_empty() && jobs.iter().all(|job| job.gpu_millis == 0) {
        errors.push(TraceError::NoRecordedGpus);
    }

    if errors.is_empty() { Ok(jobs) } else { Err(errors) }
}

struct Header {
    line: usize,
    delimiter: char,
    /// In lower case.
    names: Vec<String>,
    is_sacct: bool,
}

impl Header {
    fn new(row: Row, delimiter: char) -> Self {
        let mut names: Vec<String> = row.cells.iter().map(|cell| cell.to_lowercase()).collect();
        let has = |column: &str| names.iter().any(|name| name == column);
        let is_sacct = has(sacct::RESOURCES) && !has(GPUS[0]);
        for name in names.iter_mut().filter(|name| sacct::ignores(name, is_sacct)) {
            name.clear();
        }
        Self { line: row.line, delimiter, names, is_sacct }
    }

    /// The position of a column, and the name that it has.
    fn find(&self, column: &[&'static str]) -> Option<(usize, &'static str)> {
        column.iter().find_map(|name| Some((self.names.iter().position(|own| own == name)?, *name)))
    }

    fn missing(&self) -> Vec<&'static str> {
        let has_span = self.find(START).is_some() && self.find(END).is_some();
        let owner = if self.is_sacct { SACCT_TEAM } else { TEAM };
        let required = [Some(SUBMIT), (!has_span).then_some(DURATION), Some(GPUS), Some(owner)];
        let missing = required.into_iter().flatten().filter(|column| self.find(column).is_none());
        missing.map(|column| column[0]).collect()
    }

    fn errors(&self) -> Vec<TraceError> {
        let missing = self.missing();
        if !missing.is_empty() {
            return vec![TraceError::MissingColumns(missing)];
        }
        let names = [SUBMIT, DURATION, START, END, GPUS, TEAM, QUEUE, PRIORITY].concat();
        let repeated = names
            .into_iter()
            .filter(|name| self.names.iter().filter(|own| own == name).count() > 1);
        repeated.map(|column| TraceError::RepeatedColumn { line: self.line, column }).collect()
    }

    fn is_repeated_by(&self, row: &Row) -> bool {
        let cell =
            |(index, name): (usize, &str)| Some(row.cells.get(index)?.eq_ignore_ascii_case(name));
        self.find(GPUS).and_then(cell) == Some(true)
    }

    /// `sacct` also lists steps, which run on the GPUs of their jobs, and jobs that never started.
    fn is_job(&self, row: &Row) -> bool {
        if !self.is_sacct {
            return true;
        }
        let cell = |column| row.cells.get(self.find(column)?.0);
        let is_step = cell(SACCT_ID).is_some_and(|id| id.contains('.'))
            || cell(SACCT_USER).is_some_and(String::is_empty);
        let never_started = cell(GPUS).is_some_and(String::is_empty)
            || cell(START).is_some_and(|start| sacct::MISSING_TIMES.contains(&start.as_str()));
        !is_step && !never_started
    }

    /// The line of a row that looks like a step, if no column can confirm it. Slurm bills jobs,
    /// but not their steps.
    fn unmarked_step(&self, rows: &[Row]) -> Option<usize> {
        if !self.is_sacct || self.find(SACCT_ID).or(self.find(SACCT_USER)).is_some() {
            return None;
        }
        let (column, _) = self.find(GPUS)?;
        let cells = rows.iter().filter_map(|row| Some((row.line, row.cells.get(column)?)));
        let mut later = cells.skip_while(|(_, cell)| !sacct::is_billed(cell));
        let (line, _) = later.find(|(_, cell)| !cell.is_empty() && !sacct::is_billed(cell))?;
        Some(line)
    }

    /// The mark that the first unambiguous number proves. Files with commas between cells use
    /// points.
    fn decimal_mark(&self, rows: &[Row]) -> Option<char> {
        if self.is_sacct {
            return Some('.');
        }
        let columns = [SUBMIT, DURATION, START, END, GPUS].map(|column| self.find(column));
        let cells = rows.iter().flat_map(|row| {
            columns.iter().flatten().filter_map(|(index, _)| row.cells.get(*index))
        });
        let mut numbers =
            cells.filter(|cell| !cell.contains(':') && !cell.ends_with(char::is_alphabetic));
        let proven = numbers.find_map(|number| csv::proven_decimal_mark(number));
        proven.or((self.delimiter == ',').then_some('.'))
    }
}

struct Reader<'r> {
    header: &'r Header,
    decimal_mark: Option<char>,
    row: &'r Row,
    errors: &'r mut Vec<TraceError>,
}

impl<'r> Reader<'r> {
    fn job(&mut self) -> Option<TraceJob> {
        let line = self.row.line;
        let columns = self.header.names.len();
        let cells =
            self.row.cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1);
        if self.row.is_unterminated {
            self.errors.push(TraceError::UnclosedQuote { line });
            return None;
        }

        if cells > columns {
            self.errors.push(TraceError::TooManyCells { line, cells, columns });
            return None;
        }

        let submitted = self.time(SUBMIT);
        let duration =
            if self.header.find(DURATION).is_some() { self.duration() } else { self.span() };
        let gpu_millis = self.gpus().map(|gpus| (gpus * f64::from(WHOLE_GPU)).round() as u64);

        let priority = match self.text(PRIORITY) {
            "" => Some(0),
            text => {
                let number = csv::number(text, self.decimal_mark.unwrap_or('.'));
                let whole = number.filter(|number| f64::from(*number as i32) == *number);
                whole
                    .map(|number| number as i32)
                    .or_else(|| self.fail(PRIORITY, CellProblem::NotAPriority))
            }
        };

        Some(TraceJob {
            submitted: submitted?,
            duration: duration?,
            gpu_millis: gpu_millis?,
            user: UserName(self.text(USER).to_owned()),
            team: self.text(TEAM).to_owned(),
            queue: self.text(QUEUE).to_owned(),
            priority: priority?,
        })
    }

    /// A leading apostrophe keeps a spreadsheet from interpreting a cell.
    fn text(&self, column: &[&'static str]) -> &'r str {
        let cell = self.header.find(column).and_then(|(index, _)| self.row.cells.get(index));
        cell.map_or("", |cell| cell.strip_prefix('\'').unwrap_or(cell))
    }

    fn fail<T>(&mut self, column: &[&'static str], problem: CellProblem) -> Option<T> {
        let text = self.text(column).to_owned();
        let (_, column) = self.header.find(column)?;
        self.errors.push(TraceError::Cell { line: self.row.line, column, text, problem });
        None
    }

    fn number(&mut self, column: &[&'static str], max: f64, problem: CellProblem) -> Option<f64> {
        let text = self.text(column);
        let number = csv::number(text, self.decimal_mark.unwrap_or('.'));
        match number.filter(|number| (0.0..=max).contains(number)) {
            Some(_) if self.decimal_mark.is_none() && text.contains([',', '.']) => {
                self.fail(column, CellProblem::Ambiguous)
            }
            None => self.fail(column, problem),
            number => number,
        }
    }

    fn gpus(&mut self) -> Option<f64> {
        if !self.header.is_sacct {
            return self.number(GPUS, MAX_GPUS, CellProblem::NotAGpuCount);
        }
        let gpus = sacct::gpus(self.text(GPUS)).map(f64::from).filter(|gpus| *gpus <= MAX_GPUS);
        gpus.or_else(|| self.fail(GPUS, CellProblem::NotAResourceList))
    }

    fn seconds(&mut self, column: &[&'static str], problem: CellProblem) -> Option<u64> {
        self.number(column, MAX_SECONDS, problem).map(|seconds| (seconds * 1000.0).round() as u64)
    }

    fn time(&mut self, column: &[&'static str]) -> Option<Timestamp> {
        let text = self.text(column);
        let millis = if text.contains(':') { date(text) } else { None };
        millis.or_else(|| self.seconds(column, CellProblem::NotATime)).map(Timestamp)
    }

    fn duration(&mut self) -> Option<Millis> {
        // Bare numbers have the notation of the spreadsheet, such as decimal commas.
        match parse_duration(self.text(DURATION), BareNumber::Refused) {
            Ok(span) if span.as_secs_f64() <= MAX_SECONDS => Some(span.into()),
            _ => self.seconds(DURATION, CellProblem::NotADuration).map(Millis),
        }
    }

    fn span(&mut self) -> Option<Millis> {
        if self.header.is_sacct && sacct::MISSING_TIMES.contains(&self.text(END)) {
            return self.fail(END, CellProblem::StillRuns);
        }

        let (start, end) = self.time(START).zip(self.time(END))?;
        if end < start {
            self.fail(END, CellProblem::EndsBeforeStart)
        } else {
            Some(end.since(start))
        }
    }
}

/// Parses a date and time in ISO 8601. One without an offset is in UTC.
fn date(text: &str) -> Option<u64> {
    let in_utc = || jiff::tz::Offset::UTC.to_timestamp(text.parse().ok()?).ok();
    text.parse::<jiff::Timestamp>().ok().or_else(in_utc)?.as_millisecond().try_into().ok()
}

impl fmt::Display for TraceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotText => {
                f.write_str("this is a workbook or an archive: save or unpack it as CSV")
            }
            Self::MissingColumns(columns) => write!(
                f,
                "the header lacks {}: a trace has the columns submit, duration, gpus and team. \
                 `muster usage --records -o csv` writes one of your own cluster, and `sacct -aXP \
                 -o Submit,Elapsed,AllocTRES,Account,User` one of a Slurm cluster",
                columns.join(", ")
            ),
            Self::RepeatedColumn { line, column } => {
                write!(f, "line {line}: the column {column} appears more than once: keep one")
            }
            Self::UnclosedQuote { line } => {
                write!(f, "line {line}: a quotation mark is never closed")
            }
            Self::TooManyCells { line, cells, columns } => write!(
                f,
                "line {line}: {cells} cells for {columns} columns: put cells that contain the \
                 delimiter in quotation marks"
            ),
            Self::Cell { line, column, text, problem } => {
                let text: String = text.chars().take(40).collect();
                write!(f, "line {line}: {column} is {text:?}, {problem}")
            }
            Self::UnmarkedStep { line } => write!(
                f,
                "line {line} may be a step of a job, whose GPUs would count twice: add JobID or \
                 User to the fields of sacct"
            ),
            Self::NoJobs => f.write_str("there are no jobs"),
            Self::NoRecordedGpus => f.write_str(
                "no job has gres/gpu in AllocTRES: Slurm records GPUs only if \
                 AccountingStorageTRES includes gres/gpu",
            ),
        }
    }
}

impl fmt::Display for CellProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotATime => "but must be seconds from 0, or a time such as 2026-01-31T08:00:00Z",
            Self::NotADuration => {
                "but must be seconds from 0, or a duration such as 1h30m or 1:30:00"
            }
            Self::NotAGpuCount => "but must be a number from 0 to 1000000",
            Self::NotAResourceList => "but must be a list such as cpu=8,gres/gpu=2",
            Self::StillRuns => "because the job still runs: add Elapsed to the fields of sacct",
            Self::NotAPriority => "but must be a whole number of 32 bits",
            Self::Ambiguous => {
                "which could have decimals or thousands: save numbers without separators"
            }
            Self::EndsBeforeStart => "which is before the start",
        })
    }
}

impl std::error::Error for TraceError {}
