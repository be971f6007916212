//! The settings and the inputs of runs are those that their programs have used.

use muster_tests::{Browser, Outcome};
use serde_json::{Value, json};

use super::Project;

/// It takes its defaults from a file, and changes a value after parsing it.
const PARSING: &str = r#"
import argparse, json, os
parser = argparse.ArgumentParser()
parser.add_argument("--lr", type=float)
parser.add_argument("-b", "--batch-size", type=int, default=32)
parser.add_argument("--epochs", type=int, default=3)
parser.add_argument("--tracker", default=os.environ.get("TRACKER"))
parser.add_argument("--hf-token", default="".join(["un", "seen"]))
parser.set_defaults(**json.load(open("params.json")))
args = parser.parse_args()
args.batch_size *= 2
print("used", json.dumps({"lr": args.lr, "batch_size": args.batch_size}))
"#;

fn muster(project: &Project, line: &str) -> Outcome {
    let mut command = project.instance.command(&line.split(' ').collect::<Vec<_>>());
    command.env("TRACKER", "unseen-as-well");
    Outcome::of(command.current_dir(&project.folder).output().unwrap()).ok()
}

/// Returns the settings of the runs, in the order of one of them.
fn listed(project: &Project, order: &str) -> Vec<Value> {
    let runs = muster(project, &format!("get runs --sort {order} -o json")).json();
    runs["items"].as_array().unwrap().iter().map(|run| run["settings"].clone()).collect()
}

#[test]
fn the_list_the_description_and_the_comparison_have_what_argparse_gave() {
    let project = Project::new("fit.py", PARSING);
    let mut used = Vec::new();
    for (rate, options) in [(0.1, ""), (0.2, " -b 64"), (0.2, " --lr 0.9")] {
        project.write("params.json", &json!({"lr": rate}).to_string());
        let line = format!("run --no-install --secret TRACKER -- python3 fit.py{options}");
        let output = muster(&project, &line).stdout;
        used.push(serde_json::from_str::<Value>(output.split_once("used").unwrap().1).unwrap());
    }

    for (used, of_file) in used.iter_mut().zip([json!(0.1), json!(0.2), json!("0.9 (file: 0.2)")]) {
        used["params.json:lr"] = of_file;
    }
    assert_eq!(listed(&project, "lr"), used);
    let table = muster(&project, "get runs").stdout;
    let header = Vec::from_iter(table.lines().next().unwrap().split_whitespace().skip(5));
    assert_eq!(header[..2], ["lr", "batch_size"], "{table}");
    assert!(!table.contains("file:"), "{table}");

    let description = muster(&project, "describe fit@3").stdout;
    for line in ["lr = 0.9\n", "epochs = 3", "tracker = ***", "hf_token = ***"] {
        assert!(description.contains(line), "{description}");
    }
    assert!(!muster(&project, "describe fit@3 -o json").stdout.contains("unseen"));

    let comparison = muster(&project, "diff fit@2 fit@3 -o json").json();
    let rows = comparison["different"].as_array().unwrap().iter();
    let rows = rows.filter(|row| row["section"] == "Parameters");
    assert_eq!(
        json!(Vec::from_iter(rows.map(|row| [&row["name"], &row["values"]]))),
        json!([["batch_size", ["128", "64"]], ["lr", ["0.2", "0.9"]]])
    );

    muster(&project, "run --no-install --no-record --name blind -- python3 fit.py");
    assert!(!muster(&project, "describe blind").stdout.contains("epochs"));
}

