//! The torchft lighthouse: a training with the real wheel, and single calls in orders that a
//! training cannot force.

use std::process::Command;
use std::time::Duration;

use muster_proto::torchft::lighthouse_service_client::LighthouseServiceClient;
use muster_proto::torchft::{HeartbeatRequest, Member, Quorum, QuorumRequest};
use muster_tests::{Instance, Job, Machines, Members, Net, Outcome, Role, skip, until};
use prost::Message as _;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tonic::transport::Channel;
use tonic::{Code, Status};

const TRAIN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/torchft/train.py");
const TORCH: &str = "pytorch/pytorch:latest";
const PACKAGES: &str = "torchft==0.2.0, opentelemetry-sdk==1.39.1";
/// Field 99 with the text `new`, as a later torchft might send it.
const UNKNOWN_FIELD: &[u8] = b"\x9a\x06\x03new";

/// Enables the lighthouse for a job. The heartbeat timeout is longer than any test, so a group only
/// leaves the quorum when its death is detected.
fn annotated(job: Job, extra_annotations: &Value) -> Job {
    job.each_template(|template| {
        let annotations = &mut template["metadata"]["annotations"];
        *annotations = extra_annotations.clone();
        annotations["muster.dev/lighthouse"] = "test".into();
        annotations["muster.dev/lighthouse-heartbeat-timeout"] = "3600".into();
    })
}

/// Waits for `word` in a job's log, and returns the rest of that line.
fn printed(instance: &Instance, job: &[&str], word: &str) -> String {
    until(&format!("{job:?} prints {word}"), || {
        let log = instance.muster(&[&["logs"], job].concat()).stdout;
        Some(log.split_once(word)?.1.lines().next()?.to_owned())
    })
}

/// Waits for further steps of the group `one` in a quorum of `groups`. Returns the last step and
/// the weights after it.
fn further_step(groups: u32, muster: impl Fn(&[&str]) -> Outcome) -> (u64, String) {
    let between = format!(": groups {groups}, weights ");
    let last = || {
        let log = muster(&["logs", "one", "--tail", "100"]).stdout;
        let (step, rest) = log.rsplit_once("] step ")?.1.split_once(&between)?;
        Some((step.parse::<u64>().ok()?, rest.split(',').next()?.to_owned()))
    };
    let (first, _) = until(&format!("the quorum has {groups}"), last);
    until("it goes on", || last().filter(|(step, _)| *step > first + 10))
}

/// Waits for a further step of both groups, and checks that they have the same weights after it.
fn step_together(instance: &Instance) {
    let (step, weights) = further_step(2, |arguments| instance.muster(arguments));
    let others = printed(instance, &["two"], &format!("step {step}: groups 2, weights "));
    assert!(others.starts_with(&weights), "{weights} and {others}");
}

fn group(name: &str, wrapper: &[&str]) -> Job {
    let train = ["python", TRAIN, "--print-every=10", "--steps=100000000"];
    Job::new(name, 0, &[wrapper, &train].concat()).image(TORCH).env("OMP_NUM_THREADS", "1")
}

#[test]
#[ignore = "long: installs torchft and trains through faults"]
fn a_training_survives_its_leader_its_agent_and_one_of_its_groups() {
    let mut members = Members::start(3);
    let packages = json!({"muster.dev/packages": PACKAGES});
    for name in ["one", "two"] {
        members.agent.submit(annotated(group(name, &[]), &packages)).ok();
    }
    step_together(&members.agent);

    let leader = members.leader();
    members.instances[leader].kill(Role::Coordinator);
    let instance = &mut members.agent;
    step_together(instance);
    instance.kill(Role::Agent);
    instance.start(Role::Agent);
    instance.wait_for_node();
    step_together(instance);
    let described = |name| instance.muster(&["describe", name]).ok().stdout;
    let two = described("two");
    assert!(two.contains("(0 restarts)") && !two.contains("Left the quorum"), "{two}");

    let pid = printed(instance, &["two"], "pid ").parse().ok().and_then(Pid::from_raw);
    kill_process(pid.expect("a pid"), Signal::KILL).expect("it runs");
    until("it has left and joined again", || {
        described("two").split_once("Left the quorum")?.1.find("Joined the quorum")
    });
    step_together(instance);
    assert!(described("one").contains("(0 restarts)"), "{}", described("one"));
}

