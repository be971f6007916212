//! The curves of a run as CSV.

use std::fmt::Write as _;

use muster_client::api::CurvePoints;
use muster_model::csv_line;

/// The first line of a file with [`curve_csv_rows`].
pub const CURVE_CSV_HEADER: &str = "job,name,axis,step,value,wall_time";

/// Formats points as lines of CSV. A point from a summary has no time.
pub fn curve_csv_rows(job: &str, points: &CurvePoints) -> String {
    let prefix = csv_line(&[job.into(), points.name.as_str().into(), points.axis.as_str().into()]);
    let mut text = String::new();
    for (index, (step, value)) in points.steps.iter().zip(&points.values).enumerate() {
        // Unlike `Display`, `Debug` uses an exponent for very small and large numbers.
        let _ = write!(text, "{prefix},{step},{value:?},");
        if let Some(time) = points.times_ms.get(index) {
            let _ = write!(text, "{}.{:03}", time / 1000, time % 1000);
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_never_a_formula_and_values_keep_their_digits() {
        let points = CurvePoints {
            name: "=1+1,\"<b>\"".into(),
            axis: "step".into(),
            steps: vec![1, 2],
            values: vec![-1.234_567_890_123e-9, f64::NAN],
            times_ms: vec![1_700_000_000_005],
            means: Vec::new(),
        };
        let prefix = r#"train,"'=1+1,""<b>""",step"#;
        assert_eq!(
            curve_csv_rows("train", &points),
            format!("{prefix},1,-1.234567890123e-9,1700000000.005\n{prefix},2,NaN,\n")
        );
    }
}
