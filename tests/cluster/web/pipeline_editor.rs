//! The pipeline editor with the mouse and with bad input, and its files beside the SDK's.

use std::fs;
use std::path::{Path, PathBuf};

use muster_tests::{Browser, Instance, ShellPipeline, Tab, skip, until};
use serde_json::{Value, json};

use super::log_in;
use super::pages::check_layout;
use crate::pipelines::sdk;

const COMPONENT: &str = include_str!("legacy_component.yaml");
const MARKUP: &str = "<img src=x onerror=alert(1)>";
/// Values that JavaScript, or a careless writer of YAML, would change.
const FRAGILE_VALUES: &str = r#"{
    "numbers": [1, 1.0, -0.0, 1.0e-05, 1.0e+21, 9007199254740993, -9223372036854775807],
    "texts": ["no", "on", "1e3", "1_000", "0o7", "010", "12:30", "2026-01-01", "~", "=", "<<", " a\n\n"],
    "__proto__": {"constructor": 1.0}, "10": 1, "9": 2
}"#;

fn write(instance: &Instance, name: &str, text: &str) -> PathBuf {
    let file = instance.data().join(name);
    fs::write(&file, text).expect("the file system is writable");
    file
}

fn upload(instance: &Instance, file: &Path, name: &str) {
    instance.muster(&["pipeline", "upload", &file.to_string_lossy(), "--name", name]).ok();
}

/// Returns the specs of a pipeline's versions, in the order of their names.
fn versions(instance: &Instance, pipeline: &str) -> Vec<Value> {
    let listed = instance.muster(&["get", "pipelineversions", "-o", "json"]).ok().json();
    let specs = listed["items"].as_array().expect("a list").iter().map(|item| &item["spec"]);
    let mut own: Vec<Value> = specs.filter(|it| it["pipelineName"] == pipeline).cloned().collect();
    own.sort_by_key(|spec| spec["displayName"].to_string());
    own
}

fn edit(tab: &Tab<'_>, pipeline: &str) {
    tab.go(&format!("/Pipeline/default/{pipeline}"));
    tab.click(".head a", "Edit");
    tab.wait_for_text("h1", &format!("Pipeline editor {pipeline}"));
}

fn download(tab: &Tab<'_>, instance: &Instance, name: &str) -> PathBuf {
    let folder = instance.data().join("downloads");
    tab.call("Page.setDownloadBehavior", json!({"behavior": "allow", "downloadPath": folder}));
    tab.click(".head button[aria-disabled=false]", "Download");
    let file = folder.join(format!("{name}.yaml"));
    until("the download", || fs::metadata(&file).ok().filter(|found| found.len() > 0));
    file
}

fn choose(tab: &Tab<'_>, select: &str, value: &str) {
    tab.wait(&format!(
        "(() => {{
            const select = document.querySelector(`select[name='{select}']`);
            select.value = '{value}';
            return select.value == '{value}' && select.dispatchEvent(new Event('change'));
        }})()"
    ));
}

/// Saves a pipeline after a change that is then reverted, and downloads it. Returns the download.
fn open_and_save(tab: &Tab<'_>, instance: &Instance, file: &Path, name: &str) -> PathBuf {
    upload(instance, file, name);
    edit(tab, name);
    tab.click(".palette button", "Command");
    tab.click(".inspector button", "Delete");
    tab.wait_for_text(".notice", "Deleted");
    tab.click(".head button", "Undo");
    tab.click(".head button", "Undo");
    tab.wait_for_text(".head button[aria-disabled=true]", "Undo");
    let downloaded = download(tab, instance, name);
    tab.click(".head button[aria-disabled=false]", "Save");
    tab.wait_for_text("h1", " 2 versions");

    // `Value` tells 1 from 1.0.
    let [uploaded, saved] = <[Value; 2]>::try_from(versions(instance, name)).expect("two versions");
    for part in ["pipelineSpec", "platformSpec"] {
        assert_eq!(saved[part], uploaded[part], "{name}");
    }
    downloaded
}

