//! Tests of writes against `decide()` and `apply()`, without the driver.

use muster_kinds::Resource;
use muster_model::{JobKey, MemberId, Namespace, Uid};
use muster_state::{AnnounceMember, DeleteJob, DeleteObject, RegisterNode};
use serde_json::{Value, json};

use super::delete::{delete_command, orphan_commands};
use super::*;

/// A single in-memory member.
struct Member {
    state: State,
}

type WriteResult = Result<Outcome, Refusal>;

fn resource(kind: &str) -> Resource {
    Resource::all().find(|resource| resource.info().kind == kind).expect("it is in the register")
}

fn configmap(data: &str) -> Value {
    let data = json!({"a": data});
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "one"}, "data": data})
}

fn job(metadata: Value) -> Value {
    let container = json!({"name": "pytorch", "image": "host", "command": ["true"]});
    let replicas = json!({"replicas": 1, "template": {"spec": {"containers": [container]}}});
    json!({
        "apiVersion": "kubeflow.org/v1", "kind": "PyTorchJob", "metadata": metadata,
        "spec": {"pytorchReplicaSpecs": {"Worker": replicas}},
    })
}

fn as_manager(manager: &str) -> WriteOptions {
    WriteOptions {
        user: Some(muster_model::UserName(manager.into())),
        unknown_fields: UnknownFields::Warn,
        ..WriteOptions::new(manager.into())
    }
}

fn apply(config: Value) -> Change {
    Change::Apply { config, force: false, allow_create: true }
}

fn merge(patch: Value) -> Change {
    Change::Patch(Patch::Merge(patch))
}

impl Member {
    fn new() -> Self {
        let mut member = Self { state: State::new() };
        let id = MemberId(1);
        let address = "a:1".into();
        member.submit(Body::AnnounceMember(AnnounceMember {
            id,
            address,
            version: env!("CARGO_PKG_VERSION").into(),
        }));
        member
    }

    fn submit(&mut self, body: Body) {
        self.state = simulate(&self.state, body).expect("it is accepted");
    }

    fn write_all(
        &mut self,
        manager: &str,
        writes: &[Write],
    ) -> Result<Vec<Outcome>, BTreeMap<usize, Refusal>> {
        let suffixes: Vec<String> = (0..writes.len()).map(|index| format!("s{index}")).collect();
        let plan = plan(&self.state, "test", writes, &as_manager(manager), &suffixes)?;
        let commands: Vec<Apply> =
            plan.iter().filter_map(|planned| planned.command.clone()).collect();
        if !commands.is_empty() {
            self.submit(Body::Apply(commands));
        }
        Ok(plan.iter().map(|planned| planned.written.outcome).collect())
    }

    /// Writes the object named `one` of a kind.
    fn write(&mut self, manager: &str, kind: &str, change: Change) -> WriteResult {
        let mut refused = match self.write_all(manager, &[write_of(kind, change)]) {
            Ok(outcomes) => return Ok(outcomes[0]),
            Err(refused) => refused,
        };
        Err(refused.remove(&0).expect("there is only one"))
    }

    /// Returns the object named `one` of a kind, as clients see it.
    fn get(&self, kind: &str) -> Value {
        object_at(&self.state, "test", resource(kind), "default", "one").expect("it is there")
    }

    fn managers(&self, kind: &str) -> Vec<String> {
        let rendered = self.get(kind);
        let entries = rendered["metadata"]["managedFields"].as_array().cloned().unwrap_or_default();
        entries
            .iter()
            .map(|entry| entry["manager"].as_str().unwrap_or_default().to_owned())
            .collect()
    }
}

fn write_of(kind: &str, change: Change) -> Write {
    let namespace = Namespace::default_namespace();
    Write { resource: resource(kind), namespace, name: "one".into(), change }
}

