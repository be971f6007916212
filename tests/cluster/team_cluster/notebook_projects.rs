//! A notebook has the member's project, one Python, and files that can be copied both ways.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use muster_tests::{Browser, Outcome, TeamCluster, environment_with, muster_binary, until};
use serde_json::{Value, json};

use super::notebook_owners::create_notebook;
use super::{apply, run};
use crate::notebooks::Lab;

const IMAGE: &str = "python";
const PACKAGES: &str = "ipywidgets,pytest";
/// What Muster adds to those packages.
const SERVER_PACKAGES: &str = "jupyterlab>=4.2,jupyter-server-proxy";
const HOME_PREFIX: &str = "/home/jovyan/.muster/python3.";

/// Runs a script as the member, in which `muster` is the binary under test.
fn shell(cluster: &TeamCluster, script: &str) -> Outcome {
    cluster.shell(&format!("muster() {{ {} \"$@\"; }}\n{script}", muster_binary().display()))
}

fn in_lab(cluster: &TeamCluster, script: &str) -> Outcome {
    cluster.muster(&["exec", "pod/lab-0", "--", "sh", "-ec", script])
}

fn status(cluster: &TeamCluster) -> Value {
    run(cluster, "get notebook lab -o json").json()["status"].take()
}

/// `muster notebook open`, which is the proxy of its link.
struct Proxy {
    process: Child,
    link: String,
}

