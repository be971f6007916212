//! A login is enough for kubectl, the SDKs and the gateway, also with the site's certificates.

use std::path::Path;
use std::process::Command;

use muster_tests::{Net, Outcome, TeamCluster, muster_binary, until};
use serde_json::json;

use super::{apply, run};
use crate::kubernetes::clients;

const CLIENTS: &str = include_str!("workstation_clients.py");

/// Defines `issue NAME HOST KEY_OPTIONS...`, which writes a pair to the folder `NAME`.
const SITE_AUTHORITY: &str = r#"mkdir -p /etc/site; cd /etc/site; umask 077
    [ -e ca.crt ] || openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
        -subj /CN=site -keyout ca.key -out ca.crt -addext keyUsage=keyCertSign
    issue() {
        name=$1 host=$2; shift 2; mkdir $name
        openssl req -x509 -CA ca.crt -CAkey ca.key -nodes -subj /CN=$name -newkey "$@" \
            -keyout $name/tls.key -out $name/tls.crt \
            -addext "subjectAltName=DNS:$host" -addext basicConstraints=CA:false
    }"#;

/// Runs a script as a member who has `muster` on the path, and has not chosen a namespace.
fn shell(cluster: &TeamCluster, script: &str) -> Outcome {
    let folder = muster_binary().parent().expect("a file").display().to_string();
    cluster.shell(&format!("unset MUSTER_NAMESPACE; PATH={folder}:$PATH\n{script}"))
}

/// Starts a service that answers the openai client's request for its models.
fn serve_models(cluster: &TeamCluster) {
    let server = r#"cd /tmp; mkdir -p openai/v1
        echo '{"data": [{"id": "chat"}]}' > openai/v1/models; exec python -m http.server 8080"#;
    let container =
        json!({"name": "kserve-container", "image": "python", "command": ["sh", "-c", server]});
    let service = json!({
        "apiVersion": "serving.kserve.io/v1beta1", "kind": "InferenceService",
        "metadata": {"name": "chat"}, "spec": {"predictor": {"containers": [container]}},
    });
    apply(cluster, &service);
    run(cluster, "wait isvc/chat --timeout 120s");
}

/// Restarts the coordinator with an ECDSA certificate for its API and an RSA wildcard for its
/// gateway, and gives the member the site's authority.
fn use_site_certificates(cluster: &mut TeamCluster) {
    let coordinator = TeamCluster::COORDINATOR;
    let pairs = "issue old muster.lab.test ec -pkeyopt ec_paramgen_curve:P-256; ln -s old live
        issue any '*.lab.test' rsa:2048; cat ca.crt";
    let authority = cluster.shell_on(coordinator, &format!("{SITE_AUTHORITY}\n{pairs}")).ok();
    cluster.write("site.crt", &authority.stdout);
    let address = Net::address(coordinator);
    let hosts = format!("echo {address} muster.lab.test models.lab.test >> /etc/hosts");
    cluster.shell_on(TeamCluster::WORKSTATION, &hosts).ok();

    let flags = format!(
        "--http-listen={address}:7451 --public-url=https://muster.lab.test:7451 \
         --gateway-url=https://models.lab.test:7447 \
         --tls-cert=/etc/site/any/tls.crt --tls-key=/etc/site/any/tls.key \
         --tls-cert=/etc/site/live/tls.crt --tls-key=/etc/site/live/tls.key"
    );
    restart_with(cluster, &flags);
}

fn restart_with(cluster: &mut TeamCluster, flags: &str) {
    cluster.machines.kill(TeamCluster::COORDINATOR);
    cluster.machines.coordinator_flags.extend(flags.split(' ').map(str::to_owned));
    cluster.machines.launch(TeamCluster::COORDINATOR);
    cluster.machines.wait_for_ready_nodes();
}