#[test]
#[ignore = "verify: needs Chromium"]
fn bad_input_gets_a_message_in_place_and_no_draft_is_lost() {
    let Some(browser) = Browser::start() else { return };
    let instance = Instance::up();
    let steps =
        ShellPipeline::new("chain").step("first", &[], ": >$0").step("last", &["first"], "true");
    let chain = write(&instance, "chain.yaml", &steps.to_yaml());
    let tab = log_in(&browser, &instance);
    tab.resize(1440);

    tab.click("nav a", "Pipelines");
    tab.wait_for_text(".drop-zone", "Drop");
    tab.drop_file(&write(&instance, "notes.yaml", "kind: Note"));
    tab.wait_for_text(".notice", "notes.yaml: this is not a compiled pipeline");
    tab.drop_file(&chain);
    tab.wait_for_text("h1", "chain 1 version");
    tab.fill("[name=cron]", "30 2 * * *");
    tab.wait("document.querySelector('.next-times').innerText.match(/02:30 UTC/g).length == 3");

    edit(&tab, "chain");
    tab.click(".step", "first");
    tab.fill("[name=name]", MARKUP);
    choose(&tab, "after", "last");
    tab.click("form:has([name=after]) button", "Add");
    tab.wait_for_text(".inspector .problem", &format!("cycle: {MARKUP} → last → {MARKUP}"));
    tab.wait_for_text(".Failed .step", "last");
    assert_eq!(tab.run("document.images.length"), 0);
    tab.click(".head button", "Run");
    tab.wait_for_text(".notice", "not started: it has 2 problems");
    tab.click(".head button", "Undo");

    tab.drop_file(&write(&instance, "graph.yaml", "implementation: {graph: {tasks: {}}}"));
    tab.wait_for_text(".notice", "implementation.graph is not supported");
    tab.drop_file(&write(&instance, "component.yaml", COMPONENT));
    tab.wait_for_text(".inspector h2", "fit-a-model");
    tab.drag("[data-path=last] [data-output=out]", "[data-path=fit-a-model] [data-input=n]");
    tab.wait_for_text(".inspector .problem", "needs a value, but last.out is a file");
    choose(&tab, "input:n", "constant");
    tab.fill("[name='value:n']", "many");
    tab.wait_for_text(".inspector .problem", "\"many\" is not a whole number");
    check_layout(&tab);
    tab.fill("[name='value:n']", "9007199254740993");
    tab.fill("[name=cpus]", "lots");
    tab.wait_for_text("[data-setting=cpus] .problem", "not an amount");
    tab.fill("[name=cpus]", "100m");

    tab.run("window.isOld = true");
    tab.call("Page.reload", json!({}));
    tab.wait("!window.isOld");
    tab.wait_for_text(".notice", "unsaved draft");
    tab.wait_for_text(".check-state", "Ready to run");

    // Somebody else saves first.
    upload(&instance, &chain, "chain");
    tab.click(".head button", "Save");
    tab.wait_for_text(".notice", "already has the version v2");
    assert_eq!(versions(&instance, "chain").len(), 2);
    tab.click(".notice button", "Save as a newer version");
    tab.wait_for_text("h1", "chain 3 versions");
    let tasks = &versions(&instance, "chain")[2]["pipelineSpec"]["root"]["dag"]["tasks"];
    assert_eq!(tasks["first"]["taskInfo"]["name"], MARKUP);
    let constant = &tasks["fit-a-model"]["inputs"]["parameters"]["n"]["runtimeValue"]["constant"];
    assert_eq!(*constant, json!(9_007_199_254_740_993_u64));
    assert_eq!(tab.run("localStorage.length"), 1, "only the session is left");
}

