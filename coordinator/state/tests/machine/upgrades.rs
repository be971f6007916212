//! What users are told while members of different versions run side by side.

use muster_model::{
    ExitStatus, FileTemplate, NameRule, ObjectKey, RAY_LAUNCHER_PATH, Rank, ReplicaId,
    StartFailure, Template, Uid,
};
use muster_state::{AddMember, Body, Level, NodeTopology, PutObject, Reported, ViewInput};

use crate::claims::register;
use crate::owners::announce;
use crate::world::{Shape, World};

fn upgrade_warnings(world: &World) -> Vec<(String, u32)> {
    let events = world.state.tables().events.iter().map(|(_, event)| event);
    let warnings = events.filter_map(|event| {
        let rest = event.message.strip_prefix("A member of the coordinator is older than 0.2, so ");
        Some((rest?.to_owned(), event.count))
    });
    warnings.collect()
}

#[test]
fn a_job_is_warned_once_about_each_feature_that_it_runs_without() {
    let mut world = World::with_nodes(&[4]);
    announce(&mut world, "0.1.0").unwrap();
    let job = world.submit("ddp", &Shape { preflight: true, ..Shape::ddp(0) });
    world.settle();
    let id = ReplicaId { job, rank: Rank(0) };
    let replica = world.state.replica(id).unwrap().clone();
    for _ in 0..2 {
        world.report(replica.node, id, replica.fence, Reported::Metrics(Vec::new()));
    }
    world.raise(id, "ValueError");
    let expected = ["preflight checks", "metrics", "termination messages"];
    assert_eq!(
        upgrade_warnings(&world),
        expected.map(|feature| (format!("this job runs without {feature}."), 1))
    );
}

#[test]
fn a_refusal_names_the_feature_and_the_version() {
    let mut world = World::with_nodes(&[4]);
    announce(&mut world, "0.1.0").unwrap();
    let job = world.submit("ddp", &Shape::ddp(0));
    let node = *world.agents.keys().next().unwrap();
    let topology = NodeTopology { node, topology: muster_model::Topology::default() };
    for (body, feature) in [
        (Body::RequestCheckpoint(job), "checkpoints"),
        (Body::NodeTopology(topology), "the topology and bandwidth of nodes"),
    ] {
        let refusal = world.command(body).into_result().unwrap_err().to_string();
        assert!(refusal.contains(&format!("version 0.2 or newer for {feature};")), "{refusal}");
    }
}

#[test]
fn efa_ports_are_stored_only_once_all_members_can_read_them() {
    use muster_model::{Nic, PciPlace, Topology, Transport};

    for (version, expected) in [("0.3.0", 1), ("0.4.0", 2)] {
        let mut world = World::with_nodes(&[4]);
        announce(&mut world, version).unwrap();
        let node = *world.agents.keys().next().unwrap();
        let nic =
            |transport| Nic { name: "a".into(), transport, mbps: None, pci: PciPlace::default() };
        let nics = vec![nic(Transport::Socket), nic(Transport::Efa)];
        let topology = Topology { gpus: Vec::new(), nics };
        world.command(Body::NodeTopology(NodeTopology { node, topology })).into_result().unwrap();

        let stored = world.state.node(node).unwrap().topology.as_ref().unwrap();
        assert_eq!(stored.nics.len(), expected, "{version}");
    }
}

