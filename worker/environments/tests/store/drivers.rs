//! The choice of torch for a driver, with an index of empty packages.

use std::process::Command;

use muster_environments::{BuildContext, Gpu, Version};

use crate::support::{TestStore, spec};

const WRITE_WHEELS: &str = r#"
import zipfile
for name, version, needs in [
    ("pip", "25", ""), ("torch", "2.10.0", ""), ("torch", "2.16.0", ""),
    ("server", "1", "torch==2.10.0"), ("server", "2", "torch==2.16.0"),
]:
    info = f"{name}-{version}.dist-info/"
    with zipfile.ZipFile(f"{name}-{version}-py3-none-any.whl", "w") as wheel:
        wheel.writestr(f"{name}.py", "")
        requires = needs and f"Requires-Dist: {needs}\n"
        wheel.writestr(info + "METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{requires}")
        wheel.writestr(info + "WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(info + "RECORD", "")
"#;

#[test]
#[ignore = "verify: needs a package index"]
fn an_environment_gets_the_newest_torch_that_the_driver_runs() {
    let wheels = tempfile::tempdir().expect("a temporary folder");
    let written = Command::new("python3").args(["-c", WRITE_WHEELS]).current_dir(&wheels).status();
    assert!(written.expect("a Python").success());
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

    assert!(ensure("580.65", "server==1").built_now);
    assert!(!ensure("550.54", "server==1").built_now, "a suitable environment is kept");
}
