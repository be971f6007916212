//! Volumes, data sets, TensorBoards and members in the web page, for each role in a team.

use std::fs;

use muster_tests::{Browser, Tab, TeamCluster, until};
use serde_json::json;

use super::browser::publish;
use super::results_table::sign_in;
use super::{apply, run};
use crate::web::pages::check_layout;

const FILE: &str = "<img src=x> #?&%.html";
const CONTENT: &str = "<img src=x><script>document.title = 'ran'</script>";
const SOURCES: [&str; 3] =
    ["/PersistentVolumeClaim/vision/results", "/DataSet/vision/digits", "/Model/vision/net"];
const SCRIPT: &str = "import os, pathlib, helper
print(helper.TEXT, os.environ['MODE'], os.environ['TOKEN'][::-1], open('config.json').read())
print(*[path.read_text() for top in ('/results', '/digits') for path in pathlib.Path(top).rglob('*.html')])
";

#[test]
#[ignore = "long: needs root and Chromium, and visits the pages in three roles"]
fn a_member_uses_volumes_and_data_sets_and_a_viewer_only_lists_them() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    let Some(browser) = Browser::start_as_member(&cluster) else { return };
    publish(&mut cluster);
    let set_role = |role| cluster.admin(&["team", "add", "vision", "ada", "--role", role]).ok();
    let tab = sign_in(&browser, &cluster);
    tab.go("/volumes");
    tab.fill("[name=name]", "results");
    tab.click("button", "Create");
    tab.wait_for_text("h1", "results Bound");
    tab.go("/datasets");

    cluster.write(&format!("files/<b>logs/{FILE}"), CONTENT);
    cluster.write("files/zero", "");
    run(&cluster, "run --image busybox --name fill --volume results:/out -- cp -r files/. /out");
    run(&cluster, "data add digits files");
    run(&cluster, "model add net files");
    tab.wait_for_text("td a", "digits");
    for source in SOURCES {
        browse(&cluster, &tab, source);
    }
    create_notebook(&cluster, &tab);
    run_script(&cluster, &tab);

    tab.go("/tensorboards");
    tab.fill("[name=name]", "curves");
    tab.fill("[name=logspath]", "logs");
    tab.click("button", "Create");
    tab.wait_for_text("label [role=alert]", "pvc://");
    tab.fill("[name=logspath]", "job://absent/<b>logs");
    tab.click("button", "Create");
    tab.wait_for_text(".lead", "The logs cannot be found");

    tab.go("/members");
    tab.wait_for_text(".lead", "Only the admins of a team");
    set_role("admin");
    tab.wait_for_text("tr", "ada\tUser\tadmin\tvision");
    check_layout(&tab);

    set_role("viewer");
    tab.wait_for_text(".facts", "viewer of vision");
    let lists = [("/volumes", "results"), ("/tensorboards", "<b>logs"), ("/notebooks", "lab")];
    let details = SOURCES.map(|source| (source, "requires the editor role"));
    for (route, text) in lists.into_iter().chain(details) {
        tab.go(route);
        tab.wait_for_text("main", text);
        assert_eq!(tab.run("document.querySelectorAll('main :is(form, button)').length"), 0);
    }
}

fn browse(cluster: &TeamCluster, tab: &Tab<'_>, route: &str) {
    let downloads = format!("{}/downloads{route}", TeamCluster::PROJECT);
    tab.call("Page.setDownloadBehavior", json!({"behavior": "allow", "downloadPath": downloads}));
    let wait_for_download = |suffix: &str| {
        until(suffix, || {
            let files = fs::read_dir(cluster.path(TeamCluster::WORKSTATION, &downloads)).ok()?;
            let file =
                files.flatten().find(|it| it.file_name().to_string_lossy().ends_with(suffix))?;
            fs::read_to_string(file.path()).ok().filter(|text| text.contains(CONTENT))
        })
    };

    tab.go(route);
    tab.click(".files button", "Download all");
    assert!(wait_for_download(".tar").contains(&format!("files/<b>logs/{FILE}")));
    check_layout(tab);

    tab.click(".files a", "<b>logs/");
    tab.click(".files a", FILE);
    tab.wait_for_text(".document", CONTENT);
    assert_eq!(tab.run("document.querySelectorAll('main :is(img, script, iframe)').length"), 0);
    tab.click(".files button", "Download");
    assert_eq!(wait_for_download(".html"), CONTENT);
}

