use std::collections::BTreeMap;
use std::path::PathBuf;

use muster_model::curves::JobCurves;
use muster_model::{Generation, NodeId};
use muster_proto::v1::PointRange;
use tempfile::TempDir;

use super::points::{MAX_POINT_BYTES, PointReader};
use super::*;
use crate::collector::Lines;

const NOW: Timestamp = Timestamp(1_700_000_000_000);

struct Lab {
    recorder: Recorder,
    log: PathBuf,
    folder: TempDir,
    now: Timestamp,
}

impl Lab {
    fn new(limit_bytes: u64) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("master-0.g1.log");
        Self { recorder: Recorder::new(&log, limit_bytes), log, folder, now: NOW }
    }

    fn step(&mut self, name: &str, step: u64, value: f64) {
        let position = Some((Axis::Step, step));
        let at = self.now;
        self.recorder.record(name, Measurement { source: Source::Step, position, at, value });
    }

    fn restart(&mut self) {
        self.now.0 += 1000;
        self.recorder.expect_repeated_steps(self.now);
    }

    fn summary(&mut self) -> JobCurves {
        let mut curves = JobCurves::default();
        curves.record(Generation(1), NodeId(1), &self.recorder.finish().unwrap());
        curves
    }

    fn read(&mut self, range: PointRange) -> Vec<(u64, f64)> {
        self.recorder.finish();
        let mut found = Vec::new();
        let read = PointReader::open(&self.log).unwrap().read(&[range], |points| {
            found.extend(points.steps.into_iter().zip(points.values));
            Ok(())
        });
        read.unwrap();
        found
    }
}

#[test]
fn a_loss_is_not_finite_only_while_it_stays_so() {
    let mut lab = Lab::new(MAX_POINT_BYTES);
    let values = [f64::NAN, 1.0, f64::NAN, f64::INFINITY, f64::NAN, 1.0];
    for (step, value) in (1..).zip(values) {
        lab.step("glossary", step, f64::NAN);
        lab.step("train/Loss", step, value);
        let expected = (step == 5).then(|| NotFiniteLoss { curve: "train/Loss".into(), points: 3 });
        assert_eq!(lab.recorder.not_finite_loss(), expected, "step {step}");
    }
}

fn whole(name: &str) -> PointRange {
    PointRange { name: name.into(), to: u64::MAX, ..PointRange::default() }
}

/// Describes the curves of an output, which must not depend on the chunks in which it arrives.
fn curves_of(output: &str) -> String {
    let [first, others @ ..] = [output.len(), 1, 7, 31].map(|size| {
        let mut lab = Lab::new(MAX_POINT_BYTES);
        let mut lines = Lines::default();
        for chunk in output.as_bytes().chunks(size) {
            lab.recorder.read(NOW, &mut lines, chunk);
        }
        lab.recorder.last_line(NOW, &lines.finish());

        let mut curves = Vec::new();
        for (name, curve) in lab.summary().iter() {
            let points = lab.read(PointRange { numbered_from: Some(1), ..whole(name) });
            let values: Vec<f64> = points.iter().map(|point| point.1).collect();
            curves.push(format!("{name} {values:?} by {}", curve.axis.as_str()));
        }
        curves.join("; ")
    });
    assert!(others.iter().all(|other| *other == first), "{first}: {others:?}");
    first
}

#[test]
fn a_name_gets_its_qualifier_only_if_curves_would_be_mixed() {
    let train = "[train] step=1 loss=1\n";
    let val = "[val] step=1 loss=2 acc=3\n";
    assert_eq!(curves_of(val), "acc [3.0] by step; loss [2.0] by step");
    for lines in [[train, val, val], [val, train, val]] {
        assert_eq!(
            curves_of(&lines.concat()),
            "acc [3.0, 3.0] by step; loss [1.0] by step; val loss [2.0, 2.0] by step"
        );
    }
}

#[test]
fn a_trial_finds_a_curve_as_the_program_spells_it() {
    for earlier in ["", "global RMSE=2.5"] {
        let mut lab = Lab::new(MAX_POINT_BYTES);
        for line in [earlier, "Train RMSE : 1.5", "Test  RMSE : 0.5"] {
            lab.recorder.line(NOW, line.as_bytes());
        }
        let value = |name| lab.recorder.metric(name).map(|metric| metric.latest.value);
        for name in ["Test  RMSE", "Test RMSE", "test RMSE"] {
            assert_eq!(value(name).as_deref(), Some("0.5"), "{name} after {earlier:?}");
        }
        assert_eq!(value("Val RMSE"), None);
    }
}

#[test]
fn messages_leave_a_curve_of_assigned_values_alone() {
    let output = "start, loss: 9.0\nstep=1 loss=2\nsaved (loss 2.0)\nstep=2 loss=1";
    assert_eq!(curves_of(output), "loss [2.0, 1.0] by step");
}

