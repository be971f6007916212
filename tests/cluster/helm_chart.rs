//! Muster's own Helm chart: what it renders, and a cluster that is installed from it.

mod installed;

use std::process::Command;

use muster_tests::{Instance, Outcome, kubernetes_programs, muster_chart, skip};

#[test]
#[ignore = "verify: needs Helm"]
fn the_chart_lints_renders_without_secrets_and_refuses_wrong_values() {
    let programs = match kubernetes_programs() {
        Ok(programs) => programs,
        Err(reason) => return skip!(Package, "{reason}"),
    };
    let helm = |arguments: &[&str]| {
        let output = Command::new(programs.join("helm")).args(arguments).output();
        Outcome::of(output.expect("helm runs"))
    };
    let render = |values: &str| helm(&["template", "muster", muster_chart(), "--set-json", values]);

    helm(&["lint", "--strict", muster_chart()]).ok();
    let rendered = render("agents.replicas=2").ok().stdout;
    assert!(rendered.contains(concat!("\"muster:", env!("CARGO_PKG_VERSION"), "\"")));
    assert_eq!(rendered.matches("\nkind: Secret\n").count(), 2);
    assert!(!rendered.contains("\ndata:") && !rendered.contains("\nstringData:"), "{rendered}");
    assert!(rendered.contains(",nvidia.com/gpu=0") && rendered.contains("value: void"));

    // A pool's own values count even if they are false, and its GPUs are detected, not assumed.
    let resources = r#"{"cpu": 8, "memory": "9Gi", "nvidia.com/gpu": 2, "example.com/nic": 3}"#;
    let pool = format!(r#"pools.agent={{"isolateUsers": false, "resources": {resources}}}"#);
    let rendered = render(&pool).ok().stdout;
    let capacity = rendered.lines().find(|line| line.contains("--capacity")).expect("a flag");
    assert!(capacity.contains(",example.com/nic=3") && !capacity.contains("nvidia"), "{capacity}");
    assert!(!rendered.contains("SYS_ADMIN") && !rendered.contains("value: void"), "{rendered}");

    // Neither a network adapter nor another vendor's GPU gives a pod the machine's NVIDIA GPUs.
    let resources = r#"{"cpu": 8, "memory": "9Gi", "nvidia.com/hostdev": 1, "amd.com/gpu": 1}"#;
    let rendered = render(&format!("pools.agent.resources={resources}")).ok().stdout;
    assert!(rendered.contains(",nvidia.com/gpu=0,nvidia.com/hostdev=1"), "{rendered}");
    assert!(rendered.contains("value: void") && !rendered.contains("amd.com/gpu="), "{rendered}");

    let site = r#"publicUrl="https://muster.example.org:7451",tlsSecrets=["api","models"]"#;
    let rendered = render(site).ok().stdout;
    for expected in [
        "--public-grpc-url=https://muster.example.org:7450\n",
        "--tls-key=/etc/muster/tls/1/tls.key",
        "mountPath: /etc/muster/tls/1\n",
        "secretName: \"models\"",
    ] {
        assert!(rendered.contains(expected), "{expected}: {rendered}");
    }

    let oidc = r#"{"issuer": "https://id.test", "clientId": "m", "clientSecretName": "s"}"#;
    let rendered = render(&format!(r#"publicUrl="https://m.test",oidc={oidc}"#)).ok().stdout;
    for expected in ["--oidc-issuer=https://id.test", "-file=/etc/muster/oidc/", r#"{name: "s""#] {
        assert!(rendered.contains(expected), "{expected}: {rendered}");
    }

    for (values, named) in [
        (r#"oidc.issuer="https://id.test""#, "publicUrl/sign-in"),
        ("members.replicas=2", "replicas"),
        ("pools.agent.replica=1", "replica"),
        ("pools.agent.resources.cpu=1", "memory"),
        ("agents.resources.gpu=1", "gpu"),
        ("pools.member={}", "pools.member"),
    ] {
        let refused = render(values);
        assert!(refused.code != 0 && refused.stderr.contains(named), "{values}: {refused:?}");
    }
}

#[test]
fn join_secrets_are_refused_outside_a_pod() {
    let instance = Instance::new();
    let mut member = instance.command(&["coordinator", "--join=a:1", "--join-secrets=muster"]);
    let refused = Outcome::of(member.env_remove("KUBERNETES_SERVICE_HOST").output().unwrap());
    assert!(refused.code == 2 && refused.stderr.contains("only in a pod"), "{refused:?}");
}