#[test]
fn a_comparison_has_one_row_for_each_setting_also_if_a_run_is_not_recorded() {
    let program = "import argparse; p = argparse.ArgumentParser()\n\
        p.add_argument('--seed', default=1)\n\
        p.add_argument('--aug', action=argparse.BooleanOptionalAction)\n\
        p.add_argument('--top-p', type=float); p.parse_args()";
    let project = Project::new("fit.py", program);
    for (name, flag) in [("on", "--aug"), ("off", "--no-aug"), ("blind --no-record", "--no-aug")] {
        let line = format!("run --no-install --name {name} -- python3 fit.py {flag} --top-p 5e-1");
        muster(&project, &line);
    }
    let differences = |runs: &str| {
        let comparison = muster(&project, &format!("diff {runs} -o json")).json();
        let rows = comparison["different"].as_array().unwrap().iter();
        let rows = rows.filter(|row| row["section"] == "Parameters");
        json!(Vec::from_iter(rows.map(|row| [&row["name"], &row["values"]])))
    };
    let flag = json!(["aug", ["true", "false"]]);
    assert_eq!(differences("on off"), json!([flag]));
    assert_eq!(differences("on blind"), json!([flag, ["seed", ["1", "(unknown)"]]]));
}

#[test]
#[ignore = "verify: needs Chromium"]
fn the_page_filters_by_the_values_that_were_used() {
    let Some(browser) = Browser::start() else { return };
    let project = Project::new("fit.py", PARSING);
    for (name, rate, options) in [("low", 0.02, "--batch-size 8"), ("high", 0.01, "--lr 0.9")] {
        project.write("params.json", &json!({"lr": rate}).to_string());
        muster(&project, &format!("run --no-install --name {name} -- python3 fit.py {options}"));
    }

    let tab = crate::web::log_in(&browser, &project.instance);
    let names = "[...document.querySelectorAll('td.name a')].map(it => it.innerText).join()";
    for (filter, name) in [
        ("lr%3C0.03", "low"),
        ("params.json:lr%3E0.5", "high"),
        ("batch-size%3D16", "low"),
        ("batch_size%3D64", "high"),
    ] {
        tab.go(&format!("/jobs?filter={filter}"));
        tab.wait(&format!("{names} == '{name}'"));
    }
}

#[test]
fn without_a_known_parser_an_option_stands_beside_the_value_of_its_file() {
    let project = Project::new("fit.sh", "");
    for (rate, options) in [(0.3, ""), (0.01, " --lr 0.9"), (0.5, " --lr 5e-1")] {
        project.write("params.json", &json!({"lr": rate}).to_string());
        muster(&project, &format!("run --no-install -- sh fit.sh{options}"));
    }
    let expected = [json!(0.3), json!(0.5), json!("0.9 (file: 0.01)")];
    assert_eq!(listed(&project, "lr"), expected.map(|value| json!({"params.json:lr": value})));
}

#[test]
fn an_input_that_has_changed_is_named_by_a_comparison_and_a_repetition() {
    let program = "import os; os.system('date > own.bin')\n\
        for name in 'rows.csv', 'same.npy', '.env', 'own.bin', 'params.json': open(name).read()";
    let project = Project::new("fit.py", program);
    project.write("params.json", "{}");
    project.write(".env", "PIN=1234");
    for rows in ["1,2", "3,4"] {
        project.write("rows.csv", rows);
        project.write("same.npy", "written again");
        muster(&project, "run --no-install -- python3 fit.py");
    }

    let described = muster(&project, "describe fit@1 -o json").json();
    let inputs = described["run"]["observation"]["inputs"].as_object().unwrap();
    let hashed =
        Vec::from_iter(inputs.iter().map(|(name, it)| (&**name, it["digest"].is_string())));
    assert_eq!(hashed, [(".env", false), ("rows.csv", true), ("same.npy", true)]);

    let comparison = muster(&project, "diff fit@1 fit@2 -o json").json();
    let rows = comparison["different"].as_array().unwrap().iter();
    assert_eq!(Vec::from_iter(rows.map(|row| &row["name"])), ["rows.csv"]);

    let shares = "--share rows.csv --share ./same.npy";
    let messages = muster(&project, &format!("run --from fit@1 --dry-run {shares}")).stderr;
    let warnings = Vec::from_iter(messages.lines().filter_map(|it| it.split_once("warning: ")));
    assert_eq!(
        Vec::from_iter(warnings.into_iter().map(|(_, text)| text)),
        [
            "rows.csv has changed since fit@1 read it",
            "fit@1 has read .env, which only --share PATH gives a repetition"
        ]
    );
}
