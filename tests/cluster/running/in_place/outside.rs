//! Copies of what a run has written outside its folder have its own files, and no others.

use std::fs;
use std::os::unix::fs::symlink;

use muster_tests::has_programs;

use super::{Project, fetch, muster};

/// Returns a project whose `out` is a link to `../disk`, and whose run has written a file there
/// and one in `../models`. Its outputs were fetched to the project itself.
fn project_after_run() -> Option<Project> {
    let script = "for path in ['out/last.pt', '../models/net.pt']: open(path, 'w').write('own')";
    let project = has_programs(&["python3"]).then(|| Project::new("save.py", script))?;
    for directory in ["../disk", "../models"] {
        fs::create_dir(project.folder.join(directory)).unwrap();
    }
    symlink("../disk", project.folder.join("out")).unwrap();
    project.write("../models/.private", "");
    muster(&project, "run --no-install --fetch . -- python3 save.py").ok();
    Some(project)
}

#[test]
fn a_fetch_leaves_the_folder_of_its_run_as_it_is() {
    let Some(project) = project_after_run() else { return };
    assert!(project.folder.join("out").is_symlink());
    assert!(!project.folder.join("outside-folder").exists());
}

#[test]
fn a_directory_outside_has_only_the_outputs() {
    let Some(project) = project_after_run() else { return };
    let models = project.folder.join("../models").canonicalize().unwrap();
    let place = format!("outside-folder{}", models.display());
    for (index, path) in ["../models", &place].into_iter().enumerate() {
        muster(&project, &format!("cp save:{path} ../copy-{index}")).ok();
        let copied = fs::read_dir(project.folder.join(format!("../copy-{index}"))).unwrap();
        assert_eq!(Vec::from_iter(copied.map(|it| it.unwrap().file_name())), ["net.pt"], "{path}");
    }
}

#[test]
fn a_repetition_spares_the_folder_in_shared_memory_that_its_command_names() {
    let Some(project) = project_after_run() else { return };
    let folder = tempfile::tempdir_in("/dev/shm").unwrap();
    let model = folder.path().join("net.pt");
    project.write("fill.py", "import sys; open(f'{sys.argv[1]}/net.pt', 'w').write('own')");
    muster(&project, &format!("run --no-install -- python3 fill.py {}", folder.path().display()))
        .ok();
    fs::write(&model, "mine").unwrap();

    assert_eq!(fetch(&project, &format!("fill@1:{}", model.display())).unwrap(), "own");
    let repeated = muster(&project, "run --from fill");
    assert_eq!(fs::read_to_string(model).unwrap(), "mine", "{repeated:#?}");
}

#[test]
fn a_repetition_neither_overwrites_nor_loads_the_results_below_a_cache_variable() {
    let Some(project) = project_after_run() else { return };
    let script = "import os
out = os.environ['SCRATCH'] + '/out'
for name in os.listdir(out): print('found', open(f'{out}/{name}').read())
open(f'{out}/1.pt', 'w').write('own')";
    project.write("fit.py", script);
    fs::create_dir_all(project.folder.join("../scratch/out")).unwrap();
    let scratch = project.folder.join("../scratch").canonicalize().unwrap();
    let path = scratch.display();

    for variable in ["HF_HOME", "TMPDIR"] {
        let options = format!("--no-install -e SCRATCH={path} -e {variable}={path}");
        muster(&project, &format!("run {options} -- python3 fit.py")).ok();
        for name in ["out/1.pt", "out/2.pt"] {
            fs::write(scratch.join(name), "later").unwrap();
        }

        let repeated = muster(&project, "run --from fit");
        assert_eq!(repeated.code, 1, "{variable}: {repeated:#?}");
        assert!(repeated.stderr.contains("writable with --share"), "{variable}: {repeated:#?}");
        assert_eq!(fs::read_to_string(scratch.join("out/1.pt")).unwrap(), "later", "{variable}");
        // Only mounts can hide a file, and the outputs below `HF_HOME` are not recorded.
        if variable == "TMPDIR" && rustix::process::geteuid().is_root() {
            assert!(!repeated.stdout.contains("found later"), "{repeated:#?}");
        }
    }
}

#[test]
fn a_copy_of_a_directory_outside_names_what_native_code_has_written_there() {
    let Some(project) = project_after_run() else { return };
    // Only the files beside the one that Python opens are outputs.
    fs::create_dir(project.folder.join("../models/deep")).unwrap();
    let script =
        "import os; open('../models/config.json', 'w'); os.system('echo > ../models/deep/net.h5')";
    project.write("native.py", script);
    muster(&project, "run --no-install -- python3 native.py").ok();
    let copied = muster(&project, "cp native:../models ../copy").ok();
    assert!(copied.stderr.contains("net.h5, which changed during the run"), "{copied:#?}");
}
