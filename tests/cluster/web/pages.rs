//! Pages for experiments, runs and long lists, and the layout and keyboard use of all pages.

use muster_tests::{Browser, Instance, Job, Tab};
use serde_json::json;

use super::{apply, four_gpus, log_in, manifest, submit, with_gpus};

/// Asserts that nothing overflows and axe-core finds no violations, in a narrow dark and a wide
/// light window.
#[track_caller]
pub(crate) fn check_layout(tab: &Tab<'_>) {
    if tab.run("typeof axe") == "undefined" {
        tab.run(concat!(include_str!("../../vendor/axe.min.js"), "; null"));
    }
    for (width, scheme) in [(390, "dark"), (1440, "light")] {
        tab.resize(width);
        tab.call(
            "Emulation.setEmulatedMedia",
            json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]}),
        );
        tab.run("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))");
        assert_eq!(tab.run("document.documentElement.scrollWidth <= innerWidth"), true, "{width}");
        let found = "axe.run({preload: false}).then(all => all.violations.map(one => one.id + \
            one.nodes[0].html))";
        assert_eq!(tab.run(found), json!([]), "{width}, {scheme}");
    }
}

/// Presses Tab until the focus is on something with this text.
#[track_caller]
fn tab_to(tab: &Tab<'_>, text: &str) {
    let is_reached = (0..40).any(|_| {
        tab.press("Tab");
        tab.run("document.activeElement.innerText") == text
    });
    assert!(is_reached, "the keyboard does not reach {text}");
}

#[test]
#[ignore = "long: every page at every width"]
fn pages_fit_any_screen_and_work_by_keyboard() {
    let Some(browser) = Browser::start() else { return };
    let instance = four_gpus();
    submit(&instance, with_gpus(Job::shell("pair", 1, "echo I am $RANK; exec sleep 3000"), 1));
    instance.wait_for_ranks("pair");
    submit(&instance, with_gpus(Job::shell(&"long".repeat(12), 0, "true"), 4));

    let tab = log_in(&browser, &instance);
    for (route, text) in [
        ("/queue", "nvidia.com/gpu"),
        ("/usage", "GPU hours in the last 30 days"),
        ("/jobs", "Jobs 2 total"),
        ("/models", "muster model add"),
        ("/nodes", "1 node is ready"),
        ("/submit", "Submit a manifest"),
        ("/", "1 queued, 2 of 4 GPUs reserved"),
    ] {
        tab.go(route);
        tab.wait_for_text("main", text);
        check_layout(&tab);
    }

    tab_to(&tab, "pair");
    tab.press("Enter");
    tab.wait_for_text(".log", "I am 0");
    check_layout(&tab);
    tab_to(&tab, "Delete…");
    tab.press("Enter");
    tab.wait_for_text("dialog", "its logs are deleted");
    tab.press("Escape");
    tab.wait("!document.querySelector('dialog') && document.activeElement.innerText == 'Delete…'");
    tab_to(&tab, "0");

    tab.press("ArrowRight");
    tab.press("Enter");
    tab.wait_for_text(".log", "I am 1");
}

#[test]
#[ignore = "long: long lists in twelve tabs"]
fn long_lists_come_in_pages_and_twelve_tabs_are_live() {
    let Some(browser) = Browser::start() else { return };
    let instance = Instance::up();
    let job = |number| {
        Job::shell(&format!("job-{number}"), 0, "true").with("/spec/runPolicy/suspend", json!(true))
    };
    let all: Vec<String> = (0..60).map(|number| manifest(&instance, job(number))).collect();
    apply(&instance, &all.join("\n---\n"));
    let first = log_in(&browser, &instance);
    first.click("a", "Show all 60");
    first.click("a", "Next");
    first.wait_for_text("main", "51 to 60 of 60");
    first.fill("[type=search]", "JOB-6");
    first.wait_for_text("h1", "Jobs 1 matching");
    assert_eq!(first.run("location.hash.includes('only=suspended')"), true);
    for _ in 1..12 {
        browser
            .open(&format!("http://{}/#/queue", instance.http()))
            .wait_for_text("h1", "Queue 0 queued");
    }
    submit(&instance, job(60));
    first.call("Page.bringToFront", json!({}));
    first.wait_for_text("h1", "Jobs 2 matching");
}

