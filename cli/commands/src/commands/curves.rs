//! `muster curves`

mod reader;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::process::ExitCode;

use clap::Args;
use muster_client::api::curves_piece::Piece;
use muster_client::{Client, CurveStream, api};
use muster_model::curves::{Axis, Curve, Point, Source};
use muster_runs::curves::{CURVE_CSV_HEADER, curve_csv_rows};
use serde_json::{Value, json};

use self::reader::PointReader;
use super::experiment::summary::sparkline;
use crate::args::{Format, Global, Output};
use crate::broken_streams::Breaks;
use crate::connect::connect;
use crate::exit::{EXIT_JOB_FAILED, Failure};
use crate::output::{TextTable, line, print_message, print_rows, print_value, printable, rounded};
use crate::resolve;
use crate::target::Target;

const SKETCH_COLUMNS: usize = 24;

/// The arguments of `muster curves`.
#[derive(Debug, Args)]
pub(crate) struct CurvesArgs {
    /// NAME or KIND/NAME.
    pub(super) job: String,
    /// The curves to show. The default is all.
    #[arg(value_name = "CURVE")]
    names: Vec<String>,
    /// Print every point as CSV.
    #[arg(long, conflicts_with = "output")]
    csv: bool,
    /// With --csv: the first step.
    #[arg(long, value_name = "STEP", requires = "csv")]
    from: Option<u64>,
    /// With --csv: the last step.
    #[arg(long, value_name = "STEP", requires = "csv")]
    to: Option<u64>,
    #[command(flatten)]
    output: Output,
}

/// The summary of a curve, and what its steps count.
struct Summary {
    axis: String,
    curve: Curve,
}

pub(super) async fn run(global: &Global, args: &CurvesArgs) -> Result<ExitCode, Failure> {
    if args.from.zip(args.to).is_some_and(|(from, to)| from > to) {
        return Err(Failure::usage("--from is after --to"));
    }
    let client = connect(global)?;
    let job = resolve::job(&client, global, Target::parse(&args.job)).await?;
    let request = api::GetCurvesRequest {
        kind: job.kind,
        namespace: global.namespace.clone(),
        name: job.name.clone(),
        curves: args.names.clone(),
        summary: true,
        ..api::GetCurvesRequest::default()
    };

    let (summaries, mut gaps) = fetch_summaries(&client, &request).await?;
    if gaps.is_empty() {
        require_curves(&job.name, &args.names, &summaries)?;
    }

    if args.csv {
        let request =
            api::GetCurvesRequest { summary: false, from: args.from, to: args.to, ..request };
        print_csv(&job.name, PointReader::open(&client, request).await?, &mut gaps).await?;
    } else {
        print_summaries(&summaries, args.output.output)?;
    }

    for gap in &gaps {
        print_message(printable(gap));
    }
    Ok(if gaps.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_JOB_FAILED) })
}

/// Returns the summaries, and the messages about what they lack.
async fn fetch_summaries(
    client: &Client,
    request: &api::GetCurvesRequest,
) -> Result<(BTreeMap<String, Summary>, BTreeSet<String>), Failure> {
    let mut breaks = Breaks::default();
    loop {
        let mut gaps = BTreeSet::new();
        match read_summaries(client.curves(request.clone()).await?, &mut gaps).await {
            Ok(summaries) => return Ok((summaries, gaps)),
            Err(error) => breaks.after_error(error).await?,
        }
    }
}

async fn read_summaries(
    mut pieces: CurveStream,
    gaps: &mut BTreeSet<String>,
) -> Result<BTreeMap<String, Summary>, muster_client::Error> {
    let mut summaries = BTreeMap::new();
    while let Some(api::CurvesPiece { piece }) = pieces.next().await? {
        match piece {
            Some(Piece::Points(api::CurvePoints { name, axis, steps, values, .. })) => {
                let points = steps.into_iter().zip(values);
                let points = points.map(|(step, value)| Point::new(step, value)).collect();
                let curve =
                    Curve { points, is_thinned: true, ..Curve::empty(Source::Step, Axis::Step) };
                summaries.insert(name, Summary { axis, curve });
            }
            Some(Piece::Gap(message)) => gaps.extend([message]),
            None => {}
        }
    }
    Ok(summaries)
}