#[test]
fn the_same_rules_hold_for_jobs_and_plain_objects() {
    for (kind, object, changed) in [
        ("ConfigMap", configmap("1"), configmap("2")),
        ("PyTorchJob", job(json!({})), job(json!({"labels": {"a": "b"}}))),
    ] {
        let mut member = Member::new();
        let missing = member.write("kubectl", kind, merge(json!({"metadata": {}})));
        assert!(matches!(missing, Err(Refusal::NotFound)), "{kind}: {missing:?}");
        let missing = member.write("kubectl", kind, Change::Replace(object.clone()));
        assert!(matches!(missing, Err(Refusal::NotFound)), "{kind}: {missing:?}");

        let created = member.write("kubectl", kind, Change::Create(object.clone()));
        assert!(matches!(created, Ok(Outcome::Created)), "{kind}: {created:?}");
        let exists = member.write("kubectl", kind, Change::Create(object));
        let first = member.get(kind);
        let uid = first["metadata"]["uid"].as_str().expect("it has one").to_owned();
        assert!(
            matches!(&exists, Err(Refusal::Exists { uid: actual }) if actual.0 == uid),
            "{kind}: {exists:?}"
        );

        let same = member.write("kubectl", kind, Change::Replace(first.clone()));
        assert!(matches!(same, Ok(Outcome::Unchanged)), "{kind}: {same:?}");
        let other = member.write("kubectl", kind, Change::Replace(changed));
        assert!(matches!(other, Ok(Outcome::Configured)), "{kind}: {other:?}");

        let late = member.write("kubectl", kind, Change::Replace(first));
        assert!(matches!(late, Err(Refusal::Modified)), "{kind}: {late:?}");
        let patch = json!({"metadata": {"uid": "another"}});
        let other = member.write("kubectl", kind, merge(patch));
        assert!(matches!(other, Err(Refusal::UidMismatch { .. })), "{kind}: {other:?}");
        for patch in [
            json!({"kind": "Secret"}),
            json!({"metadata": {"name": "two"}}),
            json!({"metadata": {"namespace": "elsewhere"}}),
        ] {
            let renamed = member.write("kubectl", kind, merge(patch));
            assert!(matches!(renamed, Err(Refusal::Renamed { .. })), "{kind}: {renamed:?}");
        }
        assert_eq!(member.get(kind)["metadata"]["uid"], uid.as_str(), "{kind}");
    }
}

#[test]
fn an_object_that_muster_applies_stores_no_managers_and_others_are_noted() {
    for (kind, object) in [("ConfigMap", configmap("1")), ("PyTorchJob", job(json!({})))] {
        let mut member = Member::new();
        member.write(MUSTER_MANAGER, kind, apply(object.clone())).expect("it is new");
        let size = |member: &Member| match kind {
            "ConfigMap" => {
                let key = object_key(resource(kind), "default", "one");
                member.state.tables().objects.get(&key).map(|stored| stored.json.len())
            }
            _ => member.state.tables().jobs.iter().next().map(|(_, job)| job.managed.len()),
        };
        let before = size(&member);
        assert_eq!(member.managers(kind), [""; 0], "{kind}");
        let label = json!({"metadata": {"labels": {"team": "vision"}}});
        member.write("kubectl-label", kind, merge(label)).expect("it is there");
        assert_eq!(member.managers(kind), [MUSTER_MANAGER, "kubectl-label"], "{kind}");
        assert!(size(&member) > before, "{kind}");

        // Fields set by another manager are kept, and cannot be taken over by accident.
        let same = member.write(MUSTER_MANAGER, kind, apply(object.clone()));
        assert!(matches!(same, Ok(Outcome::Unchanged)), "{kind}: {same:?}");
        assert_eq!(member.get(kind)["metadata"]["labels"]["team"], "vision", "{kind}");
        let mut claims = object;
        claims["metadata"]["labels"] = json!({"team": "speech"});
        let conflict = member.write(MUSTER_MANAGER, kind, apply(claims.clone()));
        let Err(Refusal::FieldConflicts(fields)) = conflict else { panic!("{kind}: {conflict:?}") };
        assert!(fields[0].manager.contains("kubectl-label"), "{kind}: {fields:?}");
        assert_eq!(fields[0].field, ".metadata.labels.team", "{kind}");
        let forced = Change::Apply { config: claims, force: true, allow_create: false };
        member.write(MUSTER_MANAGER, kind, forced).expect("it is forced");
        assert_eq!(member.get(kind)["metadata"]["labels"]["team"], "speech", "{kind}");
        assert_eq!(member.managers(kind), [""; 0], "{kind}");
    }
}