impl Proxy {
    fn start(cluster: &TeamCluster) -> Self {
        let mut command = cluster.command(&["notebook", "open", "lab", "--no-open"]);
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let link = BufReader::new(process.stdout.as_mut().unwrap()).lines().next();
        Self { link: link.expect("the notebook starts").unwrap(), process }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
#[ignore = "verify: needs root"]
fn files_are_copied_into_a_notebook_and_back() {
    let Some(cluster) = TeamCluster::up() else { return };
    create_notebook(&cluster, "lab");
    cluster.write("data/a/text", "text");

    let script = "head -c 5000000 /dev/urandom >data/large; ln -s a/text data/link
        muster cp -r data lab:
        muster cp lab:data back
        diff -r --no-dereference data back
        muster cp data/a data/large lab:
        muster cp lab:a lab:large back/a
        cmp data/large back/a/large
        cmp data/a/text back/a/a/text
        muster cp data/a/text data/large lab:new && exit 1
        muster cp lab-0:/home/jovyan/data/a/../link one
        cat one";
    assert_eq!(shell(&cluster, script).ok().stdout, "text");

    for (arguments, expected) in [
        (["cp", "lab:missing", "."], "missing does not exist"),
        (["cp", "one", "lab:missing/"], "missing/ does not exist"),
        (["cp", "data", "lab:data/large"], "which a directory cannot replace"),
        (["cp", "missing", "lab:"], "No such file"),
    ] {
        let refused = cluster.muster(&arguments);
        assert!(refused.code != 0 && refused.stderr.contains(expected), "{refused:#?}");
    }
    assert_eq!(shell(&cluster, "ls -A").ok().stdout, "back\ndata\nobject.json\none\n");
}

#[test]
#[ignore = "long: copies large files"]
fn a_large_copy_survives_a_restart_and_an_interrupted_one_changes_nothing() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    create_notebook(&cluster, "lab");
    shell(&cluster, "truncate -s 9G huge; head -c 300M /dev/urandom >large").ok();
    in_lab(&cluster, "echo old >file; truncate -s 9G huge").ok();
    let has_begun = |cluster: &TeamCluster| {
        let begun = "test -s .muster-cp-*/data";
        until("the copy has begun", || (in_lab(cluster, begun).code == 0).then_some(()));
    };

    for signal in ["TERM", "KILL"] {
        let copy = format!("echo $$ >pid; exec {} cp huge lab:file", muster_binary().display());
        let mut copy = cluster.as_member(Command::new("sh").args(["-c", &copy])).spawn().unwrap();
        has_begun(&cluster);
        cluster.shell(&format!("kill -{signal} $(cat pid); rm pid")).ok();
        assert!(!copy.wait().unwrap().success());
        let is_clean = || in_lab(&cluster, "ls -A; cat file").stdout == "file\nhuge\nold\n";
        until("nothing of the copy is left", || is_clean().then_some(()));
    }

    let script = format!(
        "{} cp lab:huge large &
        until test -s .muster-cp-*/data; do sleep 0.1; done
        kill $!; wait $! || ls -A",
        muster_binary().display()
    );
    assert_eq!(cluster.shell(&script).ok().stdout, "huge\nlarge\nobject.json\n");

    let mut copy = cluster.command(&["cp", "large", "lab:"]).spawn().unwrap();
    has_begun(&cluster);
    cluster.machines.kill(TeamCluster::COORDINATOR);
    cluster.machines.launch(TeamCluster::COORDINATOR);
    assert!(copy.wait().unwrap().success());
    shell(&cluster, "muster cp lab:large back; cmp large back").ok();
}

#[test]
#[ignore = "verify: needs root"]
fn only_a_step_that_asks_for_it_acts_for_the_owner_of_its_run() {
    let Some(cluster) = TeamCluster::up() else { return };
    let scripts = [
        ("with", "muster run -d --name child --image python -- true && ! muster -n default get"),
        ("without", "! muster --server http://127.0.0.1:7460 get"),
    ];
    let mut pipeline = json!({"pipelineInfo": {"name": "access"}, "schemaVersion": "2.1.0"});
    for (name, script) in scripts {
        pipeline["root"]["dag"]["tasks"][name] =
            json!({"taskInfo": {"name": name}, "componentRef": {"name": name}});
        pipeline["components"][name] = json!({"executorLabel": name});
        pipeline["deploymentSpec"]["executors"][name]["container"] =
            json!({"image": "python", "command": ["sh", "-c", script]});
    }
    let executors =
        json!({"with": {"podMetadata": {"annotations": {"muster.dev/api-access": "true"}}}});
    let platform =
        json!({"platforms": {"kubernetes": {"deploymentSpec": {"executors": executors}}}});
    let object = json!({
        "apiVersion": "muster.dev/v1", "kind": "PipelineRun", "metadata": {"name": "access"},
        "spec": {"pipelineSpec": pipeline, "platformSpec": platform},
    });

    apply(&cluster, &object);

    run(&cluster, "pipeline follow access");
    assert_eq!(cluster.wait_for_phase("child", "Succeeded")["user"], "ada");
}

/// Starts a cluster whose member has a project with a script, and creates its notebook.
fn up_with_project(wheels: &[&str]) -> Option<TeamCluster> {
    let packages = format!("{SERVER_PACKAGES},{PACKAGES}");
    let cluster = TeamCluster::up_with_packages(&packages, &[])?;
    let python = environment_with(&packages).join("bin/python");
    cluster.write("job.py", "import os, humanize; print(humanize.ordinal(3), os.listdir())");
    download_wheels(&cluster, &python, wheels);

    let create = format!(
        "export TOKEN=hidden
        muster notebook create lab --detach --image {IMAGE} --packages {PACKAGES} \
         --env GREETING=hello --secret TOKEN --volume results:/results"
    );
    shell(&cluster, &create).ok();
    Some(cluster)
}

/// The machines have no index, so the project brings the packages that the member installs.
fn download_wheels(cluster: &TeamCluster, python: &Path, names: &[&str]) {
    let folder = tempfile::tempdir().unwrap();
    let mut pip = Command::new(python);
    pip.args(["-m", "pip", "download", "--no-deps", "--disable-pip-version-check"]).args(names);
    Outcome::of(pip.current_dir(&folder).output().unwrap()).ok();

    for wheel in std::fs::read_dir(&folder).unwrap().map(Result::unwrap) {
        let copy = cluster.write(&format!("wheels/{}", wheel.file_name().display()), "");
        std::fs::copy(wheel.path(), copy).unwrap();
    }
}

#[test]
#[ignore = "long: JupyterLab in a browser"]
fn jupyterlab_works_on_the_project_with_one_python() {
    let Some(cluster) = up_with_project(&["humanize", "jupyter-resource-usage"]) else { return };
    let Some(browser) = Browser::start_as_member(&cluster) else { return };
    browser.expect_errors("");
    let proxy = Proxy::start(&cluster);
    let mut lab = Lab::at(&browser, &proxy.link);

    lab.expect("!echo $GREETING $TOKEN $(ls -d job.py /results)", "hello hidden /results job.py");
    let page = lab.run("!echo $KF_PIPELINES_UI_ENDPOINT");
    let page = cluster.shell(&format!("curl -fsSk -H 'Accept: text/html' {page}")).ok();
    assert!(page.stdout.contains("/assets/app."), "{page:#?}");
    lab.run("import ipywidgets; ipywidgets.IntSlider(7)");
    lab.tab.wait_for_text(".widget-slider .widget-readout", "7");
    let export =
        "fetch('/notebook/vision/lab/nbconvert/html/Untitled.ipynb').then(it => it.text())";
    assert!(lab.tab.run(export).as_str().unwrap().contains("jp-Notebook"));

    lab.expect("%pip install --no-index -f wheels humanize", "Successfully installed");
    lab.expect("!echo 'def test_a(): import humanize' >test_a.py; pytest -q", "1 passed");
    in_lab(&cluster, "pip install --no-index -f wheels jupyter-resource-usage").ok();

    // The job gets the home without its dot files, and builds no environment.
    let output = lab.run("!muster run -- python job.py");
    for expected in ["environment: the notebook's", "3rd", "'test_a.py'"] {
        assert!(output.contains(expected), "{output}");
    }
    assert!(!output.contains("'.profile'"), "{output}");

    let refused = cluster.muster(&["notebook", "start", "lab", "--detach", "--cpus", "1"]);
    assert!(refused.stderr.contains("muster notebook stop lab"), "{refused:#?}");
    run(&cluster, "notebook stop lab");
    run(&cluster, "notebook start lab --detach --cpus 1");
    let proxy = Proxy::start(&cluster);
    let mut lab = Lab::at(&browser, &proxy.link);

    // The extension that exec has installed shows what its server half measures.
    lab.tab.wait("/Mem: *[1-9]/.test(document.querySelector('#jp-main-statusbar').textContent)");
    lab.expect("import humanize; print(humanize.__file__)", HOME_PREFIX);

    let workspace = lab.tab.run("location.origin + '/notebook/vision/lab/lab/workspaces/new'");
    let tab = browser.open(workspace.as_str().unwrap());
    tab.click(".jp-LauncherCard", "Terminal");
    let command = "shopt -q login_shell && which python pip muster >which";
    // JupyterLab drops what is typed before it has connected to the shell.
    until("the terminal has run the command", || {
        tab.wait("document.querySelector('.xterm-helper-textarea').focus(), true");
        tab.call("Input.insertText", json!({"text": command}));
        let enter = json!({"type": "rawKeyDown", "key": "Enter", "windowsVirtualKeyCode": 13});
        tab.call("Input.dispatchKeyEvent", enter);
        tab.call("Input.dispatchKeyEvent", json!({"type": "keyUp", "key": "Enter"}));
        (in_lab(&cluster, "test -s which").code == 0).then_some(())
    });
    let paths = until("the command has ended", || {
        Some(in_lab(&cluster, "cat which").stdout).filter(|paths| paths.lines().count() == 3)
    });
    assert!(paths.lines().all(|path| path.starts_with(HOME_PREFIX)), "{paths}");
    assert_eq!(in_lab(&cluster, "which python pip muster").ok().stdout, paths);
}

#[test]
#[ignore = "long: JupyterLab in a browser"]
fn a_kernel_dies_alone_and_a_program_in_the_background_prevents_the_idle_stop() {
    let Some(cluster) = up_with_project(&["humanize"]) else { return };
    let Some(browser) = Browser::start_as_member(&cluster) else { return };
    browser.expect_errors("");
    run(&cluster, "notebook stop lab");
    run(&cluster, "notebook start lab --detach --memory-limit 800Mi");
    let proxy = Proxy::start(&cluster);
    let mut lab = Lab::at(&browser, &proxy.link);
    lab.run("kept = 41");

    let kernel = "from jupyter_client.manager import KernelManager
manager = KernelManager(transport='ipc', ip='other')
manager.start_kernel()
client = manager.blocking_client()
client.start_channels()
client.wait_for_ready()
client.execute('x = b\"x\" * 2**30')
print(manager.provisioner.process.wait())";
    let killed = cluster.muster(&["exec", "pod/lab-0", "--", "python", "-c", kernel]).ok();
    assert_eq!(killed.stdout, "-9\n");
    lab.expect("print(kept + 1)", "42");
    until("the kill is an event", || {
        let described = run(&cluster, "describe pod/lab-0").stdout;
        described.contains("reached its memory limit of 800 MiB").then_some(())
    });

    lab.run("import subprocess; busy = subprocess.Popen(['python', '-c', 'while True: pass'])");
    cluster.admin(&["-n", TeamCluster::TEAM, "notebook", "idle-timeout", "5s"]).ok();
    let mut checks = Vec::new();
    until("the notebook was checked three times", || {
        let status = status(&cluster);
        assert_eq!(status["phase"], "Ready");
        checks.push(status["lastActivityCheck"].clone());
        checks.dedup();
        (checks.len() > 3).then_some(())
    });

    lab.run("busy.kill()");
    until("the notebook is stopped", || (status(&cluster)["phase"] == "Stopped").then_some(()));
}

#[test]
#[ignore = "long: installs JupyterLab, and needs root and git"]
fn a_notebook_can_commit_and_gets_no_credentials() {
    let packages = format!("{SERVER_PACKAGES},{PACKAGES}");
    let Some(cluster) = TeamCluster::up_with_packages(&packages, &[]) else { return };
    cluster.write("train.py", "");
    let create = format!(
        "set -e; git init -q; git config user.name Ada; git config user.email ada@site.test
        git remote add origin https://ada:hidden@git.site.test/a; git config http.extraHeader hidden
        echo hidden >notes; git add .; git commit -qm mistake
        git rm -q --cached notes; echo notes >.gitignore
        git add .; git commit -qm first; echo edit >train.py
        muster notebook create lab --detach --image {IMAGE} --packages {PACKAGES}
        muster wait notebook/lab --for=condition=Ready --timeout 120s"
    );
    shell(&cluster, &create).ok();

    let commit = "cd; git status --short; git commit -qam second; git log --format='%an %s'
        git config remote.origin.url; ! grep -r hidden .git";
    let expected = " M train.py\nAda second\nAda first\nhttps://git.site.test/a\n";
    assert_eq!(in_lab(&cluster, commit).ok().stdout, expected);
}