#[test]
#[ignore = "verify: needs root, curl and openssl"]
fn the_site_certificates_are_served_and_reloaded_while_logins_and_agents_keep_working() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    use_site_certificates(&mut cluster);
    serve_models(&cluster);
    let curl = "curl -fsS --cacert site.crt https://muster.lab.test:7451";
    let subject = || {
        let log = cluster.shell(&format!("{curl}/healthz -v")).ok().stderr;
        log.lines().find_map(|line| Some(line.split_once("subject: CN=")?.1.to_owned())).unwrap()
    };
    assert_eq!(subject(), "old");

    let script = r#"muster login https://muster.lab.test:7451 --ca-file site.crt --token-file ~/token
        eval "$(muster shell-env)"
        echo "Authorization: Bearer $MUSTER_GATEWAY_TOKEN" |
            curl -fsS --cacert "$MUSTER_CA_FILE" -H @- $MUSTER_GATEWAY/serving/vision/chat/openai/v1/models"#;
    assert!(shell(&cluster, script).ok().stdout.contains(r#"{"id": "chat"}"#));

    let change = |script: &str| {
        cluster.shell_on(TeamCluster::COORDINATOR, &format!("{SITE_AUTHORITY}\n{script}")).ok();
    };
    change("issue new muster.lab.test rsa:2048; cp new/tls.crt old/");
    until("the mismatch is reported", || {
        let metrics = cluster.shell(&format!("{curl}/metrics")).ok().stdout;
        assert!(metrics.contains("muster_site_certificate_expiry_timestamp_seconds{"), "{metrics}");
        metrics
            .contains(r#"muster_site_certificate_reload_failed{certificate="2"} 1"#)
            .then_some(())
    });
    assert_eq!(subject(), "old");
    change("ln -s new next; mv -T next live");
    until("the new certificate is served", || (subject() == "new").then_some(()));
}

#[test]
#[ignore = "verify: needs root"]
fn the_kubeconfig_of_a_login_names_its_address_and_namespace() {
    let Some(cluster) = TeamCluster::up() else { return };
    let config = shell(&cluster, "muster kubeconfig --json").ok().json();
    assert_eq!(config["clusters"][0]["cluster"]["server"], cluster.machines.servers());
    assert_eq!(config["contexts"][0]["context"]["namespace"], TeamCluster::TEAM);

    // The only team may also come from a group.
    cluster.admin(&["user", "add", "bob", "--group", "lab"]).ok();
    cluster.admin(&["team", "add", TeamCluster::TEAM, "--group", "lab"]).ok();
    cluster.write("bob", &cluster.admin(&["token", "create", "--user", "bob"]).ok().stdout);
    let config = shell(&cluster, "chmod 600 bob; muster --token-file bob kubeconfig --json");
    assert_eq!(config.ok().json()["contexts"][0]["context"]["namespace"], TeamCluster::TEAM);

    cluster.admin(&["team", "create", "speech", "--owner", TeamCluster::MEMBER]).ok();
    let refused = shell(&cluster, "muster get");
    assert!(refused.stderr.contains("with -n: speech, vision"), "{refused:?}");

    let login = format!("muster login {} --token-file ~/token", cluster.machines.servers());
    shell(&cluster, &format!("{login} -n speech; muster get")).ok();
    let config = shell(&cluster, "muster kubeconfig --json").ok().json();
    assert_eq!(config["contexts"][0]["context"]["namespace"], "speech");

    // Other credentials in one shell change neither the user nor the authorities of another.
    let script = r#"eval "$(muster shell-env)"; before=$(cat "$KUBECONFIG" "$MUSTER_CA_FILE")
        SSL_CERT_FILE=$MUSTER_CA_FILE muster shell-env > /dev/null
        muster -n speech --token-file ~/token shell-env > /dev/null
        test "$before" = "$(cat "$KUBECONFIG" "$MUSTER_CA_FILE")" &&
            find ~/.config/muster/clusters -type f -perm /077"#;
    assert_eq!(shell(&cluster, script).ok().stdout, "");
}

#[test]
#[ignore = "long: needs root and curl"]
fn a_chosen_http_address_keeps_the_http_apis_from_the_grpc_port() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    let status = |cluster: &TeamCluster| {
        let url = cluster.machines.servers();
        cluster.shell(&format!("curl -ks -o /dev/null -w '%{{http_code}}' {url}/api")).ok().stdout
    };
    assert_eq!(status(&cluster), "401");

    restart_with(&mut cluster, "--http-listen=127.0.0.1:7451");
    assert_eq!(status(&cluster), "403");
    let refused = shell(&cluster, "muster kubeconfig");
    assert!(refused.code != 0 && refused.stderr.contains("--http-listen"), "{refused:?}");

    let server = |config: Outcome| config.ok().json()["clusters"][0]["cluster"]["server"].clone();
    let tunnel = shell(&cluster, "muster kubeconfig --json --server-address localhost:1");
    assert_eq!(server(tunnel), "https://localhost:1");
    assert_eq!(server(cluster.admin(&["kubeconfig", "--json"])), "https://127.0.0.1:7451");
}

/// Copies an environment of clients to the same path on the workstation.
fn install(cluster: &TeamCluster, programs: &Path) {
    let environment = programs.parent().expect("bin is in the environment");
    let target = cluster.path(TeamCluster::WORKSTATION, environment);
    std::fs::create_dir_all(&target).unwrap();
    let copied = Command::new("cp").arg("-aT").arg(environment).arg(target).output();
    Outcome::of(copied.unwrap()).ok();
}

#[test]
#[ignore = "long: kubectl and the SDKs"]
fn kubectl_and_the_sdks_work_after_a_login_and_after_its_renewal() {
    let Some(kubernetes) = clients("kubernetes-clients") else { return };
    let Some(pipelines) = clients("pipelines-clients") else { return };
    let Some(kserve) = clients("kserve-clients") else { return };
    let Some(models) = clients("model-clients") else { return };
    let Some(cluster) = TeamCluster::up() else { return };
    for programs in [&kubernetes, &pipelines, &kserve, &models] {
        install(&cluster, programs);
    }
    cluster.write("clients.py", CLIENTS);
    serve_models(&cluster);
    let with_variables = |programs: &Path, command: &str| {
        let variables = r#"eval "$(muster shell-env --openai chat)""#;
        shell(&cluster, &format!("{variables}; {}/{command}", programs.display())).ok().stdout
    };

    let services = with_variables(&kubernetes, "kubectl get isvc -o name");
    assert_eq!(services, "inferenceservice.serving.kserve.io/chat\n");
    let pods = with_variables(&kubernetes, "kubectl get pods -o name");
    let exec = format!("kubectl exec {} -- echo 42", pods.trim());
    assert_eq!(with_variables(&kubernetes, &exec), "42\n");
    with_variables(&kubernetes, "python clients.py trainer");
    with_variables(&kubernetes, "python clients.py katib");
    with_variables(&kserve, "python clients.py kserve_client");
    with_variables(&pipelines, "python clients.py pipelines");
    with_variables(&models, "python clients.py openai_client");

    shell(&cluster, "muster kubeconfig > kc").ok();
    let login = format!("muster login {} --token-file ~/token", cluster.machines.servers());
    let kubectl = format!("{}/kubectl --kubeconfig kc get configmap first", kubernetes.display());
    std::thread::scope(|scope| {
        scope.spawn(|| with_variables(&kubernetes, "python clients.py kubernetes_client"));
        until("the client is in use", || (cluster.shell("ls created").code == 0).then_some(()));
        cluster.admin(&["token", "remove", "user-ada"]).ok();
        let token = cluster.admin(&["token", "create", "--user", TeamCluster::MEMBER]).ok().stdout;
        cluster.write(TeamCluster::TOKEN_FILE, &token);
        shell(&cluster, &format!("{login}; touch renewed; {kubectl}")).ok();
    });

    shell(&cluster, &format!("{login} --certificate; {kubectl}")).ok();
    let refused = shell(&cluster, &format!("muster logout; {kubectl}"));
    assert!(refused.code != 0 && refused.stderr.contains("muster login"), "{refused:?}");
}