#[test]
fn all_that_is_wrong_is_said_by_its_place() {
    let mut member = Member::new();
    let invalid = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": [1]});
    let writes = [
        write_of("ConfigMap", apply(invalid)),
        write_of("ConfigMap", apply(configmap("1"))),
        write_of("ConfigMap", apply(configmap("2"))),
    ];
    let refused = member.write_all(MUSTER_MANAGER, &writes).expect_err("two of them are wrong");
    assert!(
        matches!(refused[&0], Refusal::Rejected(_)) && !refused.contains_key(&1),
        "{refused:?}"
    );
    assert!(matches!(refused[&2], Refusal::Duplicate { first: 1 }), "{refused:?}");
    assert!(member.state.tables().objects.is_empty());
}

#[test]
fn a_quota_counts_for_what_comes_with_it() {
    let mut member = Member::new();
    let quota = json!({
        "apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "small"},
        "spec": {"hard": {"count/pytorchjobs.kubeflow.org": "0"}},
    });
    let writes =
        [write_of("ResourceQuota", apply(quota)), write_of("PyTorchJob", apply(job(json!({}))))];
    let plan = plan(
        &member.state,
        "test",
        &writes,
        &as_manager(MUSTER_MANAGER),
        &["a".into(), "b".into()],
    );
    let commands =
        plan.expect("each is fine").into_iter().filter_map(|planned| planned.command).collect();
    let refused = simulate(&member.state, Body::Apply(commands)).expect_err("it is one too many");
    assert!(refused.to_string().contains("exceeded quota"), "{refused}");
    let alone = write_of("PyTorchJob", apply(job(json!({}))));
    member.write_all(MUSTER_MANAGER, &[alone]).expect("there is no quota");
}

#[test]
fn generated_names_of_one_request_differ() {
    let mut member = Member::new();
    let mut write = write_of("PyTorchJob", apply(job(json!({"generateName": "sweep-"}))));
    write.name.clear();
    member.write_all(MUSTER_MANAGER, &[write.clone(), write]).expect("they are two jobs");
    let names: Vec<_> =
        member.state.tables().jobs.iter().map(|(_, job)| job.key.name.to_string()).collect();
    assert_eq!(names, ["sweep-s0", "sweep-s1"]);
}

#[test]
fn what_is_shown_by_default_is_not_stored() {
    let mut member = Member::new();
    member.write("kubectl", "PyTorchJob", Change::Create(job(json!({})))).expect("new");
    let stored = |member: &Member| {
        member.state.tables().jobs.iter().next().map(|(_, job)| job.manifest.clone())
    };
    let before = stored(&member);
    let rendered = member.get("PyTorchJob");
    assert!(rendered["spec"]["runPolicy"].is_object(), "{rendered:#}");
    member.write("kubectl", "PyTorchJob", Change::Replace(rendered)).expect("it is as it was");
    assert_eq!(stored(&member), before);
}

#[test]
fn a_finalizer_holds_a_job_and_can_be_taken_off_it() {
    let mut member = Member::new();
    let metadata = json!({"finalizers": ["example.com/export"]});
    member.write(MUSTER_MANAGER, "PyTorchJob", apply(job(metadata))).expect("it is new");
    let key: JobKey =
        member.state.tables().jobs.iter().next().map(|(_, job)| job.key.clone()).expect("one");
    let delete = DeleteJob { key, uid: None, unchanged_since: None, grace: None };
    member.submit(Body::DeleteJob(delete));
    assert!(member.get("PyTorchJob")["metadata"]["deletionTimestamp"].is_string());

    let exists = member.write(MUSTER_MANAGER, "PyTorchJob", Change::Create(job(json!({}))));
    assert!(matches!(exists, Err(Refusal::BeingDeleted { .. })), "{exists:?}");
    let off = json!({"metadata": {"finalizers": null}});
    member.write("exporter", "PyTorchJob", merge(off)).expect("a finalizer may be taken off");
    assert!(member.state.tables().jobs.iter().all(|(_, job)| !job.held));
}

