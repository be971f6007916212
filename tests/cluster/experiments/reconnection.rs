//! A trial that ends between the start of its agent's session and the coordinator's first message.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread;

use muster_tests::{Instance, Role, replica_processes, until};

use super::{with_script, write};

/// The length of the header of an HTTP/2 frame (RFC 9113, section 4.1).
const FRAME_HEADER_BYTES: usize = 9;
/// The length of the text that precedes a client's frames.
const CLIENT_PREFACE_BYTES: u64 = 24;
const DATA_FRAME: u8 = 0;

/// Relays an agent's connection, and holds back the coordinator's first message.
#[derive(Default)]
struct Relay {
    is_holding: AtomicBool,
    is_released: AtomicBool,
    agent_messages: AtomicUsize,
}

impl Relay {
    /// Starts relaying to `server`, and returns the address for the agent.
    fn start(self: Arc<Self>, server: &str) -> io::Result<String> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = format!("http://{}", listener.local_addr()?);
        let coordinator = TcpStream::connect(server.trim_start_matches("http://"))?;
        thread::spawn(move || {
            let (agent, _) = listener.accept()?;
            io::copy(&mut (&agent).take(CLIENT_PREFACE_BYTES), &mut &coordinator)?;
            thread::scope(|scope| {
                let count = || _ = self.agent_messages.fetch_add(1, SeqCst);
                let agent = &agent;
                let coordinator = &coordinator;
                scope.spawn(move || copy_frames(agent, coordinator, count));
                copy_frames(coordinator, agent, || {
                    self.is_holding.store(true, SeqCst);
                    until("the relay is released", || self.is_released.load(SeqCst).then_some(()));
                })
            })
        });
        Ok(address)
    }
}

fn copy_frames(mut from: &TcpStream, mut to: &TcpStream, before_data: impl Fn()) -> io::Result<()> {
    let mut header = [0; FRAME_HEADER_BYTES];
    loop {
        from.read_exact(&mut header)?;
        let [high, middle, low, kind, ..] = header;
        if kind == DATA_FRAME {
            before_data();
        }
        to.write_all(&header)?;
        io::copy(&mut from.take(u32::from_be_bytes([0, high, middle, low]).into()), &mut to)?;
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_trial_that_ends_while_its_agent_reconnects_keeps_its_result() {
    let mut instance = Instance::up_separately();
    let data = instance.data().to_owned();
    let script = format!(
        "cd {}; await() {{ until [ -e $1 ]; do sleep 0.05; done; }}; \
         touch started; await print; echo loss=1; touch printed; await exit",
        data.display()
    );
    let text = with_script(&script)
        .replace("parallelTrialCount: 3", "parallelTrialCount: 1")
        .replace("maxTrialCount: 8\n  maxFailedTrialCount: 3", "maxTrialCount: 1");
    instance.muster(&["apply", "-f", &write(&instance, &text)]).ok();
    let wait_for = |name: &str| until(name, || data.join(name).exists().then_some(()));
    wait_for("started");
    instance.kill(Role::Agent);
    fs::write(data.join("print"), "").unwrap();
    wait_for("printed");

    let relay = Arc::new(Relay::default());
    instance.servers = Some(Arc::clone(&relay).start(&instance.server()).unwrap());
    instance.start(Role::Agent);
    instance.servers = None;
    until("the session has begun", || relay.is_holding.load(SeqCst).then_some(()));
    fs::write(data.join("exit"), "").unwrap();
    until("the trial has ended", || replica_processes(&data).is_empty().then_some(()));
    let sent = relay.agent_messages.load(SeqCst);
    until("the agent sends a report or a heartbeat", || {
        (relay.agent_messages.load(SeqCst) > sent).then_some(())
    });
    relay.is_released.store(true, SeqCst);

    let status = until("the experiment has ended", || {
        let experiment = instance.muster(&["get", "experiment", "rate", "-o", "json"]).ok().json();
        Some(experiment["status"].clone()).filter(|status| status["completionTime"].is_string())
    });
    assert_eq!(status["trialsSucceeded"], 1, "{status}");
}