#[test]
#[ignore = "verify: needs Chromium"]
fn an_experiment_shows_its_best_trial_and_the_log_of_a_failed_one() {
    let Some(browser) = Browser::start() else { return };
    let instance = Instance::up();
    apply(&instance, include_str!("experiment.yaml"));
    let tab = log_in(&browser, &instance);
    tab.click("nav a", "Experiments");
    tab.wait_for_text("h1", "Experiments 1 total");
    tab.click("td a", "depth");
    tab.wait_for_text(".lead", "Succeeded with 2 trials");
    tab.fill("[name=count]", "6");
    tab.press("Enter");
    tab.wait_for_text(".lead", "Succeeded with 6 trials, 1 failed");
    tab.wait_for_text("h1", "depth best loss 2");
    tab.wait_for_text(".log", "diverged");
    tab.wait_for_text(".lead", "do not show which parameters matter");
    assert_eq!(tab.run("document.querySelectorAll('.chart circle').length"), 5);
    check_layout(&tab);
    tab.click("th a", "loss");
    tab.wait_for_text("tbody tr:first-child b", "4");
    tab.click("a", "View trial");
    tab.wait_for_text("h1", "Succeeded");
    tab.wait_for_text(".facts div", "loss (min)\n2");
    tab.click("a", "View manifest");
    tab.wait_for_text("main", "Job \"depth-");
    tab.click("button", "Submit");
    tab.wait_for_text(".log", "loss=2");

    tab.click("nav a", "Nodes");
    tab.click("button", "Cordon");
    tab.wait_for_text("h1", "cordoned");
    apply(&instance, &include_str!("experiment.yaml").replacen("name: depth", "name: held", 1));
    tab.go("/Experiment/default/held");
    tab.wait_for_text(".notice", " queued: ");
    tab.wait_for_text("td", "Queued");
    tab.click("td a", "held-");
    tab.wait_for_text("h1", "Queued");
    tab.wait_for_text(".lead", "cordoned");
    assert_eq!(tab.run("document.querySelector('main').innerText.includes('Duration')"), false);
}

#[test]
#[ignore = "verify: needs Chromium"]
fn a_run_shows_where_it_broke_and_is_retried_and_compared() {
    let Some(browser) = Browser::start() else { return };
    let instance = Instance::up();
    let flag = instance.data().join("flag");
    let start = |name: &str| {
        apply(
            &instance,
            &include_str!("pipeline.yaml")
                .replace("NAME", name)
                .replace("FLAG", &flag.to_string_lossy()),
        );
        let run = instance.muster(&["get", "pipelinerun", name, "-o", "json"]).ok().json();
        run["metadata"]["uid"].as_str().expect("a uid").to_owned()
    };
    let first = start("first");
    let second = start("second");
    let tab = log_in(&browser, &instance);
    tab.go("/experiments/details/group-second");
    tab.wait_for_text("h1", "Pipeline runs 1 total");
    tab.click("td a", "second");
    tab.wait_for_text("h1", "Failed");
    // This is the URL format that kfp.Client prints.
    tab.load(&format!(
        "http://{}/#/runs/details/{first}",
        instance.http().replace("127.0.0.1", "localhost")
    ));
    tab.wait_for_text("h1", "<i>first</i> Failed at step \"evaluate\"");
    tab.wait_for_text(".log", "accuracy too low");
    tab.wait_for_text(".step", "train\n3 of 3 succeeded");
    tab.wait_for_text(".step", "publish\nskipped");
    check_layout(&tab);
    std::fs::write(&flag, "").expect("the file system is writable");
    tab.click("button", "Retry");
    tab.wait_for_text("h1", "Succeeded");
    tab.click(".step", "publish");
    tab.wait_for_text(".artifact", "/model");
    tab.go(&format!("/runs/details/{first}?with={second}"));
    tab.wait_for_text("tr", "parameter note\tof first\tof second");
    tab.wait_for_text("tr", "evaluate\tSucceeded\tFailed");

    // Cordon the node, so that the run cannot finish before it is terminated.
    tab.click("nav a", "Nodes");
    tab.click("button", "Cordon");
    tab.wait_for_text("h1", "cordoned");
    tab.go("/PipelineRun/default/first");
    tab.click("a", "Clone");
    tab.wait_for_text("h1", "would be created");
    tab.click("button", "Submit");
    tab.wait_for_text(".step", "train\npending");
    tab.wait_for_text(".notice", "is queued: ");
    tab.wait("[...document.querySelectorAll('.step')].some(it => /queued$/m.test(it.innerText))");
    tab.click("button", "Terminate");
    tab.click("dialog button", "Terminate");
    tab.wait_for_text("button", "Retry");
}
