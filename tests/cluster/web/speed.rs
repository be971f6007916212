//! Page sizes and timings. Each measurement is printed beside its goal, and only fails at a
//! multiple of it, to allow for busy machines.

use std::io::{BufRead as _, Read as _};
use std::time::{Duration, Instant, UNIX_EPOCH};

use muster_tests::{Browser, Instance, Job, Role, ShellPipeline, Tab};
use serde_json::{Value, json};

use super::{apply, four_gpus, log_in, manifest, request, send, session, submit, with_gpus};

const TOLERANCE_FACTOR: f64 = 10.0;

/// A script that records when the heading changes, and the longest frame above 50 ms.
const OBSERVER: &str = "
    window.headings = {};
    new MutationObserver(() => {
        const text = document.querySelector('h1')?.textContent;
        if (text) setTimeout(() => headings[text] ??= Date.now());
    }).observe(document, {subtree: true, childList: true, characterData: true});
    window.longest = 0;
    new PerformanceObserver(list => longest = Math.max(longest, ...list.getEntries().map(one => one.duration)))
        .observe({type: 'long-animation-frame'});";

fn check(what: &str, figure: f64, goal: f64) {
    eprintln!("{what}: {figure:.1} (goal {goal:.0})");
    assert!(figure <= goal * TOLERANCE_FACTOR, "{what}");
}

fn median(count: usize, measure: impl FnMut(usize) -> f64) -> f64 {
    let mut all: Vec<f64> = (0..count).map(measure).collect();
    all.sort_by(f64::total_cmp);
    all[count / 2]
}

fn number(tab: &Tab<'_>, script: &str) -> f64 {
    tab.wait(&format!("Number.isFinite({script})"));
    tab.run(script).as_f64().expect("a number")
}

fn time_to_first_render(tab: &Tab<'_>) -> f64 {
    median(5, |_| {
        tab.run("window.headings = null");
        tab.call("Page.reload", json!({}));
        number(tab, "Object.values(headings)[0] - performance.timeOrigin")
    })
}

fn longest_frame(tab: &Tab<'_>, during: impl FnOnce()) -> f64 {
    tab.run("longest = 0");
    during();
    tab.run("new Promise(done => requestAnimationFrame(() => requestIdleCallback(() => done())))");
    number(tab, "longest")
}

fn apply_copies(instance: &Instance, job: Job, count: usize) {
    let text = manifest(instance, job);
    let all: Vec<String> = (0..count).map(|n| text.replace("NUMBER", &n.to_string())).collect();
    all.chunks(250).for_each(|chunk| apply(instance, &chunk.join("\n---\n")));
}

fn suspended(name: &str, workers: u32, suspend: bool) -> Job {
    with_gpus(Job::shell(name, workers, "true"), 1).with("/spec/runPolicy/suspend", json!(suspend))
}

/// Returns a run with forty columns of 25 steps, none of which can be scheduled.
fn large_run() -> Value {
    let tasks = (0..1000_u32).map(|n| {
        let after: Vec<String> = n
            .checked_sub(25)
            .iter()
            .flat_map(|m| [*m, m / 25 * 25 + m * 7 % 25])
            .map(|m| format!("s{m}"))
            .collect();
        (format!("s{n}"), json!({"componentRef": {"name": "step"}, "dependentTasks": after}))
    });
    let container = json!({"image": "busybox", "command": ["true"], "resources": {"resourceCpuRequest": "9999"}});
    json!({"apiVersion": "muster.dev/v1", "kind": "PipelineRun", "metadata": {"name": "large"}, "spec": {"pipelineSpec": {
        "pipelineInfo": {"name": "large"},
        "schemaVersion": "2.1.0",
        "root": {"dag": {"tasks": tasks.collect::<Value>()}},
        "components": {"step": {"executorLabel": "step"}},
        "deploymentSpec": {"executors": {"step": {"container": container}}},
    }}})
}

