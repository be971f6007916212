//! `--export`: the variables of this shell that a program gets without `--env`.
//!
//! Everyone who may read a job sees its variables, so secrets stay behind. So do variables that
//! describe this machine, because they would be wrong on another one.

use std::path::Path;

use muster_model::matches_any_pattern as matches_any;
pub use muster_model::may_be_secret;

use crate::manifest::TrainingSpec;
use crate::options::Export;
use crate::variables;

// In these lists, `*` at the start or the end of a pattern stands for any text.

/// The settings of training libraries.
const FAMILIES: &str = "NCCL_* GLOO_* UCX_* FI_* CUDA_* CUBLAS_* CUDNN_* NVIDIA_TF32_OVERRIDE \
    TORCH_* PYTORCH_* TORCHDYNAMO_* TORCHINDUCTOR_* TRITON_* OMP_* MKL_* HF_* HUGGING_FACE_* \
    TRANSFORMERS_* TOKENIZERS_* ACCELERATE_* DEEPSPEED_* WANDB_* MLFLOW_* COMET_* NEPTUNE_* JAX_* \
    HIP_* ROCR_* HSA_* RCCL_* MIOPEN_* \
    XLA_* TF_CPP_* TF_FORCE_* TF_ENABLE_* KERAS_* PYTHONPATH PYTHONHASHSEED PYTHONWARNINGS \
    PYTHONFAULTHANDLER";
/// Variables of the login session and of launchers, for which a rank has its own values.
const SESSION: &str = "_ PATH HOME USER LOGNAME SHELL SHLVL PWD OLDPWD HOSTNAME TERM TMPDIR \
    DISPLAY LS_COLORS PS1 SSH_* XDG_* DBUS_* TMUX* VIRTUAL_ENV* CONDA_* _CE_* PYTHONHOME MUSTER_* \
    SLURM_* TORCHELASTIC_* PET_* MASTER_ADDR MASTER_PORT RANK LOCAL_RANK WORLD_SIZE \
    LOCAL_WORLD_SIZE";
/// Variables of the user's terminal and tools, which a program reads without depending on them.
const PREFERENCES: &str = "LANG LANGUAGE LC_* TZ EDITOR VISUAL PAGER BROWSER COLUMNS LINES \
    COLORTERM NO_COLOR TERM_* MAIL IFS CI GIT_* PIP_* UV_* PYTHONUNBUFFERED PYTHONIOENCODING \
    PYTHONDONTWRITEBYTECODE *_PROXY *_proxy";
/// Variables that choose GPUs, which the agent assigns.
const GPU_CHOICE: &str = "*_VISIBLE_DEVICES CUDA_DEVICE_ORDER";
/// Variables that name hardware or installed software.
const MACHINE: &str = "*_IFNAME *_IFACE *_DEVICES *_NUM_THREADS *_PROXY *_proxy *_VERSION \
    NCCL_IB_* NCCL_NET* NCCL_SOCKET_FAMILY NCCL_COMM_ID NCCL_HOSTID UCX_TLS FI_* OMP_PLACES \
    TORCH_CUDA_ARCH_LIST WANDB_SERVICE";

/// What happens to a variable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Treatment {
    Ignored,
    Passed,
    Secret,
    GpuChoice,
    MachineSpecific,
}

/// Decides which variables are passed on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules<'a> {
    pub(crate) export: Export,
    /// The program's working directory. Paths in it are valid on every node.
    pub(crate) directory: &'a Path,
    /// Whether this machine is the only node.
    pub(crate) is_local: bool,
    /// Whether the program runs in the caller's own environment, and not in one that is built.
    pub(crate) is_own_environment: bool,
}

impl Rules<'_> {
    /// Returns the variables to pass on, and tells the user about them and those that stay behind.
    /// `is_given` is whether another option sets a variable.
    pub(crate) fn select(
        self,
        is_given: impl Fn(&str) -> bool,
        notify: &dyn Fn(&str),
    ) -> Vec<(String, String)> {
        let mut shell = shell_variables(is_given);
        if let Some(socket) = std::env::var_os("MUSTER_SOCKET") {
            remove_module_path(&mut shell, Path::new(&socket));
        }
        shell.sort();
        for (treatment, heading, advice) in [
            (Treatment::Passed, "forwarding environment variables", ""),
            (Treatment::Secret, "not forwarding possible secrets", "; use --secret NAME"),
            (Treatment::GpuChoice, "not forwarding, because Muster assigns GPUs", "; use --gpus N"),
            (
                Treatment::MachineSpecific,
                "not forwarding machine-specific variables",
                "; use --env NAME",
            ),
        ] {
            let treated = shell.iter().filter(|(name, value)| self.treat(name, value) == treatment);
            let names: Vec<&str> = treated.map(|(name, _)| name.as_str()).collect();
            if !names.is_empty() {
                notify(&format!("{heading}: {}{advice}", names.join(", ")));
            }
        }
        shell.retain(|(name, value)| self.treat(name, value) == Treatment::Passed);
        shell
    }

    fn treat(self, name: &str, value: &str) -> Treatment {
        let is_wanted = match self.export {
            Export::None => false,
            Export::Training => {
                matches_any(FAMILIES, name) || self.is_own_environment && name == "LD_LIBRARY_PATH"
            }
            Export::All => !matches_any(SESSION, name),
        };
        let is_outside = |path: &str| {
            path.starts_with(['/', '~']) && !Path::new(path).starts_with(self.directory)
        };
        // The second part of a URL begins with two slashes.
        let mut paths = value.split([':', '=', ',']).filter(|part| !part.starts_with("//"));
        let is_machine_specific = matches_any(MACHINE, name)
            || paths.any(is_outside)
            || ["localhost", "127.0.0.1", ":///"].iter().any(|local| value.contains(local));
        if !is_wanted {
            Treatment::Ignored
        } else if may_be_secret(name, value) {
            Treatment::Secret
        } else if matches_any(GPU_CHOICE, name) {
            Treatment::GpuChoice
        } else if is_machine_specific && !self.is_local {
            Treatment::MachineSpecific
        } else {
            Treatment::Passed
        }
    }
}

