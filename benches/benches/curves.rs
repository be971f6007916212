//! Measures how soon ten curves of a million points appear in Chromium, and how much recording
//! slows a job that does nothing but print. The arguments `recording` and `charts` select parts.

use std::time::{Duration, Instant};

use muster_benches::{Samples, compare, describe_machine, is_measurement, is_selected, rounds};
use muster_tests::{Browser, Instance, Job, Tab};
use serde_json::json;

const CURVES: usize = 10;
/// A summary has at most 128 points, so a longer line has points from the node.
const MIN_DETAILED_POINTS: usize = 200;

fn main() {
    println!("{}", describe_machine());
    let steps = if is_measurement() { 1_000_000 } else { 2_000 };
    let instance = Instance::up();
    if is_selected("recording") {
        recording_cost(&instance, steps);
    }
    if is_selected("charts") {
        charts(&instance, steps);
    }
}

fn charts(instance: &Instance, steps: usize) {
    let Some(browser) = Browser::start() else { return };
    let values: Vec<String> = (0..CURVES).map(|index| format!("m{index}=%.4f")).collect();
    let program = format!(
        "BEGIN {{ for (n = 1; n <= {steps}; n++) printf \"step=%d {}\\n\", n{} }}",
        values.join(" "),
        ", rand()".repeat(CURVES)
    );
    let took = run(instance, Job::new("ten", 0, &["awk", &program]), "ten");
    println!("recording {CURVES} curves of {steps} points: {:.1} s", took.as_secs_f64());

    let link = instance.muster(&["web", "--no-open", "-o", "json"]).ok().json();
    let tab = browser.open(link["url"].as_str().expect("a link"));
    tab.wait_for_text(".status", "live");
    tab.resize(1440);
    time_to_appear(&tab, steps);
}

fn run(instance: &Instance, job: Job, name: &str) -> Duration {
    let file = job.write(instance.data());
    let started = Instant::now();
    instance.muster(&["apply", "-f", &file.to_string_lossy()]).ok();
    instance.muster(&["wait", name]).ok();
    started.elapsed()
}

fn recording_cost(instance: &Instance, lines: usize) {
    for (what, line) in [
        ("without values", "the quick brown fox jumps over the lazy dog, again and again"),
        ("with two values", "step=7 loss=0.451234 accuracy=0.912345 and some further words"),
    ] {
        let script = format!("yes '{line}' | head -n {lines}");
        let mut recorded = Samples::default();
        let mut unrecorded = Samples::default();
        for _ in 0..rounds(3) {
            for (samples, setting) in [(&mut recorded, "true"), (&mut unrecorded, "false")] {
                let job = Job::shell("loud", 0, &script).each_template(|template| {
                    template["metadata"]["annotations"] = json!({"muster.dev/curves": setting});
                });
                samples.add(run(instance, job, "loud"));
                instance.muster(&["delete", "loud"]).ok();
            }
        }
        compare(&format!("{lines} lines {what}"), &recorded, "not recorded", &unrecorded);
    }
}

fn time_to_appear(tab: &Tab<'_>, steps: usize) {
    let lines_with = |points: usize| {
        format!(
            "[...document.querySelectorAll('[aria-label$=step] .line')]
                .filter(line => line.getAttribute('d').split('L').length >= {points}).length"
        )
    };
    let mut summaries = Samples::default();
    let mut details = Samples::default();
    let mut zooms = Samples::default();
    for _ in 0..rounds(5) {
        tab.go("/nodes");
        tab.run("window.isOld = true");
        tab.call("Page.reload", json!({}));
        tab.wait("!window.isOld && document.querySelector('.status.live') != null");

        let started = Instant::now();
        tab.go("/PyTorchJob/default/ten");
        tab.wait(&format!("{} == {CURVES}", lines_with(2)));
        summaries.add(started.elapsed());
        tab.wait(&format!("{} == {CURVES}", lines_with(MIN_DETAILED_POINTS)));
        details.add(started.elapsed());

        tab.click("[aria-label='Enlarge m0']", "");
        tab.fill("dialog [name=From]", &(steps - 20).to_string());
        let started = Instant::now();
        tab.press("Enter");
        tab.wait("document.querySelector('dialog .dots').getAttribute('d').split('M').length > 21");
        zooms.add(started.elapsed());
    }

    for (what, samples) in [
        ("the charts appear, from the summary", summaries),
        ("they have their detail from the node", details),
        ("one is zoomed to its last 20 steps", zooms),
    ] {
        println!("| {what} | {:.0} ms |", samples.median() * 1e3);
    }
}