#[test]
#[ignore = "long: torchft on separate machines"]
fn groups_on_machines_of_their_own_go_on_when_the_leader_or_a_node_falls_silent() {
    let Some(machines) = Machines::start(3, 2) else { return };
    // The simulated machines have no package access, so build the environment first.
    Instance::up().muster(&["env", "build", TORCH, "--packages", PACKAGES]).ok();
    machines.transfer_leadership(1);

    for (name, machine) in [("one", 3), ("two", 4)] {
        // torchft advertises its host name, which these machines share.
        let rename = r#"echo $0 > /proc/sys/kernel/hostname && exec "$@""#;
        let wrapper = ["unshare", "--uts", "sh", "-c", rename, &Net::address(machine)];
        let node = format!("node-{machine}");
        let job = group(name, &wrapper).each_template(|template| {
            template["metadata"]["annotations"] =
                json!({"muster.dev/lighthouse": "test", "muster.dev/packages": PACKAGES});
            template["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": node});
        });
        machines.muster(&["apply", "-f", &job.write(machines.shared()).to_string_lossy()]).ok();
    }

    let steps = |groups| further_step(groups, |arguments| machines.muster(arguments));
    steps(2);
    machines.net.partition(&[1], &[0, 2, 3, 4]);
    steps(2);
    machines.net.partition(&[4], &[0, 2, 3]);
    steps(1);
    machines.net.heal(&[4], &[0, 2, 3]);
    steps(2);

    let description = machines.muster(&["describe", "one"]).ok().stdout;
    assert!(
        description.contains("(0 restarts)") && !description.contains("Left the quorum"),
        "{description}"
    );
}

/// A connection to the lighthouse of an idle job.
struct LighthouseCaller {
    runtime: Runtime,
    client: LighthouseServiceClient<Channel>,
}

type Call = JoinHandle<Result<Quorum, Status>>;

fn idle(name: &str, extra_annotations: &Value) -> Job {
    annotated(
        Job::shell(name, 0, "echo url=$TORCHFT_LIGHTHOUSE; exec sleep 1000"),
        extra_annotations,
    )
}

fn member(name: &str, shrink_only: bool) -> Vec<u8> {
    let known = Member { replica_id: name.into(), shrink_only, commit_failures: 0 };
    [&known.encode_to_vec(), UNKNOWN_FIELD].concat()
}

impl LighthouseCaller {
    fn of(instance: &Instance, job: &[&str]) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime");
        let endpoint = Channel::from_shared(printed(instance, job, "url=")).expect("a URL");
        let channel = runtime.block_on(endpoint.timeout(Duration::from_secs(120)).connect());
        Self { client: LighthouseServiceClient::new(channel.expect("it listens")), runtime }
    }

    /// Starts a quorum call and returns once the shim has received it, which is proven by the
    /// refusal of a later call on the same connection.
    fn start_call(&self, member: Vec<u8>) -> Call {
        let mut client = self.client.clone();
        let mut later = self.client.clone();
        let call = self.runtime.spawn(async move {
            let reply = client.quorum(QuorumRequest { member: member.into() }).await?;
            Ok(Quorum::decode(reply.into_inner().quorum).expect("a quorum"))
        });
        let later =
            self.runtime.spawn(async move { later.heartbeat(HeartbeatRequest::default()).await });
        let refused = self.runtime.block_on(later).expect("no panic");
        assert_eq!(refused.expect_err("it has no name").code(), Code::InvalidArgument);
        call
    }

    fn finish_call(&self, call: Call) -> Result<Quorum, Status> {
        self.runtime.block_on(call).expect("no panic")
    }

    fn quorum(&self, member: Vec<u8>) -> Quorum {
        self.finish_call(self.start_call(member)).expect("a quorum")
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn an_answer_that_a_dead_leader_gave_to_one_group_reaches_the_other() {
    let mut instance = Instance::up_with(&["--node-name", "near"]);
    let mut other = Instance::new();
    other.flags = vec!["--node-name".into(), "far".into()];
    other.servers = Some(instance.server());
    other.token = Some(instance.data().join("token"));
    other.start(Role::Agent);

    let settings = json!({
        "muster.dev/lighthouse-min-replicas": "2",
        "muster.dev/lighthouse-join-timeout": "1",
    });
    let [near, far] = ["near", "far"].map(|name| {
        let job = idle(name, &settings).each_template(|template| {
            template["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": name});
        });
        instance.submit(job).ok();
        LighthouseCaller::of(&instance, &[name])
    });
    near.start_call(member("a", false));

    let first = far.quorum(member("b", false));
    // The second round leaves `c` waiting, and proves that the leader has received its call.
    let waiting = far.start_call(member("c", false));
    far.start_call(member("b", true));
    assert_eq!(near.quorum(member("a", false)).id, first.id);

    other.kill(Role::Agent);
    let given = near.quorum(member("a", false));
    assert_eq!(given.members, [member("a", false), member("c", false)]);
    instance.kill(Role::Up);
    instance.start(Role::Up);
    other.start(Role::Agent);
    assert_eq!(far.finish_call(waiting).expect("a quorum"), given);
}

