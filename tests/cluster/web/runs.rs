//! Runs in place: their projects, marks and downloads.

use std::fs;
use std::process::Command;

use muster_tests::{Browser, Instance, Outcome, until};
use serde_json::json;

use super::log_in;
use super::pages::check_layout;

#[test]
#[ignore = "verify: needs Chromium"]
fn each_project_has_its_columns_and_a_run_has_its_mark_and_downloads() {
    let Some(browser) = Browser::start() else { return };
    let instance = Instance::up();
    let home = tempfile::tempdir().unwrap();
    for (project, metric, runs) in [("speech", "wer", 1), ("vision", "accuracy", 4)] {
        let folder = home.path().join(project);
        fs::create_dir(&folder).unwrap();
        let script = format!("echo step 1 {metric}=0.5; echo $1 > model.pt");
        fs::write(folder.join("train.sh"), script).unwrap();
        for number in 1..=runs {
            let mut run = instance.command(&["run", "--no-install", "--name", project, "--"]);
            run.args(["sh", "train.sh", &number.to_string()]).current_dir(&folder);
            Outcome::of(run.output().unwrap()).ok();
        }
    }
    instance.muster(&["note", "vision@1", "<b>baseline</b>"]).ok();

    let tab = log_in(&browser, &instance);
    tab.go("/jobs");
    tab.wait_for_text("td", "<b>baseline</b>");
    tab.wait_for_text("th", "wer");
    tab.wait_for_text("th", "accuracy");
    let columns = "[...document.querySelectorAll('.results')]
        .map((table) => [...table.querySelectorAll('th.metric')].map((it) => it.textContent.trim()))";
    assert_eq!(tab.run(columns), json!([["accuracy"], ["wer"]]));
    check_layout(&tab);
    tab.click("h2 a", "speech");
    tab.wait("document.querySelectorAll('.results tbody tr').length == 1");

    tab.go("/PyTorchJob/default/vision@1");
    tab.click("button", "Mark");
    tab.wait_for_text("button", "Unmark");
    let described = instance.muster(&["describe", "vision@1", "-o", "json"]).ok().json();
    assert_eq!(described["run"]["isMarked"], true);

    let downloads = home.path().join("downloads");
    tab.call("Page.setDownloadBehavior", json!({"behavior": "allow", "downloadPath": downloads}));
    let saved = |name: &str| {
        let file = downloads.join(name);
        until(name, || fs::metadata(&file).ok().filter(|found| found.len() > 0));
        file
    };
    tab.click("td button", "Download");
    assert_eq!(fs::read_to_string(saved("model.pt")).unwrap(), "1\n");
    tab.click("button", "Download code");
    let mut tar = Command::new("tar");
    tar.arg("-xOf").arg(saved("vision@1-code.tar")).arg("code/train.sh");
    assert!(Outcome::of(tar.output().unwrap()).ok().stdout.contains("accuracy=0.5"));
}