#[test]
#[ignore = "long: needs Chromium"]
fn of_many_who_save_at_once_one_succeeds_and_the_others_get_a_conflict() {
    let Some(browser) = Browser::start() else { return };
    let instance = Instance::up();
    let tab = log_in(&browser, &instance);
    let steps = ShellPipeline::new("raced").step("only", &[], "true").to_yaml();
    let pipeline = steps.lines().next().expect("the first document");

    let mut base = Value::Null;
    for round in 1..=3 {
        let draft =
            json!(format!(r#"{{"name": "raced", "base": {base}, "pipeline": {pipeline}}}"#));
        let results = tab.run(&format!(
            "import('/assets/upload.js').then(({{post}}) =>
                Promise.all([1, 2, 3, 4, 5].map(() => post('save', 'default', {draft}))))"
        ));
        let results = results.as_array().expect("a list");
        let count = |field: &str| results.iter().filter(|it| it[field].is_object()).count();
        assert_eq!([count("saved"), count("conflict")], [1, 4], "{results:#?}");
        assert_eq!(versions(&instance, "raced").len(), round);
        base = results.iter().find_map(|it| it.pointer("/saved/version/uid")).unwrap().clone();
    }
}

#[test]
#[ignore = "long: needs Chromium"]
fn a_setting_changes_only_its_step_and_a_draft_survives_other_tabs_and_a_full_storage() {
    let Some(browser) = Browser::start() else { return };
    let instance = Instance::up();
    let install = "python3 -m pip install --quiet --no-warn-script-location";
    let sdk_install = format!(r#"{install} 'kfp==2.18.2' '--no-deps' && "$0" "$@""#);
    let task = |component: &str| json!({"componentRef": {"name": component}});
    let shared = json!({
        "pipelineInfo": {"name": "shared"},
        "schemaVersion": "2.1.0",
        "root": {"dag": {"tasks": {"left": task("group"), "right": task("group")}}},
        "components": {
            "group": {"dag": {"tasks": {"work": task("work")}}},
            "work": {"executorLabel": "work"},
        },
        "deploymentSpec": {"executors": {"work": {"container": {
            "image": "python",
            "command": ["sh", "-c", sdk_install, "true"],
            "resources": {"cpuLimit": 1},
        }}}},
    });
    upload(&instance, &write(&instance, "shared.json", &shared.to_string()), "shared");

    let tab = log_in(&browser, &instance);
    edit(&tab, "shared");
    tab.click("[data-path='left/work'] .step", "");
    for (setting, text) in
        [("packages", "a>=1,<2, b"), ("cpus", "2"), ("gpus", "1"), ("ranks", "4")]
    {
        tab.fill(&format!("[name={setting}]"), text);
    }
    tab.wait_for_text(".check-state", "Ready to run");

    let other = log_in(&browser, &instance);
    edit(&other, "shared");
    other.click("[data-path='left/work'] .step", "");
    other.fill("[name=retries]", "3");
    other.wait("Object.values(localStorage).some(text => text.includes('maxRetryCount'))");
    tab.call("Page.bringToFront", json!({}));
    tab.wait_for_text(".notice", "Another tab");

    tab.run("localStorage['draft of another user'] = 'x'.repeat(4e6); null");
    tab.fill("[name=image]", "python:3.11");
    tab.wait_for_text(".notice", "no room");
    tab.go("/editor");
    tab.wait_for_text("h1", "Pipeline editor new-pipeline");
    edit(&tab, "shared");
    tab.click(".head button", "Save");
    tab.wait_for_text("h1", " 2 versions");

    let saved = &versions(&instance, "shared")[1];
    let pipeline = &saved["pipelineSpec"];
    assert_eq!(pipeline["root"]["dag"]["tasks"]["right"], task("group"));
    for part in ["/components/group", "/components/work", "/deploymentSpec/executors/work"] {
        assert_eq!(pipeline.pointer(part), shared.pointer(part), "{part}");
    }
    let changed = &pipeline["components"]["group-2"]["dag"]["tasks"]["work"];
    assert_eq!(changed["retryPolicy"]["maxRetryCount"], 3);
    let expected = json!({
        "image": "python:3.11",
        "command": ["sh", "-c", format!("{install} 'a>=1,<2' 'b'  &&  {sdk_install}\n"), "true"],
        "resources": {
            "resourceCpuRequest": "2",
            "resourceCpuLimit": "2",
            "accelerator": {"resourceType": "nvidia.com/gpu", "resourceCount": "1"},
        },
    });
    assert_eq!(pipeline["deploymentSpec"]["executors"]["work-2"]["container"], expected);
    let settings = &saved["platformSpec"]["platforms"]["kubernetes"]["deploymentSpec"]["executors"];
    let ranks = json!({"podMetadata": {"annotations": {"muster.dev/world-size": "4"}}});
    assert_eq!(*settings, json!({"work-2": ranks}));
}

#[test]
#[ignore = "long: needs Chromium, the SDK and MUSTER_CORPUS"]
fn every_pipeline_of_the_corpus_is_equal_after_opening_and_saving() {
    let Some(corpus) = std::env::var_os("MUSTER_CORPUS").map(PathBuf::from) else {
        skip!(Machine, "MUSTER_CORPUS names no folder with pipelines");
        return;
    };
    let Some(browser) = Browser::start() else { return };
    let instance = Instance::up();
    let tab = log_in(&browser, &instance);

    let files = fs::read_dir(corpus.join("pipelines")).expect("the folder is there");
    let mut files: Vec<PathBuf> = files.map(|file| file.expect("it can be read").path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "yaml"));
    assert!(!files.is_empty());
    let fragile = format!(
        r#"{{"pipelineInfo": {{"name": "fragile"}}, "schemaVersion": "2.1.0",
        "root": {{"dag": {{"tasks": {{"constructor": {{"componentRef": {{"name": "a"}}}}}}}},
            "inputDefinitions": {{"parameters": {{"values":
                {{"parameterType": "STRUCT", "isOptional": true, "defaultValue": {FRAGILE_VALUES}}}}}}}}},
        "components": {{"a": {{"executorLabel": "a"}}}},
        "deploymentSpec": {{"executors": {{"a": {{"container": {{"image": "busybox"}}}}}}}}}}"#
    );
    files.push(write(&instance, "fragile.json", &fragile));

    let mut arguments = vec!["downloads".to_owned()];
    for (index, file) in files.iter().enumerate() {
        eprintln!("{}", file.display());
        let downloaded = open_and_save(&tab, &instance, file, &format!("pipeline-{index}"));
        arguments.extend([file, &downloaded].map(|path| path.display().to_string()));
    }
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    if let Some(done) = sdk("pipelines_editor.py", &arguments, instance.data()) {
        done.ok();
    }
}

