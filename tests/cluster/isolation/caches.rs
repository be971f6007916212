//! Environments, images and fork servers, which outlive the job that they were made for.

use std::fs;
use std::path::Path;
use std::process::Command;

use muster_tests::{Job, skip, until};

use super::{Node, annotate, assert_has, in_image};
use crate::environments::{Site, tested, uv};

/// A build backend that records who runs it, and tries to change the store around its environment.
const BACKEND: &str = r#"
import os, sys, zipfile

def build_wheel(folder, config_settings=None, metadata_directory=None):
    try:
        open(os.path.join(sys.prefix, "..", "planted"), "w")
    except OSError:
        pass
    os.symlink("/etc/hostname", os.path.join(sys.prefix, f"link-{os.getpid()}"))
    info = "probe-1.0.dist-info/"
    files = {
        "probe.py": f"import time; time.sleep(0.3)\nTIME = time.time()\nINSTALLER = {os.getuid()}\nVARIABLE = {os.getenv('AGENT_PASSWORD')!r}\n",
        info + "METADATA": "Metadata-Version: 2.1\nName: probe\nVersion: 1.0\n",
        info + "WHEEL": "Wheel-Version: 1.0\nGenerator: test\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    files[info + "RECORD"] = "".join(name + ",,\n" for name in [*files, info + "RECORD"])
    with zipfile.ZipFile(os.path.join(folder, "probe-1.0-py3-none-any.whl"), "w") as wheel:
        for name, text in files.items():
            wheel.writestr(name, text)
    return "probe-1.0-py3-none-any.whl"
"#;

/// Starts a node whose package index has only `probe`, which must be built.
fn node_with_package() -> Option<Node> {
    let has_venv = Command::new("/usr/bin/python3").args(["-c", "import ensurepip"]).status();
    if !has_venv.is_ok_and(|status| status.success()) {
        skip!(Package, "/usr/bin/python3 with its venv module is needed");
        return None;
    }
    Node::start_with(None, |instance, public| {
        write_package(public);
        let variables = [
            ("PIP_FIND_LINKS", &*public.to_string_lossy()),
            ("PIP_NO_INDEX", "1"),
            ("MUSTER_UV", "off"),
            ("MUSTER_STANDBY_AFTER", "0"),
            ("AGENT_PASSWORD", "secret"),
        ];
        instance.environment.extend(variables.map(|(name, value)| (name.into(), value.into())));
    })
}

fn write_package(folder: &Path) {
    let source = folder.join("probe-1.0");
    fs::create_dir(&source).expect("the directory is new");
    let project =
        "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']\n";
    for (name, text) in [("backend.py", BACKEND), ("pyproject.toml", project)] {
        fs::write(source.join(name), text).expect("the directory is writable");
    }
    let mut tar = Command::new("tar");
    tar.current_dir(folder).args(["-czf", "probe-1.0.tar.gz", "probe-1.0"]);
    assert!(tar.status().expect("tar runs").success());
}

fn with_package(job: Job) -> Job {
    annotate(job.image("python"), "muster.dev/packages", "probe")
}

#[test]
#[ignore = "verify: needs root"]
fn shared_caches_cannot_be_changed() {
    let Some(node) = node_with_package() else { return };
    let Some(image) = node.image() else { return };
    let program = "import os, sys; warm = 'probe' in sys.modules; import probe
print(f'uid={os.getuid()} warm={warm} installer={probe.INSTALLER} variable={probe.VARIABLE}')
print('writable:', [path for path in [probe.__file__, os.path.dirname(probe.__file__)] if os.access(path, os.W_OK)])
print('servers:', len(os.listdir(os.path.join(os.environ['MUSTER_AGENT_SOCKET'].split('/ranks/')[0], 'warm'))))";
    for (user, uid) in [("ada", "uid=61001"), ("bob", "uid=61002")] {
        let job = with_package(Job::new("look", 0, &["python", "-c", program]));
        let output = node.run(user, annotate(job, "muster.dev/warm", "probe")).ok().stdout;
        assert_has(&output, &[uid, "warm=True installer=209", "variable=None"]);
        assert_has(&output, &["writable: []", "servers: 1"]);
    }
    let names = |folder: &Path| -> Vec<String> {
        let entries = fs::read_dir(folder).expect("it exists").flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        names.filter(|name| !name.starts_with('.')).collect()
    };
    let store = node.instance.data().join("environments");
    let [environment] = &names(&store)[..] else { panic!("not one: {:?}", names(&store)) };
    assert!(!names(&store.join(environment)).iter().any(|name| name.starts_with("link-")));

    // A job may replace a file in its working directory, but only in its own overlay.
    let replace =
        "grep -c ann /etc/passwd; rm /etc/passwd; echo >/etc/passwd; touch /bin/sh || echo kept";
    for user in ["ada", "bob"] {
        let job = in_image(Job::shell("image", 0, replace), Some(&image));
        assert_has(&node.run(user, job).ok().stdout, &["] 1\n", "] kept\n"]);
    }
}

#[test]
#[ignore = "verify: needs root"]
fn compiled_kernels_are_kept_for_each_account_and_image() {
    let Some(node) = Node::start() else { return };
    let Some(image) = node.image() else { return };
    let inductor = "/tmp/torchinductor_name";
    for (kind, image, folders) in [
        ("host", None, inductor.to_owned()),
        ("image", Some(&*image), format!("{inductor} $HOME/.triton/cache")),
    ] {
        let script = format!(
            "for it in {folders}; do mkdir -p $it; echo >>$it/a; echo starts=$(wc -l <$it/a); done"
        );
        for (user, starts) in [("ada", 1), ("bob", 1), ("ada", 2)] {
            let job = Job::shell(&format!("{kind}-{starts}"), 0, &script).env("LOGNAME", "name");
            let output = node.run(user, in_image(job, image)).ok().stdout;
            let count = output.matches(&format!("starts={starts}\n")).count();
            assert_eq!(count, folders.split(' ').count(), "{kind} {user}: {output}");
        }
    }
}

#[test]
#[ignore = "long: a standby under an account"]
fn a_standby_runs_as_its_job() {
    let Some(node) = node_with_package() else { return };
    let program = node.path("train.py");
    let stop = node.path("out/stop");
    let text = format!(
        "import probe\nimport os, time\n\
         warm = os.path.exists({stop:?}) and probe.TIME < os.path.getmtime({stop:?})\n\
         print('uid', os.getuid(), 'warm', warm, flush=True)\n\
         while os.environ['MUSTER_GENERATION'] != '1' or not os.path.exists({stop:?}): \
         time.sleep(0.1)\n\
         exit(1)\n"
    );
    fs::write(&program, text).expect("the directory is writable");
    let job = with_package(Job::new("train", 0, &["python", &program.to_string_lossy()]));
    let file = job.restart_policy("OnFailure").write(node.public.path());
    node.as_user("ada", &["apply", "-f", &file.to_string_lossy()]).ok();
    node.wait_for_logs("ada", "train", "uid 61001 warm False", 1);
    until("the standby is ready", || {
        node.as_user("ada", &["describe", "train"]).ok().stdout.contains("warm (").then_some(())
    });
    fs::write(stop, "").expect("the directory is writable");
    node.wait_for_logs("ada", "train", "uid 61001 warm True", 1);
}

#[test]
#[ignore = "verify: needs root"]
fn a_confined_installer_gets_the_tested_versions() {
    let site = Site::new();
    site.publish_later_releases();
    let started = Node::start_with(None, |instance, public| {
        fs::copy(uv(), public.join("uv")).expect("the directory is writable");
        // The node keeps its own store.
        instance.environment.splice(..0, site.variables());
        instance.environment.push(("MUSTER_UV".into(), public.join("uv").display().to_string()));
    });
    let Some(node) = started else { return };

    let job = Job::new("look", 0, &["python", "-c", "import torch; print(torch.VERSION)"]);
    assert_has(&node.run("ada", job.image("pytorch/pytorch")).ok().stdout, &[tested("torch")]);
}
