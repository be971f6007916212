use super::*;

fn describe(Printed { name, evaluation, position, value, .. }: Printed<'_>) -> String {
    let evaluation = evaluation.map(|word| format!("({word}) ")).unwrap_or_default();
    let position = position.map(|(axis, step)| format!(" at {} {step}", axis.as_str()));
    format!("{evaluation}{name}: {value}{}", position.unwrap_or_default())
}

fn values(line: &[u8]) -> String {
    let mut found = Vec::new();
    let line = crate::metrics::without_colours(line);
    parse(&String::from_utf8_lossy(&line), |printed| found.push(describe(printed)));
    found.join("; ")
}

struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) % bound
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }
}

#[test]
fn only_clear_names_and_numbers_are_values() {
    for (line, expected) in [
        ("loss=0.45", "loss: 0.45"),
        ("epoch=3 loss=1e-3", "loss: 0.001 at epoch 3"),
        ("Epoch=2, step=40/100, val/acc = 93%", "Epoch: 2 at step 40; val/acc: 93 at step 40"),
        ("epoch=0.5 loss=NaN", "epoch: 0.5; loss: NaN"),
        ("train loss=1 val loss=-inf", "train loss: 1; val loss: -inf"),
        ("mode=train loss=1.", "loss: 1"),
        ("DB_PASSWORD=12345678 loss_per_token=0.5", "loss_per_token: 0.5"),
        ("ms_per_token=1500 token=1500.2", "ms_per_token: 1500; token: 1500.2"),
        ("super_secret=12345678 password=12345678.", ""),
        ("`Trainer.fit` stopped: `max_epochs=3` reached.", ""),
        ("step=1 `fit(a=1, b=2)` loss=2", "loss: 2 at step 1"),
        ("it`s done, loss=2", "loss: 2"),
        ("step 100: loss=0.4", "loss: 0.4 at step 100"),
        ("epoch 3 loss=0.4", "loss: 0.4 at epoch 3"),
        ("Epoch:  50%|#  | 5/10 [00:01<00:01, loss=0.4]", "loss: 0.4"),
        ("train step=1 loss=2", "loss: 2 at step 1"),
        ("5it [00:01, \x1b[31mloss\x1b[0m=tensor(0.5), tokens=1,024]", "loss: 0.5; tokens: 1024"),
        ("--lr=0.1 v=1.2.3 at=12:30 id=3fa2 t=5ms day=2026-01-02 x==1 /a?b=1&c=2 d=info", ""),
    ] {
        assert_eq!(values(line.as_bytes()), expected, "{line}");
    }
}