#[test]
#[ignore = "long: needs Chromium and the SDK"]
fn a_component_of_kfp_1_is_converted_as_by_the_sdk_and_can_be_extended() {
    let Some(browser) = Browser::start() else { return };
    let instance = Instance::up();
    let component = write(&instance, "component.yaml", COMPONENT);
    upload(&instance, &component, "fit");
    let converted = versions(&instance, "fit")[0]["pipelineSpec"].to_string();
    let converted = write(&instance, "converted.json", &converted);
    let paths = [&component, &converted].map(|path| path.display().to_string());
    let arguments = ["component", &paths[0], &paths[1]];
    let Some(done) = sdk("pipelines_editor.py", &arguments, instance.data()) else { return };
    done.ok();

    let ran = instance.muster(&["pipeline", "run", &paths[0], "-p", "n=5", "-o", "json"]).ok();
    assert_eq!(ran.json()["outputs"]["parameters"]["said"], "hi|hello|größe=5|--no-rate|");

    // The SDK would load only the first step if its component were still named like the pipeline.
    let tab = log_in(&browser, &instance);
    edit(&tab, "fit");
    tab.click(".palette button", "Import data");
    tab.click(".palette button", "Command");
    tab.drop_file(&write(&instance, "train.py", "print('$HOME')"));
    tab.wait_for_text(".step", "train");
    let downloaded = download(&tab, &instance, "fit").display().to_string();
    let Some(done) = sdk("pipelines_editor.py", &["tasks", &downloaded], instance.data()) else {
        return;
    };
    assert_eq!(done.ok().stdout, "command fit-a-model import-data train\n");
}

#[test]
#[ignore = "long: needs Chromium"]
fn deleting_a_step_names_the_outputs_that_the_pipeline_loses() {
    let Some(browser) = Browser::start() else { return };
    let instance = Instance::up();
    let outputs = json!({"parameters": {"score": {"parameterType": "STRING"}}});
    let source = json!({"producerSubtask": "work", "outputParameterKey": "score"});
    let dag = json!({
        "tasks": {"work": {"componentRef": {"name": "work"}}},
        "outputs": {"parameters": {"score": {"valueFromParameter": source}}},
    });
    let command = json!(["touch", "{{$.outputs.parameters['score'].output_file}}"]);
    let executor = json!({"container": {"image": "python", "command": command}});
    let scored = json!({
        "pipelineInfo": {"name": "scored"},
        "schemaVersion": "2.1.0",
        "root": {"dag": dag, "outputDefinitions": outputs},
        "components": {"work": {"executorLabel": "work", "outputDefinitions": outputs}},
        "deploymentSpec": {"executors": {"work": executor}},
    });
    upload(&instance, &write(&instance, "scored.json", &scored.to_string()), "scored");

    let tab = log_in(&browser, &instance);
    edit(&tab, "scored");
    tab.click("[data-path='work'] .step", "");
    tab.click(".inspector button", "Delete");
    tab.wait_for_text(".notice", "The pipeline has lost its output “score”.");
}
