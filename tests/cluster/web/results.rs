//! What jobs and runs have produced: curves, checkpoints, measured use and artifacts.

use std::fs;

use muster_tests::{Browser, Instance, Job, Role, until};
use serde_json::json;

use super::pages::check_layout;
use super::proxy::Proxy;
use super::{apply, log_in, submit};

/// Reports 40 steps with a loss of `SCALE / step`. With `--forever` it continues, and saves on
/// request.
const TRAINING: &str = "
import itertools, sys, time, muster
muster.init(sys.argv[1])
for step in itertools.count(1) if '--forever' in sys.argv else range(1, 41):
    muster.step(step, loss=float(sys.argv[2]) / step)
    if muster.should_save():
        with muster.checkpoint(step) as checkpoint:
            checkpoint.path('model').write_text('weights')
    time.sleep(0.05 if step > 40 else 0)
";

#[test]
#[ignore = "verify: needs Chromium"]
fn a_job_shows_its_curves_and_its_use_and_saves_on_a_click() {
    let Some(browser) = Browser::start() else { return };
    if !muster_tests::has_programs(&["python3"]) {
        return;
    }
    let instance = Instance::up_with(&["--node-name", "node-1"]);
    for (name, scale, mode) in [("earlier", "2", "--brief"), ("current", "1", "--forever")] {
        let folder = instance.data().join(name).display().to_string();
        submit(&instance, Job::new(name, 0, &["python3", "-c", TRAINING, &folder, scale, mode]));
    }
    instance.wait_for_phase("earlier", "Succeeded");
    let tab = log_in(&browser, &instance);
    tab.click("td a", "earlier");
    tab.wait_for_text("figcaption", "loss 0.05 at step 40");
    tab.wait_for_text(".facts div", "Step\n40");
    tab.wait_for_text("dt", "Goodput");
    tab.wait_for_text(".command", "python3 -c");

    tab.go("/PyTorchJob/default/current");
    tab.wait_for_text("figcaption", "loss");
    tab.click("button", "Save now");
    tab.wait_for_text("[role=status]", "The last request saved step-");
    tab.wait_for_text("td", "written, latest");
    tab.wait_for_text("select", "earlier");
    tab.run(
        "{ const select = document.querySelector('select');
           select.selectedIndex = 1;
           select.dispatchEvent(new Event('change')); }",
    );
    tab.wait_for_text(".legend", "earlier");
    tab.wait("document.querySelector('.plot').querySelectorAll('.line').length == 2");
    tab.wait_for_text("figcaption", "CPU cores");
    check_layout(&tab);
    tab.go("/nodes/node-1");
    tab.wait_for_text("figcaption", "Memory");
    tab.wait_for_text("td", "current master-0");
}

#[test]
#[ignore = "verify: needs Chromium"]
fn a_remote_editor_starts_runs_reads_their_artifacts_and_schedules_them() {
    let Some(browser) = Browser::start() else { return };
    let mut instance = Instance::new();
    instance.flags = vec!["--tls".into()];
    instance.use_tls();
    instance.start(Role::Up);
    instance.wait_until_ready();
    apply(&instance, include_str!("report.yaml"));
    let proxy = Proxy::start(&instance, "editor:default");
    let tab = browser.open(&proxy.link);
    let start = |field: &str, text: &str| {
        tab.click("nav a", "Pipelines");
        tab.click("td a", "Weekly report");
        tab.wait_for_text(".step", "Final evaluation");
        tab.fill(&format!("[name='{field}']"), text);
        tab.click("button", "Start");
    };
    start("parameters.epochs", "many");
    tab.wait_for_text("label [role=alert]", "many");
    check_layout(&tab);
    start("title", "Defaults");
    tab.wait_for_text("h1", "Defaults Succeeded");
    let first =
        tab.run("import('/assets/connection.js').then(page => page.connection.view.run.uid)");
    tab.wait_for_text("h2", "Step Final evaluation");
    tab.wait_for_text(".inline div", "note\nunchanged");
    tab.wait_for_text(".matrix tr", "dog\t2\t8");
    tab.wait_for_text("figcaption", "AUC 0.750");
    tab.wait_for_text(".document", "<img src=x> after 3 epochs");
    check_layout(&tab);

    tab.run("onmessage = ({data}) => (window.reported = data); null");
    tab.click(".artifact:nth-child(3) button", "View");
    tab.wait("window.reported == 'null, no session'");
    let downloads = json!({"behavior": "allow", "downloadPath": instance.data()});
    tab.call("Page.setDownloadBehavior", downloads);
    for (position, file, content) in [(2, "model.tar", "weights"), (4, "summary.md", "# Results")] {
        tab.click(&format!(".artifact:nth-child({position}) button"), "Download");
        let saved = || fs::read_to_string(instance.data().join(file)).ok();
        until(file, || saved().filter(|text| text.contains(content)));
    }

    start("parameters.epochs", "5");
    tab.wait_for_text("h1", "Succeeded");
    tab.run(&format!("location.hash += '?with=' + {first}"));
    tab.wait_for_text("tbody tr:first-child", "parameter epochs\t5\t3");
    tab.wait_for_text("summary", "4 values are equal");

    start("cron", "0 3 1 1 *");
    tab.wait_for_text("h1", "next run in");
    tab.wait_for_text(".panel", "03:00 UTC");
    tab.click("button", "Suspend");
    tab.wait_for_text("h1", "Suspended");
    tab.click("nav a", "Schedules");
    tab.wait_for_text("tr", "\t0 3 1 1 *");
}

