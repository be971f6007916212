//! The way back from weights that are not finite, with the real torch.

use muster_tests::{Instance, Outcome, script_path};

use super::contains;
use crate::findings::IMAGE;

#[test]
#[ignore = "verify: needs torch"]
fn a_diverged_run_fails_on_request_and_continues_from_its_last_finite_checkpoint() {
    let instance = Instance::up();
    // On a new machine, the download can take longer than a wait may.
    instance.muster(&["env", "build", IMAGE]).ok();
    let folder = instance.data().join("project");
    std::fs::create_dir(&folder).expect("the file system is writable");
    std::fs::copy(script_path("diverging_training.py"), folder.join("train.py")).unwrap();
    let run = |options: &str, arguments: &str| {
        let line = format!(
            "run {options} --fail-on NotFinite --image {IMAGE} --gpus 0 --nproc-per-node 2 -- \
             python train.py {arguments}"
        );
        let mut command = instance.command(&Vec::from_iter(line.split_whitespace()));
        Outcome::of(command.current_dir(&folder).output().expect("muster runs"))
    };

    let diverged = run("", "12");
    assert_eq!(diverged.code, 1, "{diverged:#?}");
    contains(&diverged.stderr, "The checkpoint of step 10 has finite weights");
    contains(&diverged.stderr, "`muster run --resume train:last-finite`");

    let continued = run("--resume train:last-finite", "").ok();
    contains(&continued.stdout, "rank 1 continues after step 10");
    contains(&continued.stdout, "rank 1 ends with 30.0");
}
