use serde_json::json;

use crate::testing::{admitted, job, with};

const TEMPLATE: &str = "spec.pytorchReplicaSpecs.Worker.template";

#[test]
fn restart_arguments_that_would_have_no_effect_get_a_warning() {
    for (command, arguments, expected) in [
        (&["python", "train.py"][..], "--resume 'a b'", None),
        (&["python", "train.py"], "--name it's", Some("close the last quote")),
        (&["python", "train.py"], "--from={newest:out/*", Some("closing brace")),
        (&["bash", "-ec", "python train.py"], "--resume", Some("add $MUSTER_RESTART_ARGS")),
        (&["bash", "-ec", "python train.py $MUSTER_RESTART_ARGS"], "--resume", None),
        (&["bash", "-ec", "python train.py"], "", None),
    ] {
        let annotations = json!({"muster.dev/restart-args": arguments});
        let containers = json!([{"name": "pytorch", "image": "python", "command": command}]);
        let changes = [
            (&*format!("{TEMPLATE}.metadata.annotations"), annotations),
            (&*format!("{TEMPLATE}.spec.containers"), containers),
        ];

        let warnings = admitted(&with(job(), &changes)).warnings;

        let texts: Vec<String> = warnings.iter().map(ToString::to_string).collect();
        match expected {
            Some(advice) => assert!(texts.len() == 1 && texts[0].contains(advice), "{texts:?}"),
            None => assert!(texts.is_empty(), "{texts:?}"),
        }
    }
}

#[test]
fn auto_resume_needs_observation() {
    for (observe, count) in [("true", 0), ("false", 1)] {
        let annotations = json!({"muster.dev/auto-resume": "yes", "muster.dev/observe": observe});
        let changes = [(&*format!("{TEMPLATE}.metadata.annotations"), annotations)];
        assert_eq!(admitted(&with(job(), &changes)).warnings.len(), count);
    }
}
