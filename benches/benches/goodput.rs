//! The goodput of a job on 16,384 GPUs that fails as often as the training of Llama 3 did, by the time between checkpoints
//! and the time to detect a failure. Prints a table, and draws docs/images/goodput.svg.
//!
//! This simulates the job's time, not its ranks. Only the delay between restarts is Muster's own code; the constants below
//! are assumptions. Failures are independent, each costs a node with its disk, and a spare node is always there.

use std::error::Error;

use muster_benches::is_measurement;
use muster_state::Policy;
use plotters::prelude::*;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};

/// All times are seconds. 419 unexpected interruptions in 54 days.
const BETWEEN_FAILURES: f64 = 54.0 * 86_400.0 / 419.0;
/// The training waits while every node writes and hashes its part, and for the barrier.
const SAVE: f64 = 5.0;
/// So long after that, the checkpoint is on a second node.
const COPY: f64 = 10.0;
/// From the detection to the first step: stopping, starting, NCCL, and loading the checkpoint.
const RESTART: f64 = 120.0;
/// As many as in 1,000 such trainings.
const FAILURES: u32 = 419_000;

const MINUTES: [f64; 8] = [1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 60.0, 120.0];
const DETECTIONS: [f64; 4] = [1.0, 60.0, 600.0, 1800.0];
const COLOURS: [RGBColor; 4] =
    [RGBColor(66, 105, 208), RGBColor(60, 169, 81), RGBColor(239, 177, 24), RGBColor(255, 114, 92)];

#[derive(Debug, Clone, Copy)]
struct Case {
    interval: f64,
    detection: f64,
}

impl Case {
    /// In percent. All cases meet the same failures.
    fn simulate(self) -> f64 {
        let (mut random, policy) = (Xoshiro256PlusPlus::seed_from_u64(419), Policy::default());
        let (mut held, mut productive, mut streak) = (0.0, 0.0, 0);
        for _ in 0..FAILURES {
            let life = -BETWEEN_FAILURES * (1.0 - random.random::<f64>()).ln();
            let saved = ((life - RESTART - COPY) / (self.interval + SAVE)).floor().max(0.0);
            let ran = life + self.detection;
            let was_stable = saved > 0.0 || ran * 1000.0 >= policy.stable_after.0 as f64;
            streak = if was_stable { 1 } else { streak + 1 };
            productive += saved * self.interval;
            held += ran + policy.backoff(streak).0 as f64 / 1000.0;
        }
        let goodput = 100.0 * productive / held;
        assert!((goodput - self.expected()).abs() < 0.2, "{self:?}: {goodput}");
        goodput
    }

    /// The same in closed form, without delays between restarts.
    fn expected(self) -> f64 {
        let survives_start = (-(RESTART + COPY) / BETWEEN_FAILURES).exp();
        let saved = survives_start / ((self.interval + SAVE) / BETWEEN_FAILURES).exp_m1();
        100.0 * saved * self.interval / (BETWEEN_FAILURES + self.detection)
    }
}

fn plot(rows: &[[f64; MINUTES.len()]]) -> Result<String, Box<dyn Error>> {
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, (860, 420)).into_drawing_area();
        area.fill(&WHITE)?;
        let mut chart = ChartBuilder::on(&area)
            .margin(16)
            .x_label_area_size(44)
            .y_label_area_size(56)
            .build_cartesian_2d(
                (1.0..120.0).log_scale().with_key_points(MINUTES.into()),
                55.0..100.0,
            )?;
        chart
            .configure_mesh()
            .light_line_style(TRANSPARENT)
            .label_style(("sans-serif", 16))
            .x_desc("minutes between checkpoints")
            .y_desc("simulated goodput, %")
            .x_label_formatter(&|at| format!("{at:.0}"))
            .y_label_formatter(&|at| format!("{at:.0}"))
            .draw()?;
        for ((row, detection), colour) in rows.iter().zip(DETECTIONS).zip(COLOURS) {
            let style = colour.stroke_width(2);
            chart
                .draw_series(LineSeries::new(MINUTES.into_iter().zip(*row), style))?
                .label(format!("detected after {detection} s"))
                .legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], style));
        }
        chart
            .configure_series_labels()
            .position(SeriesLabelPosition::LowerLeft)
            .label_font(("sans-serif", 16))
            .background_style(WHITE)
            .draw()?;
    }
    Ok(svg)
}

fn main() -> Result<(), Box<dyn Error>> {
    let row =
        |detection| MINUTES.map(|minutes| Case { interval: minutes * 60.0, detection }.simulate());
    let rows = DETECTIONS.map(row);
    println!("saving {SAVE} s, copying {COPY} s, restarting {RESTART} s\n");
    println!("| detected after | {} |", MINUTES.map(|one| format!("{one} min")).join(" | "));
    println!("|---|{}", "---|".repeat(MINUTES.len()));
    for (detection, row) in DETECTIONS.iter().zip(rows) {
        println!("| {detection} s | {} |", row.map(|one| format!("{one:.1}")).join(" | "));
    }
    let svg = plot(&rows)?;
    if is_measurement() {
        std::fs::write(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/images/goodput.svg"), svg)?;
    }
    Ok(())
}
