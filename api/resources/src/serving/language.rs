//! Validates the arguments of the built-in server for models of transformers.

use muster_model::annotations::GPU_FRACTION;
use muster_model::{ObjectMeta, ResourceName};
use serde_json::Value;

use super::container::option;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

/// The tasks of KServe, of vLLM, and of the pipelines of transformers.
const TASKS: [&str; 25] = [
    "sequence_classification",
    "token_classification",
    "fill_mask",
    "text_embedding",
    "text_generation",
    "text2text_generation",
    "auto",
    "classify",
    "embed",
    "embedding",
    "generate",
    "rerank",
    "score",
    "audio-classification",
    "automatic-speech-recognition",
    "fill-mask",
    "image-classification",
    "image-feature-extraction",
    "object-detection",
    "text-classification",
    "token-classification",
    "zero-shot-audio-classification",
    "zero-shot-classification",
    "zero-shot-image-classification",
    "zero-shot-object-detection",
];

/// The options that only vLLM takes, one on each line.
const VLLM_ONLY: &str = include_str!("../../../../python/muster_serving/vllm_options.txt");

/// Refuses the arguments that would change results if the server acted on them. `pod` is the
/// template of a replica.
pub(super) fn check_arguments(args: &JsonCursor<'_>, pod: &Value, findings: &mut Findings) {
    let server = &pod["spec"]["containers"][0];
    let may_use_vllm = has_gpu(pod) && option(server, "--backend") != Some("huggingface");
    let words: Vec<JsonCursor<'_>> = args.items().collect();
    let mut has_output_form = false;

    for (index, word) in words.iter().enumerate() {
        let Some(text) = word.text().and_then(|text| text.strip_prefix("--")) else { continue };
        let next = words.get(index + 1).and_then(JsonCursor::text).unwrap_or_default();
        let (key, value) = text.split_once('=').unwrap_or((text, next));
        let name = key.split('.').next().unwrap_or(key).replace('_', "-");

        let advice = match name.as_str() {
            "task" if !TASKS.contains(&value) && !value.contains("$(") => {
                findings.not_supported(word.path(), value, &TASKS);
                continue;
            }
            "return-probabilities" | "return-raw-logits" if !has_output_form => {
                has_output_form = true;
                continue;
            }
            "return-probabilities" | "return-raw-logits" => {
                "give either --return_probabilities or --return_raw_logits"
            }
            "api-key" => {
                "the gateway checks the header Authorization and does not pass it on; give \
                 clients a token from `muster token create`"
            }
            "tokenizer-revision" if option(server, "--model_revision") != Some(value) => {
                "the tokenizer comes from the model's revision; save both into one folder"
            }
            "predictor-host" => "the server runs the model itself; remove the argument",
            name if !may_use_vllm && VLLM_ONLY.lines().any(|line| line == name) => {
                "only vLLM takes it, which runs if the replica has a GPU and --backend is not \
                 huggingface"
            }
            _ => continue,
        };
        findings.forbidden(word.path(), format!("--{key} cannot be used: {advice}"));
    }
}

fn has_gpu(pod: &Value) -> bool {
    let limits = pod["spec"]["containers"][0]["resources"]["limits"].as_object();
    let is_gpu = |(name, amount): (&String, &Value)| {
        ResourceName(name.clone()).is_nvidia_device() && *amount != 0 && *amount != "0"
    };
    limits.is_some_and(|limits| limits.iter().any(is_gpu)) || pod.annotation(GPU_FRACTION).is_some()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::testing::{context, yaml};
    use crate::{Rejection, Resource};

    fn errors(model: &str) -> String {
        let manifest = yaml(&format!(
            "{{apiVersion: serving.kserve.io/v1beta1, kind: InferenceService, metadata: {{name: \
             a}}, spec: {{predictor: {{huggingface: {{storageUri: 'hf://a/b', {model}}}}}}}}}"
        ));
        match Resource::of_manifest(&manifest).unwrap().admit(&manifest, &context()) {
            Ok(_) => String::new(),
            Err(Rejection::Invalid { errors, .. }) => {
                errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
            }
            Err(other) => panic!("{other}"),
        }
    }

    #[test]
    fn arguments_that_would_change_results_are_refused() {
        for (args, part) in [
            ("--task, question_answering", "text_embedding"),
            ("--return_raw_logits, --return_probabilities", "args[1]"),
            ("--tokenizer_revision=v2", "the model's revision"),
            ("--hf_overrides.rope_theta=1", "only vLLM takes it"),
            ("--api-key=open-sesame", "muster token create"),
        ] {
            let found = errors(&format!("args: [{args}]"));
            assert!(found.contains(part) && !found.contains("open-sesame"), "{args}: {found}");
        }
    }

    #[test]
    fn a_stored_service_with_a_refused_argument_stays_editable() {
        let stored = yaml(
            "{apiVersion: serving.kserve.io/v1beta1, kind: InferenceService, metadata: {name: a, \
             namespace: default, finalizers: [example.com/hold]}, spec: {predictor: {model: \
             {modelFormat: {name: huggingface}, storageUri: 'hf://a/b', args: [--api-key=a]}}}}",
        );
        let resource = Resource::of_manifest(&stored).unwrap();
        let change = |new: &Value| resource.admit_change(&stored, &Value::Null, new, &context());

        let mut new = stored.clone();
        new["metadata"]["finalizers"] = json!([]);
        new["spec"]["predictor"]["minReplicas"] = json!(2);
        let admission = change(&new).unwrap().unwrap();
        assert!(admission.warnings().iter().any(|text| text.to_string().contains("--api-key")));

        let mut with_canary = new.clone();
        let canary = json!({"name": "next", "model": {"storageUri": "unknown://a"}});
        with_canary["spec"]["canary"] = json!([{"trafficPercent": 10, "predictor": canary}]);
        assert!(change(&with_canary).is_err());

        new["spec"]["predictor"]["model"]["args"] = json!(["--api-key=a", "--chat-template=b"]);
        let refusal = change(&new).unwrap_err().to_string();
        assert!(refusal.contains("--chat-template") && !refusal.contains("--api-key"), "{refusal}");
    }

    #[test]
    fn supported_and_harmless_arguments_are_accepted() {
        assert_eq!(errors("args: [--task=text_embedding, --return_raw_logits, --workers=2]"), "");
        assert_eq!(
            errors("args: [--chat-template=a], resources: {limits: {nvidia.com/gpu: 1}}"),
            ""
        );
        assert_eq!(errors("args: [--task=other], image: my-server"), "");
    }
}
