//! What a private run and a repetition find at the paths of their project.

use std::fs;
use std::process::Command;

use muster_tests::{Instance, Outcome, has_programs, skip};

use super::Project;

/// Runs a script in the project's folder, with a function `muster` for the project's instance.
fn shell(project: &Project, script: &str) -> Outcome {
    let muster = project.instance.command(&[]);
    let mut command = Command::new("sh");
    command.arg("-ec").arg(format!("muster() {{ \"$0\" \"$@\"; }}; {script}"));
    command.arg(muster.get_program()).current_dir(&project.folder);
    for (name, value) in muster.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    Outcome::of(command.output().unwrap()).ok()
}

#[test]
fn a_run_in_a_subfolder_records_and_repeats_its_repository() {
    if !has_programs(&["git"]) {
        return;
    }
    let project = Project::new("scale", "");
    let run = "cd scripts; muster run --no-install -- sh fit.sh";
    shell(
        &project,
        "git init -q; mkdir scripts images; echo 'scale: 1' >a.yaml; touch images/1.jpg images/2.jpg
        echo 'cat ../a.yaml; ls ../images; echo $CASE_SEED | tee model >../log' >scripts/fit.sh",
    );
    let first = shell(&project, &format!("export CASE_SEED=hidden; {run}"));
    assert!(first.stderr.contains("--env CASE_SEED") && !first.stderr.contains("hidden"));
    shell(&project, &format!("echo 'scale: 2' >a.yaml; {run}"));

    let compared = shell(&project, "muster diff fit@1 fit@2 -o json").json();
    assert_eq!(compared["code"][0]["files"][0]["path"], "a.yaml");

    let again = shell(&project, "cd scripts; muster run --from fit@1 --share ../images");
    assert!(again.stdout.contains("scale: 1") && again.stdout.contains("2.jpg"), "{again:#?}");
    assert!(!again.stderr.contains("../images"), "{again:#?}");
    assert!(!again.stderr.contains("no overlay"), "{again:#?}");
    let plan = shell(&project, "cd scripts; muster run --from fit@1 --dry-run");
    assert!(plan.stderr.contains("../images") && !plan.stderr.contains("1.jpg"), "{plan:#?}");
    shell(&project, "muster cp job://fit-repeat all; cd all; cat model parent-folder/log
        muster cp fit-repeat:model one; muster model add fitted job://fit-repeat/model; rm -r ../all");
    let compared = shell(&project, "muster diff fit@1 fit-repeat -o json").json();
    assert_eq!(compared["code"][0]["files"], serde_json::json!([]));

    // A private run has the repository too, and so has its repetition.
    let private = "cd scripts; rm model ../log; muster run --workspace private --name own";
    let own = shell(&project, &format!("{private} --no-install -- sh fit.sh"));
    assert!(own.stdout.contains("scale: 2") && !project.folder.join("log").exists(), "{own:#?}");
    let compared = shell(&project, "muster diff fit@2 own -o json").json();
    assert_eq!(compared["code"][0]["files"], serde_json::json!([]));
    assert!(shell(&project, "muster run --from own -e CASE_SEED=3").stdout.contains("scale: 2"));
    let copy = "muster cp job://own-repeat ../all; cat ../all/model ../all/parent-folder/log";
    assert_eq!(shell(&project, copy).stdout, "3\n3\n");
}

#[test]
fn a_repetition_has_the_small_tracked_files_and_takes_further_arguments() {
    if !has_programs(&["git"]) {
        return;
    }
    let project = Project::new("fit.sh", "echo $(cat tokenizer.json words.model | wc -c) $@");
    let files = "seq 70000 >tokenizer.json; printf '\\377' >words.model; git init -q; git add .";
    shell(&project, files);
    let first = shell(&project, "muster run --no-install -- sh fit.sh short").stdout;
    let again = shell(&project, "rm tokenizer.json words.model; muster run --from fit -- long");
    assert_eq!(again.stdout, format!("{} long\n", first.trim_end()));
}

#[test]
#[ignore = "verify: needs root"]
fn a_repetition_has_its_own_view_of_the_original_and_mounts_move_with_it() {
    if !rustix::process::geteuid().is_root() {
        return skip!(Machine, "only root can always mount");
    }
    let outside = tempfile::tempdir().unwrap();
    fs::write(outside.path().join("n"), "mounted\n").unwrap();
    let project = Project::new("rows.bin", "rows\n");
    let folder = project.folder.display();
    project.write("a.py", "old\n");
    project.write("best.yaml", "stale\n");
    project.write(
        "fit.sh",
        &format!(
            "P={folder}; echo $(cat $P/a.py $P/rows.bin data/n); echo $MUSTER_JOB >$P/model
            [ $MUSTER_JOB != own ] || echo own >>$P/best.yaml"
        ),
    );
    let options = format!("--no-install --volume {}:data", outside.path().display());
    let model = || fs::read_to_string(project.folder.join("model")).unwrap();

    for script in [
        format!("muster run {options} -- sh fit.sh"),
        format!(
            "muster run -d --no-install --name gate -- sh -c 'until [ -e go ]; do sleep .1; done'
            muster run -d --after gate --workspace private --name own {options} -- sh fit.sh
            echo new | tee a.py >best.yaml; touch go; muster wait own; muster logs own"
        ),
        "muster run --from fit@1".to_owned(),
    ] {
        let outcome = shell(&project, &script);
        assert!(outcome.stdout.contains("old rows mounted"), "{outcome:#?}");
    }
    assert_eq!(model(), "own\n");
    assert_eq!(fs::read_to_string(project.folder.join("best.yaml")).unwrap(), "new\nown\n");
    shell(&project, "muster cp fit-repeat:private-tmp/worker-0-project/model .");
    assert_eq!(model(), "fit-repeat\n");
}

#[test]
#[ignore = "verify: needs root"]
fn a_private_tmp_names_what_it_hides_and_is_restored_only_for_a_program_that_resumes() {
    if !rustix::process::geteuid().is_root() {
        return skip!(Machine, "only root gives a replica its own /tmp");
    }
    let hidden = tempfile::tempdir_in("/tmp").unwrap();
    let hidden = hidden.path().display().to_string();
    let output = "/tmp/muster-named-output";
    let project = Project::new("fit.sh", "mkdir $1 && echo >$1/1 && exit 1; mv $1/1 $1/2");
    project.write(
        "fresh.sh",
        &format!("H={hidden}\nmkdir $H $1 && echo >$1/1 && [ $MUSTER_GENERATION = 2 ]"),
    );
    let run = "muster run --no-install --max-restarts 1";
    let fresh = shell(&project, &format!("{run} -- sh fresh.sh {output} 2>&1"));
    assert!(fresh.stdout.contains(&hidden), "{fresh:#?}");
    assert!(fresh.stdout.contains(&format!("its own {output}")), "{fresh:#?}");

    shell(&project, &format!("{run} --restart-args '' -- sh fit.sh {output}"));
    let copy = "muster run --no-install --name fit -- true
        muster cp fit@1:private-tmp/worker-0/muster-named-output got; ls got";
    assert_eq!(shell(&project, copy).stdout, "2\n");
}

#[test]
#[ignore = "verify: needs root"]
fn a_private_tmp_shows_what_the_own_environment_imports() {
    if !rustix::process::geteuid().is_root() {
        return skip!(Machine, "only root gives a replica its own /tmp");
    }
    let folders = [(); 3].map(|()| tempfile::tempdir_in("/tmp").unwrap());
    let [listed, mapped, other] = folders.each_ref().map(|folder| folder.path().display());
    let fit = format!("import listed, os; print([*map(os.path.exists, ['{mapped}', '{other}'])])");
    let project = Project::new("fit.py", &fit);
    let script = format!(
        "python3 -m venv --without-pip ../env; site=$(echo ../env/lib/python3*/site-packages)
        touch {listed}/listed.py; echo {listed} >$site/listed.pth
        echo \"MAPPING = {{'model': '{mapped}'}}\" >$site/__editable___model_finder.py
        muster run --python ../env -- python fit.py; muster run --from fit"
    );
    assert_eq!(shell(&project, &script).stdout, "[worker-0] [True, False]\n".repeat(2));
}

#[test]
fn a_repetition_has_its_own_directory_for_a_link_that_its_run_wrote_through() {
    let project = Project::new("fit.sh", "echo $(ls out) $(cat out/data/rows); echo 1 >out/model");
    shell(&project, "mkdir -p ../disk/data; echo rows >../disk/data/rows; ln -s ../disk out");
    shell(&project, "muster run --no-install -- sh fit.sh; echo later | tee out/model >out/other");

    let again = shell(&project, "muster run --from fit --share out/data");
    assert!(again.stdout.ends_with("data rows\n"), "{again:#?}");
    let models = "muster cp fit-repeat:out/model own; cat own out/model";
    assert_eq!(shell(&project, models).stdout, "1\nlater\n");
}

fn check_that_a_repetition_writes_only_to_what_is_shared(instance: Instance) {
    let folder = instance.data().join("project");
    fs::create_dir(&folder).unwrap();
    let project = Project { instance, folder };
    shell(&project, "mkdir ../disk ../volume");
    let [disk, volume] = ["disk", "volume"].map(|name| project.instance.data().join(name));
    let models = || [&disk, &volume].map(|it| fs::read_to_string(it.join("model")).unwrap());
    let [disk, volume] = [&disk, &volume].map(|it| it.display());
    project.write(
        "fit.sh",
        &format!(
            "for place in {disk} $1; do echo $MUSTER_JOB >$place/new && mv $place/new $place/model
            done; rm -f {disk}/kept; mkdir a && echo own >a/1 && mv a/1 own && rm $(mktemp)"
        ),
    );
    let mount = format!("--volume {volume}:{volume}");
    shell(&project, &format!("muster run --no-install {mount} -- sh fit.sh {volume}"));

    shell(&project, &format!("touch {disk}/kept; muster run --from fit; test -e {disk}/kept"));
    assert_eq!(models(), ["fit\n", "fit\n"]);
    assert_eq!(shell(&project, "muster cp fit-repeat:own ../own; cat ../own").stdout, "own\n");

    shell(&project, &format!("muster run --from fit --name a --share {disk}"));
    assert_eq!(models(), ["a\n", "fit\n"]);
    shell(&project, &format!("muster run --from a --name b {mount}"));
    assert_eq!(models(), ["a\n", "b\n"]);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_repetition_writes_only_to_what_is_shared() {
    check_that_a_repetition_writes_only_to_what_is_shared(Instance::up());
}

#[test]
#[ignore = "verify: needs root"]
fn a_repetition_without_namespaces_writes_only_to_what_is_shared() {
    if let Some(instance) = crate::volumes::without_namespaces::up_without("mnt") {
        check_that_a_repetition_writes_only_to_what_is_shared(instance);
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_repetition_cannot_overwrite_the_results_in_its_tmpdir() {
    let results = tempfile::tempdir_in("/tmp").unwrap();
    let project = Project::new("fit.sh", "echo $MUSTER_JOB >$1/model");
    let run = "muster run --no-install -e TMPDIR=/tmp -- sh fit.sh";
    shell(&project, &format!("{run} {}; ! muster run --from fit", results.path().display()));
    assert_eq!(fs::read_to_string(results.path().join("model")).unwrap(), "fit\n");
}

#[test]
fn a_private_run_does_not_start_from_the_fetched_results_of_its_program() {
    let project = Project::new("fit.sh", "echo $(cat state) step >next; mv next state");
    let run = "muster run --no-install --workspace private";
    shell(&project, &format!("{run} -- sh fit.sh; muster cp fit:state .; {run} -- sh fit.sh"));
    let state = "muster cp fit:state ../state; cat ../state";
    assert_eq!(shell(&project, state).stdout, "step\n");

    shell(&project, &format!("echo edited >state; {run} -- sh fit.sh"));
    assert_eq!(shell(&project, state).stdout, "edited step\n");
}

#[test]
fn a_continuation_with_other_arguments_leaves_the_earlier_run_as_it_was() {
    let project = Project::new("fit.sh", "echo $(cat last.pt) $@ >next; mv next last.pt");
    let run = "muster run --no-install --restart-args=again";
    shell(&project, &format!("{run} -- sh fit.sh first; {run} --resume fit -- sh fit.sh second"));

    let models = "muster cp fit@1:last.pt ../1; muster cp fit@2:last.pt ../2; cat ../1 ../2";
    assert_eq!(shell(&project, models).stdout, "first\nfirst second again\n");
    let runs = shell(&project, "muster get runs fit -o json").stdout;
    assert!(runs.contains("\"first\"") && runs.contains("\"second\""), "{runs}");
    let described = shell(&project, "muster describe fit").stdout;
    assert!(
        described.lines().any(|it| it.contains("Continues") && it.contains("fit@1")),
        "{described}"
    );

    let other = format!("echo other >last.pt; ! {run} --resume fit -- sh fit.sh third");
    assert!(shell(&project, &other).stderr.contains("`muster cp fit@2:last.pt last.pt`"));
}