#[test]
fn options_of_a_run_that_an_older_leader_would_ignore_are_refused() {
    for (version, spec, is_accepted) in [
        ("0.2.0", r#"{"keepGoing":true}"#, false),
        ("0.2.0", r#"{"maxCacheAgeSeconds":0}"#, false),
        ("0.2.0", r#"{"keepGoing":false}"#, true),
        ("0.3.0", r#"{"keepGoing":true,"maxCacheAgeSeconds":0}"#, true),
    ] {
        let mut world = World::new();
        announce(&mut world, version).unwrap();
        let resource = "pipelineruns.muster.dev".into();
        let put = PutObject::new(
            ObjectKey { resource, namespace: "default".into(), name: "run".into() },
            Uid("run".into()),
            format!(r#"{{"spec":{spec}}}"#),
        );
        let result = world.command(Body::PutObject(put)).into_result();
        assert_eq!(result.is_ok(), is_accepted, "{version} {spec}");
    }
}

#[test]
fn the_level_follows_the_oldest_member_and_then_keeps_older_ones_out() {
    let mut world = World::new();
    let add = |version: &str| {
        Body::AddMember(AddMember { address: version.into(), version: version.into() })
    };
    announce(&mut world, "0.2.0").unwrap();
    world.command(add("0.3.0")).into_result().unwrap();
    assert_eq!(world.state.meta().level, Level::V0_2);
    announce(&mut world, "0.3.0").unwrap();
    assert_eq!(world.state.meta().level, Level::V0_3);
    let refusal = world.command(add("0.2.0")).into_result().unwrap_err().to_string();
    assert!(refusal.contains("needs version 0.3 or newer"), "{refusal}");
}

#[test]
fn the_level_of_0_4_waits_for_the_last_member_of_0_3() {
    let mut world = World::new();
    let add = |version: &str| {
        Body::AddMember(AddMember { address: version.into(), version: version.into() })
    };
    announce(&mut world, "0.3.0").unwrap();
    world.command(add("0.4.0")).into_result().unwrap();
    assert_eq!(world.state.meta().level, Level::V0_3);

    announce(&mut world, "0.4.0").unwrap();
    assert_eq!(world.state.meta().level, Level::V0_4);
    let refusal = world.command(add("0.3.0")).into_result().unwrap_err().to_string();
    assert!(refusal.contains("needs version 0.4 or newer"), "{refusal}");
}

#[test]
fn typed_causes_are_stored_only_when_every_member_reads_them() {
    for (version, is_stored) in [("0.2.0", false), ("0.3.0", true)] {
        let mut world = World::with_nodes(&[4]);
        announce(&mut world, version).unwrap();
        let job = world.submit("ddp", &Shape::ddp(0));
        world.settle();
        let id = ReplicaId { job, rank: Rank(0) };
        let replica = world.state.replica(id).unwrap().clone();
        for _ in 0..2 {
            world.report(replica.node, id, replica.fence, Reported::Notice("slow disk".into()));
        }
        let (_, event) = world.state.tables().events.iter().next_back().unwrap();
        assert_eq!((event.rank, event.count), (is_stored.then_some(id.rank), 2));

        let cause = StartFailure::HostPathMissing { volume: "data".into(), path: "/data".into() };
        let failed =
            |cause| ExitStatus::StartFailed { reason: "no /data".into(), permanent: true, cause };
        world.end(id, failed(Some(cause.clone())));
        let failure = world.state.gang(job).unwrap().failure.as_ref().unwrap();
        assert_eq!(failure.status, failed(is_stored.then_some(cause)));
    }
}

#[test]
fn a_ray_job_needs_members_and_agents_of_0_4() {
    let mut world = World::with_nodes(&[4]);
    let node = *world.state.tables().nodes.iter().next().unwrap().0;
    register(&mut world, node, "0.3.0");
    announce(&mut world, "0.3.0").unwrap();

    let mut create = world.new_job("ray", &Shape::ddp(0));
    create.gang.roles[0].files.push(FileTemplate {
        path: RAY_LAUNCHER_PATH.to_owned(),
        mode: 0o444,
        content: Template::text(String::new()),
    });
    assert!(world.submit_job(create.clone()).is_err());
    announce(&mut world, "0.4.0").unwrap();
    let job = world.submit_job(create).unwrap();

    let affinity =
        |world: &World| world.state.job_view(job).unwrap().roles.remove(0).rules.affinity;
    assert_eq!(affinity(&world).unwrap()[0].names, [NameRule::IsNot("n0".to_owned())]);
    assert!(world.state.view_inputs(job).contains(&ViewInput::Nodes));
    register(&mut world, node, "0.4.0");
    assert_eq!(affinity(&world), None);
}
