"""The text tasks that KServe's server has: classes, masks, mean embeddings and translations."""

from __future__ import annotations

import argparse
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import numpy as np
import torch
import transformers

from . import openai_api, penalties
from .model import Array, Model, Options, RequestError, Spec, Tensors, Values, object_array
from .transformers_folder import Folder

Row = tuple[str, ...]
"""One text, or a pair."""

OUTPUT = "output-0"
TEXT_INPUT = (Spec("text", np.dtype(object), None),)

_OFFSETS = "offset_mapping"
_BATCH_SIZE = 32
_MAX_NEW_TOKENS = 256
# The class that transformers gives to padding.
_NO_CLASS = -100
# A tokenizer without a limit reports a larger one.
_MAX_LIMIT = 1 << 30
_LIMIT_KEYS = ("max_position_embeddings", "n_positions", "max_seq_len", "seq_length")


def device() -> str:
    return "cuda" if torch.cuda.is_available() else "cpu"


def read_rows(values: Values, takes_pairs: bool) -> list[Row]:
    if takes_pairs and values.keys() == {"text", "text_pair"}:
        first, second = _flatten(values["text"]), _flatten(values["text_pair"])
        if len(first) != len(second):
            raise RequestError("text and text_pair must have the same number of texts")
        return list(zip(first, second))
    if len(values) != 1:
        wanted = "one input, or the inputs text and text_pair" if takes_pairs else "one input"
        raise RequestError(f"the model has {wanted}, but got {', '.join(sorted(values))}")

    [given] = values.values()
    if not takes_pairs or not isinstance(given, (list, np.ndarray)):
        return [(text,) for text in _flatten(given)]
    rows = [tuple(_flatten(row)) for row in given]
    if not rows or any(len(row) > 2 for row in rows):
        raise RequestError("each row must be one text, or a pair of texts")
    return rows


def _flatten(value: Any) -> list[str]:
    if isinstance(value, np.ndarray):
        value = value.tolist()
    if isinstance(value, bytes):
        return [value.decode()]
    if isinstance(value, str):
        return [value]
    if not isinstance(value, list) or not value:
        raise RequestError("the input must be text, in lists that are not empty")
    return [text for item in value for text in _flatten(item)]


def batches(keys: Sequence[Any], size: int = _BATCH_SIZE) -> Iterator[list[int]]:
    """Groups the indexes of rows with equal keys, such as their lengths.

    Rows of one length need no padding, which changes the results of some models.
    """
    groups = defaultdict(list)
    for index, key in enumerate(keys):
        groups[key].append(index)
    for group in groups.values():
        for start in range(0, len(group), size):
            yield group[start : start + size]


def batch_size(config: Any) -> int:
    """A decoder without a padding token refuses to classify several rows at once."""
    return 1 if getattr(config, "pad_token_id", 0) is None else _BATCH_SIZE


def _padded(rows: Sequence[Array], filler: int | str) -> Array:
    """Makes the tensor that V2 needs of rows with different lengths."""
    shape = (len(rows), max(map(len, rows)), *rows[0].shape[1:])
    array = np.full(shape, filler, dtype=rows[0].dtype)
    for index, row in enumerate(rows):
        array[index, : len(row)] = row
    return array


def _kserve_object(scores: Iterable[tuple[int, Any]], options: Options) -> Any:
    """KServe returns scores by class: an object in V1, and the text of a Python dict in V2."""
    if options.is_v1:
        return {str(index): score for index, score in scores}
    return str(dict(scores))


