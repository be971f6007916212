use serde_json::json;

use super::*;
use crate::Millis;

fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn the_reference_page_is_up_to_date_and_lists_every_key() {
    let page = reference();
    assert!(
        include_str!("../../../../docs/reference/annotations.md") == page,
        "docs/reference/annotations.md is stale; regenerate it with\n    \
         cargo run -q -p muster-model --example annotations > docs/reference/annotations.md"
    );
    for key in KEYS {
        assert!(key.name.starts_with(PREFIX), "{}", key.name);
        assert_eq!(page.matches(&format!("| `{}` |", key.name)).count(), 1, "{}", key.name);
    }
}

#[test]
fn other_spellings_become_canonical_and_everything_else_stays() {
    for (key, written, expected) in [
        (PREFLIGHT, "True", "true"),
        (SPREAD, " yes ", "true"),
        (SPREAD, "1", "true"),
        (SPREAD, "OFF", "false"),
        (SPREAD, "maybe", "maybe"),
        (WARM, "On", "true"),
        (WARM, "0", "false"),
        (WARM, " PIL.Image, pandas ", "PIL.Image, pandas"),
        (RUNTIME, "Container\n", "container"),
        (IMAGE, "REQUIRED", "required"),
        (ENVIRONMENT, "Host", "host"),
        (ENVIRONMENT, " NLP", "NLP"),
        (LIGHTHOUSE_JOIN_TIMEOUT, " 5 ", "5"),
        (VIRTUAL_ENVIRONMENT, " /a b ", "/a b "),
        ("example.com/flag", " True", " True"),
    ] {
        assert_eq!(canonical(map(&[(key, written)]))[key], expected, "{key}: {written:?}");
    }
}

#[test]
fn unusable_values_say_what_to_write() {
    for (key, value, advice) in [
        (SPREAD, "", "use true or false"),
        (RUNTIME, "docker", "use auto, process or container"),
        (IMAGE, "true", "use required"),
        (WARM, "scikit-learn", "use true, false or Python modules, separated by commas"),
        (WORLD_SIZE, "0", "use a whole number, at least 1, or the name of an input"),
        (SUBMIT_DIR, "src", "use an absolute path"),
        (FOLDER, "yes", "use send"),
    ] {
        let error = Key::find(key).unwrap().value_type.canonical(value).unwrap_err();
        assert_eq!(error.to_string(), advice);
    }
}

#[test]
fn a_pod_that_was_stored_with_another_spelling_keeps_its_meaning() {
    let stored = map(&[(PREFLIGHT, "True"), (SPREAD, "yes"), (WARM, "True"), (RUNTIME, "Auto")]);
    let options = PodOptions::new(&stored);
    assert!(!options.preflight() && !options.spread() && options.runtime().is_err());
    assert_eq!(options.warm_start(), Some(WarmStart::Modules("True")));

    let admitted = canonical(stored);
    let options = PodOptions::new(&admitted);
    assert!(options.preflight() && options.spread());
    assert_eq!(options.runtime(), Ok(Some(RuntimeChoice::Auto)));
    assert_eq!(options.warm_start(), Some(WarmStart::DefaultModules));
}

#[test]
fn a_lighthouse_has_defaults_and_needs_a_name() {
    let read = |pairs: &[(&str, &str)]| PodOptions::new(&map(pairs)).lighthouse();
    let settings = read(&[(LIGHTHOUSE, "a")]).unwrap().unwrap().settings;
    assert_eq!(
        (settings.min_replicas, settings.join_timeout, settings.heartbeat_timeout),
        (1, Millis::from_secs(60), Millis::from_secs(5))
    );
    assert_eq!(read(&[]), Ok(None));
    let problem = |pairs: &[(&str, &str)]| read(pairs).unwrap_err().problem;
    assert_eq!(problem(&[(LIGHTHOUSE_JOIN_TIMEOUT, "5")]), ValueError::MissingLighthouse);
    assert_eq!(
        problem(&[(LIGHTHOUSE, "a"), (LIGHTHOUSE_JOIN_TIMEOUT, "0")]),
        ValueError::Expected(ValueType::Count("seconds"))
    );
}

#[test]
fn options_of_manifests_accept_every_spelling() {
    let manifest = json!({"metadata": {"annotations": {
        STOP_AT_GOAL: "Yes", LEARN_FROM: "a, b,", FOLDER: " Send", SUBMIT_DIR: "src",
        WORKSPACE: "Private",
    }}});
    let experiment = ExperimentOptions::of(&manifest);
    assert!(experiment.stop_at_goal);
    assert_eq!(experiment.learn_from, ["a", "b"]);
    let job = JobOptions {
        folder: Some(Folder::ToSend),
        submit_dir: Some("src"),
        run: None,
        workspace: Some(Workspace::Private),
    };
    assert_eq!(JobOptions::of(&manifest), job);
}
