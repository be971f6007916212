//! Serves the points of a job's curves: thinned as JSON for a chart, or all of them as CSV.

use std::collections::BTreeMap;
use std::convert::Infallible;

use axum::body::Body;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use muster_apimachinery::{ApiStatus, Query};
use muster_apiserver::response::{self, HttpResponse, driver_status};
use muster_apiserver::{Caller, RestContext};
use muster_proto::v1::CurvePoints;
use muster_runs::curves::{CURVE_CSV_HEADER, curve_csv_rows};
use muster_sessions::{CurveDetail, CurvePiece, CurveQuery, CurveSource};
use serde_json::{Value, json};

use super::subject::{Result, Subject};
use super::training::point_json;

/// Limit for the points in one JSON response.
const MAX_THINNED_POINTS: u64 = 100_000;
const MAX_REPORTED_GAPS: usize = 3;
/// Follows the last row of a CSV file, and precedes a JSON list of its gaps (ASCII record
/// separator). Must match `curve-points.js`.
const END_MARK: char = '\x1e';

pub(super) async fn open(
    context: &RestContext,
    caller: &Caller,
    query: &Query,
) -> Result<HttpResponse> {
    let subject = Subject::from_query(query)?;
    subject.require(caller, "get")?;
    let selection = parse_selection(query)?;
    let state = context.driver.snapshot().await.map_err(|error| driver_status(&error))?;
    let source = CurveSource::of(&state, subject.job(&state)?);

    let is_csv = selection.detail == CurveDetail::Full;
    let pieces = context.calls.read_curves(source, selection).await;
    if is_csv {
        let empty = response::bytes(200, "text/csv; charset=utf-8", Vec::new());
        return Ok(empty.map(|_| csv_body(subject.name, pieces)));
    }
    Ok(response::json(200, &collect(pieces).await))
}

fn parse_selection(query: &Query) -> Result<CurveQuery> {
    let number = |name: &str| {
        let invalid = |_| ApiStatus::bad_request(format!("{name} must be a whole number from 0"));
        query.number(name).map_err(invalid)
    };
    let names: Vec<String> = query.all("curve").map(str::to_owned).collect();
    let steps = number("from")?.unwrap_or(0)..=number("to")?.unwrap_or(u64::MAX);

    let detail = match number("limit")? {
        _ if query.flag("csv") => CurveDetail::Full,
        None => CurveDetail::Summary,
        Some(_) if names.is_empty() => return Err(ApiStatus::bad_request("limit needs a curve")),
        Some(limit) => {
            CurveDetail::Thinned(limit.min(MAX_THINNED_POINTS / names.len() as u64) as u32)
        }
    };
    Ok(CurveQuery { names, steps, detail })
}

async fn collect(mut pieces: BoxStream<'static, CurvePiece>) -> Value {
    let mut curves: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    let mut all_means: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    let mut without_means = Vec::new();
    let mut axes = BTreeMap::new();
    let mut gaps = Vec::new();
    while let Some(piece) = pieces.next().await {
        match piece {
            CurvePiece::Points(CurvePoints { name, axis, steps, values, means, .. }) => {
                if means.is_empty() && values.iter().any(|value| value.is_finite()) {
                    without_means.push(name.clone());
                }
                let points = steps.into_iter().zip(values);
                let curve = curves.entry(name.clone()).or_default();
                curve.extend(points.map(|(step, value)| point_json(step, value)));
                let means = means.iter().map(|one| json!([one.last_step, one.value, one.count]));
                all_means.entry(name.clone()).or_default().extend(means);
                axes.insert(name, axis);
            }
            CurvePiece::Gap(message) => gaps.push(message),
        }
    }

    // A line through the means of only some generations would hide the others.
    for name in without_means {
        all_means.insert(name, Vec::new());
    }
    gaps.truncate(MAX_REPORTED_GAPS);
    json!({"curves": curves, "means": all_means, "axes": axes, "gaps": gaps})
}

fn csv_body(job: String, pieces: BoxStream<'static, CurvePiece>) -> Body {
    let rows = stream::unfold(Some((job, pieces, Vec::new())), |state| async {
        let (job, mut pieces, mut gaps) = state?;
        let text = match pieces.next().await {
            Some(CurvePiece::Points(points)) => curve_csv_rows(&job, &points),
            Some(CurvePiece::Gap(message)) => {
                gaps.push(message);
                gaps.truncate(MAX_REPORTED_GAPS);
                String::new()
            }
            None => return Some((format!("{END_MARK}{}", json!(gaps)), None)),
        };
        Some((text, Some((job, pieces, gaps))))
    });
    let text = stream::iter([format!("{CURVE_CSV_HEADER}\n")]).chain(rows);
    Body::from_stream(text.map(Ok::<_, Infallible>))
}
