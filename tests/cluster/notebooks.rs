//! Notebooks: their life with kubectl, and JupyterLab in a browser.

use muster_tests::{Browser, Instance, Role, Tab, until, write_executable};
use serde_json::{Value, json};

use crate::kubernetes::Clients;

const MINIMAL_IMAGE: &str = "ghcr.io/kubeflow/kubeflow/notebook-servers/jupyter:latest";
/// The status bar names the kernel only once the document has one. A cell that is run earlier is
/// dropped.
const KERNEL_IS_IDLE: &str =
    "document.querySelector('#jp-main-statusbar').textContent.includes('(ipykernel) | Idle')";
const KERNEL_IS_CONNECTED: &str = "fetch('/notebook/default/notebook/api/kernels')
    .then(reply => reply.json()).then(kernels => kernels.some(kernel => kernel.connections > 0))";

fn apply(clients: &Clients, objects: &[Value]) {
    let file = clients.instance.data().join("objects.json");
    let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
    std::fs::write(&file, list.to_string()).unwrap();
    clients.run(&["apply", "-f", &file.to_string_lossy()]).ok();
}

/// A notebook whose server is a shell script.
fn notebook(name: &str, script: &str) -> Value {
    let container = json!({"name": name, "image": "busybox", "command": ["sh", "-c", script]});
    json!({
        "apiVersion": "kubeflow.org/v1beta1", "kind": "Notebook", "metadata": {"name": name},
        "spec": {"template": {"spec": {"containers": [container]}}},
    })
}

fn wait_for_phase(instance: &Instance, name: &str, phase: &str) -> Value {
    until(&format!("notebook {name} is {phase}"), || {
        let notebook = instance.muster(&["get", "notebook", name, "-o", "json"]);
        (notebook.code == 0)
            .then(|| notebook.json())
            .filter(|found| found["status"]["phase"] == phase)
    })
}

#[test]
fn a_notebook_whose_server_exits_shows_its_output() {
    let instance = Instance::up();
    let file = instance.data().join("notebook.json");
    let manifest = notebook("serverless", "echo no jupyter here; exit 3");
    std::fs::write(&file, manifest.to_string()).unwrap();

    instance.muster(&["apply", "-f", &file.to_string_lossy()]).ok();

    let status = wait_for_phase(&instance, "serverless", "Failing")["status"].take();
    assert!(status["message"].as_str().unwrap().contains("no jupyter here"), "{status:#}");
}

/// Runs its arguments as root of a container that may create no namespaces.
const IN_CONTAINER: &str = "exec unshare --user --map-root-user sh -ec '
    echo 0 >/proc/sys/user/max_user_namespaces
    exec setpriv --bounding-set -sys_admin \"$@\"' sh";

/// Starts the instance as root of a container that may mount nothing.
pub(crate) fn up_in_container(mut instance: Instance) -> Option<Instance> {
    if !rustix::process::geteuid().is_root() {
        muster_tests::skip!(Machine, "it takes root to imitate a container");
        return None;
    }
    let folder = tempfile::tempdir().unwrap();
    let wrapper = folder.path().join("muster");
    let binary = muster_tests::muster_binary().display();
    write_executable(&wrapper, &format!("#!/bin/sh\n{IN_CONTAINER} {binary} \"$@\""));

    instance.binary = Some(wrapper);
    instance.start(Role::Up);
    instance.binary = None;
    instance.wait_until_ready();
    Some(instance)
}

