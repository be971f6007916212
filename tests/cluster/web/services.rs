//! The pages of inference services and notebooks.

use muster_tests::{Browser, Instance};

use super::pages::check_layout;
use super::{apply, log_in};

const SERVICE: &str = "apiVersion: serving.kserve.io/v1beta1
kind: InferenceService
metadata: {name: files}
spec:
  predictor:
    containers:
    - name: kserve-container
      image: busybox
      command: [python3, -m, http.server, '8080']
      resources: {requests: {cpu: 100m, memory: 64Mi}}
";

#[test]
#[ignore = "verify: needs Chromium"]
fn a_service_shows_its_revision_and_a_notebook_is_created_stopped_and_started() {
    let Some(browser) = Browser::start() else { return };
    if !muster_tests::has_programs(&["python3"]) {
        return;
    }
    let instance = Instance::up();
    apply(&instance, SERVICE);
    let tab = log_in(&browser, &instance);
    tab.click("nav a", "Services");
    tab.click("td a", "files");
    tab.wait_for_text("h2", "Revisions");
    tab.wait_for_text("tr", "files-predictor-00001");
    tab.wait_for_text("h1", "files Ready 1 replica");
    check_layout(&tab);

    // No node has this many GPUs, so no environment is built.
    tab.click("nav a", "Notebooks");
    for (field, text) in [("name", "scratch"), ("gpus", "99"), ("memory", "lots")] {
        tab.fill(&format!("[name={field}]"), text);
    }
    tab.click("button", "Create");
    tab.wait_for_text("label [role=alert]", "lots");
    check_layout(&tab);
    tab.fill("[name=memory]", "64Mi");
    tab.click("button", "Create");
    tab.wait_for_text("h1", "scratch Waiting");
    tab.click("button", "Stop");
    tab.click("dialog button", "Stop");
    tab.wait_for_text("h1", "scratch Stopped");
    tab.click("button", "Start");
    tab.wait_for_text("h1", "scratch Waiting");
}
