//! Checks in a child process that CUDA starts on this machine. NVML can work while CUDA does not.

use std::io::Read as _;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use muster_nccl::CudaStart;

/// The subcommand of `muster` that runs [`muster_nccl::probe`].
pub const CUDA_PROBE_COMMAND: &str = "cuda-probe";

/// Without persistence mode, the driver takes seconds for each card.
const CUDA_INIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Why CUDA does not start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum CudaFault {
    #[error("cuInit fails with error {0}")]
    Failed(i32),
    #[error("cuInit does not return within {} s", CUDA_INIT_TIMEOUT.as_secs())]
    Hung,
    #[error("cuInit crashes")]
    Crashed,
}

impl CudaFault {
    pub(super) fn fix(self) -> &'static str {
        match self {
            Self::Failed(802) => "Start nvidia-fabricmanager, in the same version as the driver.",
            Self::Failed(34 | 803 | 804) => {
                "libcuda.so.1 does not match the kernel module. Reboot if the driver was just \
                 upgraded, and remove other copies of the library from LD_LIBRARY_PATH."
            }
            Self::Failed(_) => {
                "Run `nvidia-modprobe -u -c 0` as root, check that /dev/nvidia-uvm can be opened, \
                 and look for NVRM in `dmesg`."
            }
            Self::Hung | Self::Crashed => "Look for NVRM in `dmesg`, and reboot.",
        }
    }
}

/// Returns why CUDA does not start with the agent's `variables`, and what to do. Blocks.
pub fn cuda_error(variables: &[(String, String)]) -> Option<String> {
    if rustix::process::geteuid().is_root() {
        // CUDA creates /dev/nvidia-uvm with this setuid program, which confined jobs cannot use.
        let mut modprobe = Command::new("nvidia-modprobe");
        modprobe.args(["-u", "-c", "0"]).envs(variables.iter().cloned()).stdout(Stdio::null());
        // The probe reports the consequence of a failure.
        let _ = modprobe.stdin(Stdio::null()).spawn().map(wait_for);
    }
    start_cuda(variables).map(|fault| format!("{fault}. {}", fault.fix()))
}

/// Starts CUDA in a child with these additional variables. A missing library is no fault of the
/// machine, because a container engine may know where it is.
pub(super) fn start_cuda(variables: &[(String, String)]) -> Option<CudaFault> {
    let mut command = Command::new("/proc/self/exe");
    command.arg(CUDA_PROBE_COMMAND).envs(variables.iter().cloned());
    // A lack of processes or memory says nothing about CUDA.
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().ok()?;
    let mut stdout = child.stdout.take()?;
    if !wait_for(child) {
        return Some(CudaFault::Hung);
    }

    let mut output = String::new();
    let _ = stdout.read_to_string(&mut output);
    match output.lines().rev().find_map(|line| serde_json::from_str(line).ok()) {
        Some(CudaStart::Started | CudaStart::NoLibrary) => None,
        Some(CudaStart::Failed(code)) => Some(CudaFault::Failed(code)),
        None => Some(CudaFault::Crashed),
    }
}

/// Returns whether the child has exited in time. Otherwise it is killed.
fn wait_for(mut child: Child) -> bool {
    let deadline = Instant::now() + CUDA_INIT_TIMEOUT;
    while matches!(child.try_wait(), Ok(None)) {
        if Instant::now() >= deadline {
            let _ = child.kill();
            // A process that hangs in the driver may never exit.
            let _ = thread::Builder::new().name("cuda-probe".into()).spawn(move || child.wait());
            return false;
        }
        thread::park_timeout(POLL_INTERVAL);
    }
    true
}