#[test]
fn an_unreadable_object_is_not_overwritten_and_can_be_deleted_despite_a_finalizer() {
    let mut member = Member::new();
    let key = object_key(resource("ConfigMap"), "default", "one");
    let put = muster_state::PutObject::new(key, Uid("torn".into()), "{".into());
    member.submit(Body::PutObject(muster_state::PutObject { held: true, ..put }));

    assert_eq!(member.get("ConfigMap")["status"]["phase"], "Unreadable");
    let shown = crate::rest::CachedObject::from(member.get("ConfigMap"));
    let negated = muster_apimachinery::LabelSelector::parse("keep!=true").unwrap();
    assert!(!shown.matches_labels(&negated));
    let written = member.write(MUSTER_MANAGER, "ConfigMap", apply(configmap("1")));
    assert!(matches!(written, Err(Refusal::Unreadable(_))), "{written:?}");
    member.write(MUSTER_MANAGER, "PyTorchJob", apply(job(json!({})))).expect("it is unrelated");

    let deletion = Deletion {
        resource: resource("ConfigMap"),
        namespace: "default".into(),
        name: "one".into(),
        uid: None,
        unchanged_since: None,
        propagation: Propagation::Background,
        grace: None,
        dry_run: false,
    };
    let old = existing::find(&member.state, "test", deletion.resource, "default", "one");
    member.submit(delete_command(&deletion, &old.expect("it is there")).expect("it is valid"));
    assert!(member.state.tables().objects.is_empty());
}

#[test]
fn an_owner_must_be_in_the_same_namespace() {
    let mut member = Member::new();
    member.write(MUSTER_MANAGER, "ConfigMap", apply(configmap("1"))).expect("it is new");
    let uid = member.get("ConfigMap")["metadata"]["uid"].clone();
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "one", "uid": uid});
    let dependent = write_of("PyTorchJob", apply(job(json!({"ownerReferences": [owner]}))));
    let namespace = Namespace::new("other").expect("a valid name");
    let refused = member.write_all(MUSTER_MANAGER, &[Write { namespace, ..dependent }]);
    assert!(format!("{refused:?}").contains("same namespace"), "{refused:?}");
}

#[test]
fn what_an_orphaned_owner_owned_stays_without_it() {
    let mut member = Member::new();
    member.write(MUSTER_MANAGER, "ConfigMap", apply(configmap("1"))).expect("it is new");
    let uid = member.get("ConfigMap")["metadata"]["uid"].clone();
    let owner =
        |uid: &Value| json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "one", "uid": uid});
    let other = owner(&"other".into());
    let metadata = json!({"ownerReferences": [owner(&uid), other]});
    member.write(MUSTER_MANAGER, "PyTorchJob", apply(job(metadata.clone()))).expect("it is new");
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata});
    member.write(MUSTER_MANAGER, "Secret", apply(secret)).expect("it is new");

    let uid = Uid(uid.as_str().expect("it has one").to_owned());
    let commands = orphan_commands(&member.state, &uid).unwrap();
    assert_eq!(commands.len(), 2);
    member.submit(Body::Apply(commands));
    let key = object_key(resource("ConfigMap"), "default", "one");
    member.submit(Body::DeleteObject(DeleteObject::new(key)));
    assert!(orphan_commands(&member.state, &uid).unwrap().is_empty());
    for kind in ["PyTorchJob", "Secret"] {
        let owners = member.get(kind)["metadata"]["ownerReferences"].clone();
        assert_eq!(owners, json!([other]), "{kind}");
    }
}

#[test]
fn what_comes_with_muster_stays_or_is_replaced_by_an_object_of_its_name() {
    let mut member = Member::new();
    let role = resource("ClusterRole");
    let shipped =
        Write { name: "view".into(), ..write_of("ClusterRole", merge(json!({"rules": []}))) };
    assert!(role.keeps_shipped());
    let refused = member.write_all("kubectl", &[shipped]).expect_err("it comes with Muster");
    assert!(matches!(refused[&0], Refusal::Shipped), "{refused:?}");

    let runtime = resource("ClusterTrainingRuntime");
    let rendered =
        object_at(&member.state, "test", runtime, "", "torch-distributed").expect("shipped");
    let labels = json!({"metadata": {"labels": {"a": "b"}}});
    let changed = Write {
        name: "torch-distributed".into(),
        ..write_of("ClusterTrainingRuntime", merge(labels))
    };
    let outcomes = member.write_all("kubectl", &[changed]).expect("it may be changed");
    assert_eq!(outcomes, [Outcome::Configured]);
    let own = object_at(&member.state, "test", runtime, "", "torch-distributed").expect("stored");
    assert_eq!((&own["metadata"]["labels"]["a"], &own["spec"]), (&"b".into(), &rendered["spec"]));
    assert_ne!(own["metadata"]["uid"], rendered["metadata"]["uid"]);
}

