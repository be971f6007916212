//! Every reader of a run's outputs names the same files, and delivers the run's own bytes.

use std::fs;
use std::process::Command;

use muster_tests::{Job, Machines, Outcome, has_programs, until};
use serde_json::{Value, json};

use super::one_list::{mounted, project_with_link, read, run, wrote};
use super::{Project, fetch, muster};
use crate::models::{file_server, outcome};

fn curl(arguments: &[&str]) -> String {
    let output = Command::new("curl").args(["-fsS", "--noproxy", "*"]).args(arguments).output();
    Outcome::of(output.unwrap()).ok().stdout
}

/// Returns the answer of a call of the web page.
fn page(project: &Project, call: &str) -> Value {
    let request = |method: &str, call: &str, bearer: &str| {
        let header = format!("Authorization: Bearer {bearer}");
        let url = format!("http://{}/web/{call}", project.instance.http());
        serde_json::from_str::<Value>(&curl(&["-X", method, "-H", &header, &url])).unwrap()
    };
    let link = muster(project, "web --no-open -o json").ok().json();
    let code = link["url"].as_str().unwrap().split("/login/").nth(1).unwrap();
    let login = request("POST", "login", code.split('/').next().unwrap());
    request("GET", call, login["session"].as_str().unwrap())
}

/// Returns what a service reads in the file at an address, or why it has not loaded.
fn served(project: &Project, name: &str, address: &str) -> Result<String, String> {
    project.instance.apply("service.json", &file_server(name, address, None).to_string()).ok();
    let url = outcome(|words| project.instance.muster(words), name)?;
    Ok(curl(&[&format!("{url}/{}", address.rsplit('/').next().unwrap())]))
}

/// Runs `muster run` with some words twice. The first run writes `good` to `path`, and the second
/// one overwrites it. `words` gets the weights.
fn assert_readers_agree(path: &str, words: impl Fn(&Project, &str) -> String) {
    let Some(project) = has_programs(&["curl"]).then(project_with_link).flatten() else { return };
    fs::create_dir(project.folder.join("shared")).unwrap();
    project.write("save.sh", "printf $1 > $2");
    let muster = |line: &str| muster(&project, line).ok();
    for weights in ["good", "bad"] {
        let words = words(&project, weights);
        muster(&format!("run --fetch ../{weights} {words}"));
        assert_eq!(read(&project, &format!("../{weights}/{path}")).unwrap(), weights);
    }

    assert_eq!(wrote(&project, "fit@1"), [format!("{path} onlyCopy")]);
    assert_eq!(wrote(&project, "fit"), [format!("{path} kept")]);
    assert_eq!(fetch(&project, &format!("fit@1:{path}")).unwrap(), "good");
    muster("cp job://fit@1 ../all");
    assert_eq!(read(&project, &format!("../all/{path}")).unwrap(), "good");

    let outputs = "outputs?kind=PyTorchJob&namespace=default&name=fit@1";
    let rows = page(&project, outputs)["rows"].take();
    assert_eq!((rows.as_array().unwrap().len(), &rows[0]["path"]), (1, &json!(path)));
    assert_eq!(page(&project, &format!("{outputs}&deletion=true"))["onlyCopies"], json!([path]));
    let pruned = muster("disk prune fit --outputs --dry-run -o json");
    assert!(pruned.stderr.contains(&format!("only copies of {path}")), "{pruned:#?}");
    assert_eq!(pruned.json()[0]["onlyCopies"], json!([path]));
    let named = format!("  fit@1 in default: {path}\n");
    until("the run has expired", || {
        muster("retention 1s --outputs 1s --dry-run").stderr.contains(&named).then_some(())
    });
    until("the copies are measured", || {
        let disk = muster("disk --team default -o json").json();
        let mut items = disk[0]["data"].as_array()?.iter();
        let item = items.find(|it| it["kind"] == "logs" && it["isOfEarlierRuns"] == true)?;
        (item["outputsSize"] != 0).then_some(())
    });

    let table = muster("disk --team default").stdout;
    let cells = table.lines().take(2).map(|line| line.split_whitespace().nth(4).unwrap());
    let cells = Vec::from_iter(cells);
    assert!(cells[0] == "OUTPUTS" && cells[1] != "-", "{table}");

    let address = format!("job://fit@1/{path}");
    assert_eq!(mounted(&project, &address).unwrap(), "good");
    assert_eq!(mounted(&project, &format!("job://fit@2/{path}")).unwrap(), "bad");
    assert_eq!(served(&project, "api", &address).unwrap(), "good");
    muster("delete isvc api");
    muster(&format!("model add net {address}"));
    let file = path.rsplit('/').next().unwrap();
    assert_eq!(fetch(&project, &format!("model://net@1/{file}")).unwrap(), "good");

    let node = muster("get nodes -o name").stdout;
    let drain = format!("nodes drain {}", node.trim().trim_start_matches("node/"));
    until("a drain names it", || muster(&drain).stderr.contains(&named).then_some(()));
}

