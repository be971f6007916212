//! A member finds the best training in the web page, and follows a model back to its origin.

use muster_tests::{Browser, Tab, TeamCluster};
use serde_json::json;

use super::browser::{PAGE, publish};
use super::{PIPELINE, run};

/// Its loss falls to the rate. It also reports a metric whose name is markup.
const TRAINING: &str = "
import argparse, muster
parser = argparse.ArgumentParser()
parser.add_argument('--lr', type=float)
rate = parser.parse_args().lr
muster.init('checkpoints')
for step in (1, 2, 3):
    muster.step(step, loss=rate * (4 - step), **{'<img>,=1+1': step})
open('model.txt', 'w').write('weights')
";

pub(super) fn sign_in<'b>(browser: &'b Browser, cluster: &TeamCluster) -> Tab<'b> {
    let token = cluster.read(TeamCluster::TOKEN_FILE);
    let tab = browser.open(PAGE);
    tab.resize(1440);
    tab.fill("#token", token.trim());
    tab.press("Enter");
    tab.wait_for_text(".status", "live · ada");
    tab
}

#[track_caller]
pub(super) fn wait_for_rows(tab: &Tab<'_>, names: &[&str]) {
    tab.wait(&format!(
        "[...document.querySelectorAll('td.name a')].map(one => one.innerText).join() == {}",
        json!(names.join(","))
    ));
}

#[test]
#[ignore = "verify: needs root and Chromium"]
fn the_best_job_is_found_overlaid_and_traced_from_its_model() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    let Some(browser) = Browser::start_as_member(&cluster) else { return };
    publish(&mut cluster);
    cluster.write("train.py", TRAINING);
    for (name, rate) in [("middle", "0.25"), ("best", "0.003177066132548324"), ("worst", "10")] {
        run(&cluster, &format!("run --image python --name {name} -- python train.py --lr {rate}"));
    }
    let foreign = "run --detach -n default --image busybox --name foreign -- true";
    cluster.admin(&foreign.split(' ').collect::<Vec<_>>()).ok();

    let tab = sign_in(&browser, &cluster);
    tab.click("nav a", "Jobs");
    wait_for_rows(&tab, &["worst", "best", "middle"]);
    tab.click("th a", "loss");
    wait_for_rows(&tab, &["best", "middle", "worst"]);
    tab.wait_for_text("tbody tr", "\t0.003177\t");
    tab.wait_for_text("th", "<img>,=1+1");
    assert_eq!(tab.run("document.images.length"), 0);

    tab.fill("[type=search]", "lr<1");
    wait_for_rows(&tab, &["best", "middle"]);
    tab.click("[aria-label='Curves of best']", "");
    tab.click("[aria-label='Curves of middle']", "");
    tab.wait_for_text(".panel h2", "2 selected");
    tab.run("window.isOld = true");
    tab.call("Page.reload", json!({}));
    tab.wait("!window.isOld");
    wait_for_rows(&tab, &["best", "middle"]);
    tab.wait_for_text(".panel figcaption", "loss");
    tab.wait_for_text(".panel .legend", "middle");

    run(&cluster, "model add net best:model.txt --alias production");
    tab.click("nav a", "Models");
    tab.click("td a", "net");
    tab.wait_for_text("tbody tr", "production");
    tab.click(".flow a", "best");
    tab.wait_for_text("h1", "best Succeeded");
    tab.go("/Model/default/net");
    tab.wait_for_text("h1", "Access denied");
}

#[test]
#[ignore = "long: needs root and Chromium, and runs a pipeline and a search"]
fn steps_are_under_their_run_artifacts_have_a_lineage_and_a_search_is_stopped() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    let Some(browser) = Browser::start_as_member(&cluster) else { return };
    publish(&mut cluster);
    cluster.write("pipeline.yaml", PIPELINE);
    run(&cluster, "pipeline run pipeline.yaml -p text=abc");
    let runs = run(&cluster, "get pipelineruns -o json").json();
    let name = runs["items"][0]["metadata"]["name"].as_str().unwrap();
    run(&cluster, &format!("model add net run://{name}/count/model"));

    let tab = sign_in(&browser, &cluster);
    for route in ["/jobs", "/runs"] {
        tab.go(route);
        wait_for_rows(&tab, &[name]);
        tab.wait_for_text("td.parameter", "abc");
        tab.click(".expander", "");
        tab.wait("document.querySelectorAll('.child').length == 2");
    }

    tab.go("/Model/vision/net");
    tab.click("dd a", "run://");
    tab.wait_for_text("h2", "Lineage of model");
    tab.wait_for_text(".flow a", "net@1");
    tab.click(".flow a", "data");
    tab.wait_for_text("h2", "Lineage of data");
    tab.click(".flow a", "make");
    tab.wait_for_text("h2", "make");
    tab.go("/lineage/default/other");
    tab.wait_for_text("h1", "Access denied");

    cluster.write("trial.sh", "echo loss=${1#--lr=}; sleep 1");
    let search = "--search lr=0.1..1.0 --minimize loss --trials 500";
    run(&cluster, &format!("run --detach --image busybox --name tune {search} -- sh trial.sh"));
    tab.go("/Experiment/vision/tune");
    tab.wait_for_text("h1", "tune best loss");
    tab.click(".head button", "Suspend");
    tab.wait_for_text(".lead", "Suspended");
    tab.click(".head button", "Resume");
    tab.wait_for_text(".lead", "Running");
    tab.click(".head button", "Stop");
    tab.click("dialog button", "Stop");
    tab.wait_for_text(".lead", "Stopped with");
    run(&cluster, "wait experiment/tune");
    tab.wait_for_text("tbody tr:first-child", "Succeeded");
}
