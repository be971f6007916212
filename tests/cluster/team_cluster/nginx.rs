//! The page, notebooks and logins behind nginx, with the flags and the block of the manual.

use std::fs;

use muster_tests::{Browser, Net, Tab, TeamCluster, has_programs};
use serde_json::Value;

use super::browser::{address_of, connects, create_notebooks};
use super::run;

const MANUAL: &str = include_str!("../../../docs/operations/reverse-proxy.md");
const PAGE: &str = "https://muster.site.test";

/// Starts nginx with the distribution's main file. The cluster's authority stands in for the
/// site's, because the browser trusts it.
const START: &str = r#"mkdir -p /var/log/nginx /var/lib/nginx /etc/nginx/muster
    cd /etc/nginx/muster; cp $TRUST/ca.crt .; rm -f ../sites-enabled/default
    openssl req -x509 -CA ca.crt -CAkey $TRUST/ca.key -nodes -subj /CN=site -newkey rsa:2048 \
        -keyout site.key -out site.pem -addext basicConstraints=CA:false \
        -addext 'subjectAltName=DNS:*.site.test,DNS:*.notebooks.site.test'
    /usr/sbin/nginx"#;

/// Returns the manual's first block of a language, with the names of this cluster.
fn block(language: &str) -> String {
    let (_, rest) = MANUAL.split_once(&format!("```{language}\n")).expect("it has the block");
    let (block, _) = rest.split_once("```").expect("the block ends");
    let address = Net::address(TeamCluster::COORDINATOR);
    block.replace("example.org", "site.test").replace("10.0.0.1", &address)
}

fn start_nginx(cluster: &mut TeamCluster) {
    let machine = TeamCluster::COORDINATOR;
    let command = block("sh");
    let flags = command.lines().skip(1).flat_map(str::split_whitespace);
    cluster.machines.coordinator_flags.extend(flags.filter(|word| *word != "\\").map(Into::into));
    cluster.machines.kill(machine);
    cluster.machines.launch(machine);
    cluster.machines.wait_for_ready_nodes();

    fs::write(cluster.path(machine, "/etc/nginx/conf.d/muster.conf"), block("nginx")).unwrap();
    let trust = cluster.machines.data(machine).join("trust");
    cluster.shell_on(machine, &format!("TRUST={}; {START}", trust.display())).ok();
    let authority = fs::read_to_string(cluster.path(machine, trust.join("ca.crt"))).unwrap();
    cluster.write("../site.crt", &authority);
    let hosts = format!("echo {} muster.site.test >>/etc/hosts", Net::address(machine));
    cluster.shell_on(TeamCluster::WORKSTATION, &hosts).ok();
}

/// Uploads a manifest of twice the size that nginx accepts by default.
fn upload_manifest(page: &Tab<'_>) -> Value {
    page.run(
        "fetch('/web/submit?namespace=vision', {
            method: 'POST',
            headers: {authorization: `Bearer ${localStorage.session}`},
            body: `#${'x'.repeat(2 << 20)}\\napiVersion: v1\\nkind: ConfigMap\\nmetadata: {name: a}`,
        }).then(answer => answer.status)",
    )
}

#[test]
#[ignore = "long: needs root, nginx, openssl and Chromium"]
fn the_page_notebooks_and_logins_work_behind_the_block_of_the_manual() {
    if !has_programs(&["nginx", "openssl"]) {
        return;
    }
    let Some(mut cluster) = TeamCluster::up() else { return };
    let Some(browser) = Browser::start_as_member(&cluster) else { return };
    start_nginx(&mut cluster);
    run(&cluster, "logout");
    let untrusted = cluster.muster(&["login", PAGE, "--token-file", "../token"]);
    assert!(untrusted.stderr.contains("--ca-file"), "{untrusted:#?}");
    run(&cluster, &format!("login {PAGE} --ca-file ../site.crt --token-file ../token"));
    create_notebooks(&cluster, &["lab"]);
    let config = run(&cluster, "kubeconfig --json").json();
    let server = config["clusters"][0]["cluster"]["server"].as_str().unwrap();
    assert_eq!(server, cluster.machines.servers(), "kubectl trusts only the members");

    let page = browser.open(PAGE);
    page.fill("#token", cluster.read(TeamCluster::TOKEN_FILE).trim());
    page.press("Enter");
    page.wait_for_text(".status", "live · ada");
    page.go("/jobs");
    cluster.write("train.sh", "echo step $((6 * 7)); sleep 600");
    run(&cluster, "run -d --name tuning --image python -- sh train.sh");
    page.wait_for_text("main", "tuning");
    page.go("/PyTorchJob/vision/tuning");
    page.wait_for_text("main", "step 42");
    assert_eq!(upload_manifest(&page), 200);

    let lab = browser.open("https://gateway.site.test/notebook/vision/lab/");
    lab.wait_for_text("h1", "/notebook/vision/lab/ with cookies []");
    assert_eq!(lab.run("location.port"), "", "the notebook is reached through nginx");
    assert!(connects(&lab, &address_of(&lab)));
    let upload = "fetch('a', {method: 'PUT', body: 'x'.repeat(5e6)}).then(answer => answer.text())";
    assert_eq!(lab.run(upload), "5000000");
    let event = "fetch('events').then(it => it.body.getReader().read()).then(it => it.done)";
    assert_eq!(lab.run(event), false);

    browser.expect_errors("Failed to load resource");
    page.call("Page.bringToFront", serde_json::json!({}));
    page.wait_for_text("main", "step 42");
    cluster.admin(&["team", "remove", TeamCluster::TEAM, TeamCluster::MEMBER]).ok();
    lab.wait("socket.readyState == WebSocket.CLOSED");
    page.wait("!document.querySelector('main').innerText.includes('step 42')");
}