#[test]
#[ignore = "verify: needs root"]
fn a_notebook_in_a_rented_container_has_its_claim_as_its_home() {
    let Some(instance) = up_in_container(Instance::new()) else { return };

    // The last word makes the script count as Muster's server.
    let script = "echo home $HOME in $PWD; test -s $KUBECONFIG || echo $HOME lacks it; exit 3";
    let mut manifest = notebook("rented", script);
    let container = &mut manifest["spec"]["template"]["spec"]["containers"][0];
    container["command"] = json!(["sh", "-c", script, "muster_notebook"]);
    container["env"] = json!([{"name": "HOME", "value": "/home/jovyan"}]);
    instance.apply("notebook.json", &manifest.to_string()).ok();

    let status = wait_for_phase(&instance, "rented", "Failing")["status"].take();
    let message = status["message"].as_str().unwrap();
    let home = instance.data().join("agent/claims/default/rented-workspace");
    let expected = format!("home {0} in {0}", home.display());
    assert!(message.contains(&expected) && !message.contains("lacks it"), "{message}");

    let refused = instance.muster(&["run", "--volume", "results:/muster-results", "--", "true"]);
    assert!(refused.stderr.contains("start the container that this node runs in"), "{refused:#?}");
}

#[test]
#[ignore = "verify: needs kubectl"]
fn a_notebook_keeps_its_home_and_says_why_it_is_not_ready() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let instance = &clients.instance;
    let server = "echo $GREETING $NB_PREFIX >>starts; exec python3 -m http.server 8888";
    let mut own = notebook("own", server);
    own["metadata"]["labels"] = json!({"greet": "true"});
    own["metadata"]["annotations"] = json!({"notebooks.kubeflow.org/http-rewrite-uri": "/"});
    let mut second = own.clone();
    second["metadata"]["name"] = "second".into();
    let pod_default = json!({
        "apiVersion": "kubeflow.org/v1alpha1", "kind": "PodDefault", "metadata": {"name": "greet"},
        "spec": {"selector": {"matchLabels": {"greet": "true"}}, "env": [{"name": "GREETING", "value": "hello"}]},
    });
    let mut unclaimed = notebook("unclaimed", server);
    unclaimed["spec"]["template"]["spec"]["volumes"] =
        json!([{"name": "data", "persistentVolumeClaim": {"claimName": "missing"}}]);
    let serverless = notebook("serverless", "echo no jupyter here; exit 3");
    apply(&clients, &[pod_default, own, second, unclaimed, serverless]);

    // Both listen on port 8888.
    clients
        .run(&[
            "wait",
            "--for=condition=Ready",
            "--timeout=200s",
            "notebook/own",
            "notebook/second",
        ])
        .ok();
    clients.run(&["annotate", "notebook/own", "kubeflow-resource-stopped=now"]).ok();
    let stopped = wait_for_phase(instance, "own", "Stopped");
    assert_eq!(stopped["status"]["readyReplicas"], 0);
    instance.muster(&["notebook", "start", "own", "--no-open"]).ok();
    let starts = instance.muster(&["exec", "pod/own-0", "--", "cat", "/home/jovyan/starts"]).ok();
    assert_eq!(starts.stdout, "hello /notebook/default/own\n".repeat(2));

    // Its programs call the services of its namespace without a token. Neither of these exists.
    let gateway = crate::gateway::gateway_url(instance);
    for (url, status) in [
        (format!("{gateway}/serving/default/iris"), "404"),
        ("$MUSTER_GATEWAY/serving/other/iris".to_owned(), "403"),
    ] {
        let call =
            format!("python3 -c 'import sys, urllib.request as r; r.urlopen(sys.argv[1])' {url}");
        let called = instance.muster(&["exec", "pod/own-0", "--", "sh", "-c", &call]);
        assert!(called.stderr.contains(&format!("HTTP Error {status}")), "{called:#?}");
    }

    for (name, phase, expected) in [
        ("unclaimed", "Waiting", "PersistentVolumeClaim missing does not exist"),
        ("serverless", "Failing", "no jupyter here"),
        ("serverless", "Failing", "must start a server on port 8888"),
    ] {
        let status = wait_for_phase(instance, name, phase)["status"].take();
        assert!(status["message"].as_str().unwrap().contains(expected), "{status:#}");
    }
    let opened = instance.muster(&["notebook", "open", "serverless", "--no-open"]);
    assert!(opened.code == 1 && opened.stderr.contains("no jupyter here"), "{opened:#?}");
}

