//! The choice of packages for a driver, with an index of empty packages.

use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use muster_environments::{BuildContext, Environment, EnvironmentStore, Gpu, JobHistory, Machine};
use tempfile::TempDir;

use crate::support::{TestStore, spec, this_machine, uv};

const WRITE_WHEELS: &str = r#"
import io, tarfile, zipfile
for name, version, needs in [
    ("pip", "25", ""), ("torch", "2.10.0", ""), ("torch", "2.16.0", ""),
    ("server", "1", "torch==2.10.0"), ("server", "2", "torch==2.16.0"),
    ("legacy", "2", "torch==2.16.0"),
    ("nvidia_nccl_cu12", "2", ""), ("nvidia_nccl_cu13", "2", ""), ("nvidia_cuda_runtime", "13", ""),
    ("trees", "1", "nvidia-nccl-cu12"), ("trees", "2", "nvidia-nccl-cu13"),
    ("graphs", "1", ""), ("graphs", "2", "nvidia-cuda-runtime"),
]:
    info = f"{name}-{version}.dist-info/"
    with zipfile.ZipFile(f"{name}-{version}-py3-none-any.whl", "w") as wheel:
        wheel.writestr(f"{name}.py", "")
        requires = needs and f"Requires-Dist: {needs}\n"
        wheel.writestr(info + "METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{requires}")
        wheel.writestr(info + "WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(info + "RECORD", "")
with tarfile.open("legacy-1.tar.gz", "w:gz") as source:
    text = b"[build-system]\nrequires = []\nbuild-backend = 'missing'"
    entry = tarfile.TarInfo("legacy-1/pyproject.toml")
    entry.size = len(text)
    source.addfile(entry, io.BytesIO(text))
"#;

fn write_wheels() -> TempDir {
    let wheels = tempfile::tempdir().expect("a temporary folder");
    let written = Command::new("python3").args(["-c", WRITE_WHEELS]).current_dir(&wheels).status();
    assert!(written.expect("a Python").success());
    wheels
}

#[test]
#[ignore = "verify: needs a package index"]
fn an_environment_gets_the_newest_torch_that_the_driver_runs() {
    let wheels = write_wheels();
    let folder = wheels.path().to_str().expect("text");
    let index = format!("file://{folder}");
    let variables = [("UV_DEFAULT_INDEX", &*index), ("UV_FIND_LINKS", folder), ("UV_OFFLINE", "1")];
    let Some(fixture) = TestStore::with(&variables) else { return };
    let ensure = |major: u32, packages: &str| {
        let gpu = Gpu::Cuda { major, is_before_turing: false };
        let context = BuildContext { gpu, ..BuildContext::default() };
        fixture.store.ensure(&spec(packages), &context, &mut |_| {}).expect("an environment")
    };

    assert_eq!(ensure(13, "torch").packages["torch"], "2.16.0");
    assert_eq!(ensure(12, "torch").packages["torch"], "2.10.0");
    assert_eq!(ensure(12, "server").packages["server"], "1");
    // Jobs without GPUs can still use what needs a newer torch.
    assert_eq!(ensure(12, "server==2").packages["torch"], "2.16.0");
    assert_eq!(ensure(12, "legacy").packages["legacy"], "2");

    assert!(ensure(13, "server==1").built_now);
    assert!(!ensure(12, "server==1").built_now, "a suitable environment is kept");

    ensure(13, "torch>=2");
    let kept = ensure_without_index(fixture.root(), "torch>=2");
    assert_eq!((kept.built_now, kept.packages["torch"].as_str()), (false, "2.16.0"));
}

#[test]
#[ignore = "verify: needs a package index"]
fn a_job_with_gpus_gets_the_packages_for_the_drivers_cuda() {
    let wheels = write_wheels();
    let folder = wheels.path().to_str().expect("text");
    let index = format!("file://{folder}");
    let variables = [("UV_DEFAULT_INDEX", &*index), ("UV_FIND_LINKS", folder), ("UV_OFFLINE", "1")];
    let Some(fixture) = TestStore::with(&variables) else { return };
    let ensure = |major: u32, uses_gpus: bool, packages: &str, history: JobHistory| {
        let gpu = Gpu::Cuda { major, is_before_turing: false };
        let context = BuildContext { gpu, uses_gpus, history, ..BuildContext::default() };
        fixture.store.ensure(&spec(packages), &context, &mut |_| {}).expect("an environment")
    };

    for (major, uses_gpus, packages, cuda) in [
        (13, true, "trees", 13),
        (12, true, "trees", 12),
        (12, false, "trees", 13),
        (12, true, "trees==2", 13),
        // Its older version has no support for GPUs.
        (12, true, "graphs", 13),
    ] {
        let first = ensure(major, uses_gpus, packages, JobHistory::default());
        assert_eq!(first.pin().cuda, Some(cuda), "{major} {uses_gpus} {packages}");

        let pins = [(first.pin_key.clone(), first.pin())].into();
        let restarted = ensure(major, true, packages, JobHistory { pins, has_run: true });
        assert_eq!(restarted.key, first.key, "a job keeps its versions");
    }
}

#[test]
#[ignore = "verify: needs a package index"]
fn a_node_with_gpus_builds_with_a_python_that_has_headers() {
    // It claims to be the real Python, but without headers.
    const WITHOUT_HEADERS: &str = r#"#!/bin/sh
PATH=${PATH#*:} python3 "$@" | sed 's/"has_headers": true/"has_headers": false/'
"#;
    let wheels = write_wheels();
    let folder = wheels.path().to_str().expect("text");
    let wrapper = wheels.path().join("python3");
    fs::write(&wrapper, WITHOUT_HEADERS).expect("a file");
    fs::set_permissions(&wrapper, Permissions::from_mode(0o755)).expect("it is ours");
    let path = format!("{folder}:{}", std::env::var("PATH").expect("a PATH"));
    let index = format!("file://{folder}");
    let local = [("UV_DEFAULT_INDEX", &*index), ("UV_FIND_LINKS", folder), ("UV_OFFLINE", "1")];
    let Some(fixture) = TestStore::with(&[&local[..], &[("PATH", &*path)]].concat()) else {
        return;
    };

    let has_headers = |gpu: Gpu, packages: &str| {
        let context = BuildContext { gpu, ..BuildContext::default() };
        let built = fixture.store.ensure(&spec(packages), &context, &mut |_| {});
        let marker = built.expect("an environment").path.join("complete.json");
        let marker: serde_json::Value =
            serde_json::from_slice(&fs::read(marker).expect("a marker")).expect("JSON");
        marker["interpreter"]["has_headers"] == true
    };
    assert!(!has_headers(Gpu::None, "graphs"));
    assert!(has_headers(Gpu::Cuda { major: 13, is_before_turing: false }, "trees"));
}

/// Asks the store at `root` for an environment, with an old driver and an index that is down.
fn ensure_without_index(root: &Path, packages: &str) -> Environment {
    let closed = TcpListener::bind("127.0.0.1:0").and_then(|port| port.local_addr());
    let index = format!("http://{}/simple", closed.expect("a free port"));
    let mut variables = this_machine();
    variables.insert("MUSTER_UV".into(), uv().expect("the store has uv").into());
    variables.insert("UV_DEFAULT_INDEX".into(), index.into());
    variables.insert("UV_HTTP_RETRIES".into(), "0".into());
    let store = EnvironmentStore::open_on(root, Machine::from_variables(variables));

    let gpu = Gpu::Cuda { major: 12, is_before_turing: false };
    let context = BuildContext { gpu, ..BuildContext::default() };
    store.expect("a store").ensure(&spec(packages), &context, &mut |_| {}).expect("an environment")
}

/// Logs which build of torch uv is asked for, and installs from the local index instead, because
/// tests cannot reach PyTorch's.
const LOGGING_UV: &str = r#"#!/bin/sh
for word; do
    shift
    if [ "$previous" = --torch-backend ]; then
        echo "$word $UV_AMD_GPU_ARCHITECTURE $UV_CUDA_DRIVER_VERSION." >>"$0.log"
    elif [ "$word" != --torch-backend ]; then
        set -- "$@" "$word"
    fi
    previous=$word
done
unset UV_TORCH_BACKEND
"#;

#[test]
#[ignore = "verify: needs a package index"]
fn amd_gpus_get_a_torch_for_rocm_even_if_the_ordinary_one_is_built() {
    let wheels = write_wheels();
    let folder = wheels.path().to_str().expect("text");
    let index = format!("file://{folder}");
    let local = [("UV_DEFAULT_INDEX", &*index), ("UV_FIND_LINKS", folder), ("UV_OFFLINE", "1")];
    let Some(fixture) = TestStore::with(&local) else { return };
    let gpu = Gpu::Rocm { architecture: "gfx942".into() };
    let context = BuildContext { gpu, ..BuildContext::default() };
    let ensure = |store: &EnvironmentStore| {
        store.ensure(&spec("torch"), &context, &mut |_| {}).expect("an environment")
    };
    assert!(ensure(&fixture.store).built_now, "the mirror's torch serves jobs without GPUs");

    let wrapper = wheels.path().join("uv");
    let real = uv().expect("the store has uv");
    fs::write(&wrapper, format!("{LOGGING_UV}exec {} \"$@\"\n", real.display())).expect("a file");
    fs::set_permissions(&wrapper, Permissions::from_mode(0o755)).expect("it is ours");
    let mut variables = this_machine();
    let changes = [("UV_TORCH_BACKEND", "auto"), ("UV_CUDA_DRIVER_VERSION", "580")];
    for (name, value) in local.into_iter().chain(changes) {
        variables.insert(name.into(), value.into());
    }
    variables.insert("MUSTER_UV".into(), wrapper.clone().into());
    let store = EnvironmentStore::open_on(fixture.root(), Machine::from_variables(variables));
    let store = store.expect("a store");

    assert!(ensure(&store).built_now);
    assert!(!ensure(&store).built_now);
    assert_eq!(
        fs::read_to_string(wrapper.with_extension("log")).expect("a log"),
        "auto gfx942 .\n"
    );
}
