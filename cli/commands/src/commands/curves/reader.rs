//! Reads each point of a job's curves once, even if the stream breaks.

use std::collections::BTreeMap;

use muster_client::api::curves_piece::Piece;
use muster_client::{Client, CurveStream, api};

use crate::broken_streams::Breaks;
use crate::exit::Failure;

pub(super) struct PointReader<'c> {
    client: &'c Client,
    request: api::GetCurvesRequest,
    pieces: CurveStream,
    breaks: Breaks,
    progress: Progress,
}

impl<'c> PointReader<'c> {
    pub(super) async fn open(
        client: &'c Client,
        request: api::GetCurvesRequest,
    ) -> Result<Self, Failure> {
        let pieces = client.curves(request.clone()).await?;
        let progress = Progress::default();
        Ok(Self { client, request, pieces, breaks: Breaks::default(), progress })
    }

    pub(super) async fn next(&mut self) -> Result<Option<api::CurvesPiece>, Failure> {
        loop {
            match self.pieces.next().await {
                Ok(mut next) => {
                    if let Some(api::CurvesPiece { piece: Some(Piece::Points(points)) }) = &mut next
                    {
                        self.progress.advance(points);
                    }
                    return Ok(next);
                }
                Err(error) => {
                    self.breaks.after_error(error).await?;
                    self.pieces = self.client.curves(self.request.clone()).await?;
                    self.progress.rewind();
                }
            }
        }
    }
}

/// How far each curve has been read. Its steps never decrease, but one may have several points.
#[derive(Default)]
struct Progress {
    read: BTreeMap<String, Position>,
    /// What a reopened stream has yet to repeat.
    repeated: BTreeMap<String, Position>,
}

#[derive(Clone, Copy, Default)]
struct Position {
    step: u64,
    points_at_step: usize,
}

impl Progress {
    fn rewind(&mut self) {
        self.repeated.clone_from(&self.read);
    }

    /// Removes the points that were read before the last rewind, and moves past the others.
    fn advance(&mut self, points: &mut api::CurvePoints) {
        if let Some(end) = self.repeated.get_mut(&points.name) {
            let earlier = points.steps.iter().take_while(|step| **step < end.step).count();
            let at_step = points.steps[earlier..].iter().take_while(|step| **step == end.step);
            let at_step = at_step.count().min(end.points_at_step);
            end.points_at_step -= at_step;

            let count = earlier + at_step;
            points.steps.drain(..count);
            points.values.drain(..count.min(points.values.len()));
            points.times_ms.drain(..count.min(points.times_ms.len()));
        }

        let read = self.read.entry(points.name.clone()).or_default();
        for &step in &points.steps {
            let before = if step == read.step { read.points_at_step } else { 0 };
            *read = Position { step, points_at_step: before + 1 };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advance(progress: &mut Progress, name: &str, steps: &[u64]) -> Vec<u64> {
        let mut points = api::CurvePoints {
            name: name.into(),
            steps: steps.to_vec(),
            values: vec![0.0; steps.len()],
            ..api::CurvePoints::default()
        };
        progress.advance(&mut points);
        assert_eq!(points.values.len(), points.steps.len());
        points.steps
    }

    #[test]
    fn each_curve_continues_after_its_last_point() {
        let mut progress = Progress::default();
        assert_eq!(advance(&mut progress, "loss", &[0, 1, 1]), [0, 1, 1]);

        progress.rewind();
        assert!(advance(&mut progress, "loss", &[0, 1]).is_empty());
        assert_eq!(advance(&mut progress, "loss", &[1, 1, 2]), [1, 2]);
        assert_eq!(advance(&mut progress, "accuracy", &[0]), [0]);

        progress.rewind();
        assert_eq!(advance(&mut progress, "loss", &[0, 1, 1, 1, 2, 3]), [3]);
    }
}
