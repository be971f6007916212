//! Jobs with several trainings, and trainings that change their directory.

use std::fs;

use super::project::{Project, progress};
use super::{contains, names};

const ONE_KILL_IN_THE_SECOND: [&str; 7] = [
    "a starts after 0 from []",
    "a ends with 6 of 6 steps",
    "b starts after 0 from []",
    "a starts after 6 from [a]",
    "a ends with 6 of 6 steps",
    "b starts after 4 from [b]",
    "b ends with 6 of 6 steps",
];

#[test]
fn two_trainings_of_a_script_keep_their_own_checkpoints_across_a_restart() {
    let project = Project::new();
    project.write("kill-b", "5");
    project.write("run.sh", "set -e; python3 train.py a 6; python3 train.py b 6");
    let outcome = project.run("--max-restarts 1", "sh run.sh").ok();
    assert_eq!(progress(&outcome), ONE_KILL_IN_THE_SECOND, "{outcome:#?}");
    contains(&outcome.stdout, "`train.py b 6` is a new training of the job");

    let listing = project.instance.muster(&["checkpoints", "ls", "run"]).ok().stderr;
    contains(&listing, "the job's training `train.py a 6` has the steps 2, 4, 6");
    project.instance.muster(&["checkpoints", "verify", "run"]).ok();
}

