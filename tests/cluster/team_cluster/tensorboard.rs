//! TensorBoard for a job, for a claim and in a notebook, and Jupyter's clients.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};

use muster_tests::{Browser, Tab, TeamCluster, environment_with, until};
use serde_json::json;

use super::browser::{PAGE, at_gateway, publish};
use super::notebook_owners::map_member;
use super::results_table::sign_in;
use super::{apply, run};

const SERVER_PACKAGES: &str = "tensorboard, setuptools<82";
const CLIENT: &str = include_str!("kernel_client.py");
/// Writes one value of `loss`, and another one once the file `more` exists.
const WRITER: &str = "
import os, sys, time
from tensorboard.summary import Writer
writer = Writer('logs/first')
writer.add_scalar('loss', 0.5, 1); writer.flush(); print('written', flush=True)
while sys.argv[1:] == ['wait'] and not os.path.exists('more'): time.sleep(0.1)
writer.add_scalar('loss', 0.25, 2); writer.close()
";

/// Starts a command of the member's that keeps running, and returns the URL that it prints.
fn start(cluster: &TeamCluster, arguments: &[&str]) -> (Child, String) {
    let mut child = cluster.command(arguments).stdout(Stdio::piped()).spawn().unwrap();
    let mut url = String::new();
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut url).unwrap();
    assert!(url.starts_with("http"), "{arguments:?} has printed {url:?}");
    (child, url.trim().to_owned())
}

/// Waits until the tab shows TensorBoard, and its server has these values of `loss`.
fn wait_for_loss(tab: &Tab<'_>, run: &str, values: &str) {
    tab.wait_for_text("tb-webapp", "loss");
    tab.wait(&format!(
        "fetch('data/plugin/scalars/scalars?tag=loss&run={run}').then(reply => reply.json())
            .then(points => points.map(point => point[2]).join() == '{values}')"
    ));
}

#[test]
#[ignore = "long: TensorBoard in a browser"]
fn tensorboard_follows_a_job_and_ends_with_its_command() {
    environment_with(SERVER_PACKAGES);
    let Some(mut cluster) = TeamCluster::up() else { return };
    publish(&mut cluster);
    map_member(&cluster);
    cluster.write("train.py", WRITER);
    let job = ["run", "--detach", "--name", "train", "--image", "python", "--packages"];
    cluster
        .muster(&[&job[..], &[SERVER_PACKAGES, "--", "python", "train.py", "wait"]].concat())
        .ok();
    cluster.wait_for_logs("train", "written", 1);

    let Some(browser) = Browser::start_as_member(&cluster) else { return };
    browser.expect_errors("");
    let (mut command, url) = start(&cluster, &["tensorboard", "train", "--no-open"]);
    let tab = browser.open(&url);
    wait_for_loss(&tab, "logs/first", "0.5");
    run(&cluster, "exec train -- touch more");
    wait_for_loss(&tab, "logs/first", "0.5,0.25");

    cluster.shell("kill -INT $(pgrep -f 'muste[r] tensorboard train')").ok();
    assert!(command.wait().unwrap().success());
    until("it is deleted", || {
        (cluster.muster(&["get", "tensorboard/train"]).code != 0).then_some(())
    });

    let missing = cluster.muster(&["tensorboard", "train:nothing", "--no-open"]);
    assert!(missing.code == 1 && missing.stderr.contains("nothing"), "{missing:#?}");

    let page = sign_in(&browser, &cluster);
    page.go("/PyTorchJob/vision/train");
    page.click(".head a", "TensorBoard");
    page.click("button", "Create");
    page.wait_for_text("h1", "train Ready");
    page.go("/PyTorchJob/vision/train");
    page.click(".head a", "TensorBoard");
    page.run("window.open = (url) => { window.opened = url }");
    page.click("button", "Open");
    page.wait("window.opened != null");
    page.load(page.run("opened").as_str().unwrap());
    wait_for_loss(&page, "logs/first", "0.5,0.25");
}

