//! Host names for the MPI replicas of a job that share a machine.
//!
//! Open MPI 5 hangs if two of its daemons have one host name, and DeepSpeed derives local ranks by
//! counting equal names.

use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::FileExt as _;

use muster_model::{GenerationContext, LaunchSpec};
use nix::libc;
use nix::sched::{CloneFlags, unshare};

use crate::machine::seccomp::{self, SystemCall};

/// The size of each field of `struct utsname`, including its NUL terminator.
const FIELD_BYTES: usize = 65;

/// Returns the replica's position among the gang's replicas on its machine, or `None` if it is the
/// only one. Addresses are compared, because a machine may run several agents.
pub(crate) fn position_on_machine(spec: &LaunchSpec, opened: &GenerationContext) -> Option<usize> {
    let own = opened.peers.get(spec.role_index.0)?.get(spec.index_in_role as usize)?;
    let mut neighbours = opened.peers.iter().flatten().filter(|peer| peer.address == own.address);
    if neighbours.clone().count() == 1 {
        return None;
    }
    neighbours.position(|peer| std::ptr::eq(peer, own))
}

/// Returns a name for the replica at `position` that resolves without an entry in the hosts file.
///
/// Resolvers ignore case and MPI does not, so it is the machine's name with the case of some
/// letters changed. If there are too few letters, it is the address in hexadecimal, which may have
/// any number of leading zeros.
pub(crate) fn alias(machine: &str, address: &str, position: usize) -> Option<String> {
    // Open MPI compares names without their domains.
    let (label, domain) = machine.split_at(machine.find('.').unwrap_or(machine.len()));
    let mut bits = position;
    let mut name = String::new();
    for character in label.chars() {
        if !character.is_ascii_alphabetic() {
            name.push(character);
            continue;
        }
        let is_upper = character.is_ascii_uppercase() != (bits % 2 == 1);
        name.push(if is_upper {
            character.to_ascii_uppercase()
        } else {
            character.to_ascii_lowercase()
        });
        bits /= 2;
    }
    if bits == 0 {
        return Some(name + domain);
    }

    let number = u32::from(address.parse::<Ipv4Addr>().ok()?);
    Some(format!("0x{}{number:x}", "0".repeat(position))).filter(|name| name.len() < FIELD_BYTES)
}

/// Returns the value of `NCCL_HOSTID` with which NCCL identifies the machine as it does by default:
/// the host name, followed by the boot id (`getHostHash` in NCCL's `src/misc/utils.cc`).
pub(crate) fn nccl_host_id(machine: &str) -> io::Result<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    Ok(format!("{machine}{}", boot.trim()))
}

/// Gives the processes that this thread starts from now on a host name. Without the right to create
/// a UTS namespace, it answers their calls of uname(2). A user namespace would grant that right,
/// but `ssh` rejects its configuration files there.
pub(crate) fn set(name: &str) -> io::Result<()> {
    if unshare(CloneFlags::CLONE_NEWUTS).is_ok() {
        return Ok(rustix::system::sethostname(name.as_bytes())?);
    }

    let scope = muster_disk::read_optional("/proc/sys/kernel/yama/ptrace_scope".as_ref())?;
    if matches!(scope.as_deref(), Some([b'2' | b'3', ..])) {
        return Err(io::Error::other("the sysctl kernel.yama.ptrace_scope is above 1"));
    }
    let answer = utsname(name);
    seccomp::intercept(&[libc::SYS_uname], move |mut call| {
        // The memory of a program such as ssh-agent is closed. The kernel answers it instead.
        if write_result(&call, &answer).is_ok() {
            call.errno = Some(0);
        }
        drop(call);
    })
}

/// Returns the machine's `struct utsname` with another host name.
fn utsname(name: &str) -> Vec<u8> {
    let machine = rustix::system::uname();
    let fields = [
        machine.sysname().to_bytes(),
        name.as_bytes(),
        machine.release().to_bytes(),
        machine.version().to_bytes(),
        machine.machine().to_bytes(),
        machine.domainname().to_bytes(),
    ];
    let mut bytes = Vec::new();
    for (count, field) in (1..).zip(fields) {
        bytes.extend(field.iter().take(FIELD_BYTES - 1));
        bytes.resize(count * FIELD_BYTES, 0);
    }
    bytes
}

fn write_result(call: &SystemCall, bytes: &[u8]) -> io::Result<()> {
    let memory = File::options().write(true).open(format!("/proc/{}/mem", call.thread))?;
    if !call.is_waiting() {
        return Err(io::ErrorKind::Interrupted.into());
    }
    memory.write_all_at(bytes, call.arguments[0])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::ToSocketAddrs as _;

    use super::*;

    #[test]
    fn aliases_differ_and_resolve_like_the_machines_name() {
        let address_of = |name: &str| (name, 1).to_socket_addrs().unwrap().find(|it| it.is_ipv4());
        for (machine, count) in [("localhost", 512), ("127.0.0.1", 16)] {
            let names = (0..count).map(|position| alias(machine, "127.0.0.1", position).unwrap());
            let names: BTreeSet<String> = names.collect();
            assert_eq!(names.len(), count);
            assert!(names.iter().all(|name| address_of(name) == address_of(machine)), "{names:?}");
        }
    }

    #[test]
    fn only_the_first_label_is_changed() {
        let names = [0, 1, 3, 4].map(|position| alias("g-1P.lab", "10.0.0.7", position).unwrap());
        assert_eq!(names, ["g-1P.lab", "G-1P.lab", "G-1p.lab", "0x0000a000007"]);
        assert_eq!(alias("n1", "fd00::1", 2), None);
    }
}