class _TextModel(Model):
    platform = "transformers"
    inputs = TEXT_INPUT
    _auto_class = "AutoModel"
    _returns_whole_text = False
    """Whether the result stands for all of the text, so that cutting it would lose its end."""

    def __init__(self, folder: Folder, options: argparse.Namespace) -> None:
        self._options = options
        self._is_kserve = options.results == "kserve"
        settings = {}
        if options.disable_lower_case or self._is_kserve:
            settings["do_lower_case"] = not options.disable_lower_case
        self._tokenizer = folder.load_tokenizer(**settings)

        with folder.loading(uses_pooler=self._auto_class != "AutoModel"):
            self._model = self._model_class(folder).from_pretrained(
                folder.path,
                dtype=options.dtype,
                trust_remote_code=folder.trusts_code,
                **folder.head_settings(),
            )
        self._model.to(device())
        self._max_length = self._find_max_length()
        self._cuts = self._max_length is not None and (
            self._is_kserve or bool(options.max_length) or not self._returns_whole_text
        )

        chosen = {"class": type(self._model).__name__}
        if self._max_length:
            action = "cut" if self._cuts else "refused"
            chosen["long texts"] = f"{action} after {self._max_length} tokens"
        if settings and (case := self._describe_changed_case(folder)):
            chosen["case"] = case
            print(f"warning: the text's case is {case}", file=sys.stderr)
        self.chosen = chosen

    def _describe_changed_case(self, folder: Folder) -> str | None:
        """Says how the case differs from what the saved tokenizer does, if it does."""
        if folder.load_tokenizer().tokenize("The") == self._tokenizer.tokenize("The"):
            return None
        if self._options.disable_lower_case:
            return "kept, although the tokenizer is uncased; remove --disable_lower_case"
        return "lowered as in KServe, although the tokenizer is cased; add --disable_lower_case"

    def _model_class(self, folder: Folder) -> Any:
        return getattr(transformers, self._auto_class)

    def _find_max_length(self) -> int | None:
        limits = [getattr(self._model.config, key, None) or 0 for key in _LIMIT_KEYS]
        positions = min((limit for limit in limits if limit > 0), default=_MAX_LIMIT)
        if self._options.max_length:
            if self._options.max_length > positions:
                raise ValueError(f"--max_length is above the model's limit of {positions} tokens")
            return int(self._options.max_length)

        # KServe ignores the tokenizer's limit. RoBERTa cannot use two of its positions.
        own = self._tokenizer.model_max_length
        if self._is_kserve and own + 2 < positions < _MAX_LIMIT:
            return positions
        limit: int = min(own, positions)
        return limit if limit < _MAX_LIMIT else None

    def _tokenize(self, row: Row, **settings: Any) -> Any:
        tokens = self._tokenizer(
            *row,
            add_special_tokens=not self._options.disable_special_tokens,
            max_length=self._max_length if self._cuts else None,
            truncation=self._cuts,
            return_token_type_ids=self._options.return_token_type_ids or None,
            **settings,
        )
        if self._max_length and len(tokens["input_ids"]) > self._max_length:
            raise RequestError(
                f"a text has {len(tokens['input_ids'])} tokens, but the model takes "
                f"{self._max_length}; split it, or start the server with "
                f"--max_length={self._max_length} to cut it"
            )
        return tokens

    def _run(self, tokens: Sequence[Any], work: Callable[[dict[str, Any]], Any]) -> list[Any]:
        """Returns the result of `work` for each row."""
        lengths = [len(row["input_ids"]) for row in tokens]
        if 0 in lengths:
            raise RequestError(f"text {lengths.index(0)} has no tokens")

        results: list[Any] = [None] * len(tokens)
        for indexes in batches(lengths, batch_size(self._model.config)):
            batch = {
                name: torch.tensor([tokens[index][name] for index in indexes], device=device())
                for name in tokens[0]
            }
            with torch.inference_mode():
                for index, result in zip(indexes, work(batch)):
                    results[index] = result
        return results

    def _logits(self, rows: Sequence[Row]) -> list[Any]:
        tokens = [self._tokenize(row) for row in rows]
        return self._run(tokens, lambda batch: self._model(**batch).logits.float().cpu())

    def _wants_scores(self) -> bool:
        return bool(self._options.return_probabilities or self._options.return_raw_logits)

    def _scores(self, logits: Any) -> Array:
        if self._options.return_probabilities:
            is_multi_label = self._model.config.problem_type == "multi_label_classification"
            logits = (
                logits.sigmoid() if is_multi_label and not self._is_kserve else logits.softmax(-1)
            )
        return np.asarray(logits.double())

    def _by_class(self, scores: Array, options: Options) -> Any:
        if self._options.return_probabilities:
            return _kserve_object(enumerate(float(f"{score:.4f}") for score in scores), options)
        return _kserve_object(enumerate(scores.tolist()), options)