/// Returns the variables of this shell that a training does not get, and that no message has named.
pub fn unforwarded(export: Export, training: &TrainingSpec) -> Vec<(String, String)> {
    let is_given = |name: &str| {
        training.attachments.secret_variables.contains(name)
            || training.env.iter().any(|(given, _)| given == name)
    };
    let mut shell = shell_variables(is_given);
    shell.retain(|(name, _)| {
        let is_known = [SESSION, PREFERENCES, GPU_CHOICE, FAMILIES, "LD_LIBRARY_PATH"];
        export == Export::Training && !is_known.iter().any(|list| matches_any(list, name))
    });
    shell
}

fn shell_variables(is_given: impl Fn(&str) -> bool) -> Vec<(String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .filter(|(name, _)| variables::is_name(name) && !is_given(name))
        .collect()
}

/// In a notebook or a job, Muster itself has added the folder of its socket to `PYTHONPATH`.
fn remove_module_path(shell: &mut Vec<(String, String)>, socket: &Path) {
    let Some(index) = shell.iter().position(|(name, _)| name == "PYTHONPATH") else { return };
    let (name, value) = shell.remove(index);
    let mut paths: Vec<&str> = value.split(':').collect();
    paths.retain(|path| socket.parent() != Some(Path::new(path)));
    if !paths.is_empty() {
        shell.push((name, paths.join(":")));
    }
}

#[cfg(test)]
mod tests {
    use super::Treatment::{GpuChoice, Ignored, MachineSpecific, Passed, Secret};
    use super::*;

    #[test]
    fn only_the_users_part_of_the_python_path_is_forwarded() {
        for (value, expected) in [("/m", None), ("src:/m", Some("src"))] {
            let mut shell = vec![("PYTHONPATH".to_owned(), value.to_owned())];
            remove_module_path(&mut shell, Path::new("/m/socket"));
            assert_eq!(shell.first().map(|(_, value)| value.as_str()), expected);
        }
    }

    #[test]
    fn settings_are_passed_on_but_not_secrets_or_facts_about_this_machine() {
        let remote = Rules {
            export: Export::Training,
            directory: Path::new("/p"),
            is_local: false,
            is_own_environment: true,
        };
        let local = Rules { is_local: true, ..remote };
        let all = Rules { export: Export::All, ..remote };
        for (name, value, expected) in [
            ("NCCL_DEBUG", "INFO", [Passed; 3]),
            ("TOKENIZERS_PARALLELISM", "no", [Passed; 3]),
            ("HF_HUB_DISABLE_IMPLICIT_TOKEN", "1", [Passed; 3]),
            ("WANDB_BASE_URL", "https://example.org/a", [Passed; 3]),
            ("PYTHONPATH", "src:/p/lib", [Passed; 3]),
            ("HF_TOKEN", "x", [Secret; 3]),
            ("WANDB_API_KEY", "x", [Secret; 3]),
            ("MLFLOW_TRACKING_URI", "https://me:x@example.org", [Secret; 3]),
            ("CUDA_VISIBLE_DEVICES", "1", [GpuChoice; 3]),
            ("HF_HOME", "/cache", [MachineSpecific, Passed, MachineSpecific]),
            ("NCCL_SOCKET_IFNAME", "eth0", [MachineSpecific, Passed, MachineSpecific]),
            ("LD_LIBRARY_PATH", "/opt/cudnn", [MachineSpecific, Passed, MachineSpecific]),
            ("SEED", "1", [Ignored, Ignored, Passed]),
            ("AWS_SECRET_ACCESS_KEY", "x", [Ignored, Ignored, Secret]),
            ("PATH", "/bin", [Ignored; 3]),
        ] {
            assert_eq!(
                [remote, local, all].map(|rules| rules.treat(name, value)),
                expected,
                "{name}"
            );
            assert_eq!(Rules { export: Export::None, ..remote }.treat(name, value), Ignored);
        }
        let built = Rules { is_own_environment: false, ..local };
        assert_eq!(built.treat("LD_LIBRARY_PATH", "/opt/cudnn"), Ignored);
    }
}
