//! Checks the tools with which GPU programs compile code while they run. They are looked up as
//! Triton and torch do.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_host::programs;

use super::{Check, Finding};

const C_COMPILER: Check = Check("cc");
const PYTHON_HEADERS: Check = Check("python-headers");
const CUDA_COMPILER: Check = Check("nvcc");

/// Debian's default scheme would name a folder below `/usr/local`.
const PRINT_INCLUDE_FOLDER: &str =
    "import sysconfig; print(sysconfig.get_path('include', 'posix_prefix'))";

pub(super) fn check() -> [Finding; 3] {
    [check_c_compiler(), check_python_headers(), check_cuda_compiler()]
}

fn find_program(name: &str) -> Option<PathBuf> {
    programs::find(name, &env::var("PATH").unwrap_or_default())
}

fn check_c_compiler() -> Finding {
    let found = match env::var("CC") {
        Ok(name) => find_program(&name),
        Err(_) => find_program("gcc").or_else(|| find_program("clang")),
    };
    match found {
        Some(program) => C_COMPILER.ok(program.display().to_string()),
        None => C_COMPILER.warning(
            "there is no C compiler, which vLLM and torch.compile need",
            "Install gcc. On Debian and Ubuntu, run `apt install build-essential`.",
        ),
    }
}

fn check_python_headers() -> Finding {
    let output = Command::new("python3").args(["-I", "-c", PRINT_INCLUDE_FOLDER]).output();
    let Some(output) = output.ok().filter(|output| output.status.success()) else {
        return PYTHON_HEADERS.skipped("python3 does not run");
    };
    let header = Path::new(String::from_utf8_lossy(&output.stdout).trim()).join("Python.h");
    if header.is_file() {
        return PYTHON_HEADERS.ok(header.display().to_string());
    }
    PYTHON_HEADERS.warning(
        format!("python3 lacks {}, which vLLM and torch.compile need", header.display()),
        "Install Python's headers. On Debian and Ubuntu, run `apt install python3-dev`.",
    )
}

fn check_cuda_compiler() -> Finding {
    let below = |home: &Path| find_program(&home.join("bin/nvcc").to_string_lossy());
    let found = match env::var_os("CUDA_HOME").or_else(|| env::var_os("CUDA_PATH")) {
        Some(home) => below(Path::new(&home)),
        None => find_program("nvcc").or_else(|| below(Path::new("/usr/local/cuda"))),
    };
    match found {
        Some(program) => CUDA_COMPILER.ok(program.display().to_string()),
        None => CUDA_COMPILER.warning(
            "there is no nvcc, with which packages such as DeepSpeed compile their kernels",
            "Install the CUDA toolkit in the major version of the jobs' torch. Jobs that bring \
             their own nvcc, or compile no CUDA code, are not affected.",
        ),
    }
}
