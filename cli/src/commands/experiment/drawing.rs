//! The plots of an experiment, as SVG.

use std::error::Error;
use std::ops::Range;

use muster_controllers::Measured;
use plotters::coord::Shift;
use plotters::prelude::*;

use super::results::Results;

type Drawn = Result<String, Box<dyn Error + Send + Sync>>;
type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

const SIZE: (u32, u32) = (860, 420);
const POINT: RGBColor = RGBColor(66, 105, 208);
const BEST: RGBColor = RGBColor(239, 130, 43);
const GRAY: RGBColor = RGBColor(150, 150, 150);
/// Numbers of which the greatest is so many times the least stand by their logarithms.
const MANY_TIMES: f64 = 100.0;
/// More values of a parameter have no labels of their own.
const MOST_LABELS: usize = 12;

fn draw(
    size: (u32, u32),
    paint: impl FnOnce(&Area<'_>) -> Result<(), Box<dyn Error + Send + Sync>>,
) -> Drawn {
    let mut text = String::new();
    {
        let area = SVGBackend::with_string(&mut text, size).into_drawing_area();
        paint(&area)?;
        area.present()?;
    }
    Ok(text)
}

/// From the least to the greatest.
fn range(values: impl Iterator<Item = f64> + Clone) -> Range<f64> {
    let least = values.clone().fold(f64::INFINITY, f64::min);
    let greatest = values.fold(f64::NEG_INFINITY, f64::max);
    least..greatest
}

/// With some room at both ends.
fn roomy(range: &Range<f64>) -> Range<f64> {
    let size = range.end - range.start;
    let room = if size > 0.0 { size * 0.05 } else { range.start.abs().max(1.0) * 0.05 };
    range.start - room..range.end + room
}

/// The values of a parameter on an axis: numbers, or texts at equal distances.
struct Axis {
    texts: Vec<String>,
    /// The numbers stand by their logarithms, because they are of very different sizes.
    is_logarithmic: bool,
    range: Range<f64>,
}

impl Axis {
    fn of(results: &Results, parameter: &str) -> Self {
        let values = results.measured().filter_map(|one| one.trial.values.get(parameter));
        let numbers: Option<Vec<f64>> = values.clone().map(|value| value.parse().ok()).collect();
        match numbers {
            Some(numbers) => {
                let plain = range(numbers.iter().copied());
                let is_logarithmic = plain.start > 0.0 && plain.end / plain.start > MANY_TIMES;
                let range =
                    if is_logarithmic { plain.start.log10()..plain.end.log10() } else { plain };
                Self { texts: Vec::new(), is_logarithmic, range }
            }
            None => {
                let mut texts: Vec<String> = values.cloned().collect();
                texts.sort();
                texts.dedup();
                let range = 0.0..texts.len() as f64 - 1.0;
                Self { texts, is_logarithmic: false, range }
            }
        }
    }

    fn place(&self, one: &Measured<'_>, parameter: &str) -> Option<f64> {
        let value = one.trial.values.get(parameter)?;
        match self.texts.iter().position(|text| text == value) {
            Some(index) => Some(index as f64),
            None if self.is_logarithmic => value.parse().ok().map(f64::log10),
            None => value.parse().ok(),
        }
    }

    fn label(&self, at: f64) -> String {
        if self.texts.is_empty() {
            return short(if self.is_logarithmic { 10_f64.powf(at) } else { at });
        }
        let index = at.round();
        let text = self.texts.get(index as usize).filter(|_| (at - index).abs() < 0.01);
        text.cloned().unwrap_or_default()
    }
}

fn short(number: f64) -> String {
    let size = number.abs();
    if size != 0.0 && !(0.001..100_000.0).contains(&size) {
        return format!("{number:.1e}");
    }
    let text = format!("{number:.4}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// What each trial has reached, and the best until then.
pub(super) fn history(results: &Results) -> Drawn {
    draw(SIZE, |area| {
        let last = results.trials.len() as f64 + 0.5;
        let mut chart = ChartBuilder::on(area)
            .margin(12)
            .x_label_area_size(40)
            .y_label_area_size(70)
            .build_cartesian_2d(
                0.5..last,
                roomy(&range(results.measured().map(|one| one.result))),
            )?;
        chart
            .configure_mesh()
            .light_line_style(TRANSPARENT)
            .x_desc("trial")
            .y_desc(&*results.metric)
            .x_label_formatter(&|at| short(*at))
            .y_label_formatter(&|at| short(*at))
            .draw()?;
        let point = |one: Measured<'_>| {
            Circle::new((one.number as f64, one.result), 3, POINT.mix(0.6).filled())
        };
        chart.draw_series(results.measured().map(point))?;
        let best = results.best_so_far().into_iter().map(|(number, best)| (number as f64, best));
        chart.draw_series(LineSeries::new(best, BEST.stroke_width(2)))?;
        Ok(())
    })
}

/// The result by the value of one parameter.
pub(super) fn slice(results: &Results, parameter: &str) -> Drawn {
    draw((425, 300), |area| {
        let axis = Axis::of(results, parameter);
        let reached = roomy(&range(results.measured().map(|one| one.result)));
        let mut chart = ChartBuilder::on(area)
            .margin(10)
            .x_label_area_size(40)
            .y_label_area_size(64)
            .build_cartesian_2d(roomy(&axis.range), reached)?;
        let labels =
            if axis.texts.is_empty() { 6 } else { axis.texts.len().min(MOST_LABELS) * 2 + 1 };
        chart
            .configure_mesh()
            .light_line_style(TRANSPARENT)
            .x_labels(labels)
            .x_desc(parameter)
            .y_desc(&*results.metric)
            .x_label_formatter(&|at| axis.label(*at))
            .y_label_formatter(&|at| short(*at))
            .draw()?;
        let point = |one: Measured<'_>| {
            let at = axis.place(&one, parameter)?;
            Some(Circle::new((at, one.result), 3, POINT.mix(0.6).filled()))
        };
        chart.draw_series(results.measured().filter_map(point))?;
        Ok(())
    })
}

/// A line for each trial through all of its values, the best ones in colour.
pub(super) fn parallel(results: &Results) -> Drawn {
    draw(SIZE, |area| {
        let mut axes: Vec<(&str, Axis)> =
            results.parameters.iter().map(|name| (&**name, Axis::of(results, name))).collect();
        let reached = range(results.measured().map(|one| one.result));
        axes.push((
            &results.metric,
            Axis { texts: Vec::new(), is_logarithmic: false, range: reached },
        ));
        let right = axes.len() as f64 - 0.5;
        let mut chart =
            ChartBuilder::on(area).margin(12).build_cartesian_2d(-0.5..right, -0.12..1.1)?;
        let mut order: Vec<Measured<'_>> = results.measured().collect();
        order.sort_by(|one, other| one.result.total_cmp(&other.result));
        if !results.maximizes {
            order.reverse();
        }
        // The best tenth is drawn last, over the others.
        let plain = order.len() - order.len().div_ceil(10);
        for (index, one) in order.iter().enumerate() {
            let height = |(column, (name, axis)): (usize, &(&str, Axis))| {
                let is_result = column + 1 == axes.len();
                let at = if is_result { Some(one.result) } else { axis.place(one, name) }?;
                let size = axis.range.end - axis.range.start;
                // All may have the same value.
                let part = if size > 0.0 { (at - axis.range.start) / size } else { 0.5 };
                Some((column as f64, part))
            };
            let line: Vec<(f64, f64)> = axes.iter().enumerate().filter_map(height).collect();
            let colour = if index < plain { GRAY.mix(0.35) } else { BEST.mix(0.9) };
            chart.draw_series(LineSeries::new(line, colour.stroke_width(1)))?;
        }
        for (column, (name, axis)) in axes.iter().enumerate() {
            let at = column as f64;
            chart.draw_series(LineSeries::new([(at, 0.0), (at, 1.0)], BLACK.mix(0.6)))?;
            let mut write = |text: String, left: f64, height: f64| {
                let text = Text::new(text, (left, height), ("sans-serif", 13));
                chart.draw_series([text]).map(drop)
            };
            write((*name).to_owned(), at - 0.08, 1.09)?;
            if axis.texts.is_empty() {
                write(axis.label(axis.range.start), at - 0.08, -0.02)?;
                write(axis.label(axis.range.end), at - 0.08, 1.04)?;
            }
            for (index, text) in axis.texts.iter().enumerate().take(MOST_LABELS) {
                let most = (axis.texts.len() - 1).max(1) as f64;
                let height = if axis.texts.len() == 1 { 0.5 } else { index as f64 / most };
                write(text.clone(), at + 0.02, height)?;
            }
        }
        Ok(())
    })
}

/// A bar for each parameter.
pub(super) fn importance(results: &Results) -> Drawn {
    let shares = results.importance();
    draw((860, 60 + 32 * shares.len() as u32), |area| {
        let count = shares.len() as f64;
        let mut chart = ChartBuilder::on(area)
            .margin(12)
            .x_label_area_size(30)
            .y_label_area_size(160)
            .build_cartesian_2d(0.0..100.0, -count..0.0)?;
        chart
            .configure_mesh()
            .disable_y_mesh()
            .light_line_style(TRANSPARENT)
            .y_labels(0)
            .x_label_formatter(&|at| format!("{at} %"))
            .draw()?;
        for (index, (name, share)) in shares.iter().enumerate() {
            let top = -(index as f64);
            let bar =
                Rectangle::new([(0.0, top - 0.8), (share * 100.0, top - 0.2)], POINT.filled());
            chart.draw_series([bar])?;
            let place = (10, 22 + 32 * index as i32);
            area.draw(&Text::new(name.clone(), place, ("sans-serif", 13)))?;
        }
        Ok(())
    })
}
