//! Simulated machines: network namespaces connected by a router.
//!
//! Each machine has its own subnet (10.77.N.0/30). All its packets pass through the router, which
//! can drop or delay them in either direction. This needs iproute2 and util-linux, plus nftables
//! for packet loss and Python for delay.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::skip;

/// A router and the machines connected to it.
#[derive(Debug)]
pub struct Net {
    prefix: String,
    count: usize,
}

static NEXT_NET_ID: AtomicU32 = AtomicU32::new(0);

fn run(program: &str, arguments: &[&str]) -> Result<(), String> {
    let output = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("{program}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(format!("{program} {}: {stderr}", arguments.join(" ")))
}

fn ip(line: &str) -> Result<(), String> {
    run("ip", &line.split_whitespace().collect::<Vec<_>>())
}

impl Net {
    /// Creates a router and `count` machines. Records a skip and returns `None` if that is not
    /// permitted.
    pub fn new(count: usize) -> Option<Self> {
        if !crate::has_programs(&["ip", "nsenter"]) {
            return None;
        }
        let id = NEXT_NET_ID.fetch_add(1, Ordering::Relaxed);
        let net = Self { prefix: format!("mt{}-{id}", std::process::id()), count };
        match net.build() {
            Ok(()) => Some(net),
            Err(reason) => {
                skip!(Machine, "no network namespaces can be made here ({reason})");
                None
            }
        }
    }

    fn router(&self) -> String {
        format!("{}-r", self.prefix)
    }

    /// Returns the name of a machine's network namespace.
    pub fn namespace(&self, machine: usize) -> String {
        format!("{}-{machine}", self.prefix)
    }

    /// Returns the IP address of a machine.
    pub fn address(machine: usize) -> String {
        format!("10.77.{machine}.2")
    }

    fn build(&self) -> Result<(), String> {
        let router = self.router();
        ip(&format!("netns add {router}"))?;
        self.inside(&router, &["sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"])?;
        for machine in 0..self.count {
            let namespace = self.namespace(machine);
            ip(&format!("netns add {namespace}"))?;
            ip(&format!("-n {namespace} link set lo up"))?;
            ip(&format!(
                "-n {router} link add v{machine} type veth peer name eth0 netns {namespace}"
            ))?;
            ip(&format!("-n {router} addr add 10.77.{machine}.1/30 dev v{machine}"))?;
            ip(&format!("-n {router} link set v{machine} up"))?;
            ip(&format!("-n {namespace} addr add {}/30 dev eth0", Self::address(machine)))?;
            ip(&format!("-n {namespace} link set eth0 up"))?;
            ip(&format!("-n {namespace} route add default via 10.77.{machine}.1"))?;
        }
        Ok(())
    }

    fn inside(&self, namespace: &str, arguments: &[&str]) -> Result<(), String> {
        let net = format!("--net=/run/netns/{namespace}");
        run("nsenter", &[&[net.as_str(), "--"], arguments].concat())
    }

    /// Wraps `command` so that it runs on a machine.
    pub fn on(&self, machine: usize, command: &Command) -> Command {
        let mut wrapped = Command::new("nsenter");
        wrapped.arg(format!("--net=/run/netns/{}", self.namespace(machine))).arg("--");
        wrapped.arg(command.get_program()).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => wrapped.env(name, value),
                None => wrapped.env_remove(name),
            };
        }
        wrapped.stdin(Stdio::null());
        wrapped
    }

    fn rule(&self, verb: &str, from: usize, to: usize) {
        let from = Self::address(from);
        let to = Self::address(to);
        let router = self.router();
        ip(&format!("-n {router} rule {verb} from {from} to {to} blackhole")).expect("a rule");
    }

    /// Silently drops all packets from one machine to another.
    pub fn silence(&self, from: usize, to: usize) {
        self.rule("add", from, to);
    }

    /// Undoes [`Net::silence`].
    pub fn restore(&self, from: usize, to: usize) {
        self.rule("del", from, to);
    }

    /// Partitions the network: drops all packets between the two groups, in both directions.
    pub fn partition(&self, left: &[usize], right: &[usize]) {
        self.for_each_direction(left, right, |from, to| self.silence(from, to));
    }

    /// Undoes [`Net::partition`].
    pub fn heal(&self, left: &[usize], right: &[usize]) {
        self.for_each_direction(left, right, |from, to| self.restore(from, to));
    }

    fn for_each_direction(&self, left: &[usize], right: &[usize], action: impl Fn(usize, usize)) {
        for left_machine in left {
            for right_machine in right {
                action(*left_machine, *right_machine);
                action(*right_machine, *left_machine);
            }
        }
    }

    /// Makes the router drop `percent` percent of all packets. Records a skip and returns `false`
    /// if it cannot.
    pub fn drop_packets(&self, percent: u32) -> bool {
        if !crate::has_programs(&["nft"]) {
            return false;
        }
        let router = self.router();
        let rule = format!(
            "add table inet lossy\n\
             add chain inet lossy f {{ type filter hook forward priority 0; }}\n\
             add rule inet lossy f numgen random mod 100 < {percent} drop\n"
        );
        match self.inside(&router, &["nft", &rule]) {
            Ok(()) => true,
            Err(reason) => {
                skip!(Machine, "no packets can be lost here ({reason})");
                false
            }
        }
    }
}

