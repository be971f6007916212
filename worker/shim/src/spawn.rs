//! Starts one process of a container.
//!
//! This file and those below it need `unsafe` code: the standard library cannot create a child in a
//! control group, and joining one later makes the kernel wait for every processor of the machine
//! (10 ms and more).
//!
//! The child leads a session of its own, dies with the shim (`PR_SET_PDEATHSIG`), has default
//! signal handlers, and is in its control groups, mount namespace and working directory.
#![allow(
    unsafe_code,
    reason = "fork and exec; the child only makes system calls on prepared memory, see the SAFETY \
        comments"
)]

pub(super) mod landlock;
mod pid_namespace;

use std::ffi::CString;
use std::fs::File;
use std::io::{self, PipeReader, Read as _};
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::fchown;
use std::path::Path;
use std::ptr;

use nix::libc::{self, c_char};
use rustix::process::{Pid, WaitOptions, waitpid};

use crate::image::User;
use crate::machine::cgroup::Join;
pub(super) use pid_namespace::{MIN_DISTINCT_PID, PidNamespace};

/// The description of a process to start.
pub(super) struct SpawnOptions<'a> {
    /// The file to execute, by its path in the namespace.
    pub(super) program: &'a Path,
    /// The arguments, beginning with the name of the program.
    pub(super) argv: &'a [String],
    /// The whole environment.
    pub(super) environment: &'a [(String, String)],
    /// The working directory, by its path in the namespace.
    pub(super) directory: &'a str,
    /// The user to run as, if not the shim's.
    pub(super) user: Option<&'a User>,
    /// The mount namespace, if it is not the shim's.
    pub(super) namespace: Option<BorrowedFd<'a>>,
    /// The PID namespace, if it is not the shim's.
    pub(super) pid_namespace: Option<&'a PidNamespace>,
    /// The Landlock ruleset that restricts its writes.
    pub(super) ruleset: Option<BorrowedFd<'a>>,
    /// The control groups.
    pub(super) join: &'a Join,
    /// Its standard input.
    pub(super) input: Input<'a>,
}

/// Where a process's standard input comes from.
#[derive(Debug, Clone, Copy)]
pub(super) enum Input<'a> {
    /// `/dev/null`.
    Nothing,
    /// A pipe.
    Pipe,
    /// A terminal, which is also its output and the controlling terminal of its session.
    Terminal(BorrowedFd<'a>),
}

/// A started process. The shim reaps it together with its descendants.
#[derive(Debug)]
pub(super) struct Started {
    pub(super) pid: Pid,
    /// The other end of its input, if that is a pipe.
    pub(super) stdin: Option<OwnedFd>,
    /// The other ends of its output. With a terminal they stay empty.
    pub(super) stdout: OwnedFd,
    pub(super) stderr: OwnedFd,
}

/// The step at which a start failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SpawnStage {
    /// Creating the process or a pipe.
    Fork,
    /// Joining the control groups.
    Join,
    /// Entering the mount namespace, or the Landlock ruleset that replaces it.
    Namespace,
    /// Entering the working directory.
    Directory,
    /// Becoming another user.
    User,
    /// Executing the program.
    Execute,
}

impl SpawnStage {
    const ALL: [Self; 6] =
        [Self::Fork, Self::Join, Self::Namespace, Self::Directory, Self::User, Self::Execute];
}

type SpawnError = (SpawnStage, io::Error);

