//! A standby imports torch's compiler early only if that gives the result of a cold start.

use std::fs;

use muster_tests::{TeamCluster, environment_with, until};

use super::{Project, assert_same_observations};

/// A standby that began before the program's own import is replaced by one that knows of it.
fn wait_for_early_import(project: &Project) {
    let replicas = project.instance.data().join("agent/replicas");
    until("a standby knows what the program changes", || {
        let replicas = fs::read_dir(&replicas).unwrap().flatten();
        let folders = replicas.flat_map(|it| fs::read_dir(it.path().join("training/standbys")));
        let files = folders.flatten().flatten().map(|file| file.path());
        let mut offers = files
            .filter(|file| file.extension().is_some_and(|it| it == "offer"))
            .flat_map(fs::read);
        offers.any(|offer| String::from_utf8_lossy(&offer).contains("UNRELATED")).then_some(())
    });
    project.wait_until_warm();
}

#[test]
#[ignore = "long: needs torch"]
fn a_scripts_own_settings_reach_the_compiler() {
    let project =
        Project { environment: environment_with(TeamCluster::PACKAGES), ..Project::create() };
    project.write("train.py", include_str!("ddp.py"));
    project.write("settings.py", "os.environ['UNRELATED'] = '1'");
    project.submit("-- python train.py");
    let cold = project.report(1, 0);

    wait_for_early_import(&project);
    let warm = project.restart(1);
    assert_same_observations(&warm, &cold);

    // The third generation notices an edit that its standby could not foresee.
    wait_for_early_import(&project);
    project.write("settings.py", "os.environ['TORCH_COMPILE_DISABLE'] = '1'");
    project.kill(2);
    let edited = project.report(4, 0);
    assert_eq!(edited["seen"]["disabled"], true);
    project.wait_for_description("has changed the variable TORCH_COMPILE_DISABLE");

    project.wait_for_description("its standby imports torch._dynamo");
    project.wait_until_warm();
    assert_eq!(project.restart(4)["seen"], edited["seen"]);
    let description = project.instance.muster(&["describe", "train"]).ok().stdout;
    assert!(!description.contains("a restart was cold"), "{description}");
    project.delete();
}
