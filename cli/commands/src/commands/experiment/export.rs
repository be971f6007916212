//! The trials of an experiment as CSV and as JSON.

use serde_json::{Number, Value, json};

use super::results::Results;
use crate::output::csv_line;

impl Results {
    /// Returns a header and a row for each trial, with its parameters and then its metrics.
    pub(crate) fn csv(&self) -> String {
        let names = self.parameters.iter().chain(&self.metrics).map(String::as_str);
        let header: Vec<Value> =
            ["trial", "state"].into_iter().chain(names).map(Value::from).collect();
        let mut text = csv_line(&header) + "\n";
        for trial in &self.trials {
            let mut row = vec![json!(trial.name), json!(trial.state)];
            row.extend(self.parameters.iter().map(|name| cell(trial.values.get(name))));
            row.extend(self.metrics.iter().map(|name| cell(trial.metrics.get(name))));
            text += &(csv_line(&row) + "\n");
        }
        text
    }

    pub(super) fn json(&self) -> Value {
        let trials = self.trials.iter().map(|trial| {
            json!({
                "trial": trial.name,
                "state": trial.state,
                "parameters": trial.values,
                "metrics": trial.metrics,
            })
        });
        trials.collect()
    }
}

/// Returns a number if the text is one, so that a negative one is not escaped as a formula.
fn cell(text: Option<&String>) -> Value {
    let Some(text) = text else { return Value::Null };
    let mut number = text.parse::<Number>().ok();
    if number.is_none() && text.starts_with(['-', '+']) {
        number = text.parse().ok().and_then(Number::from_f64);
    }
    number.map_or_else(|| text.as_str().into(), Value::Number)
}

#[cfg(test)]
mod tests {
    use super::super::results::tests::results;
    use super::*;

    #[test]
    fn every_trial_has_a_row_and_no_cell_is_a_formula() {
        let csv = results().csv();
        let lines: Vec<&str> = csv.lines().collect();
        assert_eq!(lines[..2], ["trial,state,kind,x,loss", "t-0,Succeeded,<a>,0,20"]);
        assert_eq!(lines.len(), 41);
        let cells = ["-.5", "-2", "=1+1", "-x", "007"].map(|text| cell(Some(&text.to_owned())));
        assert_eq!(csv_line(&cells), "-0.5,-2,'=1+1,'-x,007");
    }
}
