//! What a private run and a repetition find at the paths of their project.

use std::fs;
use std::process::Command;

use muster_tests::{Outcome, has_programs, skip};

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
    let plan = shell(&project, "cd scripts; muster run --from fit@1 --dry-run");
    assert!(plan.stderr.contains("../images") && !plan.stderr.contains("1.jpg"), "{plan:#?}");
    shell(&project, "muster cp job://fit-repeat all; cd all; cat model parent-folder/log
        muster cp fit-repeat:model one; muster model add fitted job://fit-repeat/model; rm -r ../all");
    let compared = shell(&project, "muster diff fit@1 fit-repeat -o json").json();
    assert_eq!(compared["code"][0]["files"], serde_json::json!([]));

    // A private run has recorded only its directory.
    shell(&project, "cd scripts; rm model; muster run -d --workspace private --no-install -- true");
    let compared = shell(&project, "muster diff fit@2 true -o json").json();
    assert_eq!(compared["code"][0]["files"], serde_json::json!([]));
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
fn a_repetition_reads_the_data_behind_a_link_that_its_run_wrote_through() {
    let project = Project::new("fit.sh", "echo $(ls out) $(cat out/data/rows); echo 1 >out/model");
    shell(&project, "mkdir -p ../disk/data; echo rows >../disk/data/rows; ln -s ../disk out");
    shell(&project, "muster run --no-install -- sh fit.sh; echo later | tee out/model >out/other");

    let again = shell(&project, "muster run --from fit --rm");
    assert!(again.stderr.contains("--rm keeps fit-repeat"), "{again:#?}");
    assert!(again.stdout.ends_with("data rows\n"), "{again:#?}");
    assert!(again.stderr.contains("out has only what was there before fit@1"), "{again:#?}");
    let models = "muster cp fit-repeat:out/model own; cat own out/model";
    assert_eq!(shell(&project, models).stdout, "1\nlater\n");
}

#[test]
#[ignore = "verify: needs root"]
fn a_repetition_overwrites_absolute_paths_of_its_run_only_if_they_are_shared() {
    if !rustix::process::geteuid().is_root() || !has_programs(&["python3"]) {
        return skip!(Machine, "only root can always mount");
    }
    let script = r#"
import os, sys
disk = sys.argv[1]
print("found", *sorted(os.listdir(disk)), open(f"{disk}/rows").read())
with open(f"{disk}/next", "w") as file:
    file.write(os.environ["MUSTER_JOB"])
os.rename(f"{disk}/next", f"{disk}/model")
"#;
    let project = Project::new("fit.py", script);
    shell(&project, "mkdir ../disk; printf 7 >../disk/rows; ln -s rows ../disk/alias");
    let disk = project.folder.join("../disk").canonicalize().unwrap();
    let model = || fs::read_to_string(disk.join("model")).unwrap();
    let disk = disk.display();
    shell(&project, &format!("muster run --no-install -- python3 fit.py {disk}"));

    for (run, name) in [("fit", "second"), ("second", "third")] {
        let again = shell(&project, &format!("muster run --from {run} --name {name}"));
        assert!(again.stdout.contains("found alias rows 7"), "{again:#?}");
        assert_eq!(model(), "fit");
        let own = format!("muster cp {name}:private-tmp/worker-0-outside{disk} ../{name}");
        let own = shell(&project, &format!("{own}; cd ../{name}; ls; cat model"));
        assert_eq!(own.stdout, format!("model\n{name}"));
    }

    let kept = shell(&project, "muster run --from fit --name kept --rm").stderr;
    assert!(kept.contains("--rm keeps kept") && !kept.contains("--rm deletes"), "{kept}");
    let own = format!("muster cp kept:private-tmp/worker-0-outside{disk}/model ../own; cat ../own");
    assert_eq!(shell(&project, &own).stdout, "kept");

    let fetch = "muster run --from fit --name fetched --rm --fetch ../all >&2; cat ../all";
    let fetch = format!("{fetch}/private-tmp/worker-0-outside{disk}/model");
    assert_eq!(shell(&project, &fetch).stdout, "fetched");

    shell(&project, &format!("muster run --from third --name sharing --rm --share {disk}"));
    assert_eq!(model(), "sharing");
    for name in ["fetched", "sharing"] {
        shell(&project, &format!("! muster get pytorchjob/{name} && muster get pytorchjob/kept"));
    }
}
