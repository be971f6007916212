//! A test-only resource, which shows everything that adding a resource takes.

use muster_apimachinery::{
    Column, Include, ResourceInfo, Subresource, aggregated, openapi_v3, render_table, resource_list,
};
use muster_model::{Timestamp, Uid};
use serde_json::{Value, json};

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Definition, Properties};
use crate::schema::{
    Object,
    Type::{Int32, Text},
    used,
};
use crate::testing::context;
use crate::{ObjectView, Rejection, Resource};

/// Tries several settings of a job.
pub(super) struct Sweep;

static SPEC: Object =
    Object { name: "SweepSpec", fields: &[used("algorithm", Text), used("maxTrialCount", Int32)] };

impl Definition for Sweep {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: "example.org",
                version: "v1beta1",
                kind: "Sweep",
                plural: "sweeps",
                singular: "sweep",
                short_names: &["sw"],
                subresources: &[Subresource::STATUS],
                ..ResourceInfo::NAMESPACED
            },
            columns: const { &[Column::NAME, Column::at("Phase", "/status/phase"), Column::AGE] },
            spec: Some(&SPEC),
            ..Properties::DEFAULT
        }
    }

    fn check(&self, sweep: &JsonCursor<'_>, findings: &mut Findings) {
        let trials = sweep.field("spec").field("maxTrialCount");
        if trials.int().is_some_and(|count| count < 1) {
            findings.invalid(trials.path(), trials.int(), "must be at least 1");
        }
    }

    fn check_change(&self, old: &JsonCursor<'_>, new: &JsonCursor<'_>, findings: &mut Findings) {
        let algorithm = new.field("spec").field("algorithm");
        if old.field("spec").field("algorithm").value() != algorithm.value() {
            findings.forbidden(algorithm.path(), "the trials so far were suggested by another one");
        }
    }
}

fn manifest() -> Value {
    json!({
        "apiVersion": "example.org/v1beta1", "kind": "Sweep",
        "metadata": {"name": "lr", "uid": "of somebody else"},
        "spec": {"algorithm": "random", "maxTrialCount": 3},
        "status": {"phase": "Invented"},
    })
}

#[test]
fn a_resource_that_is_registered_is_found_by_all_its_names() {
    let resource = Resource::of_manifest(&manifest()).unwrap();
    assert_eq!(Resource::at("example.org", "v1beta1", "sweeps"), Some(resource));
    assert_eq!(Resource::stored_as("sweeps.example.org"), Some(resource));
    for name in
        ["sweeps", "Sweep", "sw", "sw.example.org", "sweeps.example", "sweeps.v1beta1.example.org"]
    {
        assert_eq!(Resource::named(name), [resource], "{name}");
    }
    assert_eq!(Resource::named("sweeps.example.com"), []);
    assert_eq!(Resource::named("sweeps.v1.example.org"), []);
}

#[test]
fn a_resource_that_is_registered_is_discovered_explained_checked_and_shown() {
    let resource = Resource::of_manifest(&manifest()).unwrap();
    let group = "example.org";
    let version = "v1beta1";
    let listed = resource_list(Resource::infos(), group, version).unwrap();
    assert_eq!(listed["resources"][0]["name"], "sweeps");
    assert_eq!(listed["resources"][1]["name"], "sweeps/status");
    assert!(aggregated(Resource::infos(), false).to_string().contains("sweeps"));
    let types = |info: &ResourceInfo, prefix: &str| {
        Resource::at(info.group, info.version, info.plural).unwrap().schemas(prefix)
    };
    let document = openapi_v3(Resource::infos(), group, version, types).unwrap();
    let schemas = &document["components"]["schemas"];
    let spec = &schemas["dev.muster.example_org.v1beta1.SweepSpec"];
    assert_eq!(spec["properties"]["maxTrialCount"]["type"], "integer");

    let admission = resource.admit(&manifest(), &context()).unwrap();
    let stored = json!({
        "apiVersion": "example.org/v1beta1", "kind": "Sweep",
        "metadata": {"name": "lr", "namespace": "team-a"},
        "spec": {"algorithm": "random", "maxTrialCount": 3},
    });
    assert_eq!(*admission.manifest(), stored);
    assert_eq!(resource.admit_change(&stored, &Value::Null, &manifest(), &context()), Ok(None));
    let mut wrong = manifest();
    wrong["spec"] = json!({"algorithm": "grid", "maxTrialCount": 0});
    let Err(Rejection::Invalid { errors, .. }) = resource.admit(&wrong, &context()) else {
        panic!("it has no trials");
    };
    assert_eq!(errors[0].path.as_str(), "spec.maxTrialCount");
    wrong["spec"]["maxTrialCount"] = 1.into();
    let refused = resource.admit_change(&stored, &Value::Null, &wrong, &context());
    assert!(matches!(refused, Err(Rejection::Immutable { .. })), "{refused:?}");

    let view = ObjectView {
        manifest: &stored,
        uid: &Uid("u".into()),
        created: Timestamp(1_700_000_000_000),
        deleting: None,
        generation: 1,
        status: Some(json!({"phase": "Running"})),
        used: &|_| 0,
        owned_by: &|_| Vec::new(),
    };
    let shown = view.show(resource);
    let table = render_table(resource.columns(), &[&shown], 1_700_000_100, Include::None);
    assert_eq!(table["rows"][0]["cells"], json!(["lr", "Running", "100s"]));
}

#[test]
fn types_are_named_as_kubectl_names_them() {
    let first =
        |name: &str| Resource::named(name).first().map(|resource| resource.info().qualified());
    for (name, expected) in [
        ("pods", "pods"),
        ("po", "pods"),
        ("CM", "configmaps"),
        ("job.batch", "jobs.batch"),
        ("jobs", "jobs.batch"),
        ("pytorchjob", "pytorchjobs.kubeflow.org"),
        ("roles.rbac", "roles.rbac.authorization.k8s.io"),
        ("deployments", ""),
    ] {
        assert_eq!(first(name).unwrap_or_default(), expected, "{name}");
    }
    let versions = Resource::named("mpijobs");
    let versions: Vec<&str> = versions.iter().map(|resource| resource.info().version).collect();
    assert_eq!(versions, ["v2beta1", "v1"]);
    assert!(Resource::named("all").len() > 5);
}

#[test]
fn what_comes_with_muster_is_accepted_by_its_own_rules() {
    for resource in Resource::all() {
        for object in resource.shipped() {
            resource.admit(&object, &context()).unwrap();
        }
    }
}
