//! The plots of an experiment, as SVG.

use std::error::Error;
use std::ops::Range;

use muster_kinds::experiments::Measured;
use plotters::coord::Shift;
use plotters::prelude::*;

use super::results::Results;

type SvgResult = Result<String, Box<dyn Error + Send + Sync>>;
type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

const PLOT_SIZE: (u32, u32) = (860, 420);
const POINT_COLOUR: RGBColor = RGBColor(66, 105, 208);
const BEST_COLOUR: RGBColor = RGBColor(239, 130, 43);
const GRAY: RGBColor = RGBColor(150, 150, 150);
/// An axis is logarithmic if its largest value is more than this many times its smallest.
const LOG_SCALE_RATIO: f64 = 100.0;
/// How many values of a categorical parameter get a label.
const MAX_LABELS: usize = 12;

fn draw(
    size: (u32, u32),
    render: impl FnOnce(&Area<'_>) -> Result<(), Box<dyn Error + Send + Sync>>,
) -> SvgResult {
    let mut text = String::new();
    {
        let area = SVGBackend::with_string(&mut text, size).into_drawing_area();
        render(&area)?;
        area.present()?;
    }
    Ok(text)
}

/// Returns the range from the smallest to the largest value.
fn range(values: impl Iterator<Item = f64> + Clone) -> Range<f64> {
    let min = values.clone().fold(f64::INFINITY, f64::min);
    let max = values.fold(f64::NEG_INFINITY, f64::max);
    min..max
}

/// Adds a margin at both ends of a range.
fn with_margin(range: &Range<f64>) -> Range<f64> {
    let size = range.end - range.start;
    let margin = if size > 0.0 { size * 0.05 } else { range.start.abs().max(1.0) * 0.05 };
    range.start - margin..range.end + margin
}

/// The axis of a parameter: numeric, or categorical with evenly spaced values.
struct Axis {
    categories: Vec<String>,
    /// Whether the scale is logarithmic, because the values span orders of magnitude.
    is_logarithmic: bool,
    range: Range<f64>,
}

impl Axis {
    fn of(results: &Results, parameter: &str) -> Self {
        let values = results.measured().filter_map(|measured| measured.trial.values.get(parameter));
        let numbers: Option<Vec<f64>> = values.clone().map(|value| value.parse().ok()).collect();
        match numbers {
            Some(numbers) => {
                let linear = range(numbers.iter().copied());
                let is_logarithmic =
                    linear.start > 0.0 && linear.end / linear.start > LOG_SCALE_RATIO;
                let range =
                    if is_logarithmic { linear.start.log10()..linear.end.log10() } else { linear };
                Self { categories: Vec::new(), is_logarithmic, range }
            }
            None => {
                let mut categories: Vec<String> = values.cloned().collect();
                categories.sort();
                categories.dedup();
                let range = 0.0..categories.len() as f64 - 1.0;
                Self { categories, is_logarithmic: false, range }
            }
        }
    }

    fn coordinate(&self, measured: &Measured<'_>, parameter: &str) -> Option<f64> {
        let value = measured.trial.values.get(parameter)?;
        match self.categories.iter().position(|text| text == value) {
            Some(index) => Some(index as f64),
            None if self.is_logarithmic => value.parse().ok().map(f64::log10),
            None => value.parse().ok(),
        }
    }

    fn label(&self, at: f64) -> String {
        if self.categories.is_empty() {
            return format_number(if self.is_logarithmic { 10_f64.powf(at) } else { at });
        }
        let index = at.round();
        let text =
            if (at - index).abs() < 0.01 { self.categories.get(index as usize) } else { None };
        text.cloned().unwrap_or_default()
    }
}

fn format_number(number: f64) -> String {
    let size = number.abs();
    if size != 0.0 && !(0.001..100_000.0).contains(&size) {
        return format!("{number:.1e}");
    }
    let text = format!("{number:.4}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Plots the result of each trial, and the best result so far.
pub(super) fn history(results: &Results) -> SvgResult {
    draw(PLOT_SIZE, |area| {
        let last = results.trials.len() as f64 + 0.5;
        let mut chart = ChartBuilder::on(area)
            .margin(12)
            .x_label_area_size(40)
            .y_label_area_size(70)
            .build_cartesian_2d(
                0.5..last,
                with_margin(&range(results.measured().map(|measured| measured.result))),
            )?;

        chart
            .configure_mesh()
            .light_line_style(TRANSPARENT)
            .x_desc("trial")
            .y_desc(&*results.metric)
            .x_label_formatter(&|at| format_number(*at))
            .y_label_formatter(&|at| format_number(*at))
            .draw()?;

        let point = |measured: Measured<'_>| {
            Circle::new(
                (measured.number as f64, measured.result),
                3,
                POINT_COLOUR.mix(0.6).filled(),
            )
        };
        chart.draw_series(results.measured().map(point))?;

        let best = results.best_so_far().into_iter().map(|(number, best)| (number as f64, best));
        chart.draw_series(LineSeries::new(best, BEST_COLOUR.stroke_width(2)))?;
        Ok(())
    })
}

/// Plots the result against the value of one parameter.
pub(super) fn slice(results: &Results, parameter: &str) -> SvgResult {
    draw((425, 300), |area| {
        let axis = Axis::of(results, parameter);
        let result_range = with_margin(&range(results.measured().map(|measured| measured.result)));
        let mut chart = ChartBuilder::on(area)
            .margin(10)
            .x_label_area_size(40)
            .y_label_area_size(64)
            .build_cartesian_2d(with_margin(&axis.range), result_range)?;

        let labels = if axis.categories.is_empty() {
            6
        } else {
            axis.categories.len().min(MAX_LABELS) * 2 + 1
        };

        chart
            .configure_mesh()
            .light_line_style(TRANSPARENT)
            .x_labels(labels)
            .x_desc(parameter)
            .y_desc(&*results.metric)
            .x_label_formatter(&|at| axis.label(*at))
            .y_label_formatter(&|at| format_number(*at))
            .draw()?;

        let point = |measured: Measured<'_>| {
            let at = axis.coordinate(&measured, parameter)?;
            Some(Circle::new((at, measured.result), 3, POINT_COLOUR.mix(0.6).filled()))
        };
        chart.draw_series(results.measured().filter_map(point))?;
        Ok(())
    })
}

/// Plots parallel coordinates: one line per trial through its values, with the best trials in
/// colour.
pub(super) fn parallel(results: &Results) -> SvgResult {
    draw(PLOT_SIZE, |area| {
        let mut axes: Vec<(&str, Axis)> =
            results.parameters.iter().map(|name| (&**name, Axis::of(results, name))).collect();
        let result_range = range(results.measured().map(|measured| measured.result));
        axes.push((
            &results.metric,
            Axis { categories: Vec::new(), is_logarithmic: false, range: result_range },
        ));

        let right = axes.len() as f64 - 0.5;
        let mut chart =
            ChartBuilder::on(area).margin(12).build_cartesian_2d(-0.5..right, -0.12..1.1)?;
        let mut order: Vec<Measured<'_>> = results.measured().collect();
        order.sort_by(|a, b| a.result.total_cmp(&b.result));
        if !results.maximizes {
            order.reverse();
        }

        // The best tenth is drawn last, over the others.
        let first_highlighted = order.len() - order.len().div_ceil(10);
        for (index, measured) in order.iter().enumerate() {
            let height = |(column, (name, axis)): (usize, &(&str, Axis))| {
                let is_result = column + 1 == axes.len();
                let at = if is_result {
                    Some(measured.result)
                } else {
                    axis.coordinate(measured, name)
                }?;
                let size = axis.range.end - axis.range.start;
                // The range is empty if all trials have the same value.
                let fraction = if size > 0.0 { (at - axis.range.start) / size } else { 0.5 };
                Some((column as f64, fraction))
            };

            let line: Vec<(f64, f64)> = axes.iter().enumerate().filter_map(height).collect();
            let colour =
                if index < first_highlighted { GRAY.mix(0.35) } else { BEST_COLOUR.mix(0.9) };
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
            if axis.categories.is_empty() {
                write(axis.label(axis.range.start), at - 0.08, -0.02)?;
                write(axis.label(axis.range.end), at - 0.08, 1.04)?;
            }

            for (index, text) in axis.categories.iter().enumerate().take(MAX_LABELS) {
                let last_index = (axis.categories.len() - 1).max(1) as f64;
                let height =
                    if axis.categories.len() == 1 { 0.5 } else { index as f64 / last_index };
                write(text.clone(), at + 0.02, height)?;
            }
        }

        Ok(())
    })
}

/// Plots the importance of each parameter as a bar.
pub(super) fn importance(results: &Results) -> SvgResult {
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
            let bar = Rectangle::new(
                [(0.0, top - 0.8), (share * 100.0, top - 0.2)],
                POINT_COLOUR.filled(),
            );
            chart.draw_series([bar])?;
            let origin = (10, 22 + 32 * index as i32);
            area.draw(&Text::new(name.clone(), origin, ("sans-serif", 13)))?;
        }
        Ok(())
    })
}
