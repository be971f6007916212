//! Files of the job's kind, which name the replicas of the generation.

use muster_model::{
    EnvTemplate, ExitStatus, FileTemplate, HostPathKind, LaunchSpec, Part, Peer, PeerPart, PeerSet,
    Peers, RoleIndex, Template, Variable, Volume, VolumeMount, VolumeSource,
};
use muster_tests::skip;

use crate::lab::{Lab, Node};
use crate::replica::{env, opening, replica, script};
use crate::traces;

/// Says what `HOSTS` names, and what is in it.
const LOOK: &str = "echo $HOSTS; stat -c %a $HOSTS; cat $HOSTS";
const HOSTS: &str = "444\n10.0.0.1 slots=2\n10.0.0.2 slots=2\n";

/// A replica with a host file that `HOSTS` names.
fn with_hosts(lab: &Lab, text: &str) -> LaunchSpec {
    let mut spec = replica(&lab.job, script("main", text));
    let line = [PeerPart::Address, PeerPart::Text(" slots=2\n".into())];
    let hosts =
        Peers { of: PeerSet::Role(RoleIndex(0)), each: line.to_vec(), separator: String::new() };
    spec.role.files = vec![FileTemplate {
        path: "/etc/muster-test/hostfile".into(),
        mode: 0o444,
        content: Template(vec![Part::Peers(hosts)]),
    }];
    spec.role.env.push(EnvTemplate {
        name: "HOSTS".into(),
        value: Template(vec![
            Part::Hole(Variable::FilesRoot),
            Part::Text("/etc/muster-test/hostfile".into()),
        ]),
        user_wins: false,
    });
    spec
}

/// Runs it among two peers; answers what it said.
async fn run(node: &mut Node, spec: &LaunchSpec) -> String {
    node.runtime.prepare(spec.clone());
    node.ready(spec).await;
    let mut context = opening(spec);
    let peer = |address: &str| Peer { address: address.into(), port: None };
    context.peers = vec![vec![peer("10.0.0.1"), peer("10.0.0.2")]];
    node.runtime.start(spec.id, spec.fence, context);
    let status = node.exit(spec).await.status;
    let output = node.output(spec).await;
    assert_eq!(status, ExitStatus::Code(0), "{output}");
    output
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_finds_its_files_where_its_variables_say() {
    let lab = Lab::new();
    let mut node = lab.open().await;
    // A volume of the job's own in their place wins.
    let mut spec = with_hosts(&lab, LOOK);
    let place = lab.path("own");
    std::fs::create_dir_all(&place).expect("the lab is the test's own");
    let place = place.to_string_lossy().into_owned();
    spec.role.files[0].path = format!("{place}/hostfile");
    spec.role.env[0].value.0[1] = Part::Text(format!("{place}/hostfile"));
    let kind = HostPathKind::Directory;
    let source = VolumeSource::HostPath { path: place.clone(), kind };
    spec.role.pod.volumes = vec![Volume { name: "own".into(), source }];
    spec.role.pod.containers[0].mounts =
        vec![VolumeMount { volume: "own".into(), path: place, ..VolumeMount::default() }];
    let said = run(&mut node, &spec).await;
    let (path, content) = said.split_once('\n').expect("several lines");
    assert!(path.starts_with(&*node.directory(&spec).to_string_lossy()), "{said}");
    assert_eq!(content, HOSTS);
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_finds_its_files_in_their_place_without_a_trace_on_the_machine() {
    if !traces::is_root() {
        skip!(Machine, "files in their place (needs root)");
        return;
    }
    let lab = Lab::new();
    let mut node = lab.open().await;
    let mut spec = with_hosts(&lab, &format!("{LOOK}; cat $OWN | wc -l; ls /etc/passwd"));
    spec.role.pod.containers[0].env = vec![env("OWN", "/etc/muster-test/hostfile")];
    let said = run(&mut node, &spec).await;
    assert_eq!(said, format!("/etc/muster-test/hostfile\n{HOSTS}2\n/etc/passwd\n"));
    assert!(!std::path::Path::new("/etc/muster-test").exists());
    node.finish(&lab).await;
}
