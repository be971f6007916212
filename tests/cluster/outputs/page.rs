//! The job's page lists its outputs, downloads them, and names them before they are deleted.

use std::fs;

use muster_tests::{Browser, Instance, until};
use serde_json::json;

use crate::web::log_in;

#[test]
#[ignore = "verify: needs Chromium"]
fn the_page_downloads_outputs_and_names_them_before_a_deletion() {
    let Some(browser) = Browser::start() else { return };
    let instance = Instance::up();
    let project = tempfile::tempdir().unwrap();
    let script = "echo weights >'<b>best.pt'; mkdir logs; echo loss >logs/0";
    let run = ["run", "--name", "train", "--no-install", "--workspace", "private", "--"];
    let mut command = instance.command(&run);
    assert!(command.args(["sh", "-c", script]).current_dir(&project).status().unwrap().success());

    let tab = log_in(&browser, &instance);
    tab.go("/PyTorchJob/default/train");
    tab.wait_for_text("td", "<b>best.pt");
    let downloads = instance.data().join("downloads");
    tab.call("Page.setDownloadBehavior", json!({"behavior": "allow", "downloadPath": downloads}));
    let wait_for = |name: &str, content: &str| {
        let saved = || fs::read_to_string(downloads.join(name)).ok();
        until(name, || saved().filter(|text| text.contains(content)))
    };

    tab.click("tr:last-child button", "Download");
    assert_eq!(wait_for("0", "loss"), "loss\n");
    tab.click("button", "Download all");
    assert!(wait_for("train-outputs.tar", "weights").contains("outputs/logs/0"));

    tab.click("button", "Delete");
    tab.wait_for_text("dialog", "deleted too: <b>best.pt (8 B), logs (5 B)");
}

#[test]
#[ignore = "verify: needs Chromium"]
fn a_download_of_a_directory_names_its_submitted_files() {
    let Some(browser) = Browser::start() else { return };
    let instance = Instance::up();
    let project = tempfile::tempdir().unwrap();
    fs::create_dir(project.path().join("out")).unwrap();
    fs::write(project.path().join("out/modèle"), "earlier").unwrap();
    // With this many files, the page has one row for the directory.
    let script = "cd out; seq 101 | xargs touch";
    let run = ["run", "--name", "train", "--no-install", "--workspace", "private", "--"];
    let mut command = instance.command(&run);
    assert!(command.args(["sh", "-c", script]).current_dir(&project).status().unwrap().success());

    let tab = log_in(&browser, &instance);
    tab.go("/PyTorchJob/default/train");
    tab.wait_for_text("td", "101");
    let downloads = instance.data().join("downloads");
    tab.call("Page.setDownloadBehavior", json!({"behavior": "allow", "downloadPath": downloads}));
    tab.click("tr:last-child button", "Download");
    tab.wait_for_text("dialog", "out/modèle");
}