/// A guard that delays all packets until it is dropped.
#[derive(Debug)]
pub struct DelayGuard(Child);

/// The TUN device that delays packets, and the routing table that sends them to it.
const DELAY_DEVICE_AND_TABLE: (&str, &str) = ("slow", "77");

impl Net {
    /// Delays every packet by `delay` milliseconds, plus or minus `jitter`. Records a skip and
    /// returns `None` if that is not possible. A relay process does this, because many test
    /// machines have no netem in their kernel.
    #[must_use]
    pub fn delay_packets(&self, delay: u32, jitter: u32) -> Option<DelayGuard> {
        let router = self.router();
        let (device, table) = DELAY_DEVICE_AND_TABLE;
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/slow_network.py");
        let mut relay = Command::new("nsenter");
        relay.arg(format!("--net=/run/netns/{router}")).args(["--", "python3", script, device]);
        relay.args([delay.to_string(), jitter.to_string()]);
        relay.stdin(Stdio::null()).stdout(Stdio::piped());

        let mut guard = DelayGuard(relay.spawn().expect("nsenter was found before"));
        let mut line = String::new();
        let out = guard.0.stdout.take().expect("a pipe");
        BufReader::new(out).read_line(&mut line).expect("the relay prints text");

        if line != "ready\n" {
            skip!(
                Machine,
                "no packets can be held back here (python3 and /dev/net/tun are needed)"
            );
            return None;
        }

        // Disable reverse path filtering: packets return from the device with their original source
        // address.
        let settings = format!(
            "for name in all {device}; do echo 0 > /proc/sys/net/ipv4/conf/$name/rp_filter; done"
        );
        self.inside(&router, &["sh", "-c", &settings]).expect("rp_filter can be disabled");
        ip(&format!("-n {router} link set {device} up")).expect("the relay created the device");
        ip(&format!("-n {router} route replace default dev {device} table {table}"))
            .expect("a route");

        for machine in 0..self.count {
            let rule = format!("iif v{machine} lookup {table}");
            // A rule from an earlier call may remain. It is harmless, because the table is empty
            // without the device.
            let _ = ip(&format!("-n {router} rule del {rule}"));
            ip(&format!("-n {router} rule add {rule}")).expect("a rule");
        }

        Some(guard)
    }
}

impl Drop for DelayGuard {
    fn drop(&mut self) {
        // The device disappears with the process, and the route with the device.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        for machine in 0..self.count {
            // The namespace may not exist if the setup failed.
            let _ = ip(&format!("netns del {}", self.namespace(machine)));
        }
        let _ = ip(&format!("netns del {}", self.router()));
    }
}