/// JupyterLab with an open notebook.
pub(crate) struct Lab<'b> {
    pub(crate) tab: Tab<'b>,
    cells: usize,
}

impl<'b> Lab<'b> {
    /// Runs `muster notebook` with `arguments`, follows the link, and creates a document.
    fn open(browser: &'b Browser, instance: &Instance, arguments: &[&str]) -> Self {
        let folder: &[&str] = if arguments[0] == "create" { &["--no-folder"] } else { &[] };
        let arguments = [&["notebook"], arguments, folder, &["--no-open", "-o", "json"]].concat();
        let link = instance.muster(&arguments).ok().json();
        Self::at(browser, link["url"].as_str().unwrap())
    }

    /// Follows a link, and creates a document.
    pub(crate) fn at(browser: &'b Browser, link: &str) -> Self {
        let tab = browser.open(link);
        tab.wait("document.querySelector('#jp-main-dock-panel') != null");
        tab.run(
            "window.isOld = true; \
            location.replace(location.pathname.replace(/\\/lab(\\/.*)?$/, '/lab?reset'))",
        );
        tab.wait("!window.isOld");
        tab.click(".jp-LauncherCard[data-category=Notebook]", "Python 3");
        tab.wait(KERNEL_IS_IDLE);
        Self { tab, cells: 0 }
    }

    /// Runs a line of code in a new cell, and returns its output.
    #[track_caller]
    pub(crate) fn run(&mut self, code: &str) -> String {
        let cell = format!("document.querySelectorAll('.jp-Notebook .jp-Cell')[{}]", self.cells);
        self.cells += 1;
        self.tab.wait(&format!("{cell}.querySelector('.cm-content').focus(), true"));
        self.tab.call("Input.insertText", json!({"text": code}));
        let shift_enter = json!({"type": "rawKeyDown", "key": "Enter", "windowsVirtualKeyCode": 13, "modifiers": 8});
        self.tab.call("Input.dispatchKeyEvent", shift_enter);
        self.tab.wait(&format!("/\\d/.test({cell}.querySelector('.jp-InputPrompt').textContent)"));
        let output = self.tab.run(&format!("{cell}.querySelector('.jp-OutputArea').textContent"));
        output.as_str().unwrap().to_owned()
    }

    #[track_caller]
    pub(crate) fn expect(&mut self, code: &str, expected: &str) {
        let output = self.run(code);
        assert!(output.contains(expected), "{code}: {output}");
    }
}

/// Starts a browser that ignores the requests which fail while components are down.
fn browser() -> Option<Browser> {
    Browser::start().inspect(|browser| browser.expect_errors(""))
}

#[test]
#[ignore = "long: JupyterLab in a browser"]
fn kernels_survive_restarts_and_packages_survive_a_stop() {
    let Some(browser) = browser() else { return };
    let mut instance = Instance::up_separately();
    let mut lab = Lab::open(&browser, &instance, &["create", "--image", MINIMAL_IMAGE]);
    lab.expect("import os; count = 40; server = os.getppid(); print(os.getcwd())", "/home/jovyan");
    for (role, expected) in [(Role::Coordinator, "count=41"), (Role::Agent, "count=42")] {
        instance.kill(role);
        instance.start(role);
        instance.wait_for_node();
        lab.tab.wait(KERNEL_IS_CONNECTED);
        lab.expect("count += 1; print(f'{count=}')", expected);
    }
    let server = lab.run("print(server)");
    let started = "fetch(location.pathname.replace(/\\/lab(\\/.*)?$/, '/api/status')).then(reply \
        => reply.json()).then(status => status.started)";
    let before = lab.tab.run(started);
    instance
        .muster(&[
            "exec",
            "pod/notebook-0",
            "--",
            "sh",
            "-c",
            &format!("kill -9 {}", server.trim()),
        ])
        .ok();
    lab.tab.wait(&format!("{started}.then(started => started > {before})"));
    lab.tab.wait(KERNEL_IS_CONNECTED);
    lab.expect("count += 1; print(f'{count=}')", "count=43");

    lab.expect("%pip install iniconfig", "Successfully installed");
    instance.muster(&["notebook", "stop"]).ok();
    let mut lab = Lab::open(&browser, &instance, &["start"]);
    lab.expect("import iniconfig; print(iniconfig.__file__)", "/home/jovyan/");

    // The open tab does not keep the notebook running.
    instance.muster(&["notebook", "idle-timeout", "5s"]).ok();
    wait_for_phase(&instance, "notebook", "Stopped");
}

