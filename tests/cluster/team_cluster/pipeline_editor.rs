//! A member uploads a pipeline, and extends a run of it in the editor with the keyboard alone.

use muster_tests::{Browser, ShellPipeline, Tab, TeamCluster};
use serde_json::json;

use super::browser::publish;
use super::results_table::sign_in;
use super::run;

/// Its text must survive the expansion of variables and placeholders in a container's command.
const SCRIPT: &str = "\u{feff}import argparse\r
parser = argparse.ArgumentParser()\r
parser.add_argument('--data', required=True)\r
parser.add_argument('--factor', type=int, default=2)\r
parser.add_argument('--output')\r
options = parser.parse_args()\r
result = int(open(options.data).read()) * options.factor\r
open(options.output, 'w').write(str(result))\r
print(result, '$$ $(HOME) {{$}}')\r
";

/// Presses Tab until the focus is on an element with this selector and text.
#[track_caller]
fn tab_to(tab: &Tab<'_>, selector: &str, text: &str) {
    tab.wait_for_text(selector, text);
    let is_there = format!(
        "document.activeElement.matches({}) && document.activeElement.innerText.includes({})",
        json!(selector),
        json!(text)
    );
    let is_reached = (0..120).any(|_| {
        tab.press("Tab");
        tab.run(&is_there) == true
    });
    assert!(is_reached, "the keyboard does not reach {selector} {text}");
}

#[test]
#[ignore = "long: needs root and Chromium"]
fn a_script_is_appended_to_a_run_by_keyboard_and_only_it_executes() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    let Some(browser) = Browser::start_as_member(&cluster) else { return };
    publish(&mut cluster);
    let pipeline = ShellPipeline::new("numbers").step("make", &[], r#"echo 20 > "$0""#).step(
        "add",
        &["make"],
        r#"expr 1 + `cat "$1"` > "$0""#,
    );
    cluster.write("numbers.yaml", &pipeline.to_yaml());
    cluster.write("double.py", SCRIPT);
    let uploaded = run(&cluster, "pipeline upload numbers.yaml -o json").json();
    assert_eq!([&uploaded["pipeline"], &uploaded["version"]], ["numbers", "v1"]);
    let refused = cluster.muster(&["pipeline", "upload", "numbers.yaml", "-n", "default"]);
    assert!(refused.stderr.contains("default") && refused.stdout.is_empty(), "{refused:?}");

    let tab = sign_in(&browser, &cluster);
    tab.go("/Pipeline/vision/numbers");
    tab.click("button", "Start");
    tab.wait_for_text("h1", "Succeeded");

    tab_to(&tab, "a", "Edit");
    tab.press("Enter");
    tab.wait_for_text(".components button", "make");
    tab.call("Page.setInterceptFileChooserDialog", json!({"enabled": true}));
    tab_to(&tab, "button", "Script");
    tab.press("Enter");
    tab.choose_file("#file-chooser", &format!("{}/double.py", TeamCluster::PROJECT));
    tab.wait_for_text(".Failed .step", "data needs a file");
    tab_to(&tab, "[name='input:data']", "");
    while tab.run("document.activeElement.value") != "output add/out" {
        assert_ne!(tab.run("document.activeElement.lastElementChild.selected"), true);
        tab.press("ArrowDown");
    }
    tab.wait_for_text(".check-state", "Ready to run");
    tab_to(&tab, "button", "Run");
    tab.press("Enter");

    tab.wait_for_text("h1", "Succeeded");
    for state in ["make\ncached", "add\ncached", "double\nsucceeded"] {
        tab.wait_for_text(".step", state);
    }
    tab.click(".step", "double");
    tab.wait_for_text(".log", "42 $$ $(HOME) {{$}}");
    tab.click(".panel a", "add → out");
    tab.wait_for_text(".panel h2", "Step add");

    // The member may not read another team's pipelines.
    browser.expect_errors("Failed to load resource");
    tab.go("/editor?kind=Pipeline&namespace=default&name=numbers");
    tab.wait_for_text(".notice", "default");
    assert_eq!(tab.run("document.querySelector('.editor')"), json!(null));

    // Storing a draft does not reload other tabs, and signing out leaves none behind.
    tab.run("window.isOld = true; onstorage = () => (window.hasSeenDraft = true); null");
    let other = browser.open(tab.run("location.origin + '/#/editor'").as_str().expect("a URL"));
    other.click(".palette button", "Command");
    other.wait("Object.keys(localStorage).some(key => key.startsWith('draft '))");
    tab.call("Page.bringToFront", json!({}));
    tab.wait("window.hasSeenDraft === true");
    tab.click("button", "Account");
    tab.click("#account button", "Sign out");
    tab.wait_for_text("dialog", "discard your drafts");
    assert_eq!(tab.run("window.isOld"), true);
    tab.click("dialog button", "Discard and sign out");
    tab.wait_for_text("h1", "Sign in");
    assert_eq!(tab.run("localStorage.length"), 0);
}
