"""Finds the task of a model of transformers that does not chat, and loads it for that task."""

from __future__ import annotations

import argparse
import sys

from . import language, pipeline_model, text_model
from .model import Model
from .transformers_folder import Folder, read_json

# KServe's `text_embedding` is always the mean of the tokens. `embed` follows modules.json.
_TEXT_TASKS = {
    "sequence_classification": text_model.Classifier,
    "token_classification": text_model.TokenClassifier,
    "fill_mask": text_model.MaskFiller,
    "text_embedding": text_model.MeanEmbedder,
    "text2text_generation": text_model.Translator,
}
_VLLM_TASKS = {"classify": "sequence_classification", "embedding": "embed", "score": "rerank"}
_ADAPTER_TASKS = {
    "SEQ_CLS": "sequence_classification",
    "TOKEN_CLS": "token_classification",
    "FEATURE_EXTRACTION": "embed",
}
_ARCHITECTURE_TASKS = {
    "ForSequenceClassification": "sequence_classification",
    "ForTokenClassification": "token_classification",
    "ForMaskedLM": "fill_mask",
    "ForImageClassification": "image-classification",
    "ForImageClassificationWithTeacher": "image-classification",
    "ForObjectDetection": "object-detection",
    "ForAudioClassification": "audio-classification",
    "ForCTC": "automatic-speech-recognition",
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    def spellings(*names: str) -> list[str]:
        return sorted({f"--{form}" for name in names for form in (name, name.replace("_", "-"))})

    parser.add_argument("--task", default="auto")
    parser.add_argument("--convert", dest="task", choices=["auto", "classify", "embed"])
    parser.add_argument("--dtype", default="auto")
    parser.add_argument(*spellings("max_length", "max_model_len"), dest="max_length", type=int)
    parser.add_argument(*spellings("served_model_name"), nargs="+", default=[])
    for name in (
        "disable_lower_case",
        "disable_special_tokens",
        "return_offsets_mapping",
        "return_probabilities",
        "return_raw_logits",
        "return_token_type_ids",
        "trust_remote_code",
    ):
        parser.add_argument(*spellings(name), action="store_true")


def load(options: argparse.Namespace) -> Model:
    language.refuse_vllm_options(options.rest)
    if options.return_probabilities and options.return_raw_logits:
        raise ValueError("give either --return_probabilities or --return_raw_logits")
    options.dtype = language.DTYPES.get(options.dtype, options.dtype)

    folder = Folder(options.model_dir, options.base_model_dir, options.trust_remote_code)
    folder.check_code()
    task = _VLLM_TASKS.get(options.task, options.task)
    if task == "auto":
        task = _infer_task(folder)
    task = _choose_library(task, folder, options)

    model: Model
    if task in _TEXT_TASKS:
        model = _TEXT_TASKS[task](folder, options)
    elif task in pipeline_model.TASKS:
        model = pipeline_model.Pipeline(task, folder, options)
    elif task in ("embed", "rerank"):
        # The import takes seconds.
        from . import sentence_model

        kind = sentence_model.Embedder if task == "embed" else sentence_model.Reranker
        model = kind(folder, options)
    else:
        tasks = ", ".join([*_TEXT_TASKS, "embed", "rerank", *pipeline_model.TASKS])
        raise ValueError(f"{folder.architecture()} cannot do --task={task}; others are {tasks}")

    model.chosen = {"task": task, **folder.chosen(), **model.chosen}
    return model


def _infer_task(folder: Folder) -> str:
    if task := _ADAPTER_TASKS.get(folder.adapter.get("task_type", "")):
        return task
    if folder.has("config_setfit.json") or folder.has("model_head.pkl"):
        raise ValueError(
            "the folder holds a SetFit classifier; serve it with a Python file that has load and "
            "predict, or give --task=embed for its embeddings"
        )

    architecture = folder.architecture()
    # An adapter may have given the base model of sentence-transformers another head.
    keeps_modules = folder.has("modules.json") and architecture.endswith("Model")
    if keeps_modules or (folder.own / "modules.json").exists():
        return "rerank" if _sentence_type(folder) == "CrossEncoder" else "embed"
    if "pretrained_cfg" in folder.config:
        return "image-classification"

    inputs = _input_kind(folder)
    for ending, task in _ARCHITECTURE_TASKS.items():
        if architecture.endswith(ending):
            is_audio = inputs == "audio" and task == "sequence_classification"
            return "audio-classification" if is_audio else task

    generates = architecture.endswith(("ConditionalGeneration", "MTModel", "EncoderDecoderModel"))
    generates |= architecture == "T5WithLMHeadModel"
    if generates and inputs != "image":
        return "automatic-speech-recognition" if inputs == "audio" else "text2text_generation"
    is_bare = architecture.endswith("Model") and not architecture.endswith("LMHeadModel")
    if is_bare and inputs == "text" and not folder.config.get("is_encoder_decoder"):
        return "embed"
    if is_bare and inputs == "image" and not folder.has("tokenizer_config.json"):
        return "image-feature-extraction"

    found = architecture or "a model whose config.json has no architectures"
    raise ValueError(
        f"the task of {found} is unclear; give --task, such as --task=text_embedding, or serve "
        "it with a Python file that has load and predict"
    )


def _input_kind(folder: Folder) -> str:
    settings = read_json(folder.path / "preprocessor_config.json")
    if not settings:
        processor = read_json(folder.path / "processor_config.json")
        settings = processor.get("feature_extractor") or processor.get("image_processor") or {}
    if not settings:
        return "text"
    return "audio" if "sampling_rate" in settings else "image"


def _sentence_type(folder: Folder) -> str:
    return str(read_json(folder.path / "config_sentence_transformers.json").get("model_type"))


def _choose_library(task: str, folder: Folder, options: argparse.Namespace) -> str:
    """Decides between transformers and sentence-transformers, where both can do the task."""
    is_library = options.results == "library"
    has_modules = folder.has("modules.json")
    if task == "embed" and not has_modules:
        # KServe has no such task, so its lower case does not apply.
        options.results = "library"
        return "text_embedding"
    if task == "text_embedding" and has_modules:
        if is_library:
            return "embed"
        print(
            "warning: as in KServe, --task=text_embedding ignores the pooling, the prompts and "
            "the length in modules.json; remove it to get the vectors of sentence-transformers",
            file=sys.stderr,
        )

    if task == "sequence_classification":
        config = folder.config
        labels = folder.head_settings().get("num_labels", len(config.get("id2label", {})))
        is_marked = _sentence_type(folder) == "CrossEncoder" or any(
            key in config
            for key in ("sentence_transformers", "sbert_ce_default_activation_function")
        )
        if labels == 1 and (is_marked or config.get("problem_type") != "regression"):
            return "rerank"
        if is_marked and is_library:
            return "rerank"
    return task
