use muster_model::{Millis, Rank};
use prost::Message as _;

use super::events::{Damage, Event, Summary, Tensor, Value, checksum};
use super::*;

const NOW: Timestamp = Timestamp(1_000);

fn metrics(names: &[&str], filters: &[&str]) -> Metrics {
    let filters = filters.iter().map(|filter| (*filter).to_owned()).collect();
    let spec = MetricsSpec {
        rank: Rank(0),
        names: names.iter().map(|name| (*name).to_owned()).collect(),
        source: MetricsSource::Output { filters },
        interval: Millis(1000),
    };
    Metrics::new(&spec).expect("the filters can be read")
}

/// The latest value of each metric after these lines.
fn read(names: &[&str], filters: &[&str], lines: &[&str]) -> Vec<String> {
    let mut metrics = metrics(names, filters);
    for line in lines.iter() {
        metrics.line(NOW, line.as_bytes());
    }
    let collected = metrics.all();
    collected.iter().map(|metric| format!("{}={}", metric.name, metric.latest.value)).collect()
}

#[test]
fn a_curve_stands_in_for_a_metric_that_is_not_assigned() {
    let folder = tempfile::tempdir().unwrap();
    let mut recorder = Recorder::new(&folder.path().join("log"), 1 << 20);
    let mut metrics = metrics(&["loss", "val loss", "eval_loss", "absent"], &[]);
    for line in ["[train] step 7: loss=1", "[val] step 7: loss=2", "{'eval_loss': 0.25}"] {
        recorder.line(NOW, line.as_bytes());
        metrics.line(NOW, line.as_bytes());
    }
    metrics.follow(&recorder, true);

    let all = metrics.take_changed().unwrap();
    let values: Vec<_> = all.iter().map(|metric| &*metric.latest.value).collect();
    // The curve `loss` ends with 1, but the last assignment still counts.
    assert_eq!(values, ["2", "2", "0.25"]);
    assert_eq!(all[0].steps.as_ref().unwrap().points[0].step, 7);
    metrics.follow(&recorder, true);
    assert!(!metrics.has_changed());
}

#[test]
fn a_logged_value_counts_in_place_of_its_rounded_form_in_a_progress_bar() {
    let folder = tempfile::tempdir().unwrap();
    let mut recorder = Recorder::new(&folder.path().join("log"), 1 << 20);
    let mut metrics = metrics(&["val_acc"], &[]);
    recorder.record_logged("val_acc", Some(4), NOW, 0.9976);
    let bar = "Epoch 1: 100%|##########| 4/4 [00:00<00:00, 90it/s, v_num=0, val_acc=0.998]";
    let of_other_step = &*bar.replace("0.998", "0.996");
    for (line, expected) in [(bar, "0.9976"), (of_other_step, "0.996"), ("val_acc=0.998", "0.998")]
    {
        recorder.line(NOW, line.as_bytes());
        metrics.line(NOW, line.as_bytes());
        metrics.follow(&recorder, true);
        assert_eq!(metrics.all()[0].latest.value, expected, "{line}");
    }
}

#[test]
fn a_final_result_is_not_compared_with_the_curve_that_stood_in_for_it() {
    let folder = tempfile::tempdir().unwrap();
    let mut recorder = Recorder::new(&folder.path().join("log"), 1 << 20);
    let mut metrics = metrics(&["loss"], &[]);
    for (line, has_steps) in [("loss: 2.5", true), ("loss=0.5", false)] {
        recorder.line(NOW, line.as_bytes());
        metrics.line(NOW, line.as_bytes());
        metrics.follow(&recorder, true);
        assert_eq!(metrics.all()[0].steps.is_some(), has_steps, "{line}");
    }
}