fn assert_readers_of_program_agree(options: &str, program: &str, path: &str) {
    assert_readers_agree(path, |_, weights| {
        format!("--no-install --name fit {options}-- {program} {weights} {path}")
    });
}

#[test]
#[ignore = "long: starts a service"]
fn readers_agree_on_a_run_in_place() {
    assert_readers_of_program_agree("", "python3 save.py", "model.pt");
}

#[test]
#[ignore = "long: starts a service"]
fn readers_agree_on_what_native_code_writes_through_a_link() {
    assert_readers_of_program_agree("", "sh save.sh", "out/model.pt");
}

#[test]
#[ignore = "long: starts a service"]
fn readers_agree_on_what_a_private_run_writes_through_a_link() {
    assert_readers_of_program_agree("--workspace private ", "python3 save.py", "out/model.pt");
}

#[test]
#[ignore = "long: starts a service"]
fn readers_agree_on_what_a_private_run_shares() {
    let options = "--workspace private --share shared ";
    assert_readers_of_program_agree(options, "python3 save.py", "shared/model.pt");
}

#[test]
#[ignore = "long: starts a service"]
fn readers_agree_on_the_job_of_a_manifest() {
    assert_readers_agree("out/model.pt", |project, weights| {
        let job = Job::shell("fit", 0, &format!("printf {weights} > out/model.pt"));
        format!("--workspace shared {}", job.write(&project.folder).display())
    });
}

#[test]
fn a_number_gives_only_the_own_files_and_a_plain_name_those_of_no_later_run() {
    let Some(project) = project_with_link() else { return };
    project.write("out/raw.csv", "raw");
    run(&project, "", "python3 save.py first out/first.pt");
    run(&project, "", "python3 save.py second second.pt");

    let listed = |name: &str| {
        let line = format!("run --rm --no-install --volume job://{name}/out:/in -- ls /in");
        muster(&project, &line).ok().stdout.replace("[worker-0] ", "")
    };
    assert_eq!(listed("save@1"), "first.pt\n");
    run(&project, "", "python3 save.py third out/third.pt");
    run(&project, "--name later", "python3 save.py later out/later.pt");
    assert_eq!(listed("save"), "first.pt\nraw.csv\nthird.pt\n");
    assert_eq!(mounted(&project, "job://save@1/second.pt"), None);
}

#[test]
fn every_command_gives_the_same_version_of_a_file_that_was_edited() {
    let Some(project) = project_with_link() else { return };
    project.write("fit.sh", "echo many weights > out/model; printf 1 > out/config");
    run(&project, "", "sh fit.sh");
    project.write("out/config", "22");
    project.write("out/README", "added");

    for (name, added) in [("fit", Some("added")), ("fit@1", None)] {
        let mounted =
            run(&project, &format!("--rm --volume job://{name}/out:/in"), "cat /in/config");
        assert!(mounted.contains("] 1\n") && mounted.contains("own copy is used"), "{mounted}");
        muster(&project, &format!("cp {name}:out ../{name}")).ok();
        assert_eq!(read(&project, &format!("../{name}/config")).unwrap(), "1");
        assert_eq!(read(&project, &format!("../{name}/README")).as_deref(), added);
    }
}

