//! Measures committed writes of three members on this machine, with fsync, by 1, 64 and 512
//! clients, compared with etcd, with and without TLS.
//!
//! A write to Muster sets 512 bytes of labels on a node. An etcd write is a put of 512 opaque
//! bytes.
//!
//! All clients use the same gRPC library and write sequentially, over the stated number of
//! connections to the leader (`--conns` and `--clients` of etcd's own benchmark). Muster's changes
//! share one stream per connection, which etcd does not offer. The two systems alternate, so that
//! other load on the machine affects both.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use muster_benches::{Etcd, Keys, Samples, cpu_times, describe_machine, is_measurement, rounds};
use muster_client::{Client, Credentials, api};
use muster_tests::{Instance, Members};
use muster_trust::{Authority, Dialer, Identity, KeyAndRequest, Subject, key_and_certificates};

mod kv;

/// Returns the duration of each measurement. In a test run it is only long enough to show that it
/// works.
fn span() -> Duration {
    if is_measurement() { Duration::from_secs(4) } else { Duration::from_millis(200) }
}

/// The numbers of clients and connections.
#[derive(Clone, Copy)]
struct Load {
    clients: usize,
    connections: usize,
}

impl Load {
    const ALL: [Self; 4] = [Self::of(1, 1), Self::of(64, 8), Self::of(512, 8), Self::of(512, 512)];

    const fn of(clients: usize, connections: usize) -> Self {
        Self { clients, connections }
    }

    /// Creates the writers, which share the connections round-robin.
    fn writers<W: Clone>(self, connect: impl Fn() -> W) -> Vec<W> {
        let connected: Vec<W> = (0..self.connections).map(|_| connect()).collect();
        connected.iter().cycle().take(self.clients).cloned().collect()
    }
}

const ROUND_COUNT: usize = 3;

/// One write.
trait Writer: Clone + Send + 'static {
    fn write(&self, number: u64) -> impl Future<Output = ()> + Send;
}

/// Labels a node.
#[derive(Clone)]
struct Label {
    client: Client,
    node: Arc<str>,
}

impl Writer for Label {
    async fn write(&self, number: u64) {
        // Eight values of 60 characters.
        let change = |place: u32| api::LabelChange {
            key: format!("l{place}"),
            value: Some(format!("{place}{number:0>59}")),
        };
        let request = api::LabelNodeRequest {
            name: self.node.to_string(),
            changes: (0..8).map(change).collect(),
            overwrite: true,
            brief: true,
            ..api::LabelNodeRequest::default()
        };
        self.client.label_node(request).await.expect("the change is accepted");
    }
}

#[derive(Clone)]
struct Put(kv::Client);

impl Writer for Put {
    async fn write(&self, number: u64) {
        self.0.put(format!("key-{number}").into_bytes(), vec![b'x'; 512]).await;
    }
}

/// The results of one system under one load.
#[derive(Default)]
struct Totals {
    writes: u32,
    seconds: f64,
    /// The CPU time of the three members, in seconds.
    cpu_time: f64,
    took: Samples,
}

static NUMBERS: AtomicU64 = AtomicU64::new(0);

/// Writes for a while.
async fn measure<W: Writer>(writers: Vec<W>, program: &str, totals: &mut Totals) {
    let begin = Instant::now();
    let before = cpu_times(program);
    let end = begin + span();
    let mut tasks = tokio::task::JoinSet::new();
    for writer in writers {
        tasks.spawn(async move {
            let mut took = Vec::new();
            while Instant::now() < end {
                let start = Instant::now();
                writer.write(NUMBERS.fetch_add(1, Ordering::Relaxed)).await;
                took.push(start.elapsed());
            }
            took
        });
    }
    while let Some(took) = tasks.join_next().await {
        for duration in took.expect("no writer panics") {
            totals.took.add(duration);
            totals.writes += 1;
        }
    }
    totals.seconds += begin.elapsed().as_secs_f64();
    let spent = |(pid, now): (u32, f64)| now - before.get(&pid).unwrap_or(&0.0);
    totals.cpu_time += cpu_times(program).into_iter().map(spent).sum::<f64>();
}

fn print(what: &str, load: Load, totals: &Totals) {
    let Load { clients, connections } = load;
    println!(
        "{what}, {clients} clients on {connections} connections: {:.0} writes/s, p50 {:.2} ms, p99 \
         {:.2} ms, {:.0} us of the members' processor time each",
        f64::from(totals.writes) / totals.seconds,
        totals.took.median() * 1e3,
        totals.took.quantile(0.99) * 1e3,
        totals.cpu_time / f64::from(totals.writes) * 1e6
    );
}