fn require_curves(
    job: &str,
    names: &[String],
    summaries: &BTreeMap<String, Summary>,
) -> Result<(), Failure> {
    let missing = names.iter().filter(|name| !summaries.contains_key(*name));
    let missing: Vec<String> = missing.map(|name| format!("{name:?}")).collect();
    let message = if !missing.is_empty() {
        format!("{job} has no curve {}; `muster curves {job}` lists them", missing.join(" or "))
    } else if summaries.is_empty() {
        format!(
            "{job} has no curves yet; let its first rank print lines such as `step=10 loss=0.45`, \
             write TensorBoard's event files, or call muster.step(). The event files of a process \
             that lives for less than 2 s can be missed; name their folder in the annotation \
             muster.dev/event-files"
        )
    } else {
        return Ok(());
    };
    Err(Failure::not_found(message))
}

async fn print_csv(
    job: &str,
    mut pieces: PointReader<'_>,
    gaps: &mut BTreeSet<String>,
) -> Result<(), Failure> {
    let mut written = writeln!(io::stdout(), "{CURVE_CSV_HEADER}");
    while written.is_ok()
        && let Some(api::CurvesPiece { piece }) = pieces.next().await?
    {
        match piece {
            Some(Piece::Points(points)) => {
                written = io::stdout().write_all(curve_csv_rows(job, &points).as_bytes());
            }
            Some(Piece::Gap(message)) => gaps.extend([message]),
            None => {}
        }
    }
    if let Err(error) = written
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        gaps.insert(format!("The rest of the points cannot be written: {error}."));
    }
    Ok(())
}

fn print_summaries(summaries: &BTreeMap<String, Summary>, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json | Format::Yaml => {
            print_value(&json!({"items": summaries.iter().map(item).collect::<Value>()}), format)?;
        }
        Format::Name => {
            for name in summaries.keys() {
                line(printable(name));
            }
        }
        Format::Table | Format::Wide => {
            let header = vec!["NAME", "LAST", "AT", "MIN", "MAX", "CURVE"];
            print_rows(&TextTable { header, rows: summaries.iter().map(row).collect() });
        }
    }
    Ok(())
}

fn item((name, Summary { axis, curve }): (&String, &Summary)) -> Value {
    let point = |point: Point| {
        let value = point.value();
        let value = if value.is_finite() { json!(value) } else { json!(value.to_string()) };
        json!({"step": point.step, "value": value})
    };
    json!({
        "name": name,
        "axis": axis,
        "last": curve.last().map(point),
        "min": curve.min().map(point),
        "max": curve.max().map(point),
        "firstNotFinite": curve.points.iter().copied().find(|one| !one.value().is_finite()).map(point),
    })
}

fn row((name, Summary { axis, curve }): (&String, &Summary)) -> Vec<String> {
    let value = |point: Option<Point>| point.map_or("-".into(), |point| rounded(point.value()));
    let at = curve.last().map(|last| format!("{axis} {}", last.step)).unwrap_or_default();
    let mut drawing = sketch(curve);
    if let Some(point) = curve.points.iter().find(|point| !point.value().is_finite()) {
        drawing += &format!(" {} at {axis} {}", point.value(), point.step);
    }
    vec![printable(name), value(curve.last()), at, value(curve.min()), value(curve.max()), drawing]
}

/// Draws the highest value of each of several intervals, so that a spike shows.
fn sketch(curve: &Curve) -> String {
    let [first, .., last] = curve.points[..] else { return String::new() };
    let length = last.step.saturating_sub(first.step) / SKETCH_COLUMNS as u64 + 1;
    let column = |point: &Point| point.step.saturating_sub(first.step) / length;
    let intervals = curve.points.chunk_by(|a, b| column(a) == column(b));
    let highest = intervals.filter_map(|points| {
        points.iter().map(|point| point.value()).filter(|value| value.is_finite()).reduce(f64::max)
    });
    sparkline(&highest.collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_shows_the_spike_and_where_the_values_stop_being_numbers() {
        let values = [0.123_456_789, 50.0, 1e-7, f64::NAN, f64::NAN];
        let points = (1..).zip(values).map(|(step, value)| Point::new(step, value)).collect();
        let curve = Curve { points, ..Curve::empty(Source::Step, Axis::Step) };
        let cells = row((&"a\x1bb".to_owned(), &Summary { axis: "step".into(), curve }));
        assert_eq!(cells, ["a b", "NaN", "step 5", "1e-7", "50", "▁█▁ NaN at step 4"]);
    }
}