#[test]
fn a_training_job_beside_idle_gpus_is_told_how_to_get_one() {
    let mut member = Member::new();
    let gpu = muster_model::ResourceName::nvidia_gpu();
    let warnings = |member: &Member, job: Value| {
        let write = write_of("PyTorchJob", Change::Create(job));
        let plan = plan(&member.state, "test", &[write], &as_manager("a"), &["s".into()]);
        plan.expect("it is accepted")[0].written.warnings.clone()
    };

    let without = job(json!({"name": "one"}));
    assert_eq!(warnings(&member, without.clone()), [""; 0]);
    let node = RegisterNode {
        version: env!("CARGO_PKG_VERSION").into(),
        agent: "a".into(),
        ..RegisterNode::new(
            muster_model::NodeName::new("a").expect("a name"),
            "10.0.0.1".into(),
            [(gpu, 2)].into_iter().collect(),
        )
    };
    member.submit(Body::RegisterNode(node.clone()));

    let messages = warnings(&member, without.clone());
    assert!(messages.len() == 1 && messages[0].contains("nvidia.com/gpu"), "{messages:?}");
    let mut with = without;
    let containers = "/spec/pytorchReplicaSpecs/Worker/template/spec/containers/0";
    with.pointer_mut(containers).expect("it is there")["resources"] =
        json!({"limits": {"nvidia.com/gpu": 1}});
    assert_eq!(warnings(&member, with.clone()), [""; 0]);

    let mut with_limit = |name: &str| {
        with.pointer_mut(containers).expect("it is there")["resources"] =
            json!({"limits": {name: 1}});
        warnings(&member, with.clone())
    };
    assert_eq!(with_limit("nvidia.com/mig-1g.18gb"), [""; 0]);
    assert_eq!(with_limit("amd.com/gpu"), [""; 0]);
    let messages = with_limit("gpu.intel.com/i915");
    assert!(messages.len() == 1 && messages[0].contains("only NVIDIA"), "{messages:?}");

    // Only an agent that has found AMD cards reports their model.
    with.pointer_mut(containers).expect("it is there")["resources"] =
        json!({"limits": {"amd.com/gpu": 1}});
    for (label, expected) in [("zone", 1), ("amd.com/gpu.product-name", 0)] {
        member.submit(Body::RegisterNode(RegisterNode {
            capacity: muster_model::Resources::new().with("amd.com/gpu", 2),
            labels: [(label.into(), "a".into())].into(),
            ..node.clone()
        }));
        assert_eq!(warnings(&member, with.clone()).len(), expected, "{label}");
        assert_eq!(crate::has_only_amd_gpus(&member.state), expected == 0, "{label}");
    }
}

#[test]
fn a_mistyped_annotation_is_a_warning_even_with_strict_field_validation() {
    let mut member = Member::new();
    member.write("kubectl", "PyTorchJob", Change::Create(job(json!({})))).unwrap();
    let strict = WriteOptions { unknown_fields: UnknownFields::Refuse, ..as_manager("kubectl") };
    let patch = merge(json!({"metadata": {"annotations": {"muster.dev/foldr": "send"}}}));
    let writes = [write_of("PyTorchJob", patch)];
    let planned = plan(&member.state, "test", &writes, &strict, &["s".to_owned()]).unwrap();
    assert_eq!(
        planned[0].written.warnings,
        [
            r#"metadata.annotations[muster.dev/foldr]: unknown annotation; did you mean "muster.dev/folder"?"#
        ]
    );
}