#[test]
#[ignore = "long: JupyterLab with Kubeflow's clients"]
fn clients_work_in_a_cell_without_arguments() {
    let Some(browser) = browser() else { return };
    let instance = Instance::up();
    let packages = "kfp, kubeflow, kubeflow-training";
    let mut lab = Lab::open(
        &browser,
        &instance,
        &["create", "--image", MINIMAL_IMAGE, "--packages", packages],
    );
    let clients =
        std::fs::read_to_string(crate::kubernetes::script("notebook_clients.py")).unwrap();
    lab.expect(&format!("exec({})", json!(clients)), "all clients work");
    lab.expect("!muster get", "from-a-cell");
    lab.expect("!muster -n other get", "M1014");
    instance.wait_for_phase("from-a-cell", "Succeeded");
}

#[test]
#[ignore = "long: JupyterLab with Katib's client"]
fn katibs_client_tunes_a_function_from_a_cell() {
    let Some(browser) = browser() else { return };
    let instance = Instance::up();
    let create =
        ["create", "--image=jupyter/minimal-notebook", "--packages=kubeflow-katib, kubernetes<36"];
    let mut lab = Lab::open(&browser, &instance, &create);
    for line in [
        "from kubeflow import katib; client = katib.KatibClient()",
        "def objective(parameters): print('loss=' + parameters['x'])",
        "client.tune('from-a-cell', objective=objective, base_image='none', parameters={'x': katib.search.categorical(['1', '2'])}, \
         algorithm_name='grid', objective_metric_name='loss', objective_type='minimize', \
         max_trial_count=2, parallel_trial_count=2)",
        "client.wait_for_experiment_condition('from-a-cell', polling_interval=1);",
    ] {
        let output = lab.run(line);
        assert!(!output.contains("Traceback"), "{line}: {output}");
    }
    let best = "print('best', \
        client.get_optimal_hyperparameters('from-a-cell').parameter_assignments[0].value)";
    lab.expect(best, "best 1");
}

#[test]
#[ignore = "long: JupyterLab with SciPy, PyTorch and TensorFlow"]
fn the_default_images_and_that_of_tensorflow_have_their_libraries() {
    let Some(browser) = browser() else { return };
    let instance = Instance::up_with(&["--capacity", "nvidia.com/gpu=1"]);
    let tensorflow = format!("--image={}", MINIMAL_IMAGE.replace(':', "-tensorflow:"));
    let cases: [(&[&str], &str); 3] = [
        (
            &["scipy"],
            "import ipywidgets, kfp, kubeflow.trainer, pyarrow, sklearn, tqdm, numpy; \
            total = numpy.ones(42).sum()",
        ),
        (&["torch", "--gpus=1"], "import kfp, torchvision, torch; total = torch.ones(42).sum()"),
        (
            &["tensorflow", &tensorflow],
            "import tensorflow as tf; total = tf.reduce_sum(tf.ones(42))",
        ),
    ];
    for (arguments, code) in cases {
        let mut lab = Lab::open(&browser, &instance, &[&["create"], arguments].concat());
        lab.expect(&format!("{code}; print(f'total={{int(total)}}')"), "total=42");
        instance.muster(&["notebook", "delete", arguments[0]]).ok();
    }
}