#[test]
#[ignore = "verify: starts daemons"]
fn trainings_are_told_apart_by_folder_or_variable_with_several_processes_and_replicas() {
    let project = Project::new();
    project.write("kill-b", "5");
    project.write("folders.sh", "set -e; python3 train.py a 6 one; python3 train.py b 6 two");
    project.write("variables.sh", "set -e; for s in a b; do SUFFIX=$s python3 train.py '' 6; done");
    for (options, script) in [("--nodes 2", "folders"), ("--nproc-per-node 2", "variables")] {
        let outcome =
            project.run(&format!("{options} --max-restarts 1"), &format!("sh {script}.sh"));
        assert_eq!(progress(&outcome), ONE_KILL_IN_THE_SECOND, "{outcome:#?}");
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_script_that_skips_a_finished_stage_does_not_get_its_checkpoint() {
    let project = Project::new();
    let script = "set -e\n[ -e done ] || { python3 train.py a 6; touch done; kill -9 $$; }\n\
                  python3 train.py b 6";
    project.write("run.sh", script);
    let outcome = project.run("--max-restarts 1", "sh run.sh").ok();
    assert_eq!(progress(&outcome)[2..], ["b starts after 0 from []", "b ends with 6 of 6 steps"]);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_repeated_command_continues_only_after_a_failure_or_with_a_name() {
    let project = Project::new();
    project.write("fail-a", "3");
    let script = "python3 train.py a 4; rm fail-a; python3 train.py a 4; python3 train.py a 4\n\
                  NAME=n python3 train.py n 2; python3 train.py c 2; NAME=n python3 train.py n 4";
    project.write("run.sh", script);
    let outcome = project.run("", "sh run.sh").ok();

    let mut starts = progress(&outcome);
    starts.retain(|line| line.contains("starts"));
    let expected = [
        "a starts after 0 from []",
        "a starts after 2 from [a]",
        "a starts after 0 from []",
        "n starts after 0 from []",
        "c starts after 0 from []",
        "n starts after 2 from [n]",
    ];
    assert_eq!(starts, expected, "{outcome:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn both_trainings_of_a_script_are_resumed_with_and_without_their_job() {
    let project = Project::new();
    project.write("run.sh", "set -e; python3 train.py a 6; python3 train.py b 6 elsewhere");
    project.write("fail-b", "1");
    assert_eq!(project.run("", "sh run.sh").code, 1);

    // Only the first training has a checkpoint.
    project.write("fail-b", "5");
    let second = project.run("--resume", "sh run.sh");
    assert_eq!(progress(&second)[0], "a starts after 6 from [a]", "{second:#?}");

    project.remove("fail-b");
    project.delete("run");
    let third = project.run("--resume", "sh run.sh").ok();
    assert_eq!(progress(&third), ONE_KILL_IN_THE_SECOND[3..], "{third:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn arguments_that_change_with_every_start_do_not_restart_the_only_training() {
    let project = Project::new();
    project.write("kill-a", "5");
    project.write("run.sh", "python3 train.py a 6 out-$MUSTER_GENERATION");
    let outcome = project.run("--max-restarts 1", "sh run.sh").ok();
    assert_eq!(progress(&outcome)[1], "a starts after 4 from [a]", "{outcome:#?}");
    contains(&outcome.stdout, "`train.py a 6 out-2` continues from step 4 of `train.py a 6 out-1`");
}

#[test]
fn ranks_that_change_to_new_directories_resume_from_where_they_committed() {
    let project = Project::new();
    project.write("change-directory", "1");
    project.write("kill-a", "5");
    let outcome = project.train("--nodes 2", "a 6").ok();
    let expected =
        ["a starts after 0 from []", "a starts after 4 from [a]", "a ends with 6 of 6 steps"];
    assert_eq!(progress(&outcome), expected, "{outcome:#?}");
    project.instance.muster(&["checkpoints", "verify", "train"]).ok();
}

#[test]
#[ignore = "verify: starts daemons"]
fn each_training_has_its_own_uploads_and_is_fetched_from_them() {
    let project = Project::new();
    let storage = project.folder.join("storage");
    fs::create_dir(&storage).unwrap();
    project.write("fail-b", "5");
    let script = "set -e; export MUSTER_CHECKPOINT_UPLOAD=storage\n\
                  python3 train.py a 6; python3 train.py b 6";
    project.write("run.sh", script);
    assert_eq!(project.run("--nodes 2", "sh run.sh").code, 1);

    project.remove("fail-b");
    fs::remove_dir_all(project.folder.join("checkpoints")).unwrap();
    let resumed = project.run("--nodes 2 --resume", "sh run.sh").ok();
    let lines = progress(&resumed);
    assert_eq!(lines[0], "a starts after 6 from [a]", "{resumed:#?}");
    assert!(lines[2].ends_with("from [b]"), "{resumed:#?}");

    let first = storage.join(&names(&storage)[0]);
    let from_upload = project.train(&format!("--resume {}", first.display()), "a 8").ok();
    assert_eq!(progress(&from_upload)[0], "a starts after 6 from [a]", "{from_upload:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_command_that_runs_twice_has_two_trainings_also_after_a_restart() {
    let project = Project::new();
    let script = "set -e; [ $MUSTER_GENERATION != 1 ]; python3 train.py a 2; python3 train.py a 2";
    project.write("run.sh", script);
    let outcome = project.run("--max-restarts 1", "sh run.sh").ok();
    assert_eq!(progress(&outcome)[2], "a starts after 0 from []", "{outcome:#?}");
}

const EVALUATION: &str = "
import os, muster
resume = muster.init(name=os.environ.get('NAME'), keep=1)
print('evaluates step', resume and resume.step)
";

#[test]
#[ignore = "verify: starts daemons"]
fn an_evaluation_that_gets_no_checkpoint_fails_until_both_programs_have_a_name() {
    let project = Project::new();
    project.write("eval.py", &format!("{EVALUATION}if 'TRAIN' in os.environ: muster.step(1)"));
    project.write("run.sh", "set -e; python3 train.py a 6; python3 eval.py");
    let failed = project.run("", "sh run.sh");
    assert_eq!(failed.code, 1, "{failed:#?}");
    contains(&failed.stdout, "`eval.py` got no checkpoint from muster.init() and has not trained");

    let resumed = project.run("--resume --env NAME=model", "sh run.sh").ok();
    assert_eq!(progress(&resumed)[0], "a starts after 6 from [a]", "{resumed:#?}");
    contains(&resumed.stdout, "evaluates step 6");
}

#[test]
#[ignore = "verify: starts daemons"]
fn the_keep_of_a_program_that_only_reads_deletes_no_checkpoint() {
    let project = Project::new();
    project.write("eval.py", EVALUATION);
    project.train("", "a 6").ok();
    for _ in 0..2 {
        contains(&project.run("--resume train", "python3 eval.py").ok().stdout, "evaluates step 6");
    }
    assert!(project.folder_of("train").join("step-00000004-g1").is_dir());
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_resumed_sweep_that_skips_finished_trainings_starts_the_next_from_the_beginning() {
    let project = Project::new();
    let script = "set -e; for s in $(cat labels); do [ ! -e done-$s ] || continue\n\
                  [ ! -e broken-$s ]; SUFFIX=$s python3 train.py '' 2; touch done-$s; done";
    project.write("run.sh", script);
    project.write("labels", "a b");
    project.write("broken-b", "");
    assert_eq!(project.run("", "sh run.sh").code, 1);

    project.remove("broken-b");
    let second = project.run("--resume", "sh run.sh").ok();
    assert_eq!(progress(&second)[0], "b starts after 0 from []", "{second:#?}");

    project.write("labels", "a b c");
    let third = project.run("--resume", "sh run.sh").ok();
    assert_eq!(progress(&third)[0], "c starts after 0 from []", "{third:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn the_only_training_of_a_script_that_has_succeeded_continues_with_more_steps() {
    let project = Project::new();
    project.write("run.sh", "python3 train.py a $1");
    project.run("", "sh run.sh 2").ok();
    let resumed = project.run("--resume", "sh run.sh 4").ok();
    assert_eq!(progress(&resumed)[0], "a starts after 2 from [a]", "{resumed:#?}");
}

#[test]
fn an_evaluation_reads_the_training_before_it_and_another_training_does_not() {
    let project = Project::new();
    project.write("eval.py", EVALUATION);
    project.write("kill-b", "5");
    let script = "set -e; cp train.py tune.py\n\
                  python3 train.py a 6; python3 eval.py; python3 tune.py b 6; python3 eval.py";
    project.write("run.sh", script);
    let outcome = project.run("--max-restarts 1", "sh run.sh").ok();
    assert_eq!(progress(&outcome), ONE_KILL_IN_THE_SECOND, "{outcome:#?}");
    assert_eq!(outcome.stdout.matches("evaluates step 6").count(), 3, "{outcome:#?}");
    contains(&outcome.stdout, "`eval.py` reads step 6 of `tune.py b 6`");
    assert!(project.folder_of("run").join("step-00000004-g1").is_dir());
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_reader_that_trains_fails_and_leaves_the_training_finished() {
    let project = Project::new();
    project.write("eval.py", &format!("{EVALUATION}exec('muster.step(7)')"));
    project.write("run.sh", "set -e; python3 train.py a 6; python3 eval.py");
    let failed = project.run("--nodes 2 --max-restarts 0", "sh run.sh");
    assert_eq!(failed.code, 1, "{failed:#?}");
    contains(&failed.stdout, "`eval.py` got the checkpoint of another program to read, but trains");

    project.write("run.sh", "python3 train.py b 2");
    let resumed = project.run("--resume", "sh run.sh").ok();
    assert_eq!(progress(&resumed)[0], "b starts after 0 from []", "{resumed:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn trainings_that_start_in_the_replicas_own_directory_resume() {
    let project = Project::new();
    let script = format!(
        "cd \"$(dirname \"$MUSTER_SOCKET\")/../work\"; cp {0}/train.py .; echo 5 > kill-b\n\
         for s in a b; do HERE=$PWD SUFFIX=$s python3 train.py '' 6 {0}/checkpoints; done",
        project.folder.display()
    );
    project.write("run.sh", &script);
    let outcome = project.run("--max-restarts 1", "sh -e run.sh").ok();
    assert_eq!(progress(&outcome), ONE_KILL_IN_THE_SECOND, "{outcome:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn variables_that_a_wrapper_sets_for_all_trainings_may_change() {
    let project = Project::new();
    project.write("kill-b", "5");
    project.write("wrapper.sh", "STARTED=$MUSTER_GENERATION exec python3 train.py \"$@\"");
    project.write("run.sh", "set -e; sh wrapper.sh a 6; sh wrapper.sh b 6");
    let outcome = project.run("--max-restarts 1", "sh run.sh").ok();
    assert_eq!(progress(&outcome), ONE_KILL_IN_THE_SECOND, "{outcome:#?}");

    // Now that both have finished, these could be the next two trainings of a sweep.
    let refused = project.run("--resume --max-restarts 0", "sh run.sh");
    assert_eq!(refused.code, 1, "{refused:#?}");
    contains(&refused.stdout, "cannot tell whether `train.py a 6` is a new training");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_training_that_may_be_an_earlier_one_is_refused_and_loses_nothing() {
    let project = Project::new();
    let sweep = "for s in a b; do SUFFIX=$s python3 train.py '' 6; done";
    let run = |options: &str, script: &str| {
        project.write("run.sh", script);
        project.run(&format!("{options} --max-restarts 0"), "sh -e run.sh")
    };
    let assert_refused = |script: &str| {
        let refused = run("--resume", script);
        assert_eq!((refused.code, progress(&refused)), (1, vec![]), "{refused:#?}");
        contains(&refused.stdout, "pass a `name` to muster.init() in each training");
    };
    project.write("fail-b", "5");
    assert_eq!(run("", sweep).code, 1);
    project.remove("fail-b");

    let second_with_another_variable = "TIME=2 SUFFIX=b python3 train.py '' 6";
    assert_refused(second_with_another_variable);
    assert_refused("SUFFIX=a python3 train.py '' 8");
    let resumed = run("--resume", sweep).ok();
    assert_eq!(progress(&resumed), ONE_KILL_IN_THE_SECOND[3..], "{resumed:#?}");

    project.delete("run");
    assert_refused(second_with_another_variable);
}