#[test]
fn a_bar_of_tqdm_gives_one_point_for_each_count_and_one_for_each_validation() {
    let drawings = [
        (0, ""),
        (1, ", loss=9"),
        (1, ", loss=4"),
        (2, ", loss=4"),
        (2, ", loss=4, val_loss=7"),
        (1, ", loss=3, val_loss=7"),
        (2, ", loss=2, val_loss=7"),
        (2, ", loss=2, val_loss=6"),
    ];
    let output = drawings.map(|(count, values)| {
        format!("\rEpoch:  50%|#  | {count}/2 [00:01{values}]\rTest: 0%| | 0/5 [00:00]")
    });
    assert_eq!(
        curves_of(&output.concat()),
        "loss [4.0, 4.0, 3.0, 2.0] by report; val_loss [7.0, 6.0] by report"
    );
}

#[test]
fn values_that_only_end_a_bar_or_follow_it_are_all_kept_in_order() {
    let bar = |loss| format!("\r0it [00:00]\r9it [00:01, loss={loss}]\n");
    let output = [bar(3), bar(3), bar(2), "loss=1\n".into()].concat();
    assert_eq!(curves_of(&output), "loss [3.0, 3.0, 2.0, 1.0] by report");
}

#[test]
fn an_evaluation_of_keras_does_not_join_the_training() {
    let output = "Epoch 1/2\n\r1/1 ━━ 1s - loss: 4.0\r1/1 ━━ 1s - loss: 4.0 - val_loss: 5.0\n\
        Epoch 2/2\n\r1/1 ━━ 1s - loss: 2.0\r1/1 ━━ 1s - loss: 2.0 - val_loss: 5.0\n\
        4/4 [====] - 0s - loss: 9.0\n";
    assert_eq!(
        curves_of(output),
        "loss [4.0, 2.0] by report; test loss [9.0] by report; val_loss [5.0, 5.0] by report"
    );
}

#[test]
fn logged_values_rank_above_printed_ones_and_below_event_files() {
    let mut lab = Lab::new(MAX_POINT_BYTES);
    for step in [10, 20] {
        lab.recorder.line(NOW, b"loss: 0.1 acc: 0.2");
        lab.recorder.line(NOW, format!("{step}it [00:01, loss=0.1]").as_bytes());
        lab.recorder.line(NOW, b"Epoch 0: |          | 5/? [00:01<00:00, loss=0.1]");
        for name in ["loss", "acc"] {
            lab.recorder.record_logged(name, Some(step), NOW, 0.123);
        }
        let position = Some((Axis::Step, step - 1));
        let written = Measurement { source: Source::EventFile, position, at: NOW, value: 0.5 };
        lab.recorder.record("acc", written);
    }
    assert_eq!(lab.read(whole("loss")), [(10, 0.123), (20, 0.123)]);
    assert_eq!(lab.read(whole("acc")), [(9, 0.5), (19, 0.5)]);
}

#[test]
fn a_name_that_the_program_assigns_other_values_stays_its_own() {
    let mut lab = Lab::new(MAX_POINT_BYTES);
    lab.recorder.line(NOW, b"loss=3");
    for step in [10, 20] {
        for name in ["loss", "acc"] {
            lab.recorder.record_logged(name, Some(step), NOW, 0.987_654);
        }
        lab.recorder.line(NOW, format!("step={step} loss=0.9877 acc=0.5").as_bytes());
    }
    let logged = [(10, 0.987_654), (20, 0.987_654)];
    assert_eq!(lab.read(whole("acc")), [(10, 0.5), (20, 0.5)]);
    assert_eq!(lab.read(whole("logged acc")), logged);
    assert_eq!(lab.read(whole("loss")), logged);
}

#[test]
fn a_metric_from_a_long_curve_shows_that_only_its_last_value_overflowed() {
    let mut lab = Lab::new(MAX_POINT_BYTES);
    for value in [0.5; 1000].into_iter().chain([f64::NAN]) {
        lab.recorder.record_logged("loss", None, NOW, value);
    }
    let metric = lab.recorder.metric("loss").unwrap();
    assert_eq!((metric.points().last().unwrap().number, metric.latest.number), (1000, 1001));
}

#[test]
fn diagnostics_give_no_informal_values() {
    let output = r#"a
b
  File "train.py", line 9, in <module>
    fit(model,
        {"loss": 0.5})
W1230 02:00:00.123000 77 run.py:793] loss: 0.5
train.py:3: FutureWarning: this will change
  warn()
  Epoch 1, LOSS: 2.5"#;
    assert_eq!(curves_of(output), "LOSS [2.5] by epoch");
}

