//! Every kind against every ending, as kubectl, the SDKs and Kueue read it from the API server.
//!
//! All jobs of a table run at once on simulated nodes, and the test acts as their kubelet.

mod case;
mod readers;
mod shapes;
mod table;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_tests::{FaultProxy, Kubernetes, OPERATOR_NAMESPACE, Outcome, Process, skip, until};
use serde_json::json;

use self::case::{Case, Ending};
use self::shapes::{Api, SHAPES, Shape};
use self::table::Table;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

fn start_cluster() -> Option<Kubernetes> {
    let cluster = Kubernetes::start()?;
    cluster.install_chart(&["replicas=0", "mpiV1.enabled=true"]);
    cluster.add_simulated_nodes(4);
    Some(cluster)
}

/// Returns each ending of each of the chosen kinds.
fn cases(is_chosen: impl Fn(&Shape) -> bool) -> Vec<Case> {
    let mut cases = Vec::new();
    for shape in SHAPES.iter().filter(|shape| is_chosen(shape)) {
        let failures = shape.roles.iter().map(|role| Ending::Failure(role.name));
        let others = [
            Ending::Success,
            Ending::Deadline,
            Ending::Suspension,
            Ending::Eviction,
            Ending::LostNode,
        ];
        cases.extend(failures.chain(others).map(|ending| Case::new(shape, ending)));
    }
    cases
}

fn flags(namespace: &str) -> [&str; 4] {
    ["--leader-elect=false", "--node-timeout-seconds=1", "--namespace", namespace]
}

/// Starts the operator behind a proxy that records what the API server refuses.
fn run_operator(cluster: &Kubernetes, namespace: &str) -> (Process, FaultProxy) {
    let proxy = FaultProxy::start(cluster);
    (cluster.run_operator(namespace, Some(&proxy), &flags(namespace)), proxy)
}

/// An operator's cache is always behind, so objects may have changed or be gone. No other refusal
/// is expected.
fn assert_nothing_was_refused(proxy: &FaultProxy) {
    let mut refusals = proxy.take_refusals();
    refusals.retain(|(request, response)| match response.code {
        404 => request.method == "POST",
        409 | 429 => false,
        _ => true,
    });
    assert!(refusals.is_empty(), "the API server has refused requests: {refusals:#?}");
}

/// Waits until the operator may create objects that the jobs of the cases own. The admission plugin
/// for owner references learns of a new kind up to 30 seconds after the API server serves it.
fn wait_for_admission(cluster: &Kubernetes, cases: &[Case]) {
    let kinds =
        BTreeSet::from_iter(cases.iter().map(|it| (it.shape.api.version, it.shape.api.kind)));
    let owner = |(version, kind)| {
        json!({
            "apiVersion": version, "kind": kind, "name": "job", "uid": kind,
            "blockOwnerDeletion": true,
        })
    };
    let owners = Vec::from_iter(kinds.into_iter().map(owner));
    let metadata = json!({"name": "probe", "ownerReferences": owners});
    let probe = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}).to_string();

    // The plugin checks nothing for an administrator.
    let user = format!("--as=system:serviceaccount:{OPERATOR_NAMESPACE}:muster-operator");
    let create = ["create", "--dry-run=server", &user, "--filename=-"];
    until("the API server admits the jobs as owners", || {
        let outcome = cluster.kubectl_with_input(&create, &probe);
        eprint!("{}", outcome.stderr);
        (outcome.code == 0).then_some(())
    });
}

/// Runs the cases with the installed CRDs, and then removes those.
fn run_table(cluster: &Kubernetes, namespace: &'static str, cases: Vec<Case>) {
    wait_for_admission(cluster, &cases);
    let mut table = Table::new(cluster, namespace, cases);
    let (operator, proxy) = run_operator(cluster, namespace);
    table.each(|case, view| {
        case.begin(view);
        case.assert_running(view);
        case.disturb(view);
        case.conclude(view);
    });
    assert_nothing_was_refused(&proxy);
    table.assert_all_passed();

    drop(operator);
    cluster.delete(&format!("/api/v1/namespaces/{namespace}/pods?gracePeriodSeconds=0")).ok();
    // Deleting the whole collection would leave the jobs in etcd, in a version that is gone.
    for definition in cluster.list(DEFINITIONS) {
        let name = definition["metadata"]["name"].as_str().expect("a name");
        cluster.delete(&format!("{DEFINITIONS}/{name}")).ok();
    }
    cluster.wait_for(DEFINITIONS, |list| list.code == 200 && super::items(&list.json()).is_empty());
}