/// Creates etcd's certificate, and a dialer that verifies it as Muster's clients verify their
/// members.
fn keys(folder: &std::path::Path) -> (Keys, Dialer) {
    let now = SystemTime::now();
    let authority = Authority::create("bench", now).expect("randomness");
    let key_request = KeyAndRequest::new().expect("randomness");
    let lifetime = Duration::from_secs(3600);
    let signed = authority.issue(key_request.request(), &Subject::Member { id: 1 }, now, lifetime);
    let ca = authority.certificate();
    let identity = key_request.to_identity(&signed.expect("it is a request"), ca, "bench");
    let identity_path = folder.join("identity.pem");
    identity.expect("they go together").store(&identity_path).expect("room");
    let text = std::fs::read_to_string(identity_path).expect("it was written");
    let (key, certificates) = key_and_certificates(&text).expect("it is PEM");
    let keys = Keys { certificate: folder.join("etcd.crt"), key: folder.join("etcd.key") };
    std::fs::write(&keys.certificate, certificates).expect("room");
    std::fs::write(&keys.key, key).expect("room");
    (keys, Dialer::trusting(ca))
}

/// Returns the credentials of a member's owner.
fn owner(place: &Instance, is_tls: bool) -> Credentials {
    if is_tls {
        let identity = Identity::load(&place.data().join("trust/operator.pem"));
        return Credentials::identity(&identity.expect("it can be read").expect("it is there"));
    }
    let token = std::fs::read_to_string(place.data().join("token")).expect("a token");
    Credentials::plain(token.trim()).expect("a token")
}

/// The node of the agent, to be labelled.
fn node(members: &Members) -> Arc<str> {
    let nodes = members.muster(&["nodes", "-o", "json"]).ok().json();
    nodes["items"][0]["metadata"]["name"].as_str().expect("there is an agent").into()
}

fn compare(runtime: &tokio::runtime::Runtime, is_tls: bool) {
    let transport = if is_tls { "TLS" } else { "in the clear" };
    let members = if is_tls { Members::start_secure(3) } else { Members::start(3) };
    let leader = &members.instances[members.leader()];
    let folder = tempfile::tempdir().expect("room");
    let node = node(&members);
    let client = || {
        let credentials = owner(&members.instances[0], is_tls);
        Client::new(&leader.own_server(), credentials).expect("an address")
    };

    let (secure, dialer) = keys(folder.path());
    let (keys, dialer) = if is_tls { (Some(secure), dialer) } else { (None, Dialer::plain()) };
    let etcd = is_measurement().then(|| Etcd::start_with(keys)).and_then(|started| {
        let absent =
            |reason| eprintln!("skipped: etcd: {reason} (apt install etcd-server etcd-client)");
        started.map_err(absent).ok()
    });

    let comparison = Comparison { runtime, transport, etcd, dialer };
    for load in Load::ALL {
        let label = || Label { client: client(), node: Arc::clone(&node) };
        comparison.run(load, label);
    }
}

/// Runs Muster and etcd alternately.
struct Comparison<'a> {
    runtime: &'a tokio::runtime::Runtime,
    transport: &'a str,
    etcd: Option<Etcd>,
    dialer: Dialer,
}

impl Comparison<'_> {
    fn run<W: Writer>(&self, load: Load, connect: impl Fn() -> W) {
        let Self { runtime, transport, etcd, dialer } = self;
        let mut puts = Totals::default();
        let mut writes = Totals::default();
        for _ in 0..rounds(ROUND_COUNT) {
            if let Some(etcd) = etcd {
                let address = etcd.leader_address();
                let put = || Put(kv::Client::new(dialer, &address));
                runtime.block_on(async { measure(load.writers(put), "etcd", &mut puts).await });
            }
            let writers = || load.writers(&connect);
            runtime.block_on(async { measure(writers(), "muster", &mut writes).await });
        }
        if let Some(etcd) = etcd {
            print(&format!("{transport}: {}, puts", etcd.version), load, &puts);
        }
        print(&format!("{transport}: Muster, small changes"), load, &writes);
    }
}

fn main() {
    println!("{}", describe_machine());
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.expect("a runtime");
    compare(&runtime, false);
    compare(&runtime, true);
}