#[test]
#[ignore = "long: JupyterLab and TensorBoard in a browser"]
fn an_editor_starts_tensorboard_in_a_notebook_and_only_its_users_see_it() {
    let packages = format!("jupyterlab>=4.2, {SERVER_PACKAGES}, jupyter-server-proxy");
    environment_with(&packages);
    environment_with(SERVER_PACKAGES);
    let client = environment_with("jupyter-kernel-client");
    let Some(mut cluster) = TeamCluster::up() else { return };
    publish(&mut cluster);
    let create = ["notebook", "create", "lab", "--detach", "--image", "python"];
    cluster.muster(&[&create[..], &["--packages", SERVER_PACKAGES]].concat()).ok();
    run(&cluster, "wait notebook/lab --for=condition=Ready --timeout 240s");

    let (mut proxy, url) = start(&cluster, &["notebook", "url", "lab"]);
    let code = format!(
        "{WRITER}
from IPython.utils.capture import capture_output
%load_ext tensorboard
with capture_output() as shown: get_ipython().run_line_magic('tensorboard', '--logdir logs')
shown = str([it.data for it in shown.outputs])
assert '/notebook/vision/lab/proxy/6006/' in shown, shown
with capture_output(): get_ipython().run_line_magic('tensorboard', '--logdir logs --bind_all')"
    );
    cluster.write("client.py", CLIENT);
    cluster.write("cell.py", &code);
    let python = client.join("bin/python");
    let ran = cluster.shell(&format!("{} client.py '{url}' \"$(cat cell.py)\"", python.display()));
    assert_eq!(ran.ok().stdout, "written\n");

    // The token is of no use to another user of the workstation.
    let fetched = cluster.shell_on(TeamCluster::WORKSTATION, &format!("curl -s '{url}'"));
    assert!(fetched.stdout.contains("another user"), "{fetched:#?}");
    proxy.kill().unwrap();
    proxy.wait().unwrap();

    let Some(browser) = Browser::start_as_member(&cluster) else { return };
    browser.expect_errors("");
    let tab = browser.open(&at_gateway("lab/proxy/6006/"));
    tab.wait(&format!("location.origin == '{PAGE}'"));
    tab.fill("#token", cluster.read(TeamCluster::TOKEN_FILE).trim());
    tab.press("Enter");
    wait_for_loss(&tab, "first", "0.5,0.25");

    // The port and the proxy are closed to other programs of the node.
    let node = run(&cluster, "get notebook lab -o json").json()["status"]["node"].take();
    let node = TeamCluster::NODES[usize::from(node == "node-2")];
    let direct = cluster.shell_on(node, "curl -s http://127.0.0.1:6006/data/runs || true").ok();
    assert!(!direct.stdout.contains("first"), "{direct:#?}");
    let on_request = cluster.shell_on(node, "curl -fsS http://127.0.0.1:6007/data/runs").ok();
    assert!(on_request.stdout.contains("first"), "--bind_all has no effect: {on_request:#?}");
    let other = "python3 -m http.server 8123 >/dev/null 2>&1 &
        curl -s --retry 20 --retry-connrefused http://127.0.0.1:8123/";
    cluster.shell_on(node, other).ok();
    for path in ["8123", "absolute/8123", "127.0.0.1:8123", "7461"] {
        let status = format!("fetch('../{path}/').then(reply => reply.status)");
        assert_eq!(tab.run(&status), 403, "{path}");
    }

    let tensorboard = json!({
        "apiVersion": "tensorboard.kubeflow.org/v1alpha1", "kind": "Tensorboard",
        "metadata": {"name": "curves"}, "spec": {"logspath": "pvc://lab-workspace/logs"},
    });
    apply(&cluster, &tensorboard);
    run(&cluster, "wait tensorboard/curves --for=condition=Ready --timeout 240s");
    let curves = browser.open(&at_gateway("tensorboard.curves/"));
    wait_for_loss(&curves, "first", "0.5,0.25");
    assert_ne!(curves.run("location.origin"), tab.run("location.origin"));
}