class Classifier(_TextModel):
    _auto_class = "AutoModelForSequenceClassification"

    def predict(self, values: Values, options: Options) -> Tensors:
        logits = torch.stack(self._logits(read_rows(values, takes_pairs=True)))
        if logits.shape[-1] == 1:
            return {OUTPUT: np.asarray(logits[:, 0].double())}
        if self._model.config.problem_type == "regression" and not self._is_kserve:
            return {OUTPUT: np.asarray(logits.double())}
        if not self._wants_scores():
            return {OUTPUT: np.asarray(logits.argmax(-1))}

        scores = self._scores(logits)
        if self._is_kserve:
            return {OUTPUT: object_array([self._by_class(row, options) for row in scores])}
        return {OUTPUT: scores}


class TokenClassifier(_TextModel):
    _auto_class = "AutoModelForTokenClassification"

    def __init__(self, folder: Folder, options: argparse.Namespace) -> None:
        super().__init__(folder, options)
        if options.return_offsets_mapping:
            self.side_outputs = (_OFFSETS,)

    def predict(self, values: Values, options: Options) -> Tensors:
        rows = read_rows(values, takes_pairs=False)
        logits = self._logits(rows)
        if self._wants_scores():
            results = [self._scores(row) for row in logits]
        else:
            results = [np.asarray(row.argmax(-1)) for row in logits]

        if self._wants_scores() and self._is_kserve:
            scores = [[self._by_class(token, options) for token in row] for row in results]
            if options.is_v1:
                output = object_array(scores)
            else:
                output = _padded(list(map(object_array, scores)), "{}")
        elif self._wants_scores():
            output = object_array(results) if options.is_v1 else _padded(results, 0)
        elif options.is_v1:
            # KServe puts the classes of each row into one more list.
            output = object_array([[row] for row in results] if self._is_kserve else results)
        else:
            output = _padded(results, _NO_CLASS)
            output = output[:, np.newaxis] if self._is_kserve else output

        if not self._options.return_offsets_mapping:
            return {OUTPUT: output}
        tokens = [self._tokenize(row, return_offsets_mapping=True) for row in rows]
        offsets = [np.array(row["offset_mapping"], dtype=np.int64) for row in tokens]
        return {OUTPUT: output, _OFFSETS: _padded(offsets, 0)}


class MaskFiller(_TextModel):
    _auto_class = "AutoModelForMaskedLM"
    _returns_whole_text = True

    def example(self) -> Any:
        return [f"Paris is the {self._tokenizer.mask_token} of France."]

    def predict(self, values: Values, options: Options) -> Tensors:
        texts = read_rows(values, takes_pairs=False)
        tokens = [self._tokenize(row) for row in texts]
        mask = self._tokenizer.mask_token_id
        word = self._tokenizer.mask_token
        for index, row in enumerate(tokens):
            if mask in row["input_ids"]:
                continue
            if self._cuts and word in texts[index][0]:
                raise RequestError(
                    f"text {index} is cut after {self._max_length} tokens, before its {word}; "
                    "shorten it"
                )
            raise RequestError(
                f"text {index} has no {word}; to get embeddings, start the server with "
                "--task=text_embedding"
            )

        def at_masks(batch: dict[str, Any]) -> list[Any]:
            rows = zip(self._model(**batch).logits, batch["input_ids"])
            return [logits[ids == mask].float().cpu() for logits, ids in rows]

        logits = self._run(tokens, at_masks)
        if not self._wants_scores():
            return {OUTPUT: object_array(list(map(self._fill, tokens, logits)))}

        scores = [self._scores(row) for row in logits]
        if not self._is_kserve:
            return {OUTPUT: object_array(scores) if options.is_v1 else _padded(scores, 0)}
        rows = [[self._by_token(mask, options) for mask in row] for row in scores]
        if options.is_v1:
            return {OUTPUT: object_array(rows)}
        return {OUTPUT: _padded([np.array(row, dtype=object) for row in rows], "{}")}

    def _fill(self, tokens: Any, logits: Any) -> Any:
        guesses = logits.argmax(-1)
        if self._is_kserve:
            return self._tokenizer.decode(guesses)
        ids = torch.tensor(tokens["input_ids"])
        ids[ids == self._tokenizer.mask_token_id] = guesses
        return self._tokenizer.decode(ids, skip_special_tokens=True)

    def _by_token(self, scores: Array, options: Options) -> list[Any]:
        values = scores.tolist()
        if self._options.return_probabilities:
            values = [f"{score:.4f}" for score in values]
        return [_kserve_object([pair], options) for pair in enumerate(values)]


