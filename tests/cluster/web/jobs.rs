//! A job's life cycle in the web page, from submission to deletion, including failures.

use std::fs;

use muster_tests::{Browser, Instance, Job, Role, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::{FAILED_REQUEST, four_gpus, link, log_in, manifest, submit, with_gpus};

const INVALID_MANIFEST: &str = "apiVersion: v1
kind: ConfigMap
metadata: {name: fine}
---
apiVersion: kubeflow.org/v1
kind: PyTorchJob
metadata:
  name: <b>Wrong</b>
spec:
  pytorchReplicaSpecs:
    Master:
      restartPolicy: Sometimes
      template:
        spec:
          containers:
          - name: pytorch
            image: busybox
            env:
            - name: A
              value: a
            - name: B
              value: [b]
";

#[test]
#[ignore = "verify: needs Chromium"]
fn a_job_is_submitted_blamed_suspended_drained_and_deleted_by_clicks() {
    let Some(browser) = Browser::start() else { return };
    let instance = four_gpus();
    let tab = log_in(&browser, &instance);
    tab.wait_for_text("h1", "0 queued, 0 of 4 GPUs reserved");
    tab.click("nav a", "Submit");
    tab.fill("textarea", INVALID_MANIFEST);
    tab.click("button", "Submit");
    for problem in ["Line 8 name: <b>Wrong</b>", "Line 12 restartPolicy", "Line 22 value: [b]"] {
        tab.wait_for_text(".warns", problem);
    }
    assert_ne!(instance.muster(&["get", "configmap", "fine"]).code, 0, "nothing is applied");
    tab.fill("textarea", "{apiVersion: v1, kind: Secret, metadata: {name: key}}");
    tab.wait_for_text(".warns", "the page does not create a Secret");

    let script = r#"echo "rank $RANK is process $(sh -c 'echo $PPID') here"; exec sleep 3000"#;
    tab.fill(
        "textarea",
        &manifest(&instance, with_gpus(Job::new("ddp", 2, &["bash", "-c", script]), 1)),
    );
    tab.wait_for_text("h1", "\"ddp\" would start now");
    tab.click("button", "Submit");
    tab.wait_for_text("h1", "ddp Running");
    tab.click(".ranks button", "2");
    tab.wait_for_text(".log", "rank 2 is process");
    let pid =
        tab.run(r"Number(document.querySelector('.log').innerText.match(/process (\d+)/)[1])");
    let pid = pid.as_i64().and_then(|pid| i32::try_from(pid).ok()).expect("a number");
    assert!(muster_tests::replica_processes(instance.data()).contains(&pid));
    tab.go("/");
    kill_process(Pid::from_raw(pid).expect("a pid"), Signal::KILL).expect("it runs");
    tab.click(".gpus a", "ddp");
    tab.wait_for_text("h1", "ddp Running restarted after worker-1 failed");
    tab.wait_for_text("h2", "Log before the failure of worker-1 (rank 2), generation 1");
    tab.wait_for_text(".log", &format!("rank 2 is process {pid} here"));
    tab.wait_for_text(".odd", "2");
    tab.wait_for_text("dt", "GPU time lost");

    tab.click("a", "Clone");
    tab.wait_for_text("h1", "would be queued");
    tab.click("button", "Submit");
    tab.wait_for_text("h1", "Queued position 1");
    tab.click("nav a", "Queue");
    tab.wait_for_text("td", "It needs 3 GPUs at once, and 1 is free.");
    tab.click("button", "Delete");
    tab.click("dialog button", "Delete");
    tab.wait_for_text("h1", "Queue 0 queued");

    tab.go("/PyTorchJob/default/ddp");
    tab.click("button", "Suspend");
    tab.wait_for_text("h1", "ddp Suspended");
    instance.wait_for_phase("ddp", "Suspended");
    tab.click("button", "Resume");
    tab.wait("document.querySelector('h1').innerText == 'ddp Running'");
    tab.wait_for_text(".facts div", "Restarts\n1");

    tab.click("nav a", "Nodes");
    tab.click("button", "Drain");
    tab.wait_for_text("dialog", "ddp");
    tab.click("dialog button", "Drain");
    tab.wait_for_text("h1", "1 of 1 node is cordoned");
    instance.wait_for_phase("ddp", "Queued");
    tab.click("button", "Uncordon");
    tab.click(".gpus a", "ddp");
    tab.click("button", "Delete");
    tab.click("dialog button", "Delete");
    tab.wait_for_text("h2", "No jobs yet");
    assert!(instance.job("ddp").is_none());
}

#[test]
#[ignore = "verify: needs Chromium"]
fn a_page_keeps_its_picture_and_its_session_while_the_coordinator_is_dead() {
    let Some(browser) = Browser::start() else { return };
    let mut instance = Instance::up();
    let flag = instance.data().join("flag");
    let script = format!(
        "echo before; until [ -e {} ]; do sleep 0.1; done; echo after; exec sleep 3000",
        flag.display()
    );
    submit(&instance, Job::shell("steady", 0, &script));
    let tab = browser.open(&link(&instance, &["steady"]));
    tab.wait_for_text(".log", "before");
    tab.wait_for_text("h1", "steady Running");
    browser.expect_errors(FAILED_REQUEST);
    instance.kill(Role::Up);
    tab.wait_for_text(".banner", "Muster is not responding");
    tab.wait_for_text("h1", "steady Running");
    tab.click("button", "Suspend");
    tab.wait_for_text("dialog", "Cannot update \"steady\"");
    tab.click("dialog button", "Close");
    instance.start(Role::Up);
    tab.wait_for_text(".status", "live");
    fs::write(flag, "").expect("the file system is writable");
    tab.wait_for_text(".log", "before\nafter");
    instance.muster(&["delete", "steady"]).ok();
    tab.wait_for_text("main", "PyTorchJob \"steady\" was not found");
}

#[test]
#[ignore = "verify: needs Chromium"]
fn odd_logs_links_and_clocks_do_no_harm() {
    let Some(browser) = Browser::start() else { return };
    let instance = Instance::up();
    let mut printed = vec![b'x'; 1 << 20];
    printed.extend(
        b"\n<img src=x> \"'\n\x1b[1;31mred\x1b[0m\n10%\r50%\r100%\nbad\xff\x07\xe2\x80\xaeend\n",
    );
    let file = instance.data().join("printed");
    fs::write(&file, &printed).expect("the file system is writable");
    submit(
        &instance,
        Job::shell("odd", 0, &format!("cat {}; exit 3", file.display())).restart_policy("Never"),
    );
    submit(&instance, Job::new("markup", 0, &["<img src=x>\u{202e}"]).restart_policy("Never"));
    let tab = log_in(&browser, &instance);
    tab.wait_for_text("td", "<img src=x>");
    tab.run("{ const now = Date.now; Date.now = () => now() + 3600e3 }");
    tab.click("td a", "odd");
    tab.wait_for_text("h1", "odd Failed caused by master-0");
    tab.wait_for_text(".log", "xxx […]\n<img src=x> \"'\nred\n100%\nbad���end");
    assert_eq!(tab.run("document.images.length"), 0);
    assert_eq!(tab.run("document.body.innerText.length < 5000"), true);
    assert_eq!(tab.run(r"/Finished\n(\d+ s|1?\d min) ago/.test(document.body.innerText)"), true);

    tab.call(
        "Page.setDownloadBehavior",
        json!({"behavior": "allow", "downloadPath": instance.data()}),
    );
    tab.click("button", "Download log");
    let saved = instance.data().join("odd-master-0-1.log");
    until("all of it is saved", || fs::read(&saved).ok().filter(|saved| saved.ends_with(&printed)));

    for (route, sentence) in [
        ("/nowhere", "There is no such page"),
        ("/Secret/default/key", "no pages for the kind"),
        ("/Job/%zz/a", "There is no namespace"),
        ("/Job/default/<b>", "was not found in namespace \"default\""),
        ("/runs/details/1", "The run 1 was deleted"),
    ] {
        tab.go(route);
        tab.wait_for_text("main", sentence);
        tab.wait_for_text("a", "Back to overview");
    }
    assert_eq!(instance.muster(&["web", "--no-open", "absent"]).code, 3);
}
