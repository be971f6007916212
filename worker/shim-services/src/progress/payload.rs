//! The body of a progress report: that of the trainer's status endpoint
//! (kubeflow/trainer `pkg/apis/trainer/v1alpha1`, `UpdateTrainJobStatusRequest`), with its limits.

use serde_json::{Map, Value, json};

const MAX_METRICS: usize = 256;
/// The longest name or value of a metric, in characters.
const MAX_TEXT_CHARS: usize = 64;

/// Parses a body and returns its status, if it has one. The error lists all invalid fields.
pub(super) fn read(body: &[u8]) -> Result<Option<Value>, Vec<String>> {
    let body: Value = serde_json::from_slice(body).map_err(|error| vec![error.to_string()])?;
    let Some(status) = body.get("trainerStatus").filter(|status| !status.is_null()) else {
        return Ok(None);
    };
    let Some(status) = status.as_object() else {
        return Err(vec!["trainerStatus: must be an object".into()]);
    };

    let mut errors = Vec::new();
    let mut parsed = Map::new();
    for (field, max) in [("progressPercentage", 100), ("estimatedRemainingSeconds", i32::MAX)] {
        match status.get(field).filter(|value| !value.is_null()) {
            None => {}
            Some(value)
                if value.as_i64().is_some_and(|number| (0..=i64::from(max)).contains(&number)) =>
            {
                parsed.insert(field.into(), value.clone());
            }
            Some(value) => errors.push(format!(
                "trainerStatus.{field}: Invalid value: {value}: must be an integer from 0 to {max}"
            )),
        }
    }

    match status.get("metrics").filter(|value| !value.is_null()).map(Value::as_array) {
        None => {}
        Some(Some(metrics)) if metrics.len() <= MAX_METRICS => {
            parsed.insert(
                "metrics".into(),
                metrics
                    .iter()
                    .enumerate()
                    .map(|(index, entry)| metric(index, entry, &mut errors))
                    .collect(),
            );
        }
        Some(_) => {
            errors.push(format!("trainerStatus.metrics: must be a list of at most {MAX_METRICS}"));
        }
    }

    let time = status.get("lastUpdatedTime");
    match time.and_then(|time| time.as_str()?.parse::<jiff::Timestamp>().ok()) {
        // Truncate to seconds, as the API server does.
        Some(time) => {
            let seconds = jiff::Timestamp::from_second(time.as_second()).unwrap_or(time);
            parsed.insert("lastUpdatedTime".into(), seconds.to_string().into());
        }
        None => {
            errors.push("trainerStatus.lastUpdatedTime: Required value: a time of RFC 3339".into())
        }
    }

    if errors.is_empty() { Ok(Some(parsed.into())) } else { Err(errors) }
}

fn metric(index: usize, metric: &Value, errors: &mut Vec<String>) -> Value {
    let mut text = |field: &str| {
        let text = metric.get(field).and_then(Value::as_str).unwrap_or_default();
        if text.is_empty() || text.chars().count() > MAX_TEXT_CHARS {
            errors.push(format!(
                "trainerStatus.metrics[{index}].{field}: must be a string of 1 to {MAX_TEXT_CHARS} \
                 characters"
            ));
        }
        text.to_owned()
    };
    json!({"name": text("name"), "value": text("value")})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_clients_send_is_taken_and_times_are_whole() {
        let body = json!({"trainerStatus": {
            "progressPercentage": 42,
            "estimatedRemainingSeconds": 7,
            "metrics": [{"name": "loss", "value": "0.25"}],
            "lastUpdatedTime": "2026-03-04T05:06:07.123456+00:00",
        }});
        let mut expected = body["trainerStatus"].clone();
        expected["lastUpdatedTime"] = "2026-03-04T05:06:07Z".into();
        assert_eq!(read(body.to_string().as_bytes()), Ok(Some(expected)));
        assert_eq!(read(b"{}"), Ok(None));
    }

    #[test]
    fn everything_that_is_wrong_is_listed() {
        let long = "x".repeat(65);
        let body = json!({"trainerStatus": {
            "progressPercentage": 101,
            "estimatedRemainingSeconds": -1,
            "metrics": [{"name": "loss", "value": 1}, {"name": long, "value": "1"}],
        }});
        let errors = read(body.to_string().as_bytes()).unwrap_err();
        let fields: Vec<&str> = errors.iter().filter_map(|error| error.split(':').next()).collect();
        assert_eq!(
            fields,
            [
                "trainerStatus.progressPercentage",
                "trainerStatus.estimatedRemainingSeconds",
                "trainerStatus.metrics[0].value",
                "trainerStatus.metrics[1].name",
                "trainerStatus.lastUpdatedTime",
            ]
        );
        assert!(read(b"no json").is_err());
    }
}