#[test]
#[ignore = "verify: starts daemons"]
fn only_changes_are_committed_ids_never_repeat_and_namespaces_are_apart() {
    let instance = Instance::up();
    instance.submit(idle("first", &json!({}))).ok();
    let [first_caller, second_caller] =
        [(); 2].map(|()| LighthouseCaller::of(&instance, &["first"]));
    let alone = first_caller.quorum(member("b", false));
    let applied = || instance.applied().expect("it runs").0;
    let before = applied();
    assert!((0..100).all(|_| first_caller.quorum(member("b", false)).id == alone.id));
    assert!(applied() < before + 10);

    second_caller.start_call(member("a", false));
    let both = first_caller.quorum(member("b", false));
    assert_eq!(both.members, [member("a", false), member("b", false)]);
    // Simulate a process that dies under torchrun while its replica keeps running.
    drop(second_caller);
    let left = first_caller.quorum(member("b", false));

    instance.submit(idle("first", &json!({})).with("/metadata/namespace", "other".into())).ok();
    let stranger = LighthouseCaller::of(&instance, &["first", "-n", "other"]);
    assert_eq!(stranger.quorum(member("c", false)).members.len(), 1);

    instance.muster(&["delete", "first"]).ok();
    instance.submit(idle("second", &json!({}))).ok();
    let later = LighthouseCaller::of(&instance, &["second"]).quorum(member("b", false));
    assert!(alone.id < both.id && both.id < left.id && left.id < later.id);
}

#[test]
#[ignore = "verify: needs root"]
fn bad_annotations_bad_calls_and_other_users_are_refused() {
    let instance = Instance::up();
    for key in ["muster.dev/lighthouse-join-timeout", "muster.dev/lighthouse-minimum"] {
        let path = idle("bad", &json!({key: "soon"})).write(instance.data());
        let refused = instance.muster(&["apply", "-f", &path.to_string_lossy()]);
        assert!(refused.code != 0 && refused.stderr.contains(key), "{refused:?}");
    }
    instance.submit(idle("idle", &json!({}))).ok();
    let caller = LighthouseCaller::of(&instance, &["idle"]);
    let code =
        |member| caller.finish_call(caller.start_call(member)).expect_err("it is bad").code();
    assert_eq!(code(vec![0xff]), Code::InvalidArgument);
    assert_eq!(code(member(&"x".repeat(1 << 20), false)), Code::OutOfRange);
    let large = member(&"x".repeat(900_000), false);
    assert!(caller.quorum(large.clone()).members == [large]);

    if !rustix::process::geteuid().is_root() {
        return skip!(Machine, "it takes root to be another user");
    }
    let url = printed(&instance, &["idle"], "url=");
    let address = url.trim_start_matches("http://").replace(':', "/");
    // An HTTP/2 server sends first, so one byte shows that the connection was accepted.
    let script = format!("exec 3</dev/tcp/{address} && head -c 1 <&3 | wc -c");
    let as_other = ["setpriv", "--reuid=54321", "bash", "-c", &script];
    let outside = Command::new(as_other[0]).args(&as_other[1..]).output().expect("util-linux");
    assert_eq!(outside.stdout, b"0\n");
    assert_eq!(
        instance.muster(&[&["exec", "idle", "--"], &as_other[..]].concat()).ok().stdout,
        "1\n"
    );
}