#[test]
#[ignore = "long: starts a service"]
fn the_node_refuses_to_serve_a_file_that_was_edited_and_has_no_copy() {
    let Some(project) = project_with_link() else { return };
    run(&project, "--no-record", "python3 save.py own model.pt");
    project.write("model.pt", "by hand");
    let refusal = served(&project, "api", "job://save@1/model.pt").unwrap_err();
    assert!(refusal.contains("was changed after the run had ended"), "{refusal}");
}

#[test]
#[ignore = "verify: needs root"]
fn another_node_mounts_the_copy_of_an_earlier_run() {
    let Some(machines) = Machines::start(1, 2) else { return };
    let folder = machines.shared().join("project");
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("fit.sh"), "echo $1 > model").unwrap();
    let nodes = machines.muster(&["get", "nodes", "-o", "name"]).ok().stdout;
    let nodes = Vec::from_iter(nodes.lines().map(|line| line.trim_start_matches("node/")));
    let run = |node: &str, rest: &str| {
        let selector = format!("--node-selector kubernetes.io/hostname={node}");
        let line = format!("run --no-install --workspace shared {selector} {rest}");
        let mut command = machines.on(0, machines.client(0).args(line.split(' ')));
        Outcome::of(command.current_dir(&folder).output().unwrap()).ok()
    };
    run(nodes[0], "-- sh fit.sh first");
    run(nodes[0], "-- sh fit.sh second");

    let read = run(nodes[1], "--volume job://fit@1/model:/in -- cat /in/model");
    assert_eq!(read.stdout, "[worker-0] first\n");
}

#[test]
fn a_model_of_a_run_has_none_of_the_secrets_in_its_project() {
    let Some(project) = has_programs(&["curl"]).then(super::project).flatten() else { return };
    fs::create_dir(project.folder.join(".git")).unwrap();
    for secret in [".env", ".git/config", ".token"] {
        project.write(secret, "made-up");
    }
    let files_of = |name: &str, source: &str| {
        muster(&project, &format!("model add {name} {source}")).ok();
        let copy = tempfile::tempdir().unwrap();
        muster(&project, &format!("cp model://{name}@1 {}/to", copy.path().display())).ok();
        let found = Command::new("sh")
            .args(["-c", "find * -type f -printf '%P\n' | sort | xargs"])
            .current_dir(&copy)
            .output();
        Outcome::of(found.unwrap()).ok().stdout
    };

    super::start_until(&project, "fit", "best.pt", "end");
    let whole = "config.json metrics.json out/best.pt train.py\n";
    assert_eq!(files_of("running", "job://fit/."), whole);
    let early = muster(&project, "model add early job://fit");
    assert!(early.stderr.contains("only once it has ended"), "{early:#?}");
    super::finish(&project, "fit", "end");
    assert_eq!(files_of("ended", "fit:."), whole);
    assert_eq!(files_of("outputs", "job://fit"), "metrics.json out/best.pt\n");

    project.instance.apply("service.json", &file_server("all", "job://fit", None).to_string()).ok();
    let url = outcome(|words| project.instance.muster(words), "all").unwrap();
    let served = curl(&[&format!("{url}/")]);
    assert!(served.contains("metrics.json") && !served.contains(".env"), "{served}");

    project.write(".musterignore", "out\n");
    project.write("save.sh", "mkdir new; touch new/.metadata new/weights");
    muster(&project, "run --no-install --workspace private --name copy -- sh save.sh").ok();
    assert_eq!(files_of("private", "job://copy"), "new/.metadata new/weights\n");
}