#[test]
fn a_message_after_a_restart_is_not_reported_before_the_first_value() {
    let mut lab = Lab::new(MAX_POINT_BYTES);
    lab.recorder.continues_curves = true;
    lab.recorder.line(NOW, b"resumed, loss 0.3");
    lab.recorder.report_soon();
    assert!(lab.recorder.poll(Instant::now()).unwrap().curves.is_empty());
    assert!(lab.summary().get("loss").is_some());
}

#[test]
fn the_file_has_the_latest_value_of_each_repeated_step() {
    for mut seed in 0..30_u64 {
        let mut below = |bound: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) % bound
        };
        let mut lab = Lab::new(MAX_POINT_BYTES);
        let mut expected = BTreeMap::new();
        let mut step = 100;
        for value in (0..600).map(f64::from) {
            if below(40) == 0 && step > 50 {
                lab.restart();
                step -= 1 + below(40);
            } else {
                step += 1;
            }
            expected.split_off(&step);
            expected.insert(step, value);
            lab.step("loss", step, value);
            lab.step("other", 1, 0.0);
        }

        let summary = lab.summary();
        let kept = &summary.get("loss").unwrap().points;
        assert!(kept.iter().all(|point| expected[&point.step] == point.value()));
        assert_eq!(lab.read(whole("loss")), Vec::from_iter(expected));
    }
}

#[test]
fn an_evaluation_that_prints_running_means_gives_its_last_one() {
    let mut lab = Lab::new(MAX_POINT_BYTES);
    let output = "\
        Train: 0 [ 50/100 ( 50%)]  Loss: 2.5 (3.0)\n\
        Test: [   0/4]  Loss:   0.9 ( 0.9)  Acc@1:  95.000 ( 95.000)\n\
        Test: [   4/4]  Loss:   2.3 ( 0.8)  Acc@1:   0.000 ( 61.000)\n\
        Test (EMA): [   4/4]  Loss:   2.3 ( 0.7)  Acc@1:   0.000 ( 11.000)\n\
        Test: [ 1/25]\tAcc@1  90.00 ( 90.00)\n\
        Test: [21/25]\tAcc@1  50.00 ( 72.50)\n\
        Test: [ 1/25]\tAcc@1  85.00 ( 85.00)\n\
        Test: [21/25]\tAcc@1  50.00 ( 80.00)\n\
        test auc: 0.9 (0.01)\n\
        Test: [21/25]\tAcc@1  50.00 ( 81.00)\n";
    for line in output.lines() {
        lab.recorder.line(NOW, line.as_bytes());
    }
    lab.recorder.last_line(NOW, b"");

    let summary = lab.summary();
    let values =
        |name| Vec::from_iter(summary.get(name).unwrap().points.iter().map(|it| it.value()));
    assert_eq!(values("Acc@1"), [61.0, 72.5, 80.0, 81.0]);
    assert_eq!(values("EMA Acc@1"), [11.0]);
    assert_eq!([values("Loss"), values("test Loss"), values("test auc")], [[2.5], [0.8], [0.9]]);
}

#[test]
fn printed_steps_that_start_again_lose_nothing() {
    let mut lab = Lab::new(MAX_POINT_BYTES);
    for line in ["step=1 loss=4", "step=2 loss=3", "step=1 loss=2", "step=2 loss=1"] {
        lab.recorder.line(NOW, line.as_bytes());
    }
    assert_eq!(lab.summary().get("loss").unwrap().axis, Axis::Report);
    let range = PointRange { from: 12, numbered_from: Some(11), ..whole("loss") };
    assert_eq!(lab.read(range), [(12, 3.0), (13, 2.0), (14, 1.0)]);
}

#[test]
fn the_index_of_a_batch_as_the_step_loses_nothing_in_any_source() {
    for source in [Source::Output, Source::EventFile, Source::Step] {
        let mut lab = Lab::new(MAX_POINT_BYTES);
        let expected: Vec<_> = (1..=150).map(|number| (number, number as f64)).collect();
        for &(number, value) in &expected {
            let position = Some((Axis::Step, (number - 1) % 50));
            lab.recorder.record("loss", Measurement { source, position, at: NOW, value });
        }

        assert_eq!(lab.summary().get("loss").unwrap().axis, Axis::Report, "{source:?}");
        assert_eq!(lab.read(PointRange { numbered_from: Some(1), ..whole("loss") }), expected);
    }
}

#[test]
fn values_that_are_read_after_a_restart_do_not_hide_it() {
    let mut lab = Lab::new(MAX_POINT_BYTES);
    lab.restart();
    for (step, at, value) in [(1, NOW, 1.0), (2, NOW, 1.0), (3, NOW, 1.0), (2, lab.now, 2.0)] {
        let position = Some((Axis::Step, step));
        lab.recorder.record("loss", Measurement { source: Source::EventFile, position, at, value });
    }

    assert_eq!(lab.summary().get("loss").unwrap().axis, Axis::Step);
    assert_eq!(lab.read(whole("loss")), [(1, 1.0), (2, 2.0)]);
}

