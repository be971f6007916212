//! Simulates the goodput of a job on 16,384 GPUs that fails as often as the training of Llama 3
//! did, by the time between checkpoints and the time to detect a failure. Prints a table, and draws
//! docs/assets/goodput.svg.
//!
//! This simulates the job's time, not its ranks. Only the delay between restarts is Muster's own
//! code; the constants below are assumptions. Failures are independent, each costs a node with its
//! disk, and a spare node is always there.

use std::error::Error;

use muster_benches::is_measurement;
use muster_state::Policy;
use plotters::prelude::*;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};

/// The mean time between failures, from 419 unexpected interruptions in 54 days. All times are in
/// seconds.
const MTBF_SECONDS: f64 = 54.0 * 86_400.0 / 419.0;
/// The training waits while every node writes and hashes its part, and for the barrier.
const SAVE_SECONDS: f64 = 5.0;
/// The time after a save until the checkpoint is on a second node.
const COPY_SECONDS: f64 = 10.0;
/// From the detection to the first step: stopping, starting, NCCL, and loading the checkpoint.
const RESTART_SECONDS: f64 = 120.0;
/// The number of simulated failures, as many as in 1,000 such trainings.
const FAILURE_COUNT: u32 = 419_000;

const INTERVAL_MINUTES: [f64; 8] = [1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 60.0, 120.0];
const DETECTION_SECONDS: [f64; 4] = [1.0, 60.0, 600.0, 1800.0];
const COLOURS: [RGBColor; 4] =
    [RGBColor(66, 105, 208), RGBColor(60, 169, 81), RGBColor(239, 177, 24), RGBColor(255, 114, 92)];

#[derive(Debug, Clone, Copy)]
struct Case {
    interval: f64,
    detection: f64,
}

impl Case {
    /// Returns the goodput in percent. All cases see the same failures.
    fn simulate(self) -> f64 {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(419);
        let policy = Policy::default();
        let mut held = 0.0;
        let mut productive = 0.0;
        let mut streak = 0;
        for _ in 0..FAILURE_COUNT {
            let life = -MTBF_SECONDS * (1.0 - random.random::<f64>()).ln();
            let saved = ((life - RESTART_SECONDS - COPY_SECONDS) / (self.interval + SAVE_SECONDS))
                .floor()
                .max(0.0);
            let ran = life + self.detection;
            let was_stable = saved > 0.0 || ran * 1000.0 >= policy.restarts.stable_after.0 as f64;
            streak = if was_stable { 1 } else { streak + 1 };
            productive += saved * self.interval;
            held += ran + policy.restarts.backoff(streak).0 as f64 / 1000.0;
        }
        let goodput = 100.0 * productive / held;
        assert!((goodput - self.expected()).abs() < 0.2, "{self:?}: {goodput}");
        goodput
    }

    /// Returns the goodput in closed form, without delays between restarts.
    fn expected(self) -> f64 {
        let survives_start = (-(RESTART_SECONDS + COPY_SECONDS) / MTBF_SECONDS).exp();
        let saved = survives_start / ((self.interval + SAVE_SECONDS) / MTBF_SECONDS).exp_m1();
        100.0 * saved * self.interval / (MTBF_SECONDS + self.detection)
    }
}

fn plot(rows: &[[f64; INTERVAL_MINUTES.len()]]) -> Result<String, Box<dyn Error>> {
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, (860, 420)).into_drawing_area();
        area.fill(&WHITE)?;
        let mut chart = ChartBuilder::on(&area)
            .margin(16)
            .x_label_area_size(44)
            .y_label_area_size(56)
            .build_cartesian_2d(
                (1.0..120.0).log_scale().with_key_points(INTERVAL_MINUTES.into()),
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

        for ((row, detection), colour) in rows.iter().zip(DETECTION_SECONDS).zip(COLOURS) {
            let style = colour.stroke_width(2);
            chart
                .draw_series(LineSeries::new(INTERVAL_MINUTES.into_iter().zip(*row), style))?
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
    let row = |detection| {
        INTERVAL_MINUTES.map(|minutes| Case { interval: minutes * 60.0, detection }.simulate())
    };
    let rows = DETECTION_SECONDS.map(row);
    println!("saving {SAVE_SECONDS} s, copying {COPY_SECONDS} s, restarting {RESTART_SECONDS} s\n");
    println!(
        "| detected after | {} |",
        INTERVAL_MINUTES.map(|value| format!("{value} min")).join(" | ")
    );
    println!("|---|{}", "---|".repeat(INTERVAL_MINUTES.len()));
    for (detection, row) in DETECTION_SECONDS.iter().zip(rows) {
        println!("| {detection} s | {} |", row.map(|value| format!("{value:.1}")).join(" | "));
    }
    let svg = plot(&rows)?;
    if is_measurement() {
        std::fs::write(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/assets/goodput.svg"), svg)?;
    }
    Ok(())
}