#[test]
#[ignore = "long: measures time, so it runs alone"]
fn the_page_stays_quick_with_ten_thousand_jobs() {
    let Some(browser) = Browser::start() else { return };
    let mut instance = four_gpus();
    let tab = log_in(&browser, &instance);
    tab.resize(1440);
    tab.call("Page.addScriptToEvaluateOnNewDocument", json!({"source": OBSERVER}));
    check("first picture, quiet, ms", time_to_first_render(&tab), 300.0);

    apply_copies(&instance, suspended("old-NUMBER", 0, true), 10_000);
    let frame = longest_frame(&tab, || {
        apply_copies(&instance, suspended("gang-NUMBER", 99, false), 20);
        tab.wait_for_text("h1", "20 queued");
    });
    check("longest frame, 2,000 pods at once, ms", frame, 50.0);
    check("first picture, 10,000 jobs, ms", time_to_first_render(&tab), 500.0);
    let files = number(
        &tab,
        "performance.getEntries().reduce((sum, one) => sum + (one.transferSize ?? 0), 0)",
    );
    let view = tab.run("import('/assets/connection.js').then(({connection}) => connection.view)");
    let loaded = files + view.to_string().len() as f64;
    eprintln!("bytes loaded: {loaded}");
    assert!(loaded <= 200_000.0);
    let delay = median(9, |n| {
        tab.run("headings = {}");
        instance.muster(&["suspend", &format!("gang-{n}")]).ok();
        let committed = UNIX_EPOCH.elapsed().expect("a clock").as_secs_f64() * 1000.0;
        number(
            &tab,
            &format!("headings['Overview 0 running, {} queued, 0 of 4 GPUs reserved']", 19 - n),
        ) - committed
    });
    check("from a commit to the page, ms", delay, 100.0);
    large_pages(&instance, &tab);
    let session = session(&tab);
    tab.load("about:blank");
    hundred_pages(&mut instance, &session);
}

fn large_pages(instance: &Instance, tab: &Tab<'_>) {
    submit(instance, suspended("wide", 999, false));
    apply(instance, &large_run().to_string());
    let open = |route, selector, text| {
        longest_frame(tab, || {
            tab.go(route);
            tab.wait_for_text(selector, text);
        })
    };
    check(
        "first frame, 1,000 ranks, ms",
        open("/PyTorchJob/default/wide", ".ranks button:last-child", "999"),
        100.0,
    );
    let frame = longest_frame(tab, || {
        tab.click(".head button", "Suspend");
        tab.wait_for_text("h1", "wide Suspended");
    });
    check("later frames, 1,000 ranks, ms", frame, 50.0);
    check(
        "first frame, 1,000 steps, ms",
        open("/PipelineRun/default/large", "h1", "of 1000 steps"),
        100.0,
    );
    let frame = longest_frame(tab, || {
        tab.run("document.querySelector('.graph').scrollTo(1e5, 1e5)");
        tab.wait_for_text(".step", "s99");
    });
    check("later frames, 1,000 steps, ms", frame, 50.0);

    let flag = instance.data().join("flag");
    let script = format!(
        "echo ready; until [ -e {} ]; do sleep 0.1; done; seq -f %0999g 100000; echo done; exec \
         sleep 3000",
        flag.display()
    );
    submit(instance, Job::shell("loud", 0, &script));
    open("/PyTorchJob/default/loud", ".log", "ready");
    let frame = longest_frame(tab, || {
        std::fs::write(flag, "").expect("the file system is writable");
        tab.wait_for_text(".log", "done");
    });
    check("longest frame, 100 MB of log, ms", frame, 50.0);
}

/// Returns a pipeline of twenty rows of ten steps, each as large as a compiled Python function.
fn two_hundred_steps() -> String {
    let script = format!(": >$0 # {}", "source ".repeat(200));
    let mut pipeline = ShellPipeline::new("large");
    for n in 0..200_usize {
        let above = n.checked_sub(10).map(|m| [m, m / 10 * 10 + (m + 3) % 10]);
        let inputs: Vec<String> = above.into_iter().flatten().map(|m| format!("s{m}")).collect();
        let inputs: Vec<&str> = inputs.iter().map(String::as_str).collect();
        pipeline = pipeline.step(&format!("s{n}"), &inputs, &script);
    }
    pipeline.to_yaml()
}