class MeanEmbedder(_TextModel):
    def __init__(self, folder: Folder, options: argparse.Namespace) -> None:
        super().__init__(folder, options)
        self.chosen = {**self.chosen, "pooling": "mean, normalized"}
        self.routes = openai_api.embedding_routes(options, self._embed)

    def _model_class(self, folder: Folder) -> Any:
        # AutoModel would add a decoder to the saved encoder of T5.
        if folder.architecture().endswith("EncoderModel"):
            return transformers.AutoModelForTextEncoding
        return transformers.AutoModel

    def predict(self, values: Values, options: Options) -> Tensors:
        texts = [text for (text,) in read_rows(values, takes_pairs=False)]
        return {OUTPUT: self._embed(texts, options.parameters).values.astype(np.float64)}

    def _embed(self, texts: list[str], parameters: Mapping[str, Any]) -> openai_api.Result:
        for name in ("prompt", "prompt_name"):
            if parameters.get(name):
                raise RequestError(f"{name} needs a model that sentence-transformers runs")

        def pool(batch: dict[str, Any]) -> Any:
            means = self._model(**batch).last_hidden_state.float().mean(1)
            return torch.nn.functional.normalize(means).cpu()

        tokens = [self._tokenize((text,)) for text in texts]
        vectors = np.asarray(torch.stack(self._run(tokens, pool)))
        return openai_api.Result(vectors, sum(len(row["input_ids"]) for row in tokens))


class Translator(_TextModel):
    _auto_class = "AutoModelForSeq2SeqLM"
    _returns_whole_text = True

    def __init__(self, folder: Folder, options: argparse.Namespace) -> None:
        super().__init__(folder, options)
        self.routes = openai_api.completion_routes(options, self._complete)

        own = self._model.generation_config
        has_limit = own.max_new_tokens is not None or own.max_length is not None
        self._limit = {} if has_limit else {"max_new_tokens": _MAX_NEW_TOKENS}

    def predict(self, values: Values, options: Options) -> Tensors:
        tokens = [self._tokenize(row) for row in read_rows(values, takes_pairs=False)]
        results = self._run(tokens, lambda batch: self._model.generate(**batch, **self._limit))
        texts = [self._tokenizer.decode(ids, skip_special_tokens=True) for ids in results]
        return {OUTPUT: object_array(texts)}

    def _complete(self, prompt: str, settings: dict[str, Any]) -> openai_api.Completion:
        tokens = self._tokenize((prompt,))
        if self._is_kserve:
            # KServe leaves `do_sample` to the model, whatever the temperature is.
            settings = {name: value for name, value in settings.items() if name != "do_sample"}
        if (seed := settings.pop("seed", None)) is not None:
            transformers.set_seed(seed)
        settings = penalties.with_processor(settings)
        [ids] = self._run([tokens], lambda batch: self._model.generate(**batch, **settings))

        # The first token only starts the decoder.
        return openai_api.Completion(
            text=self._tokenizer.decode(ids, skip_special_tokens=True),
            prompt_tokens=len(tokens["input_ids"]),
            new_tokens=len(ids) - 1,
            is_finished=len(ids) - 1 < settings["max_new_tokens"],
        )