/// Starts a process.
///
/// Call it on the shim's main thread: the child dies with the thread that forked it.
pub(super) fn spawn(options: &SpawnOptions<'_>) -> Result<Started, SpawnError> {
    let fork = |error| (SpawnStage::Fork, error);
    let program = Exec::new(options).map_err(|error| (SpawnStage::Execute, error))?;
    let join = |error| (SpawnStage::Join, error);
    let files: Result<Vec<File>, _> =
        options.join.files.iter().map(|file| File::options().write(true).open(file)).collect();
    let files = files.map_err(join)?;
    let group = options.join.unified.as_deref().map(File::open).transpose().map_err(join)?;
    let dev_null = File::open("/dev/null").map_err(fork)?;
    let (stdin, stdin_write) = match options.input {
        Input::Pipe => io::pipe().map(|(read, write)| (Some(read), Some(write))).map_err(fork)?,
        Input::Nothing | Input::Terminal(_) => (None, None),
    };

    let (stdout, stdout_write) = io::pipe().map_err(fork)?;
    let (stderr, stderr_write) = io::pipe().map_err(fork)?;
    if let Some(user) = options.user {
        // Programs may reopen their output as `/dev/stdout`, which needs ownership.
        for pipe in [&stdout_write, &stderr_write] {
            let _ = fchown(pipe, Some(user.uid), Some(user.gid));
        }
        if let Input::Terminal(terminal) = options.input {
            let _ = fchown(terminal, Some(user.uid), None);
        }
    }

    let (error_pipe, error_pipe_write) = io::pipe().map_err(fork)?;
    let mut child = Child {
        parent: if options.pid_namespace.is_some() {
            0
        } else {
            rustix::process::getpid().as_raw_pid()
        },
        stdio: match options.input {
            Input::Terminal(terminal) => [terminal.as_raw_fd(); 3],
            Input::Nothing | Input::Pipe => [
                stdin.as_ref().map_or(dev_null.as_raw_fd(), |stdin| stdin.as_raw_fd()),
                stdout_write.as_raw_fd(),
                stderr_write.as_raw_fd(),
            ],
        },
        has_terminal: matches!(options.input, Input::Terminal(_)),
        join: files.iter().map(|file| file.as_raw_fd()).collect(),
        namespace: options.namespace.map(|fd| fd.as_raw_fd()),
        ruleset: options.ruleset.map(|fd| fd.as_raw_fd()),
        user: options.user.cloned(),
        error_pipe: error_pipe_write.as_raw_fd(),
        program,
    };

    let guard = options.pid_namespace.map(PidNamespace::enter).transpose();
    let guard = guard.map_err(|error| (SpawnStage::Namespace, error))?;
    let mut forked = child.fork(group.as_ref());
    let procs_file;
    if let (Some(unified), Err(error)) = (&options.join.unified, &forked)
        && cannot_make_in_group(error)
    {
        // Before Linux 5.7, or in a sandbox that forbids the call, the child joins the group
        // itself, as with v1.
        procs_file =
            File::options().write(true).open(unified.join("cgroup.procs")).map_err(join)?;
        child.join.push(procs_file.as_raw_fd());
        forked = child.fork(None);
    }

    drop((guard, stdin, stdout_write, stderr_write, error_pipe_write));
    let pid = forked.map_err(fork)?;
    let pid = Pid::from_raw(pid).expect("a child has a positive pid");
    match read_failure(error_pipe) {
        None => Ok(Started {
            pid,
            stdin: stdin_write.map(OwnedFd::from),
            stdout: stdout.into(),
            stderr: stderr.into(),
        }),
        Some(failure) => {
            // It is about to exit.
            let _ = waitpid(Some(pid), WaitOptions::empty());
            Err(failure)
        }
    }
}

fn cannot_make_in_group(error: &io::Error) -> bool {
    let errno = error.raw_os_error().unwrap_or_default();
    [libc::ENOSYS, libc::EINVAL, libc::E2BIG, libc::EPERM].contains(&errno)
}

/// Forks a child that continues this program, in the given group of the v2 tree. Returns `None` in
/// the child. The process must have only one thread.
pub(super) fn fork_self(group: Option<&Path>) -> io::Result<Option<Pid>> {
    let directory = group.map(File::open).transpose()?;
    // SAFETY: no other thread exists that could hold a lock, so the child may call any function.
    let forked = unsafe { fork_into(directory.as_ref().map(|directory| directory.as_raw_fd())) };
    match (forked, group) {
        (Err(error), Some(group)) if cannot_make_in_group(&error) => {
            std::fs::write(group.join("cgroup.procs"), "0")?;
            fork_self(None)
        }
        (forked, _) => forked.map(Pid::from_raw),
    }
}