#[test]
fn numbers_behind_names_are_found_as_katib_finds_them() {
    for (line, value) in [
        ("loss=0.5", "0.5"),
        ("epoch 3: loss = 1.2e-3, accuracy=0.9", "1.2e-3"),
        ("loss=-.5", "-.5"),
        ("val/loss=7", "7"),
        ("2021-12-02T05:27:27Z INFO {metricName: x} loss=3.", "3."),
        ("loss=nan", "nan"),
        ("loss=-inf", "-inf"),
        ("loss=1,234.5, lr=1", "1234.5"),
        ("loss=1,lr=2", "1"),
        ("epoch 1|loss=tensor(0.41, grad_fn=<Mean>)", "0.41"),
        ("\x1b[1;32mloss\x1b[0m=\x1b[32m0.25\x1b[0m", "0.25"),
    ] {
        assert_eq!(read(&["loss"], &[], &[line]), [format!("loss={value}")], "{line}");
    }

    for line in [
        "loss: 0.5",
        "loss=",
        "loss=none",
        "floss=1",
        "a text about loss",
        "",
        "loss=0,25",
        "loss=Huber(1.0)",
        "loss=infer",
        "val_loss=1",
    ] {
        assert!(read(&["loss"], &[], &[line]).is_empty(), "{line}");
    }

    let both = ["loss", "val/loss"];
    assert_eq!(read(&both, &[], &["loss=1 val/loss=2"]), ["loss=1", "val/loss=2"]);
}

#[test]
fn a_name_may_contain_anything() {
    for name in ["recall@10", "metrics/mAP50(B)", "val loss", "précision"] {
        let line = format!("epoch 1: {name}=0.5");
        assert_eq!(read(&["loss", name], &[], &[&line]), [format!("{name}=0.5")]);
    }
}

#[test]
fn the_exact_name_wins_over_steps_and_those_over_longer_names() {
    let mut metrics = metrics(&["loss"], &[]);
    let step = BTreeMap::from([("loss".to_owned(), "2".to_owned())]);
    let least = |metrics: &Metrics| metrics.all()[0].min.clone().unwrap().value;
    metrics.line(NOW, b"aux/loss=1");
    metrics.step(NOW, &step);
    assert_eq!(least(&metrics), "2");
    metrics.line(NOW, b"loss=3 aux/loss=1");
    metrics.step(NOW, &step);
    assert_eq!(least(&metrics), "3");
}

#[test]
fn a_line_explains_a_missing_result() {
    let mut metrics = metrics(&["loss"], &[]);
    for line in ["Loss: 0.25", "done", ""].iter() {
        metrics.line(NOW, line.as_bytes());
    }
    assert_eq!(metrics.telling_line(false).as_deref(), Some("Loss: 0.25"));
    assert_eq!(metrics.telling_line(true).as_deref(), Some("done"));
    metrics.line(NOW, b"loss=1");
    assert_eq!(metrics.telling_line(false), None);
}

#[test]
fn whatever_is_found_in_any_line_is_a_number() {
    let pieces: Vec<&str> =
        "loss=;loss;=; ;-;+;.;,;e;0;123;nan;inf;é;\";\\;\x1b[;m;tensor(;NaN".split(';').collect();
    let mut state = 1_usize;
    for length in (0..5_000).map(|round| round % 12) {
        let mut piece = || {
            state = (state * 75 + 74) % 65_537;
            pieces[state % pieces.len()]
        };
        let line: String = (0..length).map(|_| piece()).collect();
        for found in read(&["loss"], &[], &[&line]) {
            assert!(found["loss=".len()..].parse::<f64>().is_ok(), "{line:?}");
        }
        let valid = serde_json::json!({"note": line});
        assert_eq!(json::object(valid.to_string().as_bytes()).as_ref(), valid.as_object());
    }
}

