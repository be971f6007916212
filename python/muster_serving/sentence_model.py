"""The embedding models and cross-encoders of sentence-transformers."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import numpy as np
import sentence_transformers
import torch

from . import openai_api
from .model import Model, Options, RequestError, Tensors, Values
from .text_model import OUTPUT, TEXT_INPUT, Row, batch_size, batches, read_rows
from .transformers_folder import Folder, read_json

_PROMPT_SETTINGS = ("prompt", "prompt_name")
_EMBEDDING_SETTINGS = (*_PROMPT_SETTINGS, "normalize_embeddings")


class _SentenceModel(Model):
    platform = "transformers"
    inputs = TEXT_INPUT

    def __init__(self, kind: str, folder: Folder, options: argparse.Namespace) -> None:
        if options.disable_special_tokens:
            raise ValueError("sentence-transformers cannot apply --disable_special_tokens")
        settings: dict[str, Any] = {"config_kwargs": folder.head_settings()}
        if options.dtype != "auto":
            settings["model_kwargs"] = {"dtype": options.dtype}
        if options.disable_lower_case:
            settings["processor_kwargs"] = {"do_lower_case": False}

        uses_pooler = kind == "CrossEncoder" or _reads_pooler(folder)
        with folder.explaining_missing_tokenizer(), folder.loading(uses_pooler):
            self._model = getattr(sentence_transformers, kind)(
                str(folder.path),
                local_files_only=True,
                trust_remote_code=folder.trusts_code,
                **settings,
            )
        tokenizer = getattr(self._model, "tokenizer", None)
        folder.check_tokenizer(tokenizer)
        if tokenizer is not None and getattr(tokenizer, "pad_token", "") is None:
            # The library asks for padding even if no row needs any.
            tokenizer.pad_token = tokenizer.eos_token
        if options.max_length:
            self._model.max_seq_length = options.max_length

        self._batch_size = batch_size(getattr(self._model.transformers_model, "config", None))
        self.chosen = {
            "library": f"sentence-transformers {sentence_transformers.__version__}",
            "class": kind,
            "modules": ", ".join(map(_describe, self._model)),
            "max_seq_length": str(self._model.max_seq_length),
        }
        if self._model.default_prompt_name:
            self.chosen = {**self.chosen, "prompt": self._model.default_prompt_name}

    def _run(
        self, rows: Sequence[Any], call: Callable[..., Any], settings: dict[str, Any]
    ) -> openai_api.Result:
        prompt = settings.get("prompt")
        if prompt is None:
            name = settings.get("prompt_name", self._model.default_prompt_name)
            prompt = self._model.prompts.get(name)
        route = {"task": settings["task"]} if "task" in settings else {}
        features = [self._model.preprocess([row], prompt=prompt, **route) for row in rows]
        lengths = [row["input_ids"].numel() for row in features]

        results: list[Any] = [None] * len(rows)
        for indexes in batches(lengths, self._batch_size):
            batch = [rows[index] for index in indexes]
            values = call(batch, convert_to_tensor=True, show_progress_bar=False, **settings)
            for index, value in zip(indexes, values.to_dense().float().cpu()):
                results[index] = value
        return openai_api.Result(np.asarray(torch.stack(results)), sum(lengths))


def _reads_pooler(folder: Folder) -> bool:
    settings = folder.path / "sentence_bert_config.json"
    return settings.exists() and b"pooler_output" in settings.read_bytes()


def _describe(module: Any) -> str:
    name = type(module).__name__
    mode = getattr(module, "pooling_mode", None)
    return f"{name} ({mode})" if mode else name


def _pick(parameters: Mapping[str, Any], names: Sequence[str]) -> dict[str, Any]:
    return {name: parameters[name] for name in names if parameters.get(name) is not None}


class Embedder(_SentenceModel):
    def __init__(self, folder: Folder, options: argparse.Namespace) -> None:
        saved = read_json(folder.path / "config_sentence_transformers.json")
        kind = saved.get("model_type", "SentenceTransformer")
        if kind not in ("SentenceTransformer", "SparseEncoder"):
            raise ValueError(
                f"a {kind} does not make one vector for each text; serve it with a Python file "
                "that has load and predict"
            )
        super().__init__(kind, folder, options)
        self.routes = openai_api.embedding_routes(options, self._embed)

    def predict(self, values: Values, options: Options) -> Tensors:
        texts = [text for (text,) in read_rows(values, takes_pairs=False)]
        return {OUTPUT: self._embed(texts, options.parameters).values.astype(np.float64)}

    def _embed(self, texts: list[str], parameters: Mapping[str, Any]) -> openai_api.Result:
        settings = _pick(parameters, _EMBEDDING_SETTINGS)
        side = parameters.get("input_type")
        if side is not None:
            if side not in ("query", "document"):
                raise RequestError('"input_type" must be "query" or "document"')
            settings["task"] = side

            # These are the prompts that `encode_query` and `encode_document` look for.
            names = ["query"] if side == "query" else ["document", "passage", "corpus"]
            known = [name for name in names if name in self._model.prompts]
            if known and "prompt" not in settings:
                settings.setdefault("prompt_name", known[0])
        return self._run(texts, self._model.encode, settings)


class Reranker(_SentenceModel):
    def __init__(self, folder: Folder, options: argparse.Namespace) -> None:
        super().__init__("CrossEncoder", folder, options)
        self._scoring: dict[str, Any] = {}
        if options.return_raw_logits:
            self._scoring = {"activation_fn": torch.nn.Identity()}
        elif options.return_probabilities and self._model.num_labels == 1:
            self._scoring = {"activation_fn": torch.nn.Sigmoid()}
        elif options.return_probabilities:
            self._scoring = {"activation_fn": torch.nn.Identity(), "apply_softmax": True}

        if self._model.num_labels == 1:
            self.routes = openai_api.rerank_routes(options, self._score)

    def example(self) -> Any:
        return [["a question", "a passage"]]

    def predict(self, values: Values, options: Options) -> Tensors:
        rows = read_rows(values, takes_pairs=True)
        pairs = [row for row in rows if len(row) == 2]
        scores: Iterator[Any] = iter(self._score(pairs, options.parameters).values if pairs else [])
        results = [next(scores) if len(row) == 2 else self._logit(row[0]) for row in rows]
        return {OUTPUT: np.array(results, dtype=np.float64)}

    def _score(self, pairs: Sequence[Row], parameters: Mapping[str, Any]) -> openai_api.Result:
        settings = {**self._scoring, **_pick(parameters, _PROMPT_SETTINGS)}
        return self._run(pairs, self._model.predict, settings)

    def _logit(self, text: str) -> float:
        """A classifier with one output may also be a model that rates single texts."""
        model = self._model.transformers_model
        if self._model.num_labels != 1 or not type(model).__name__.endswith("Classification"):
            raise RequestError('each row must be a pair, such as ["a question", "a passage"]')
        tokens = self._model.tokenizer(text, truncation=True, return_tensors="pt")
        with torch.inference_mode():
            return float(model(**tokens.to(model.device)).logits[0, 0])