/// Reads the child's failure report. Returns `None` if the exec succeeded, which closes the pipe.
fn read_failure(mut error_pipe: PipeReader) -> Option<SpawnError> {
    let mut report = [0; 5];
    error_pipe.read_exact(&mut report).ok()?;
    let [step, errno @ ..] = report;
    let step = SpawnStage::ALL.get(usize::from(step)).copied().unwrap_or(SpawnStage::Fork);
    Some((step, io::Error::from_raw_os_error(i32::from_ne_bytes(errno))))
}

/// `struct clone_args` of clone3(2).
#[repr(C)]
#[derive(Default)]
struct CloneArgs {
    flags: u64,
    pidfd: u64,
    child_tid: u64,
    parent_tid: u64,
    exit_signal: u64,
    stack: u64,
    stack_size: u64,
    tls: u64,
    set_tid: u64,
    set_tid_size: u64,
    cgroup: u64,
}

/// From `linux/sched.h`.
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;

/// fork(2), with the child created in a group of the v2 tree.
///
/// # Safety
/// As for fork(2): if other threads exist, the child may only call async-signal-safe functions, and
/// must not return.
unsafe fn fork_into(group: Option<RawFd>) -> io::Result<i32> {
    let result = match group {
        // SAFETY: see above; the C library's own fork.
        None => i64::from(unsafe { libc::fork() }),
        Some(group) => {
            let arguments = CloneArgs {
                flags: CLONE_INTO_CGROUP,
                exit_signal: u64::try_from(libc::SIGCHLD).unwrap_or_default(),
                cgroup: u64::try_from(group).unwrap_or_default(),
                ..CloneArgs::default()
            };
            // SAFETY: the kernel reads the arguments, whose size is given. Without CLONE_VM the
            // child has a copy of this memory and goes on on a copy of this stack, as after
            // fork(2).
            unsafe { libc::syscall(libc::SYS_clone3, &raw const arguments, size_of::<CloneArgs>()) }
        }
    };
    match i32::try_from(result) {
        Ok(pid) if pid >= 0 => Ok(pid),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The arguments of execve(2), as C strings.
struct Exec {
    program: CString,
    directory: CString,
    arguments: Strings,
    /// The arguments for a shell that runs a script without an interpreter line, as execvp(3) does.
    shell_arguments: Strings,
    environment: Strings,
}

/// C strings, and a null-terminated array of pointers to them.
struct Strings {
    pointers: Vec<*const c_char>,
    /// Owns the strings that `pointers` refers to.
    _owned: Vec<CString>,
}

impl Strings {
    fn new(owned: Vec<CString>) -> Self {
        let pointers = owned.iter().map(|string| string.as_ptr()).chain([ptr::null()]).collect();
        Self { pointers, _owned: owned }
    }
}

const SHELL_PATH: &std::ffi::CStr = c"/bin/sh";

impl Exec {
    fn new(options: &SpawnOptions<'_>) -> io::Result<Self> {
        let program = CString::new(options.program.as_os_str().as_bytes())?;
        let mut arguments = Vec::new();
        for word in options.argv {
            arguments.push(CString::new(word.as_str())?);
        }
        let mut environment = Vec::new();
        for (name, value) in options.environment {
            environment.push(CString::new(format!("{name}={value}"))?);
        }
        let for_shell = [SHELL_PATH.to_owned(), program.clone()];
        let rest = arguments.iter().skip(1).cloned();
        Ok(Self {
            directory: CString::new(options.directory)?,
            shell_arguments: Strings::new(for_shell.into_iter().chain(rest).collect()),
            arguments: Strings::new(arguments),
            environment: Strings::new(environment),
            program,
        })
    }
}

/// The capabilities of root in a container: Docker's defaults plus `IPC_LOCK`, which InfiniBand
/// needs. The bit numbers are from `linux/capability.h`.
const CONTAINER_CAPABILITIES: u64 = 1 << 0 // CHOWN
    | 1 << 1 // DAC_OVERRIDE
    | 1 << 3 // FOWNER
    | 1 << 4 // FSETID
    | 1 << 5 // KILL
    | 1 << 6 // SETGID
    | 1 << 7 // SETUID
    | 1 << 8 // SETPCAP
    | 1 << 10 // NET_BIND_SERVICE
    | 1 << 13 // NET_RAW
    | 1 << 14 // IPC_LOCK
    | 1 << 18 // SYS_CHROOT
    | 1 << 27 // MKNOD
    | 1 << 29 // AUDIT_WRITE
    | 1 << 31; // SETFCAP

/// The data that the child needs between fork and exec, where it must not allocate.
struct Child {
    /// The shim's pid, as the child sees it: 0 from another PID namespace.
    parent: i32,
    /// The descriptors for standard input, output and error. All are above 2, because the shim's
    /// own are open.
    stdio: [RawFd; 3],
    /// Whether that is a terminal.
    has_terminal: bool,
    join: Vec<RawFd>,
    namespace: Option<RawFd>,
    ruleset: Option<RawFd>,
    user: Option<User>,
    error_pipe: RawFd,
    program: Exec,
}

impl Child {
    /// Forks; the child, and only the child, goes on with [`Self::run`].
    fn fork(&self, group: Option<&File>) -> io::Result<i32> {
        // SAFETY: in the child, `run` makes system calls on memory and descriptors that were
        // prepared before and never returns; it allocates nothing and takes no lock, which another
        // thread may have held.
        unsafe {
            match fork_into(group.map(|group| group.as_raw_fd())) {
                Ok(0) => self.run(),
                other => other,
            }
        }
    }

    /// Executes the program, or reports why that failed and exits.
    fn run(&self) -> ! {
        let step = self.prepare().err().unwrap_or_else(|| self.execute());
        // SAFETY: errno is this thread's own; the byte buffer is on the stack; _exit(2) ends the
        // process without running anything of the shim's.
        unsafe {
            let errno = (*libc::__errno_location()).to_ne_bytes();
            let report = [step as u8, errno[0], errno[1], errno[2], errno[3]];
            libc::write(self.error_pipe, report.as_ptr().cast(), report.len());
            libc::_exit(127)
        }
    }

    fn prepare(&self) -> Result<(), SpawnStage> {
        // SAFETY: setsid(2) takes no memory. It fails only for a group leader, which a fresh child
        // is not.
        unsafe { libc::setsid() };
        self.die_with_parent()?;
        default_signals();
        for (target, source) in (0..).zip(self.stdio) {
            // SAFETY: both are descriptors of this process; the copy survives the exec.
            check(SpawnStage::Fork, unsafe { libc::dup2(source, target) } >= 0)?;
        }

        if self.has_terminal {
            // SAFETY: the request takes a number. The child leads a session that has no terminal
            // yet.
            let done = unsafe { libc::ioctl(0, libc::TIOCSCTTY, 0) };
            check(SpawnStage::Fork, done == 0)?;
        }

        for fd in &self.join {
            // SAFETY: one byte of static memory is written to a descriptor that the parent holds
            // open.
            let written = unsafe { libc::write(*fd, b"0".as_ptr().cast(), 1) };
            check(SpawnStage::Join, written == 1)?;
        }

        if let Some(namespace) = self.namespace {
            // SAFETY: setns(2) takes a descriptor, which the parent holds open. The child has one
            // thread.
            let done = unsafe { libc::setns(namespace, libc::CLONE_NEWNS) };
            check(SpawnStage::Namespace, done == 0)?;
        }

        check(SpawnStage::Namespace, self.ruleset.is_none_or(landlock::restrict_self))?;

        // SAFETY: the path is a NUL-terminated string that `self` owns.
        let done = unsafe { libc::chdir(self.program.directory.as_ptr()) };
        check(SpawnStage::Directory, done == 0)?;
        self.user.as_ref().map_or(Ok(()), |user| self.become_user(user))
    }

    fn become_user(&self, user: &User) -> Result<(), SpawnStage> {
        let uid = user.uid;
        let gid = user.gid;
        for capability in (0..64).filter(|capability| CONTAINER_CAPABILITIES >> capability & 1 == 0)
        {
            // SAFETY: prctl(2) with this option takes a number. It fails harmlessly for rights that
            // the kernel does not know.
            unsafe { libc::prctl(libc::PR_CAPBSET_DROP, capability, 0, 0, 0) };
        }
        // SAFETY: the calls take numbers and a list that `self` owns. The libc wrappers would
        // signal other threads.
        let done = unsafe {
            libc::syscall(libc::SYS_setgroups, user.groups.len(), user.groups.as_ptr()) == 0
                && libc::syscall(libc::SYS_setresgid, gid, gid, gid) == 0
                && libc::syscall(libc::SYS_setresuid, uid, uid, uid) == 0
        };
        check(SpawnStage::User, done)?;
        // SAFETY: prctl(2) with this option takes a number.
        let done = unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) };
        check(SpawnStage::User, done == 0)?;
        // The kernel clears the parent-death signal when the user changes.
        self.die_with_parent()
    }

    /// Returns only if the program cannot be executed.
    fn execute(&self) -> SpawnStage {
        let environment = self.program.environment.pointers.as_ptr();
        // SAFETY: strings are NUL-terminated and lists end with a null; `self` owns all of it.
        unsafe {
            let arguments = self.program.arguments.pointers.as_ptr();
            libc::execve(self.program.program.as_ptr(), arguments, environment);
            if *libc::__errno_location() == libc::ENOEXEC {
                let arguments = self.program.shell_arguments.pointers.as_ptr();
                libc::execve(SHELL_PATH.as_ptr(), arguments, environment);
            }
        }
        SpawnStage::Execute
    }

    fn die_with_parent(&self) -> Result<(), SpawnStage> {
        // SAFETY: prctl(2) with this option takes a number.
        let set = unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) };
        // SAFETY: getppid(2) takes nothing and cannot fail.
        let parent = unsafe { libc::getppid() };
        // If the shim died before the call above, no signal will come.
        check(SpawnStage::Fork, set == 0 && parent == self.parent)
    }
}