#[test]
#[ignore = "verify: needs Chromium"]
fn a_smoothed_line_follows_the_mean_of_a_noisy_loss() {
    // The mean is 1, and the extremes of every interval are 0.5 and 5.5.
    const NOISY: &str = "seq 50000 | sed 's/.*0$/step=& loss=5.5/; t; s/.*/step=& loss=0.5/'";
    // The values of the line's second half. The faint line's extremes give the scale.
    const DRAWN_VALUES: &str = "{
        const heights = (name) => [...document.querySelector(`.plot .${name}`).getAttribute('d')
            .matchAll(/[ML][-\\d.]+[ ,]([-\\d.]+)/g)].map((match) => Number(match[1]));
        const bottom = Math.max(...heights('unsmoothed'));
        const top = Math.min(...heights('unsmoothed'));
        const line = heights('line');
        line.slice(line.length / 2).map((y) => 0.5 + (5 * (bottom - y)) / (bottom - top));
    }";
    let Some(browser) = Browser::start() else { return };
    let instance = Instance::up();
    submit(&instance, Job::shell("noisy", 0, NOISY));
    instance.wait_for_phase("noisy", "Succeeded");

    let tab = log_in(&browser, &instance);
    tab.go("/PyTorchJob/default/noisy");
    tab.wait_for_text("figcaption", "at step 50000");
    tab.run(
        "{ const slider = document.querySelector('[type=range]');
           slider.value = 90;
           slider.dispatchEvent(new Event('input')); }",
    );
    tab.wait("document.querySelector('.plot .unsmoothed') !== null");

    let values: Vec<f64> = serde_json::from_value(tab.run(DRAWN_VALUES)).unwrap();
    assert!(values.len() > 50, "{values:?}");
    assert!(values.iter().all(|value| (value - 1.0).abs() < 0.05), "{values:?}");
}

#[test]
#[ignore = "verify: needs Chromium"]
fn training_and_validation_share_a_chart_and_a_job_without_curves_gets_a_hint() {
    let Some(browser) = Browser::start() else { return };
    let instance = Instance::up();
    let script = r#"for n in 1 2 3; do
        echo "[train] epoch $n, loss: 0.$n"; echo "[val] epoch $n, loss: 1.$n"
        echo "few=$n"; for _ in 1 2 3 4 5; do echo "many=$n"; done
    done"#;
    for (name, script) in [("both", script), ("silent", "echo port: 80")] {
        submit(&instance, Job::shell(name, 0, script));
        instance.wait_for_phase(name, "Succeeded");
    }

    let tab = log_in(&browser, &instance);
    tab.go("/PyTorchJob/default/silent");
    tab.wait_for_text("section .lead", "step=10 loss=0.45");
    tab.go("/PyTorchJob/default/both");
    tab.wait_for_text("line-chart .legend", "val loss");
    tab.wait(
        "(([few, many]) => few > 0 && Math.abs(few - many) < 20)(['few', 'many'].map(name =>
            document.querySelector(`[aria-label='${name} over report'] .line`)?.getBBox().width))",
    );
    tab.click("[aria-label='Enlarge loss, val loss']", "");
    tab.wait("document.querySelectorAll('dialog .line').length == 2");
}
