//! When a job gets its standby on a node with the default settings.

use muster_tests::until;

use super::Project;

/// Spends a given time in imports, and then keeps every core busy.
const BUSY: &str = "import os, pathlib
import slow_package, slow_imports
pathlib.Path('pid').write_text(str(os.getpid()))
for core in os.sched_getaffinity(0):
    if os.fork() == 0:
        os.sched_setaffinity(0, [core])
        while True:
            pass
os.wait()
";

const NO_IDLE_CORES: &str = "no idle cores";

fn submit_busy(import_seconds: f64) -> Project {
    let project = Project::with_standbys_after("");
    project.write("busy.py", BUSY);
    let imports = format!("import time\ntime.sleep({import_seconds})\nimport colorsys\n");
    project.write("slow_imports.py", &imports);
    project.submit("-- python busy.py");
    project
}

#[test]
#[ignore = "verify: runs alone, because it keeps all cores busy"]
fn a_job_that_uses_all_cores_gets_its_standby_after_a_failure() {
    let project = submit_busy(6.0);
    project.wait_for_description(NO_IDLE_CORES);
    let replicas = std::fs::read_dir(project.instance.data().join("agent/replicas")).unwrap();
    assert_eq!(replicas.count(), 1);

    let pid = until("the imports have ended", || {
        std::fs::read_to_string(project.folder.join("pid")).ok()?.parse().ok()
    });
    super::kill(pid);

    project.wait_until_warm();
    assert_eq!(project.instance.job("train").unwrap()["restarts"], 1);
    project.delete();
}

#[test]
#[ignore = "verify: runs alone, because it keeps all cores busy"]
fn a_job_that_uses_all_cores_gets_its_standby_once_the_imports_are_cheap() {
    let project = submit_busy(0.3);
    project.wait_for_description(NO_IDLE_CORES);
    project.wait_until_warm();
    project.delete();
}

#[test]
#[ignore = "long: runs alone, because it needs idle cores"]
fn a_job_that_leaves_cores_idle_gets_its_standby_early() {
    let project = Project::with_standbys_after("");
    project.write("slow_imports.py", "import time\ntime.sleep(7)\nimport colorsys\n");
    project.write("idle.py", "import signal, slow_package, slow_imports\nsignal.pause()\n");
    project.submit("-- python idle.py");
    // Imports of 7 s are cheap only after 350 s, which is longer than this waits.
    project.wait_until_warm();
    project.delete();
}