#[test]
fn the_usual_styles_of_scripts_and_frameworks_are_values() {
    for (line, expected) in [
        ("epoch  1  loss 2.1134", "loss: 2.1134 at epoch 1"),
        ("test accuracy 0.9740 after 12 epochs in 4.0 s", "test accuracy: 0.974"),
        ("Epoch 3/10, Loss: 0.2", "Loss: 0.2 at epoch 3"),
        ("Epoch [1/5], Step [100/600], Loss: 0.3", "Loss: 0.3 at step 100"),
        ("Train Epoch: 1 [640/60000 (1%)]\tLoss: 1.5", "Loss: 1.5 at epoch 1"),
        ("50/50 - 1s - 2ms/step - loss: 0.5 - val_loss: 0.7", "loss: 0.5; val_loss: 0.7"),
        ("{'loss': '0.5', 'lr': 1e-04, 'epoch': 1.0}", "loss: 0.5; lr: 0.0001; epoch: 1"),
        (r#"{"step":3,"pid":77,"loss":NaN}"#, "loss: NaN at step 3"),
        ("step 5: train loss 4.2, val loss 4", "train loss: 4.2 at step 5; val loss: 4 at step 5"),
        ("iter 10: loss 3.1, time 25.2ms", "loss: 3.1 at step 10"),
        ("[0]\ttrain-logloss:0.6", "train-logloss: 0.6"),
        ("12:00:01 INFO policy loss: 1 value loss: 2", "policy loss: 1; value loss: 2"),
        ("Accuracy: 9841/10000 (98%)", "Accuracy: 98.41"),
        ("best val loss: 0.1", "best val loss: 0.1"),
        ("Error: 0.3, Acc@1 70.5", "Error: 0.3; Acc@1: 70.5"),
    ] {
        assert_eq!(values(line.as_bytes()), expected, "{line}");
    }
}

#[test]
fn a_qualifier_applies_until_the_next_one() {
    for (line, expected) in [
        ("[val] epoch=1 loss=3", "(val) loss: 3 at epoch 1"),
        ("val loss=1 acc=2 | train: acc=3", "val loss: 1; (val) acc: 2; acc: 3"),
        ("loss=1 split=val acc=2", "(val) loss: 1; (val) acc: 2"),
        ("split=train loss=1 split=val loss=2", "loss: 1; (val) loss: 2"),
        ("Test set: Average loss: 0.04, Accuracy: 98/100", "(test) Average loss: 0.04"),
        ("val=1 test.py loss=2", "val: 1; loss: 2"),
    ] {
        assert_eq!(values(line.as_bytes()), expected, "{line}");
    }
}

#[test]
fn ordinary_messages_have_no_values() {
    for line in [
        "rank 0 of 4 on cpu, torch 2.16",
        "Step 1/5 : FROM python:3.11",
        "  exitcode  : 1 (pid: 77)",
        r#"{"level": "info", "status": 200, "latency": 0.03}"#,
        "3 received, 0% packet loss, time 2003ms",
        "loss_functions.py:12: in forward",
        "Computing loss:  50%|##  | 5/10",
        "Saving the model with loss 0.31",
        "will recall 3 workers",
        "python train.py --loss 0.5",
        "loss: [0.1, 0.2]",
        "WARNING: step 3, loss: nan",
        "ValueError: loss 0.5",
        "reward_token: 12345678",
    ] {
        assert_eq!(values(line.as_bytes()), "", "{line}");
    }
}

#[test]
fn generated_lines_give_exactly_their_values() {
    let styles =
        ["N=V", "N = V", "N: V", "N:V", "N  V", "'N': 'V'", "\"N\": V", "\x1b[1mN\x1b[0m V"];
    for seed in 0..5000 {
        let mut random = Random(seed);
        let style = random.pick(&styles);
        let field = |name: &str, value: &str| style.replace('N', name).replace('V', value);
        let (label, evaluation) = random.pick(&[
            ("", ""),
            ("2026-01-02 12:00:01,123 INFO fit.py:12] ", ""),
            ("[train] ", ""),
            ("[val] ", "(val) "),
            ("Test: ", "(test) "),
        ]);
        let axis = random.pick(&["step", "epoch"]);
        let step = random.below(100_000);

        let mut fields = Vec::new();
        let mut expected = Vec::new();
        for _ in 0..=random.below(4) {
            let name =
                [random.pick(&["", "box_", "é/"]), random.pick(&vocabulary::METRICS)].concat();
            let scale = random.pick(&[1.0, -0.37, 1e-9, f64::NAN, f64::INFINITY]);
            let value = random.below(1000) as f64 * scale;
            fields.push(field(&name, &format!("{value:?}")));
            expected.push(format!("{evaluation}{name}: {value} at {axis} {step}"));
        }
        fields.insert(random.pick(&[0, fields.len()]), field(axis, &step.to_string()));

        let line = format!("{label}{}", fields.join(random.pick(&[" ", ", ", " | ", " - ", "\t"])));
        assert_eq!(values(line.as_bytes()), expected.join("; "), "seed {seed}: {line}");
    }
}

#[test]
fn random_text_has_values_only_with_an_equals_sign_or_a_metric() {
    let pieces = b"=~ ~ ~1~0.5~,~.~:~'~[~e~-~val~step~loss~nan~\xff~\xc3\xa9~\x1b[~tensor(";
    let pieces: Vec<&[u8]> = pieces.split(|byte| *byte == b'~').collect();
    let mut random = Random(1);
    let mut with_values = 0;
    for _ in 0..20_000 {
        let line: Vec<u8> = (0..12).flat_map(|_| random.pick(&pieces)).copied().collect();
        if !values(&line).is_empty() {
            let text = String::from_utf8_lossy(&line);
            assert!(text.contains('=') || text.contains("loss"), "{text}");
            with_values += 1;
        }
    }
    assert!(with_values > 20, "{with_values}");
}
