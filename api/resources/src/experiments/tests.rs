//! Templates and conditions.

use serde_json::{Value, json};

use super::{
    Assignment, Match, TemplateError, TemplateText, TrialName, TrialParameter, filter, find_match,
};

const TRIAL: TrialName<'_> = TrialName { namespace: "team-a", name: "lr-b2c4" };

fn parameter(name: &str, reference: &str) -> TrialParameter {
    TrialParameter { name: name.into(), reference: reference.into() }
}

fn template() -> Value {
    json!({
        "apiVersion": "batch/v1", "kind": "Job",
        "metadata": {"labels": {"team": "a"}, "annotations": {"x/y": "z"}},
        "spec": {"args": ["--lr=${trialParameters.lr} ${trialParameters.lr}", "${trialParameters.all}", "${HOME}"]},
    })
}

#[test]
fn what_was_suggested_is_filled_in() {
    let parameters = [parameter("lr", "rate"), parameter("all", "${trialSpec.Labels[team]}")];
    let assigned = [Assignment { name: "rate".into(), value: "0.1 \"x\"".into() }];
    let template = template();
    let job = TemplateText::Inline(&template).job(&parameters, &assigned, TRIAL, None).unwrap();
    assert_eq!(job["spec"]["args"], json!(["--lr=0.1 \"x\" 0.1 \"x\"", "a", "${HOME}"]));
    assert_eq!(job["metadata"]["name"], "lr-b2c4");
    assert_eq!(job["metadata"]["namespace"], "team-a");
    assert_eq!(job["metadata"]["annotations"]["x/y"], "z");
}

#[test]
fn a_value_in_a_config_map_can_become_a_number() {
    let text =
        "kind: Job\nspec: {completions: ${trialParameters.n}, name: '${trialParameters.k}'}\n";
    let parameters = [parameter("n", "n"), parameter("k", "${trialSpec.Kind}")];
    let assigned = [Assignment { name: "n".into(), value: "3".into() }];
    let job = TemplateText::Yaml(text).job(&parameters, &assigned, TRIAL, None).unwrap();
    assert_eq!(job["spec"], json!({"completions": 3, "name": "Job"}));
    let refused = TemplateText::Yaml("a: [").job(&[], &[], TRIAL, None).unwrap_err();
    assert!(matches!(refused, TemplateError::NoManifest { .. }), "{refused}");
}

#[test]
fn every_reference_to_the_trial_is_known_and_what_leads_nowhere_is_named() {
    for (reference, expected) in [
        ("${trialSpec.Name}", Some("lr-b2c4")),
        ("${trialSpec.Namespace}", Some("team-a")),
        ("${trialSpec.Kind}", Some("Job")),
        ("${trialSpec.APIVersion}", Some("batch/v1")),
        ("${trialSpec.Annotations[x/y]}", Some("z")),
        ("${trialSpec.Labels[team]}", Some("a")),
        ("${trialSpec.Labels[none]}", None),
        ("${trialSpec.Uid}", None),
        ("rate", None),
    ] {
        let template = template();
        let parameters = [parameter("lr", reference)];
        let job = TemplateText::Inline(&template).job(&parameters, &[], TRIAL, None);
        let filled = job.ok().map(|job| job["spec"]["args"][0].clone());
        assert_eq!(
            filled,
            expected.map(|text| format!("--lr={text} {text}").into()),
            "{reference}"
        );
    }
}

#[test]
fn a_command_is_split_before_its_values_are_filled_in() {
    let containers = json!([
        {"name": "other", "command": ["run", "--a b"]},
        {"name": "main", "command": ["run"], "args": ["--a=\"${trialParameters.a}\""]},
    ]);
    let template = json!({"spec": {"containers": containers}});
    let text = template.to_string();
    let assigned = [Assignment { name: "a".into(), value: "['x', 'y z']".into() }];
    for template in [TemplateText::Inline(&template), TemplateText::Yaml(&text)] {
        let job = template.job(&[parameter("a", "a")], &assigned, TRIAL, Some("main")).unwrap();
        let containers = &job["spec"]["containers"];
        assert_eq!(containers[0]["command"], json!(["run", "--a b"]));
        assert_eq!(containers[1]["command"], json!(["run", "--a=['x', 'y z']"]));
        assert_eq!(containers[1]["args"], json!([]));
    }
}

#[test]
fn placeholders_and_trial_parameters_have_to_agree() {
    let check = |text| TemplateText::Yaml(text).check_names(&[parameter("x", "x")]);
    assert_eq!(check("a: ${trialParameters.x}"), Ok(()));
    assert_eq!(
        check("a: ${trialParameters.y}"),
        Err(TemplateError::Undefined { name: "y".into() })
    );
    assert_eq!(check("a: 1"), Err(TemplateError::Unused { name: "x".into() }));
}

#[test]
fn conditions_are_gjson_paths() {
    let job = json!({"status": {"phase": "Succeeded", "conditions": [
        {"type": "Created", "status": "True"},
        {"type": "Complete", "status": "True", "reason": "Done", "message": "it is"},
        {"type": "Failed", "status": "False"},
    ]}})
    .to_string();
    let done = Match { reason: "Done".into(), message: "it is".into() };
    for (path, expected) in [
        (r#"status.conditions.#(type=="Complete")#|#(status=="True")#"#, Some(done)),
        (r#"status.conditions.#(type=="Failed")#|#(status=="True")#"#, None),
        (r#"status.[@this].#(phase=="Succeeded")#"#, Some(Match::default())),
        (r#"status.phase"#, None),
        (r#"status.nothing"#, None),
        ("", None),
        ("#(#(#(#(", None),
        (r#"status.conditions.#(type=="Complete"#, None),
        ("\u{0}\\", None),
    ] {
        assert_eq!(find_match(&job, path), expected, "{path}");
    }
    assert_eq!(find_match(&job, &"(".repeat(100_000)), None);
}

#[test]
fn filters_of_katib_are_read_as_katib_reads_them() {
    for (re2, expected) in [
        (r"([\w|-]+)\s*=\s*([+-]?\d*(\.\d+)?([Ee][+-]?\d+)?)", None),
        (
            r"{metricName: ([\w|-]+), metricValue: (\d{1,3})}",
            Some(r"\{metricName: ([\w|-]+), metricValue: (\d{1,3})}"),
        ),
        (r"\{(a{2,})[{[](b)", Some(r"\{(a{2,})[{\[](b)")),
        (r"([]a]+)[[:alpha:]]{x}", Some(r"([]a]+)[[:alpha:]]\{x}")),
        (r"{2}\", Some(r"\{2}\")),
    ] {
        let rust = filter(re2);
        assert_eq!(rust, expected.unwrap_or(re2));
        assert_eq!(regex_syntax::parse(&rust).is_ok(), !re2.ends_with('\\'), "{rust}");
    }
}
