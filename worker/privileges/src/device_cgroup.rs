//! Restricts the GPUs that the members of a v2 control group can open.
//!
//! Other cards answer `EPERM`, as under Slurm, which CUDA and ROCm take for absent cards. In
//! the v2 tree the rules are a BPF program: see "Device controller" in the kernel's
//! `Documentation/admin-guide/cgroup-v2.rst`. The numbers are from `linux/bpf.h`.
#![allow(unsafe_code, reason = "bpf(2) has no wrapper in the C library")]

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::path::Path;

use nix::libc;

/// The major number of NVIDIA's device files.
const NVIDIA_MAJOR: i32 = 195;
/// From this minor number on, the files belong to the driver and not to a card.
const FIRST_CONTROL_MINOR: i32 = 254;
/// The major number of the files in `/dev/dri`, through which ROCm reaches a card.
const DRM_MAJOR: i32 = 226;

const PROG_LOAD: i32 = 5;
const PROG_ATTACH: i32 = 8;
const PROG_TYPE_CGROUP_DEVICE: u32 = 15;
const ATTACH_CGROUP_DEVICE: u32 = 6;
/// The program of a group below takes the place of this one.
const ALLOW_OVERRIDE: u32 = 1;
const CHARACTER_DEVICE: i32 = 2;

const LOAD_WORD: u8 = 0x61;
const AND: u8 = 0x57;
const MOVE: u8 = 0xb7;
const JUMP_IF_EQUAL: u8 = 0x15;
const JUMP_IF_NOT_EQUAL: u8 = 0x55;
const JUMP_IF_LESS: u8 = 0xa5;
const EXIT: u8 = 0x95;

/// The cards that can be opened.
#[derive(Debug, Clone, Copy)]
pub enum Cards<'a> {
    All,
    /// Of NVIDIA's, those with these minor numbers.
    Nvidia(&'a [u32]),
    /// Of the files in `/dev/dri`, those with these minor numbers.
    Amd(&'a [u32]),
}

/// `struct bpf_insn`, on a little-endian machine.
#[repr(C)]
#[derive(Clone, Copy)]
struct Instruction {
    code: u8,
    /// The source register in the upper half, and the destination in the lower half.
    registers: u8,
    offset: i16,
    value: i32,
}

/// The start of `union bpf_attr` for [`PROG_LOAD`].
#[repr(C)]
struct LoadRequest {
    kind: u32,
    count: u32,
    instructions: u64,
    license: u64,
}

/// The start of `union bpf_attr` for [`PROG_ATTACH`].
#[repr(C)]
struct AttachRequest {
    group: i32,
    program: i32,
    kind: u32,
    flags: u32,
}

/// Sets the cards that processes in `group` and below can open, in place of any earlier rule of
/// this group or its parents. Files that are open stay usable. The rule ends with the group.
///
/// # Errors
/// When this process is not root, or the kernel or a sandbox does not allow such programs.
pub fn allow(group: &Path, cards: Cards<'_>) -> io::Result<()> {
    let group = File::open(group)?;
    let instructions = compile(cards);
    let load = LoadRequest {
        kind: PROG_TYPE_CGROUP_DEVICE,
        count: instructions.len() as u32,
        instructions: instructions.as_ptr() as u64,
        license: c"Apache-2.0".as_ptr() as u64,
    };
    // SAFETY: the request points to live instructions and a terminated string, and the call returns
    // a new descriptor.
    let program = unsafe { OwnedFd::from_raw_fd(bpf(PROG_LOAD, &load)?) };

    let attach = AttachRequest {
        group: group.as_raw_fd(),
        program: program.as_raw_fd(),
        kind: ATTACH_CGROUP_DEVICE,
        flags: ALLOW_OVERRIDE,
    };
    // SAFETY: the request holds only numbers.
    unsafe { bpf(PROG_ATTACH, &attach) }.map(drop)
}

/// Returns a program that gets a `struct bpf_cgroup_dev_ctx` in register 1, and leaves 1 in
/// register 0 to allow the access.
fn compile(cards: Cards<'_>) -> Vec<Instruction> {
    let exit = Instruction { code: EXIT, registers: 0, offset: 0, value: 0 };
    let set_result = |value| Instruction { code: MOVE, value, ..exit };
    let load_field = |offset| Instruction { code: LOAD_WORD, registers: 0x12, offset, value: 0 };
    let exit_unless = |code, value| [Instruction { code, registers: 2, offset: 1, value }, exit];

    let (major, minors, first_control_minor) = match cards {
        Cards::All => return vec![set_result(1), exit],
        Cards::Nvidia(minors) => (NVIDIA_MAJOR, minors, Some(FIRST_CONTROL_MINOR)),
        Cards::Amd(minors) => (DRM_MAJOR, minors, None),
    };

    let mut program = vec![
        set_result(1),
        load_field(0),
        Instruction { code: AND, registers: 2, offset: 0, value: 0xffff },
    ];
    program.extend(exit_unless(JUMP_IF_EQUAL, CHARACTER_DEVICE));
    program.push(load_field(4));
    program.extend(exit_unless(JUMP_IF_EQUAL, major));
    program.push(load_field(8));
    if let Some(first) = first_control_minor {
        program.extend(exit_unless(JUMP_IF_LESS, first));
    }
    for minor in minors {
        program.extend(exit_unless(JUMP_IF_NOT_EQUAL, minor.cast_signed()));
    }
    program.extend([set_result(0), exit]);
    program
}

/// # Safety
/// `request` must be what `command` expects, and its pointers must be valid.
unsafe fn bpf<T>(command: i32, request: &T) -> io::Result<i32> {
    // SAFETY: the kernel reads no more than the given size, and takes the other fields as zero.
    let result = unsafe {
        libc::syscall(libc::SYS_bpf, command, std::ptr::from_ref(request), size_of::<T>())
    };
    match i32::try_from(result) {
        Ok(value) if value >= 0 => Ok(value),
        _ => Err(io::Error::last_os_error()),
    }
}
