//! Reads the points of a job's curves from the nodes that have recorded them.
//!
//! The stored summary says which generation has which steps. Where a node cannot give its points,
//! those of the summary take their place, together with a [`CurvePiece::Gap`].

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use muster_model::curves::{Axis, Curve, CurveReport, JobCurves, Point, Recording};
use muster_model::{Generation, NodeId};
use muster_proto::v1 as wire;
use muster_state::{Job, State};
use prost::Message as _;

use super::{AgentCalls, Call, CallError, CallOutput, CallOutputs};

/// How long the agent of a ready node may take to connect, as after the start of a leader.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What the state knows about the curves of a job.
#[derive(Debug, Clone)]
pub struct CurveSource {
    summary: JobCurves,
    recordings: Vec<LocatedRecording>,
}

#[derive(Debug, Clone)]
struct LocatedRecording {
    recording: Recording,
    /// The node that has the files now.
    node: NodeId,
    node_name: String,
    is_node_ready: bool,
    call: wire::PointsCall,
}

/// Selects points of a job's curves.
#[derive(Debug, Clone)]
pub struct CurveQuery {
    /// All curves if it is empty.
    pub names: Vec<String>,
    pub steps: RangeInclusive<u64>,
    pub detail: CurveDetail,
}

/// How many points a query returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CurveDetail {
    /// Those of the summary. Nodes are only asked for the curves that it omits.
    Summary,
    /// About this many for each curve, including the extremes of each interval, and as many means.
    Thinned(u32),
    /// All of them.
    Full,
}

/// A part of the response to a [`CurveQuery`].
#[derive(Debug, Clone, PartialEq)]
pub enum CurvePiece {
    /// Continues the curve of that name.
    Points(wire::CurvePoints),
    /// Says which points are missing, and why.
    Gap(String),
}

impl CurveSource {
    /// The source has no curves if the job has reported none.
    pub fn of(state: &State, job: &Job) -> Self {
        let summary = state.curves(job.id).cloned().unwrap_or_default();
        let locate = |recording: &Recording| {
            let node = state.node_with_logs(job, recording.node);
            let name = state.node(node).map(|node| node.name.to_string());
            let call = wire::PointsCall {
                job_uid: job.uid.to_string(),
                replica: job.gang.rank_name(job.gang.measured_rank()),
                generation: recording.generation.0,
                ranges: Vec::new(),
            };
            let node_name = name.unwrap_or_else(|| "a removed node".into());
            let is_node_ready = state.node(node).is_some_and(|node| node.phase.is_ready());
            LocatedRecording { recording: *recording, node, node_name, is_node_ready, call }
        };
        Self { recordings: summary.recordings.iter().map(locate).collect(), summary }
    }
}

impl LocatedRecording {
    fn gap(&self, error: &CallError) -> CurvePiece {
        CurvePiece::Gap(format!(
            "Only a summary of generation {} is available, because its points cannot be read from \
             {}: {error}.",
            self.recording.generation, self.node_name
        ))
    }
}

impl AgentCalls {
    /// Reads the points of curves. The points of each curve arrive in the order of their steps.
    pub async fn read_curves(
        self: &Arc<Self>,
        source: CurveSource,
        query: CurveQuery,
    ) -> BoxStream<'static, CurvePiece> {
        if query.detail == CurveDetail::Full {
            self.wait_for_agents(&source).await;
        }
        let mut pieces = Vec::new();
        let curves = self.select_curves(&source, &query.names, &mut pieces).await;
        for (name, curve) in &curves {
            let recorded_from = curve.parts.first().map(|part| part.first_step);
            let mut points = within(curve, &query.steps);
            if query.detail != CurveDetail::Summary {
                points.retain(|point| recorded_from.is_none_or(|first| point.step < first));
                if !points.is_empty() {
                    pieces.push(CurvePiece::Gap(format!(
                        "Only a summary of {name:?} is available up to {} {}: no node has kept \
                         those points.",
                        curve.axis.as_str(),
                        points[points.len() - 1].step
                    )));
                }
            }
            pieces.extend(to_piece(name, curve.axis, &points));
        }

        let mut readings = Vec::new();
        if query.detail != CurveDetail::Summary {
            let plan = |located| Reading::plan(located, &curves, &query);
            readings.extend(source.recordings.into_iter().filter_map(plan));
        }
        let calls = Arc::clone(self);
        let recorded = stream::iter(readings).flat_map(move |reading| reading.start(&calls));
        stream::iter(pieces).chain(recorded).boxed()
    }

    /// An export should not settle for the summary while an agent is only reconnecting.
    async fn wait_for_agents(&self, source: &CurveSource) {
        let is_awaited = |located: &LocatedRecording| {
            located.is_node_ready && self.hub.session(located.node).is_none()
        };
        let deadline = tokio::time::Instant::now() + RECONNECT_TIMEOUT;
        while source.recordings.iter().any(is_awaited) && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the summaries of the named curves, including those that only the nodes know.
    async fn select_curves(
        self: &Arc<Self>,
        source: &CurveSource,
        names: &[String],
        gaps: &mut Vec<CurvePiece>,
    ) -> BTreeMap<String, Curve> {
        let are_stored =
            !names.is_empty() && names.iter().all(|name| source.summary.get(name).is_some());
        let mut on_nodes = JobCurves::default();
        if source.summary.omitted > 0 && !are_stored {
            for located in &source.recordings {
                match self.list_curves(located).await {
                    Ok(report) => on_nodes.merge(located.recording.generation, &report),
                    Err(error) => gaps.push(located.gap(&error)),
                }
            }
        }

        let mut curves = BTreeMap::new();
        for (name, curve) in on_nodes.iter().chain(source.summary.iter()) {
            if names.is_empty() || names.iter().any(|wanted| wanted == name) {
                curves.insert(name.to_owned(), curve.clone());
            }
        }
        curves
    }

    async fn list_curves(
        self: &Arc<Self>,
        located: &LocatedRecording,
    ) -> Result<CurveReport, CallError> {
        let mut outputs = self.open(located.node, Call::Points(located.call.clone())).await?;
        match outputs.next().await.transpose()? {
            Some(CallOutput::Data(json)) => serde_json::from_slice(&json).map_err(unreadable),
            _ => Err(CallError::Disconnected),
        }
    }
}

