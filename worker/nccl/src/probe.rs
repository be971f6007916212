//! Finds out whether CUDA starts. That takes a process of its own, because `cuInit` can hang, and
//! keeps the cards open until its process ends.

use std::ffi::c_int;
use std::process::ExitCode;

use serde::{Deserialize, Serialize};

use crate::libraries::CUDA_FILE;

/// What [`probe`] prints, as JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CudaStart {
    Started,
    /// The driver's library cannot be loaded.
    NoLibrary,
    /// `cuInit` has returned this error.
    Failed(i32),
}

/// Starts CUDA, and prints the result.
pub fn probe() -> ExitCode {
    println!("\n{}", serde_json::json!(start().unwrap_or(CudaStart::NoLibrary)));
    ExitCode::SUCCESS
}

#[allow(unsafe_code, reason = "cudarc panics without the library, and may load the toolkit's stub")]
fn start() -> Result<CudaStart, libloading::Error> {
    type Init = unsafe extern "C" fn(u32) -> c_int;
    // SAFETY: loading runs the initializers of NVIDIA's library, as every use of it does.
    let library = Box::leak(Box::new(unsafe { libloading::Library::new(CUDA_FILE) }?));
    // SAFETY: `cuInit` has this signature, and the library is never unloaded.
    let code = unsafe { library.get::<Init>("cuInit")?(0) };
    Ok(if code == 0 { CudaStart::Started } else { CudaStart::Failed(code) })
}