#[test]
fn json_may_have_the_numbers_of_python() {
    let mut metrics = metrics(&["loss"], &[]);
    for (line, latest) in
        [(r#"{"loss": 0.3, "norm": -Infinity}"#, "0.3"), (r#"{"loss": NaN}"#, "NaN")]
    {
        metrics.json_line(NOW, line.as_bytes());
        assert_eq!(metrics.all()[0].latest.value, latest);
    }
}

#[test]
fn filters_of_the_user_say_what_a_metric_looks_like() {
    let filter = r"'([\w|-]+)'\s*:\s*([+-]?\d*(\.\d+)?([Ee][+-]?\d+)?)";
    let line = "{'loss': 0.25, 'eval-loss': 3, 'epoch': 1.0}";
    assert_eq!(read(&["eval-loss", "loss"], &[filter], &[line]), ["eval-loss=3", "loss=0.25"]);
    let several = [r"(\w+) is (\d+)", r"(\w+)->(\d+)"];
    assert_eq!(read(&["a", "b"], &several, &["a is 1", "b->2"]), ["a=1", "b=2"]);
    let spec = MetricsSpec {
        rank: Rank(0),
        names: vec!["a".into()],
        source: MetricsSource::Output { filters: vec!["(".into()] },
        interval: Millis(0),
    };
    assert!(Metrics::new(&spec).unwrap_err().to_string().starts_with("(: "));
}

#[test]
fn a_line_may_have_a_time_of_its_own() {
    let mut metrics = metrics(&["loss"], &[]);
    metrics.line(NOW, b"1970-01-01T00:00:05.5Z loss=1");
    metrics.line(NOW, b"loss=2");
    let [metric] = &metrics.all()[..] else { panic!("one metric") };
    assert_eq!((metric.curve[0].at, metric.latest.at), (Timestamp(5_500), NOW));
}

#[test]
fn json_has_numbers_and_texts() {
    let mut metrics = metrics(&["loss", "accuracy"], &[]);
    for line in [
        r#"{"loss": "0.5", "timestamp": "1970-01-01T00:00:02Z"}"#,
        "no json",
        r#"{"loss": 0.25, "accuracy": 1, "epoch": 3, "timestamp": 3.25}"#,
        r#"{"loss": null}"#,
    ] {
        metrics.json_line(NOW, line.as_bytes());
    }
    let collected = metrics.take_changed().expect("values have come");
    assert_eq!((&*collected[0].latest.value, collected[0].latest.at), ("0.25", Timestamp(3_250)));
    assert_eq!((collected[0].latest.number, &*collected[1].latest.value), (2, "1"));
    assert_eq!(metrics.take_changed(), None);
}

#[test]
fn prometheus_text_is_read_with_and_without_labels() {
    let mut metrics = metrics(&["loss", "steps_total"], &[]);
    let response = "# HELP loss The loss\n# TYPE loss gauge\nloss 0.5\nsteps_total{a=\"} 7\"} 12 \
        1395066363000\n";
    metrics.prometheus(NOW, response);
    let values: Vec<_> = metrics.all().into_iter().map(|metric| metric.latest.value).collect();
    assert_eq!(values, ["0.5", "12"]);
}

fn record(step: i64, value: Value) -> Vec<u8> {
    let event = Event { wall_time: 2.5, step, summary: Some(Summary { value: vec![value] }) };
    let data = event.encode_to_vec();
    let length = (data.len() as u64).to_le_bytes();
    [&length[..], &checksum(&length).to_le_bytes(), &data, &checksum(&data).to_le_bytes()].concat()
}

fn loss_record(step: i64) -> Vec<u8> {
    record(step, Value { tag: "loss".into(), simple_value: Some(0.1), ..Value::default() })
}

/// Returns the steps of the scalars in a file with this content, and its damage.
fn read_whole(bytes: &[u8]) -> (Vec<u64>, Option<Damage>) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, bytes).unwrap();
    let mut steps = Vec::new();
    let damage = EventFile::default().read(file.path(), true, |scalar| {
        assert_eq!((&*scalar.tag, scalar.value), ("loss", 0.1));
        steps.extend(scalar.step);
    });
    (steps, damage)
}