#[test]
fn a_thinned_curve_comes_with_the_means_of_all_its_finite_values() {
    let loss =
        |step: u64| if step.is_multiple_of(97) { f64::NAN } else { (step % 13).pow(3) as f64 };
    let mut lab = Lab::new(MAX_POINT_BYTES);
    for step in 1..=5000 {
        lab.step("loss", step, loss(step));
    }
    lab.recorder.finish();

    for limit in [1, 7, 200, 8000] {
        let range = PointRange { from: 101, limit: Some(limit), ..whole("loss") };
        let mut means = Vec::new();
        let read = PointReader::open(&lab.log).unwrap().read(&[range], |points| {
            means.extend(points.means);
            Ok(())
        });
        read.unwrap();

        assert!(means.len() <= limit as usize + 1, "{} of {limit}", means.len());
        let mut first_step = 101;
        for mean in means {
            let values = (first_step..=mean.last_step).map(loss);
            let finite: Vec<f64> = values.filter(|value| value.is_finite()).collect();
            assert_eq!(mean.count, finite.len() as u64);
            assert!((mean.value - finite.iter().sum::<f64>() / finite.len() as f64).abs() < 1e-9);
            first_step = mean.last_step + 1;
        }
        assert_eq!(first_step, 5001);
    }
}

#[test]
fn a_warning_of_torch_gets_no_curve() {
    let mut lab = Lab::new(MAX_POINT_BYTES);
    lab.recorder.line(NOW, b"[W1230 02:00:00.123 socket.cpp:200] [c10d] No hostname. err=-3");
    lab.recorder.line(NOW, b"I1230 02:00:00.123 77 train.py:12] step=1 loss=0.5");
    let summary = lab.summary();
    assert!(summary.get("err").is_none() && summary.get("loss").is_some());
}

#[test]
fn a_value_that_is_both_printed_and_reported_counts_once() {
    let mut lab = Lab::new(MAX_POINT_BYTES);
    for step in 1..=2 {
        lab.recorder.line(NOW, b"loss=0.1");
        lab.step("loss", step, 0.123);
    }
    assert_eq!(lab.read(whole("loss")), [(1, 0.123), (2, 0.123)]);
}

#[test]
fn ten_thousand_names_get_a_warning_and_do_not_displace_the_loss() {
    let mut lab = Lab::new(MAX_POINT_BYTES);
    for step in 1..=2 {
        for index in 0..10_000 {
            lab.recorder.line(NOW, format!("m{index}=1").as_bytes());
        }
        lab.step("train/loss", step, 0.5);
    }

    let summary = lab.summary();
    assert!(summary.get("train/loss").is_some());
    assert_eq!((summary.iter().count(), summary.omitted), (32, 1001 - 32));
    let [notice] = &lab.recorder.take_notices()[..] else { panic!("one notice") };
    assert!(notice.contains("\"m1000\" and later"), "{notice}");
    assert_eq!(PointReader::open(&lab.log).unwrap().list().unwrap().curves.len(), 1001);
}

#[test]
fn printed_values_do_not_displace_a_reported_one_from_the_summary() {
    let mut lab = Lab::new(MAX_POINT_BYTES);
    for index in 0..100 {
        lab.recorder.line(NOW, format!("m{}=1", index / 2).as_bytes());
    }
    lab.step("accuracy", 1, 0.9);
    assert_eq!(lab.summary().get("accuracy").unwrap().source, Source::Step);
}

#[test]
fn a_checkpoint_does_not_wait_for_the_next_report() {
    let mut lab = Lab::new(MAX_POINT_BYTES);
    for step in 1..=2 {
        lab.step("loss", step, 1.0);
        lab.recorder.report_soon();
        assert!(lab.recorder.poll(Instant::now()).is_some());
    }
}

#[test]
fn the_limit_counts_earlier_generations_and_the_summary_continues() {
    let mut lab = Lab::new(24 * 35);
    for generation in 2..=40 {
        let path = lab.folder.path().join(format!("master-0.g{generation}.points"));
        std::fs::write(path, [0; 24]).unwrap();
    }
    for step in 1..=10 {
        lab.step("loss", step, 1.0);
        lab.recorder.finish();
    }

    assert!(!lab.folder.path().join("master-0.g9.points").exists());
    assert!(lab.folder.path().join("master-0.g10.points").exists());
    assert_eq!(lab.read(whole("loss")).len(), 4);
    let summary = lab.summary();
    assert_eq!(summary.get("loss").unwrap().points.len(), 10);
    assert!(summary.recordings[0].is_truncated);
    assert_eq!(lab.recorder.take_notices().len(), 1);
}
