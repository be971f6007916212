"""Text models of transformers that do not chat: classifiers, embeddings and translators."""

from __future__ import annotations

import argparse
from typing import Any

import numpy as np
import torch
import transformers

from .model import Model, Options, Spec, Tensors, Values, as_text, conform

_BATCH_SIZE = 32
_MAX_NEW_TOKENS = 256


class _TextModel(Model):
    platform = "transformers"
    inputs = (Spec("text", np.dtype(object), None),)

    def __init__(self, options: argparse.Namespace) -> None:
        folder = options.model_dir
        config = transformers.AutoConfig.from_pretrained(folder)
        self._architecture = (config.architectures or ["AutoModel"])[0]
        self._tokenizer = transformers.AutoTokenizer.from_pretrained(folder)
        self._model = getattr(transformers, self._architecture).from_pretrained(folder).eval()
        if self._model.main_input_name != "input_ids" or "Question" in self._architecture:
            raise ValueError(f"{self._architecture} does not take one text; export it to ONNX")
        self._model.to("cuda" if torch.cuda.is_available() else "cpu")
        self._returns_probabilities = options.return_probabilities

    def predict(self, values: Values, options: Options) -> Tensors:
        texts = as_text(conform(values, self.inputs)["text"]).ravel().tolist()
        tokens = self._tokenizer(texts, padding=True, truncation=True, return_tensors="pt")
        rows = []
        with torch.inference_mode():
            for start in range(0, len(texts), _BATCH_SIZE):
                part = slice(start, start + _BATCH_SIZE)
                rows += self._run(
                    {name: x[part].to(self._model.device) for name, x in tokens.items()}
                )
        return {"output-0": np.array(rows, dtype=object if isinstance(rows[0], str) else None)}

    def _run(self, batch: dict[str, Any]) -> Any:
        if self._architecture.endswith("Classification"):
            logits = self._model(**batch).logits.float()
            if logits.shape[-1] == 1:
                return logits[..., 0].tolist()
            return (
                logits.softmax(-1) if self._returns_probabilities else logits.argmax(-1)
            ).tolist()
        if self._architecture.endswith("MaskedLM"):
            ids, guesses = batch["input_ids"], self._model(**batch).logits.argmax(-1)
            filled = torch.where(ids == self._tokenizer.mask_token_id, guesses, ids)
            return self._tokenizer.batch_decode(filled, skip_special_tokens=True)
        if self._model.config.is_encoder_decoder:
            ids = self._model.generate(**batch, max_new_tokens=_MAX_NEW_TOKENS)
            return self._tokenizer.batch_decode(ids, skip_special_tokens=True)
        states = self._model(**batch).last_hidden_state.float()
        total = (states * batch["attention_mask"].unsqueeze(-1)).sum(1)
        return torch.nn.functional.normalize(total).tolist()


load = _TextModel