#[track_caller]
fn select(tab: &Tab<'_>, name: &str, text: &str) {
    tab.wait(&format!(
        "(list => {{
            [...list.options].find(option => option.text == '{text}').selected = true;
            return list.dispatchEvent(new Event('change'));
        }})(document.querySelector('[name={name}]'))"
    ));
}

fn create_notebook(cluster: &TeamCluster, tab: &Tab<'_>) {
    let pod_default = json!({
        "apiVersion": "kubeflow.org/v1alpha1", "kind": "PodDefault", "metadata": {"name": "proxy"},
        "spec": {"desc": "<b>Proxy", "selector": {"matchLabels": {"proxy": "on"}}},
    });
    apply(cluster, &pod_default);
    tab.go("/notebooks");
    tab.fill("[name=name]", "lab");
    // No node has this many CPUs, so no environment is built.
    tab.fill("[name=cpus]", "999");
    select(tab, "listedImage", "jupyter");
    select(tab, "volume", "results");
    select(tab, "volume", "digits@1");
    tab.fill("[aria-label='Mount path of digits@1']", "/data");
    tab.click("label", "<b>Proxy");
    check_layout(tab);
    tab.click("button", "Create");
    tab.wait_for_text("h1", "lab Waiting");

    let notebook = run(cluster, "get notebook lab -o json").json();
    let pod = &notebook["spec"]["template"]["spec"];
    assert_eq!(notebook["metadata"]["labels"]["proxy"], "on");
    assert_eq!(notebook["metadata"]["annotations"]["muster.dev/mounts"], "data://digits@1:/data");
    assert_eq!(pod["volumes"][0]["persistentVolumeClaim"]["claimName"], "results");
    assert_eq!(pod["containers"][0]["volumeMounts"][0]["mountPath"], "/mnt/results");
    assert!(pod["containers"][0]["image"].as_str().unwrap().ends_with("/jupyter"));
}

fn run_script(cluster: &TeamCluster, tab: &Tab<'_>) {
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "hub"},
        "stringData": {"token": "terces"},
    });
    apply(cluster, &secret);
    tab.go("/editor");
    tab.call("Page.setInterceptFileChooserDialog", json!({"enabled": true}));
    // The last two have texts that a container's command would otherwise expand.
    for (button, name, text) in [
        ("Script", "main.py", SCRIPT),
        ("Add files", "helper.py", "TEXT = '<b>$$ $(HOME) {{$}}'"),
        ("Add files", "config.json", r#"{"Concat": ["a"]}"#),
    ] {
        cluster.write(name, text);
        tab.click("button", button);
        tab.choose_file("#file-chooser", &format!("{}/{name}", TeamCluster::PROJECT));
        tab.wait_for_text("summary", name);
        assert_eq!(
            tab.run(&format!("document.querySelector('[name=\"file:{name}\"]').value")),
            text
        );
    }

    for (form, values) in [
        ("variables", &["MODE", "replaced"][..]),
        ("variables", &["MODE", "$(HOME)"]),
        ("secrets", &["TOKEN", "hub", "token"]),
        ("volumes", &["/results", "results"]),
        ("volumes", &["/digits", "digits@1"]),
    ] {
        for (position, value) in (1..).zip(values) {
            tab.fill(&format!("[name={form}] input:nth-of-type({position})"), value);
        }
        tab.press("Enter");
    }
    tab.wait_for_text(".check-state", "Ready to run");
    check_layout(tab);

    tab.click(".head button", "Run");
    tab.wait_for_text("h1", "Succeeded");
    tab.click(".step", "main");
    tab.wait_for_text(".log", r#"<b>$$ $(HOME) {{$}} $(HOME) secret {"Concat": ["a"]}"#);
    tab.wait_for_text(".log", &format!("{CONTENT} {CONTENT}"));
}