#[test]
#[ignore = "long: measures time, so it runs alone"]
fn the_editor_stays_quick_with_two_hundred_steps() {
    let Some(browser) = Browser::start() else { return };
    let instance = Instance::up();
    let file = instance.data().join("large.yaml");
    std::fs::write(&file, two_hundred_steps()).expect("the file system is writable");
    instance.muster(&["pipeline", "upload", &file.to_string_lossy()]).ok();
    let tab = log_in(&browser, &instance);
    tab.resize(1440);
    tab.run(&format!("{OBSERVER}; null"));

    let opening = longest_frame(&tab, || {
        tab.go("/editor?kind=Pipeline&namespace=default&name=large");
        tab.wait_for_text(".check-state", "Ready to run");
    });
    check("first frame, editor with 200 steps, ms", opening, 100.0);

    // Each edit includes storing the draft, and showing what the coordinator has found.
    let edit = |what: &str, result: &str, change: &dyn Fn()| {
        let frame = longest_frame(&tab, || {
            change();
            tab.run("new Promise(done => requestAnimationFrame(() => setTimeout(done)))");
            tab.wait_for_text(".check-state", result);
        });
        check(&format!("longest frame above 50 ms, {what}"), frame, 50.0);
    };
    let type_name = || {
        for letter in "a new name".chars() {
            tab.call("Input.insertText", json!({"text": letter}));
        }
    };
    for zoom in ["as opened", "all steps visible"] {
        eprintln!("{zoom}:");
        edit("select", "Ready", &|| tab.click("[data-path=s24] .step", ""));
        edit("rename", "Ready", &|| {
            tab.fill("[name=name]", zoom);
            type_name();
        });
        // Zoomed out, steps have no ports.
        if zoom == "as opened" {
            edit("connect", "Ready", &|| {
                tab.drag("[data-path=s24] .port.output", "[data-path=s34] .port.input");
                tab.wait_for_text(".inspector h2", "s34");
            });
        }
        edit("delete", "problems", &|| {
            tab.click("[data-path=s14] .step", "");
            tab.wait_for_text(".inspector h2", "s14");
            tab.click(".inspector button", "Delete");
        });
        edit("undo", "Ready", &|| tab.click(".head button", "Undo"));
        edit("add", "Ready", &|| tab.click(".palette button", "Command"));
        edit("zoom out", "Ready", &|| tab.click(".zoom button", "Fit"));
    }
}

fn hundred_pages(instance: &mut Instance, session: &str) {
    let pid = instance.daemon(Role::Up).pid();
    let commit = || {
        median(41, |n| {
            let began = Instant::now();
            instance.muster(&["nodes", "label", "gpu-1", &format!("n={n}"), "--overwrite"]).ok();
            began.elapsed().as_secs_f64() * 1000.0
        })
    };

    let alone = commit();
    // No two pages share a view, which is the worst case.
    let open = |n| {
        let (_, mut answer) =
            send(instance, &request(&format!("GET /web/stream?page=cluster&tab={n}"), session));
        assert!(answer.by_ref().lines().map_while(Result::ok).any(|line| line.contains("totals")));
        answer
    };

    let _pages: Vec<_> = (0..100).map(open).collect();
    let ticks = || -> f64 {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("it runs");
        stat.split(' ').skip(13).take(2).map(|ticks| ticks.parse::<f64>().expect("a number")).sum()
    };
    let before = ticks();
    let began = Instant::now();
    muster_tests::until("ten seconds are measured", || {
        (began.elapsed() > Duration::from_secs(10)).then_some(())
    });
    check("100 idle pages, % of a core", (ticks() - before) / began.elapsed().as_secs_f64(), 5.0);
    check("a command that commits with 100 pages, ms", commit(), alone);
}