/// The call for the points of one generation.
struct Reading {
    located: LocatedRecording,
    /// For each curve, the points of the summary that follow those received so far.
    substitutes: BTreeMap<String, (Axis, Vec<Point>)>,
}

impl Reading {
    /// Returns `None` if the generation has no points that the query selects.
    fn plan(
        mut located: LocatedRecording,
        curves: &BTreeMap<String, Curve>,
        query: &CurveQuery,
    ) -> Option<Self> {
        let mut substitutes = BTreeMap::new();
        for (name, curve) in curves {
            let Some(range) = range_of(name, curve, located.recording.generation, query) else {
                continue;
            };
            let points = within(curve, &(range.from..=range.to));
            substitutes.insert(name.clone(), (curve.axis, points));
            located.call.ranges.push(range);
        }
        (!substitutes.is_empty()).then_some(Self { located, substitutes })
    }

    fn start(self, calls: &Arc<AgentCalls>) -> BoxStream<'static, CurvePiece> {
        let call = self.located.call.clone();
        let outputs = calls.download(Some(self.located.node), || Call::Points(call.clone()));
        let batches = stream::unfold(Some((self, outputs)), |state| async {
            let (mut reading, mut outputs) = state?;
            Some(match reading.next(&mut outputs).await {
                Ok(Some(points)) => (vec![CurvePiece::Points(points)], Some((reading, outputs))),
                Ok(None) => (reading.finish(None), None),
                Err(error) => (reading.finish(Some(&error)), None),
            })
        });
        batches.flat_map(stream::iter).boxed()
    }

    async fn next(
        &mut self,
        outputs: &mut CallOutputs,
    ) -> Result<Option<wire::CurvePoints>, CallError> {
        let Some(CallOutput::Data(bytes)) = outputs.next().await.transpose()? else {
            return Ok(None);
        };
        let mut points = wire::CurvePoints::decode(bytes).map_err(unreadable)?;
        if let Some((axis, substitutes)) = self.substitutes.get_mut(&points.name) {
            points.axis = axis.as_str().into();
            substitutes.retain(|point| Some(&point.step) > points.steps.last());
        }
        Ok(Some(points))
    }

    /// Returns what takes the place of the points that the node has not sent.
    fn finish(self, error: Option<&CallError>) -> Vec<CurvePiece> {
        let Self { located, substitutes } = self;
        let mut pieces = Vec::new();
        for (name, (axis, points)) in &substitutes {
            pieces.extend(to_piece(name, *axis, points));
        }
        match error {
            Some(error) => pieces.push(located.gap(error)),
            None if located.recording.is_truncated && !pieces.is_empty() => {
                pieces.push(CurvePiece::Gap(format!(
                    "Only a summary of the end of generation {} is available, because {} stopped \
                     keeping its points; the job's events say why.",
                    located.recording.generation, located.node_name
                )));
            }
            None => {}
        }
        pieces
    }
}

/// Returns the selected steps of a curve that a generation has recorded and no later one repeated.
fn range_of(
    name: &str,
    curve: &Curve,
    generation: Generation,
    query: &CurveQuery,
) -> Option<wire::PointRange> {
    let index = curve.parts.iter().position(|part| part.generation == generation)?;
    let first_step = curve.parts[index].first_step;
    let next = curve.parts.get(index + 1);
    let last_step = next.map_or(u64::MAX, |next| next.first_step.saturating_sub(1));
    let from = first_step.max(*query.steps.start());
    let to = last_step.min(*query.steps.end());
    if from > to {
        return None;
    }

    // Each generation gets the share of the limit that its steps have of the selected ones.
    let limit = match query.detail {
        CurveDetail::Thinned(limit) => {
            let begin = curve.points.first()?.step.max(*query.steps.start());
            let end = curve.last()?.step.min(*query.steps.end());
            let own = to.min(end).saturating_sub(from) as f64 + 1.0;
            let share = own / (end.saturating_sub(begin) as f64 + 1.0);
            Some((f64::from(limit) * share.min(1.0)).ceil() as u32)
        }
        CurveDetail::Summary | CurveDetail::Full => None,
    };
    let numbered_from = (curve.axis == Axis::Report).then_some(first_step);
    Some(wire::PointRange { name: name.to_owned(), from, to, numbered_from, limit })
}

fn within(curve: &Curve, steps: &RangeInclusive<u64>) -> Vec<Point> {
    curve.points.iter().copied().filter(|point| steps.contains(&point.step)).collect()
}

fn to_piece(name: &str, axis: Axis, points: &[Point]) -> Option<CurvePiece> {
    if points.is_empty() {
        return None;
    }
    Some(CurvePiece::Points(wire::CurvePoints {
        name: name.to_owned(),
        axis: axis.as_str().into(),
        steps: points.iter().map(|point| point.step).collect(),
        values: points.iter().map(|point| point.value()).collect(),
        ..wire::CurvePoints::default()
    }))
}

fn unreadable(error: impl std::fmt::Display) -> CallError {
    CallError::Failed(format!("its response cannot be read: {error}"))
}
