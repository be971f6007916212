//! The choice of torch for a driver, with an index of empty packages.

use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use muster_environments::{BuildContext, Environment, EnvironmentStore, Gpu, Machine, Version};
use tempfile::TempDir;

use crate::support::{TestStore, spec, this_machine, uv};

const WRITE_WHEELS: &str = r#"
import io, tarfile, zipfile
for name, version, needs in [
    ("pip", "25", ""), ("torch", "2.10.0", ""), ("torch", "2.16.0", ""),
    ("server", "1", "torch==2.10.0"), ("server", "2", "torch==2.16.0"),
    ("legacy", "2", "torch==2.16.0"),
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
    let ensure = |driver: &str, packages: &str| {
        let driver = Version::parse(driver).expect("a version");
        let gpu = Gpu::Cuda { driver, is_before_turing: false };
        let context = BuildContext { gpu, ..BuildContext::default() };
        fixture.store.ensure(&spec(packages), &context, &mut |_| {}).expect("an environment")
    };

    assert_eq!(ensure("580.65", "torch").packages["torch"], "2.16.0");
    assert_eq!(ensure("550.54", "torch").packages["torch"], "2.10.0");
    assert_eq!(ensure("550.54", "server").packages["server"], "1");
    // Jobs without GPUs can still use what needs a newer torch.
    assert_eq!(ensure("550.54", "server==2").packages["torch"], "2.16.0");
    assert_eq!(ensure("550.54", "legacy").packages["legacy"], "2");

    assert!(ensure("580.65", "server==1").built_now);
    assert!(!ensure("550.54", "server==1").built_now, "a suitable environment is kept");

    ensure("580.65", "torch>=2");
    let kept = ensure_without_index(fixture.root(), "torch>=2");
    assert_eq!((kept.built_now, kept.packages["torch"].as_str()), (false, "2.16.0"));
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

    let driver = Version::parse("550.54").expect("a version");
    let gpu = Gpu::Cuda { driver, is_before_turing: false };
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