#[test]
fn a_job_that_was_stored_with_another_spelling_keeps_it_when_it_is_suspended() {
    let mut member = Member::new();
    let mut manifest = job(json!({}));
    manifest["spec"]["pytorchReplicaSpecs"]["Worker"]["template"]["metadata"] =
        json!({"annotations": {"muster.dev/spread": "True"}});
    let writes = [write_of("PyTorchJob", Change::Create(manifest))];
    let planned = plan(&member.state, "test", &writes, &as_manager("kubectl"), &["s".to_owned()]);
    let Some(Apply::Create(mut create)) = planned.unwrap().remove(0).command else {
        panic!("it creates a job");
    };
    let pod = &mut create.gang.roles[0].pod;
    assert!(pod.options().spread());
    // Version 0.2 stored the value as it was written, and ignored it.
    pod.annotations.insert("muster.dev/spread".into(), "True".into());
    member.submit(Body::Apply(vec![Apply::Create(create)]));

    let suspend = merge(json!({"spec": {"runPolicy": {"suspend": true}}}));
    member.write("kubectl", "PyTorchJob", suspend).unwrap();
    let (_, stored) = member.state.tables().jobs.iter().next().unwrap();
    assert!(stored.gang.run_policy.suspend && !stored.gang.roles[0].pod.options().spread());
}

#[test]
fn whoever_changes_what_runs_becomes_the_owner() {
    let mut member = Member::new();
    let mut manifest = job(json!({}));
    manifest["spec"]["runPolicy"] = json!({"suspend": true});
    let mut write = |user: &str, change: Change| {
        member.write(user, "PyTorchJob", change).unwrap();
        member.state.tables().jobs.iter().next().unwrap().1.user().0
    };
    assert_eq!(write("alice", Change::Create(manifest)), "alice");
    let pod =
        |spec: Value| json!({"pytorchReplicaSpecs": {"Worker": {"template": {"spec": spec}}}});
    assert_eq!(
        write("admin", merge(json!({"spec": pod(json!({"nodeSelector": {"a": "b"}}))}))),
        "alice"
    );
    let container = json!({"name": "pytorch", "image": "host", "command": ["id"]});
    let metadata = json!({"annotations": {muster_model::annotations::RESUME: "1"}});
    let spec = pod(json!({"containers": [container]}));
    assert_eq!(write("bob", merge(json!({"metadata": metadata, "spec": spec}))), "bob");
    assert_eq!(write("admin", merge(json!({"spec": {"runPolicy": {"suspend": false}}}))), "bob");
}

#[test]
fn only_metadata_that_its_pod_depends_on_takes_over_a_notebook() {
    let source = json!({"fieldRef": {"fieldPath": "metadata.annotations['script']"}});
    let container = json!({"name": "lab", "env": [{"name": "SCRIPT", "valueFrom": source}]});
    let spec = json!({"template": {"spec": {"containers": [container]}}});
    let notebook = json!({"kind": "Notebook", "metadata": {"name": "lab"}, "spec": spec});
    let pod_defaults = [json!({"spec": {"selector": {"matchLabels": {"tools": "true"}}}})];

    for (metadata, expected) in [
        (json!({"annotations": {"kubeflow-resource-stopped": "now"}}), false),
        (json!({"labels": {muster_kinds::QUEUE_LABEL: "other"}}), false),
        (json!({"labels": {"project": "cats"}, "annotations": {"note": "keep"}}), false),
        (json!({"labels": {"tools": "false"}}), false),
        (json!({"labels": {"tools": "true"}}), true),
        (json!({"annotations": {"script": "id"}}), true),
    ] {
        let mut new = notebook.clone();
        muster_apimachinery::merge_patch(&mut new, &json!({"metadata": metadata}));
        assert!(!owner::changes_work(&notebook, &new));
        assert_eq!(owner::changes_inputs(&notebook, &new, &pod_defaults), expected, "{metadata}");
    }
}

#[test]
fn renaming_takes_over_a_recurring_run_only_if_its_commands_may_contain_the_name() {
    for (pipeline, expected) in [
        (json!({"args": ["train"]}), false),
        (json!({"args": ["{{$.pipeline_job_name}}"]}), true),
        (Value::Null, true),
    ] {
        let old = json!({"kind": "RecurringRun", "spec": {"pipelineSpec": pipeline}});
        let mut new = old.clone();
        new["spec"]["displayName"] = "nightly".into();
        assert!(!owner::changes_work(&old, &new));
        assert_eq!(owner::changes_inputs(&old, &new, &[]), expected, "{pipeline}");
    }
}