fn create_upstream_definitions(cluster: &Kubernetes, corpus: &Path, names: &[&str]) {
    for name in names {
        let file = corpus.join("crds").join(format!("{name}.yaml.xz"));
        let unpacked = Command::new("xz").arg("-dc").arg(file).output();
        let manifests = Outcome::of(unpacked.expect("xz is installed")).ok().stdout;
        cluster.kubectl_with_input(&["create", "--filename=-"], &manifests).ok();
    }
    cluster.wait_for_definitions();
}

#[test]
#[ignore = "long: needs root and a Kubernetes cluster"]
fn every_kind_reports_every_ending_with_the_generated_definitions() {
    let Some(cluster) = start_cluster() else { return };
    cluster.apply_generated(&["crds"]);
    run_table(&cluster, "generated", cases(|shape| shape.api != Api::MPI_V1));

    cluster.apply_generated(&["crds", "--mpi-version=v1"]);
    run_table(&cluster, "generated-mpi-v1", cases(|shape| shape.api == Api::MPI_V1));
}

#[test]
#[ignore = "long: needs root, a Kubernetes cluster and MUSTER_CORPUS"]
fn every_kind_reports_every_ending_with_upstream_definitions() {
    let Some(corpus) = std::env::var_os("MUSTER_CORPUS").map(PathBuf::from) else {
        return skip!(Machine, "MUSTER_CORPUS names no folder with upstream's CRDs");
    };
    let Some(cluster) = start_cluster() else { return };

    // Upstream has removed MXJob.
    let current = ["training-operator-1.9.3", "mpi-operator-0.8.0", "trainer-2.3.0"];
    create_upstream_definitions(&cluster, &corpus, &current);
    let is_current = |shape: &Shape| shape.api != Api::MPI_V1 && shape.api.kind != "MXJob";
    run_table(&cluster, "upstream", cases(is_current));

    // The oldest TrainJob has no deadline.
    let oldest = ["training-operator-1.9.3-mpijob", "trainer-2.0.1"];
    create_upstream_definitions(&cluster, &corpus, &oldest);
    let mut cases = cases(|shape| shape.api == Api::MPI_V1 || shape.is_train_job());
    cases.retain(|case| !(case.shape.is_train_job() && case.ending == Ending::Deadline));
    run_table(&cluster, "upstream-oldest", cases);
}

#[test]
#[ignore = "long: needs root, a Kubernetes cluster and MUSTER_RELEASED_OPERATOR"]
fn jobs_that_the_released_operator_has_started_end_correctly_after_an_upgrade() {
    let Some(released) = std::env::var_os("MUSTER_RELEASED_OPERATOR").map(PathBuf::from) else {
        return skip!(Machine, "MUSTER_RELEASED_OPERATOR names no operator of the last release");
    };
    let Some(cluster) = start_cluster() else { return };
    cluster.apply_generated(&["crds"]);

    // Release 0.3 has no pod for an initializer.
    let mut cases = cases(|shape| shape.api != Api::MPI_V1);
    cases.retain(|case| case.ending != Ending::Failure(shapes::INITIALIZER));
    wait_for_admission(&cluster, &cases);
    let mut table = Table::new(&cluster, "upgrade", cases);

    // Some jobs just run during the upgrade, and the others are being stopped or restarted.
    let is_undisturbed = |case: &Case| match case.ending {
        Ending::Success => true,
        Ending::Failure(role) => role == case.shape.deciding,
        _ => false,
    };
    let old = cluster.run_operator_binary(&released, "released", None, &flags("upgrade"));
    table.each(|case, view| {
        case.begin(view);
        if !is_undisturbed(case) {
            case.disturb(view);
        }
    });
    table.assert_all_passed();
    drop(old);

    let (_operator, proxy) = run_operator(&cluster, "upgrade");
    table.each(|case, view| {
        if is_undisturbed(case) {
            case.assert_running(view);
            case.disturb(view);
        }
        case.wait_for_corrected_status(view);
        case.conclude(view);
    });
    assert_nothing_was_refused(&proxy);
    table.assert_all_passed();
}