fn check(step: SpawnStage, succeeded: bool) -> Result<(), SpawnStage> {
    if succeeded { Ok(()) } else { Err(step) }
}

/// A rank must not inherit ignored signals from an agent that was started with `nohup` or in the
/// background of a shell, nor the signals that the shim blocks for its main loop.
fn default_signals() {
    for signal in 1..=libc::SIGRTMAX() {
        if signal != libc::SIGKILL && signal != libc::SIGSTOP {
            // SAFETY: SIG_DFL is a valid disposition for every signal; the call fails harmlessly
            // for those that the C library keeps for itself.
            unsafe { libc::signal(signal, libc::SIG_DFL) };
        }
    }
    let mut empty_mask = std::mem::MaybeUninit::<libc::sigset_t>::uninit();
    // SAFETY: sigemptyset(3) writes the whole set before it is read, and sigprocmask(2) only reads
    // it.
    unsafe {
        libc::sigemptyset(empty_mask.as_mut_ptr());
        libc::sigprocmask(libc::SIG_SETMASK, empty_mask.as_ptr(), ptr::null_mut());
    }
}

/// Closes every descriptor except the standard three.
///
/// Libraries of the agent may leave files open over an exec. The shim outlives the agent and must
/// not keep them open, nor pass them to its ranks.
pub(super) fn close_inherited() {
    // SAFETY: called when the process has just started and has opened nothing itself, so that
    // nobody owns a descriptor that is closed here.
    unsafe { libc::syscall(libc::SYS_close_range, 3u32, u32::MAX, 0u32) };
}
