//! Files that a job's kind generates, which list the replicas of the generation.

use muster_model::{
    EnvTemplate, ExitStatus, FileTemplate, HostPathKind, LaunchSpec, Part, Peer, PeerPart, PeerSet,
    Peers, RoleIndex, Template, Variable, Volume, VolumeMount, VolumeSource,
};
use muster_tests::skip;

use crate::lab::{Lab, Node};
use crate::replica::{env, generation_context, replica, script};
use crate::traces;

/// Prints the path, mode and content of the file that `HOSTS` names.
const PRINT_HOSTS: &str = "echo $HOSTS; stat -c %a $HOSTS; cat $HOSTS";
const EXPECTED_HOSTS: &str = "444\n10.0.0.1 slots=2\n10.0.0.2 slots=2\n";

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

/// Runs the replica in a gang of two and returns its output.
async fn run(node: &mut Node, spec: &LaunchSpec) -> String {
    node.runtime.prepare(spec.clone());
    node.ready(spec).await;
    let mut context = generation_context(spec);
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
    // A job's own volume at the files' path takes precedence.
    let mut spec = with_hosts(&lab, PRINT_HOSTS);
    let directory = lab.path("own");
    std::fs::create_dir_all(&directory).expect("the lab is the test's own");
    let directory = directory.to_string_lossy().into_owned();
    spec.role.files[0].path = format!("{directory}/hostfile");
    spec.role.env[0].value.0[1] = Part::Text(format!("{directory}/hostfile"));
    let kind = HostPathKind::Directory;
    let source = VolumeSource::HostPath { path: directory.clone(), kind };
    spec.role.pod.volumes = vec![Volume { name: "own".into(), source }];
    spec.role.pod.containers[0].mounts =
        vec![VolumeMount { volume: "own".into(), path: directory, ..VolumeMount::default() }];
    let output = run(&mut node, &spec).await;
    let (path, content) = output.split_once('\n').expect("several lines");
    assert!(path.starts_with(&*node.directory(&spec).to_string_lossy()), "{output}");
    assert_eq!(content, EXPECTED_HOSTS);
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn a_replica_finds_its_files_in_their_place_without_a_trace_on_the_machine() {
    if !traces::is_root() {
        skip!(Machine, "files in their place (needs root)");
        return;
    }
    let lab = Lab::new();
    let mut node = lab.open().await;
    let mut spec = with_hosts(&lab, &format!("{PRINT_HOSTS}; cat $OWN | wc -l; ls /etc/passwd"));
    spec.role.pod.containers[0].env = vec![env("OWN", "/etc/muster-test/hostfile")];
    let output = run(&mut node, &spec).await;
    assert_eq!(output, format!("/etc/muster-test/hostfile\n{EXPECTED_HOSTS}2\n/etc/passwd\n"));
    assert!(!std::path::Path::new("/etc/muster-test").exists());
    node.finish(&lab).await;
}