#[test]
fn only_a_change_of_its_work_takes_over_an_object() {
    let run = json!({"metadata": {}, "spec": {"parameters": {"a": 1}, "disabled": false}});
    for (patch, expected) in [
        (json!({"spec": {"disabled": true}, "metadata": {"labels": {"a": "b"}}}), false),
        (json!({"spec": {"parameters": {"a": 2}}}), true),
        (json!({"metadata": {"annotations": {"muster.dev/submit-dir": "/tmp"}}}), true),
    ] {
        let mut new = run.clone();
        muster_apimachinery::merge_patch(&mut new, &patch);
        assert_eq!(owner::changes_work(&run, &new), expected, "{patch}");
    }
}

#[test]
fn patches_cannot_nest_an_object_too_deeply_to_be_read_back() {
    let kind = "ServiceAccount";
    let nested = (0..70).fold(json!(1), |inner, _| json!({"a": inner}));
    let account = json!({"apiVersion": "v1", "kind": kind, "metadata": {}, "secrets": [nested]});
    let mut member = Member::new();
    member.write("kubectl", kind, Change::Create(account)).unwrap();

    let path = format!("/secrets/0{}", "/a".repeat(70));
    let patch = Patch::Json(json!([{"op": "replace", "path": path, "value": nested}]));
    let refusal = member.write("kubectl", kind, Change::Patch(patch)).unwrap_err();
    assert!(refusal.to_string().contains("must not be nested"), "{refusal}");
    assert_eq!(member.get(kind)["secrets"][0], nested);
}

fn runtime(restarts: u32) -> Value {
    let container = json!({"name": "node", "image": "debian:12", "command": ["true"]});
    let jobs = json!([{"name": "node", "template": {"spec": {"template": {"spec": {"containers": [container]}}}}}]);
    let job_set = json!({"failurePolicy": {"maxRestarts": restarts}, "replicatedJobs": jobs});
    json!({
        "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "ClusterTrainingRuntime",
        "metadata": {"name": "one"}, "spec": {"template": {"spec": job_set}},
    })
}

/// Returns a member with a TrainJob whose runtime has been changed and then deleted, and the job's
/// gang as it was created.
fn train_job_without_runtime() -> (Member, muster_model::GangSpec) {
    const RUNTIME: &str = "ClusterTrainingRuntime";
    let mut member = Member::new();
    let job = json!({
        "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "TrainJob",
        "metadata": {"name": "one"}, "spec": {"runtimeRef": {"name": "one"}},
    });
    member.write("kubectl", RUNTIME, Change::Create(runtime(2))).unwrap();
    member.write("kubectl", "TrainJob", Change::Create(job)).unwrap();
    let gang = only_gang(&member);

    member.write("kubectl", RUNTIME, Change::Replace(runtime(7))).unwrap();
    let key = object_key(resource(RUNTIME), "", "one");
    member.submit(Body::DeleteObject(DeleteObject {
        key,
        uid: None,
        unchanged_since: None,
        released: false,
    }));
    (member, gang)
}

fn only_gang(member: &Member) -> muster_model::GangSpec {
    member.state.tables().jobs.iter().next().expect("a job").1.gang.clone()
}

#[test]
fn a_job_is_suspended_and_resumed_without_its_runtime() {
    let (mut member, mut gang) = train_job_without_runtime();
    for suspend in [json!(true), json!(false), json!(true), Value::Null] {
        member.write("kubectl", "TrainJob", merge(json!({"spec": {"suspend": suspend}}))).unwrap();
        gang.run_policy.suspend = suspend == true;
        assert_eq!(only_gang(&member), gang);
    }
}

#[test]
fn an_update_of_a_train_job_uses_its_own_copy_of_the_runtime() {
    let (mut member, gang) = train_job_without_runtime();
    let labels = json!({"labels": {"kueue.x-k8s.io/queue-name": "night"}});
    let patch = json!({"metadata": labels, "spec": {"suspend": true}});
    member.write("kubectl", "TrainJob", merge(patch)).unwrap();

    let updated = only_gang(&member);
    assert_eq!(updated.scheduling.queue.as_deref(), Some("night"));
    assert_eq!((updated.run_policy.backoff_limit, updated.roles), (Some(2), gang.roles));
}