#[test]
fn event_files_are_read_as_far_as_they_are_whole() {
    let tensor =
        Tensor { dtype: 1, tensor_content: 0.7_f32.to_le_bytes().to_vec(), ..Tensor::default() };
    let keras = Value { tag: "epoch_accuracy".into(), tensor: Some(tensor), ..Value::default() };
    let bytes = [loss_record(1), record(1, keras)].concat();

    let mut metrics = metrics(&["loss", "validation/epoch_accuracy"], &[]);
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut events = EventFile::default();
    for (length, count) in [(bytes.len() - 1, 1), (bytes.len(), 2)] {
        std::fs::write(&file, &bytes[..length]).unwrap();
        let record = |scalar| metrics.scalar("/logs/validation", &scalar);
        assert_eq!(events.read(file.path(), false, record), None);
        assert_eq!(metrics.all().len(), count);
    }
    let collected = metrics.all();
    assert_eq!((&*collected[0].latest.value, collected[0].latest.at), ("0.1", Timestamp(2_500)));
    assert_eq!((collected[0].latest.number, &*collected[1].latest.value), (1, "0.7"));
    assert_eq!(events::name_of(&["train/loss".into()], "/logs/retrain", "loss"), None);
}

#[test]
fn a_torn_event_file_is_reported_and_yields_no_wrong_value() {
    let bytes = [loss_record(1), loss_record(2), loss_record(3)].concat();
    let size = bytes.len() / 3;
    for position in 0..bytes.len() {
        let whole: Vec<u64> = (1..=(position / size) as u64).collect();
        let start = (position / size * size) as u64;
        let cut = (position % size > 0).then_some(Damage::Incomplete(start));
        assert_eq!(read_whole(&bytes[..position]), (whole.clone(), cut));

        let mut zeroed = bytes.clone();
        zeroed[position..].fill(0);
        let (steps, damage) = read_whole(&zeroed);
        assert!(steps == whole && damage.is_some(), "zeros from byte {position}");

        let mut flipped = bytes.clone();
        flipped[position] ^= 0x10;
        let (steps, damage) = read_whole(&flipped);
        assert!(steps.len() < 3 && steps.starts_with(&whole) && damage.is_some(), "{position}");
    }
}

#[test]
fn a_huge_record_does_not_stop_the_reader() {
    let image = Tensor { tensor_content: vec![1; 5 << 20], ..Tensor::default() };
    let image = record(1, Value { tensor: Some(image), ..Value::default() });
    assert_eq!(read_whole(&[image, loss_record(2)].concat()), (vec![2], None));
}

#[test]
fn the_lowest_rank_that_reports_a_metric_counts() {
    for (lines, expected) in [
        (&[(0, "loss=0.1"), (1, "loss=0.9")][..], "0.1"),
        (&[(1, "loss=0.0"), (0, "loss=0.1")], "0.1"),
        (&[(0, "accuracy=1"), (1, "loss=0.2"), (2, "loss=0.9")], "0.2"),
        (&[(1, "loss=0.2"), (0, "batch/loss=0.9")], "0.2"),
        (&[(0, "val/loss=0.1"), (1, "val/loss=0.9")], "0.1"),
    ] {
        let mut metrics = metrics(&["loss", "accuracy"], &[]);
        for (local_rank, line) in lines {
            metrics.line_of_rank(*local_rank, NOW, line.as_bytes());
        }
        let loss = &metrics.all()[0];
        assert_eq!((&*loss.latest.value, loss.latest.number), (expected, 1), "{lines:?}");
    }

    let mut metrics = metrics(&["loss"], &[]);
    metrics.step(NOW, &[("loss".to_owned(), "0.1".to_owned())].into());
    metrics.line_of_rank(1, NOW, b"loss=0.9");
    assert_eq!(&*metrics.all()[0].latest.value, "0.1");
}
