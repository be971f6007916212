//! Which work runs in the user's folder, and which in a snapshot of it.

use std::fs;
use std::path::PathBuf;

use muster_tests::{Instance, Job, Outcome, until};
use serde_json::{Value, json};

/// Saves its width, and reports the accuracy of what is saved once all three trials have saved.
const TRAIN: &str = r#"width=${1#--width=}
echo "$width" > best.txt
touch "$MEETING/$width"
until [ "$(ls "$MEETING" | wc -l)" = 3 ]; do sleep 0.05; done
case $(cat best.txt) in 1) a=0.5;; 2) a=0.9;; 3) a=0.7;; esac
echo "accuracy=$a"
"#;

/// A project folder that the node of an instance sees.
struct Project {
    instance: Instance,
    folder: PathBuf,
}

impl Project {
    fn new() -> Self {
        let instance = Instance::up();
        let folder = instance.data().join("project");
        fs::create_dir(&folder).unwrap();
        Self { instance, folder }
    }

    fn write(&self, name: &str, text: &str) {
        let file = self.folder.join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.folder.join(name)).unwrap()
    }

    fn muster(&self, line: &str) -> Outcome {
        let mut command = self.instance.command(&line.split(' ').collect::<Vec<_>>());
        Outcome::of(command.current_dir(&self.folder).output().unwrap())
    }

    /// Writes the script of a search, and returns the folder in which its trials meet.
    fn write_search(&self) -> String {
        self.write("train.sh", TRAIN);
        let meeting = self.instance.data().join("meeting");
        fs::create_dir(&meeting).unwrap();
        meeting.display().to_string()
    }

    /// Returns the name, the width and the accuracy of each trial, ordered by width.
    fn trials(&self, experiment: &str) -> Vec<[String; 3]> {
        let csv = self.muster(&format!("experiment export {experiment}")).ok().stdout;
        let rows = csv.lines().skip(1).map(|row| row.split(',').collect::<Vec<_>>());
        let mut trials: Vec<_> =
            rows.map(|row| [row[0], row[2], row[3]].map(String::from)).collect();
        trials.sort_by(|one, other| one[1].cmp(&other[1]));
        trials
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn trials_of_a_search_keep_their_own_files_logs_and_curves() {
    let project = Project::new();
    let options = format!("--no-install --cpus 0.1 -e MEETING={}", project.write_search());
    let line =
        format!("search width=1,2,3 --maximize accuracy {options} --fetch best -- sh train.sh");
    let first = project.muster(&line).ok();
    assert!(!first.stderr.contains("warning"), "{first:#?}");
    assert_eq!(project.read("best/best.txt"), "2\n");
    assert!(!project.folder.join("best.txt").exists());

    // Another search leaves the first one's trials alone.
    let second = project.muster(&line).ok();
    assert!(second.stdout.starts_with("train-search-2-"), "{second:#?}");

    let trials = project.trials("train-search");
    assert_eq!(trials.iter().map(|it| &it[2]).collect::<Vec<_>>(), ["0.5", "0.9", "0.7"]);
    for [name, width, accuracy] in &trials {
        assert!(project.muster(&format!("logs {name}")).ok().stdout.contains(accuracy));
        assert!(project.muster(&format!("curves {name}")).ok().stdout.contains("accuracy"));
        project.muster(&format!("cp {name}:best.txt of-{width}")).ok();
        assert_eq!(project.read(&format!("of-{width}")).trim(), width);
    }

    project.muster("cp train-search:best.txt later").ok();
    assert_eq!(project.read("later"), "2\n");
    let deleted = project.muster("delete experiment train-search").ok();
    assert_eq!(deleted.stderr.matches("best.txt").count(), 3, "{deleted:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_search_of_run_is_the_same_search() {
    let project = Project::new();
    let options = format!("--no-install --cpus 0.1 -e MEETING={}", project.write_search());
    let rest = format!("width=1,2,3 --maximize accuracy {options} -- sh train.sh");
    project.muster(&format!("run --search {rest}")).ok();

    assert!(!project.folder.join("best.txt").exists());
    for [name, width, _] in project.trials("train-search") {
        project.muster(&format!("cp {name}:best.txt of-{width}")).ok();
        assert_eq!(project.read(&format!("of-{width}")).trim(), width);
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_manifest_leaves_the_folder_alone_unless_it_is_shared() {
    let project = Project::new();
    project.write("data/raw.csv", "measurements");
    let write_job = |script: &str| {
        project.write("job.json", &Job::shell("prepare", 0, script).manifest().to_string());
    };

    for (script, output) in
        [("rm -r data; mkdir data; echo 1 >data/new", "data/new"), ("echo 1 >unnamed", "unnamed")]
    {
        write_job(script);
        let run = project.muster("run job.json").ok();
        assert!(run.stderr.contains("`muster cp prepare:"), "{run:#?}");
        assert_eq!(project.read("data/raw.csv"), "measurements");
        assert!(!project.folder.join(output).exists());
        project.muster(&format!("cp prepare:{output} ../copy")).ok();
        assert_eq!(project.read("../copy"), "1\n");
    }

    project.muster("run --workspace shared job.json").ok();
    assert_eq!(project.read("unnamed"), "1\n");

    project.write("../sibling/rows", "");
    for script in ["cat ../copy", "cd ../sibling"] {
        write_job(script);
        let refused = project.muster("run job.json");
        assert!(refused.code == 2 && refused.stderr.contains("--workspace shared"), "{refused:#?}");
    }

    let elsewhere = Job::shell("elsewhere", 0, "true")
        .with("/metadata/annotations/muster.dev~1submit-dir", json!("/only/on/the/nodes"));
    project.write("job.json", &elsewhere.manifest().to_string());
    project.muster("apply -f job.json").ok();
    let stored = project.muster("get pytorchjob elsewhere -o json").ok().json();
    let annotations = &stored["metadata"]["annotations"];
    assert_eq!(annotations["muster.dev/submit-dir"], "/only/on/the/nodes");
    assert_eq!(annotations["muster.dev/folder"], Value::Null);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_trial_gets_prepared_data_but_no_checkpoint_of_an_earlier_run() {
    let project = Project::new();
    project.write(".gitignore", "data\nout\n");
    project.write("prepare.sh", "mkdir -p data; echo 1 >data/$1");
    project.write(
        "train.sh",
        "[ -e out/step-5 ] && exec echo loss=$(cat out/step-5/state)
        mkdir -p out/step-5; echo $(cat data/rows)$1 >out/step-5/state; echo loss=$(cat out/*/state)",
    );
    project.muster("run --no-install -- sh prepare.sh rows").ok();
    project.muster("run --no-install -- sh train.sh 9").ok();
    let search = |options: &str| {
        let line =
            format!("search x=2,3 --minimize loss --no-install{options} -- sh train.sh {{x}}");
        project.muster(&line)
    };

    let fresh = search("").ok();
    assert!(fresh.stdout.contains("loss=12 "), "{fresh:#?}");
    assert!(search(" --share out").ok().stdout.contains("loss=19 "));

    project.muster("run --no-install -- sh prepare.sh base.pt").ok();
    let refused = search("");
    assert!(refused.code == 2 && refused.stderr.contains("`--share data/base.pt`"), "{refused:#?}");
    assert!(search(" --share data/base.pt").ok().stdout.contains("loss=12 "));
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_katib_manifest_is_private_unless_the_user_shares_the_folder() {
    let project = Project::new();
    let variable = format!("MEETING={}", project.write_search());
    let printed = format!(
        "search width=1,2,3 --maximize accuracy --dry-run -o json --no-install --cpus 0.1 -e {variable} -- sh train.sh"
    );
    let mut manifest = project.muster(&printed).ok().json();
    assert_eq!(manifest["metadata"]["annotations"]["muster.dev/workspace"], "private");
    manifest["metadata"] = json!({"name": "tune"});
    manifest["spec"]["trialTemplate"].as_object_mut().unwrap().remove("retain");
    project.write("tune.json", &manifest.to_string());

    project.muster("run tune.json").ok();
    let trials = project.trials("tune");
    assert_eq!(trials.iter().map(|it| &it[2]).collect::<Vec<_>>(), ["0.5", "0.9", "0.7"]);
    assert!(!project.folder.join("best.txt").exists());

    project.muster("delete experiment tune").ok();
    until("the experiment is gone", || {
        (project.muster("get experiment tune").code != 0).then_some(())
    });
    project.muster("search --workspace shared tune.json").ok();
    assert!(project.folder.join("best.txt").exists());
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_private_job_that_waits_runs_what_was_submitted() {
    let project = Project::new();
    project.write(".gitignore", "data\n");
    project.write("data/set", "ignored data\n");
    project.write("gate.sh", "until [ -e open ]; do sleep 0.05; done");
    project.write("train.sh", "cat config data/set; echo changed > data/set");
    project.write("config", "first\n");
    project.muster("run -d --no-install --cpus 0.1 --name gate -- sh gate.sh").ok();

    let options = "-d --no-install --cpus 0.1 --after gate";
    project.muster(&format!("run {options} --name own --workspace private -- sh train.sh")).ok();
    let shared = project.muster(&format!("run {options} --name live -- cat config")).ok();
    assert!(shared.stderr.contains("project, in place\n"), "{shared:#?}");
    assert!(shared.stderr.contains("`--workspace private`"), "{shared:#?}");
    let annotated = Job::new("annotated", 0, &["cat", "config"])
        .with("/metadata/annotations/muster.dev~1workspace", json!("private"))
        .with("/metadata/annotations/muster.dev~1after", json!("gate"));
    project.write("job.json", &annotated.manifest().to_string());
    project.muster("apply -f job.json").ok();

    project.write("config", "second\n");
    project.muster("apply -f job.json").ok();
    project.write("open", "");
    project.instance.wait_for_logs("live", "second", 1);
    project.instance.wait_for_logs("annotated", "first", 1);
    let log = project.instance.wait_for_logs("own", "ignored data", 1);
    assert!(log.contains("first"), "{log}");
    project.instance.wait_for_phase("own", "Succeeded");
    assert_eq!(project.read("data/set"), "ignored data\n");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_private_job_resumes_with_its_files_and_the_ignored_data() {
    let project = Project::new();
    project.write(".gitignore", "data\n");
    project.write("data/set", "ignored data\n");
    project.write("train.sh", "echo saved > state; exit 1");
    assert_eq!(project.muster("run --no-install --workspace private -- sh train.sh").code, 1);

    project.write("train.sh", "cat state data/set");
    let resumed = project.muster("run --no-install --resume train -- sh train.sh").ok();
    assert!(resumed.stdout.contains("saved") && resumed.stdout.contains("ignored data"));
    assert!(!resumed.stderr.contains("in place"), "{resumed:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn an_absolute_path_into_the_folder_still_means_the_workspace_after_a_resume() {
    let project = Project::new();
    project.write("train.sh", "cat \"$1\" || { echo saved > \"$1\"; exit 1; }");
    let state = project.folder.join("state");
    let run = |option: &str| {
        project.muster(&format!("run --no-install {option} -- sh train.sh {}", state.display()))
    };

    assert_eq!(run("--workspace private").code, 1);
    let resumed = run("--resume train").ok();

    assert!(resumed.stdout.contains("saved"), "{resumed:#?}");
    assert!(!state.exists());
}

#[test]
#[ignore = "verify: starts daemons"]
fn fetched_results_are_sent_again_only_if_something_names_them() {
    let project = Project::new();
    let line = "run --no-install --workspace private --fetch results -- sh train.sh";
    project.write("train.sh", "ls; echo model > model.bin");
    project.muster(line).ok();
    let second = project.muster(line).ok();
    assert!(!second.stdout.contains("results"), "{second:#?}");
    assert!(second.stderr.contains("without results (fetched earlier"), "{second:#?}");

    project.write("train.sh", "cat \"$(cat paths.yaml)\"");
    project.write("paths.yaml", "results/model.bin");
    assert!(project.muster(line).ok().stdout.contains("model"));

    // The user's own directory is always sent.
    project.write("train.sh", "ls");
    project.write("mine/notes", "");
    assert!(project.muster(&line.replace("results", "mine")).ok().stdout.contains("mine"));
}

#[test]
#[ignore = "long: installs kfp"]
fn a_step_gets_the_code_that_it_imports_and_only_that_step_runs_again() {
    let project = Project::new();
    project.write("features.py", "def scale(x): return 2 * x\n");
    // The SDK and the standard library win over the project's files.
    project.write("colorsys.py", "raise SystemExit('hidden')\n");
    project.write("flows/offsets.py", "OFFSET = 0\n");
    project.write(
        "flows/pipeline.py",
        "from kfp import dsl
@dsl.component(base_image='python')
def first() -> int:
    '''Does not use features.py.'''
    open('features.py', 'w').close()
    return 21
@dsl.component(base_image='python')
def second(x: int) -> int:
    import colorsys, offsets
    from features import scale
    return scale(x) + offsets.OFFSET
@dsl.pipeline
def own() -> int:
    return second(x=first().output).output
",
    );
    let run = || -> (Value, Vec<Value>) {
        let run = project.muster("pipeline run flows/pipeline.py -o json").ok();
        let output = run.json()["outputs"]["parameters"]["Output"].clone();
        (output, crate::pipeline_commands::states(&run))
    };

    assert_eq!(run().0, 42);
    assert_eq!(run(), (json!(42), vec![json!("CACHED"), json!("CACHED")]));
    project.write("features.py", "def scale(x): return 3 * x\n");
    assert_eq!(run(), (json!(63), vec![json!("CACHED"), json!("SUCCEEDED")]));

    // A schedule keeps the code that it was given.
    project.write("features.py", "def scale(x): return 4 * x\n");
    project.muster("pipeline schedule flows/pipeline.py --name often --every 2s").ok();
    project.write("features.py", "def scale(x): return 5 * x\n");
    let name = until("the schedule has started a run", || {
        let runs = project.muster("pipeline runs -o name").ok().stdout;
        runs.split(['/', '\n']).find(|name| name.starts_with("often")).map(str::to_owned)
    });
    let scheduled = project.muster(&format!("pipeline follow {name} -o json")).ok().json();
    assert_eq!(scheduled["outputs"]["parameters"]["Output"], 84);
}

#[test]
#[ignore = "long: installs kfp"]
fn the_cache_sees_edits_outside_the_copy_and_a_version_gets_the_modules_of_its_step() {
    let project = Project::new();
    let pipeline = "from kfp import dsl
@dsl.component(base_image='python')
def train(model: dsl.Output[dsl.Model], folder: str = 'sql') -> int:
    import os, pickle, shop
    from model.net import fit
    from common.rates import RATE
    pickle.dump([shop.price, fit], open(model.path, 'wb'))
    return RATE * len(os.listdir(folder))
@dsl.component(base_image='python')
def report(path: str, rate: int) -> str:
    return f'{rate} {open(path).read()}'
@dsl.pipeline
def own(path: str) -> str:
    return report(path=path, rate=train().outputs['Output']).output
";
    for (name, text) in [
        ("pipeline.py", pipeline),
        ("pyproject.toml", ""),
        ("src/shop.py", "def price(): pass"),
        // This package cannot lie beside the artifact of its name.
        ("model/net.py", "def fit(): pass"),
        ("sql/q.sql", ""),
        ("../common/rates.py", "RATE = 1"),
        ("../rows.csv", "a"),
    ] {
        project.write(name, text);
    }
    let beside = project.instance.data();
    std::os::unix::fs::symlink(beside.join("common"), project.folder.join("common")).unwrap();
    let run = |name: &str, expected: &str| {
        let path = format!("path={}", beside.join("rows.csv").display());
        let run =
            project.muster(&format!("pipeline run pipeline.py --name {name} -p {path} -o json"));
        let run = run.ok();
        assert_eq!(run.json()["outputs"]["parameters"]["Output"], expected);
        crate::pipeline_commands::states(&run).iter().filter(|state| *state == "CACHED").count()
    };

    assert_eq!(run("first", "1 a"), 0);
    project.write("../rows.csv", "b");
    assert_eq!(run("rows", "1 b"), 1);
    project.write("README.md", "new");
    project.write("pipeline.py", &pipeline.replace("{rate} ", "{rate}: "));
    assert_eq!(run("last-step", "1: b"), 1);
    project.write("../common/rates.py", "RATE = 20");
    assert_eq!(run("link", "20: b"), 0);

    // Only a module names this file.
    let rate = beside.join("rate.txt");
    project.write("model/net.py", &format!("def fit(): return open({rate:?}).read()"));
    for (name, text) in [("named", "1"), ("edited", "22")] {
        project.write("../rate.txt", text);
        assert_eq!(run(name, "20: b"), 1, "only the last step is cached");
    }

    project.write("src/shop.py", "");
    project.muster("model add own run://last-step/train/model").ok();
    project.muster("cp model://own@1 version").ok();
    assert_eq!(project.read("version/shop.py"), "def price(): pass");
}
