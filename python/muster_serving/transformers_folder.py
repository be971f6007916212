"""A folder of transformers, sentence-transformers or PEFT, and the checks that it is complete.

These libraries fill in what a folder lacks, with an empty vocabulary or with random weights.
"""

from __future__ import annotations

import contextlib
import json
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

_ADAPTER_CONFIG = "adapter_config.json"
_VOCABULARIES = ("tokenizer.json", "tokenizer.model", "tekken.json", "tiktoken.model")
_HEAD_WEIGHT = re.compile(r"\.(classifier|classifier\.out_proj|score)\.weight$")
_ADAPTER_PREFIX = "base_model.model."
# Only training uses these, and published models often lack them.
_TRAINING_WEIGHTS = (".masked_spec_embed", ".mask_token", ".num_batches_tracked")
_MAX_NAMES_SHOWN = 4

_NO_TOKENIZER = (
    "the folder has no tokenizer ({names}); add it with tokenizer.save_pretrained(FOLDER)"
)


class WeightsError(Exception):
    """Not a `ValueError`, after which a pipeline would try a class that cannot do its task."""


def read_json(file: Path) -> dict[str, Any]:
    """Returns an empty object for an optional file that is absent."""
    if not file.exists():
        return {}
    settings: dict[str, Any] = json.loads(file.read_bytes())
    return settings


class Folder:
    def __init__(self, own: Path, base: Path | None, trusts_code: bool) -> None:
        self.own = own
        self.base = base or own
        self.trusts_code = trusts_code
        self.adapter = read_json(own / _ADAPTER_CONFIG)
        self.lacks_pooler = False
        """Whether a model was loaded with a random pooler."""
        self.is_resized = False
        """Whether the adapter has changed the size of a loaded model's vocabulary."""
        self._temporary: list[tempfile.TemporaryDirectory[str]] = []

        self.path = own
        """The model without its adapter."""
        if self.adapter:
            if base and (base / _ADAPTER_CONFIG).exists():
                raise ValueError("the base model is an adapter too; merge it with its own base")
            self.path = self._combine()
        self.config = read_json(self.path / "config.json")

    def has(self, name: str) -> bool:
        return (self.path / name).exists()

    def architecture(self) -> str:
        """Returns the class that was trained, or nothing if the folder does not name it."""
        adapted = (self.adapter.get("auto_mapping") or {}).get("base_model_class")
        return str(adapted or (self.config.get("architectures") or [""])[0])

    def chosen(self) -> dict[str, str]:
        if not self.adapter:
            return {}
        base = self.adapter.get("base_model_name_or_path")
        if self.base == self.own:
            base = "the model beside it"
        return {"adapter": f"{self.adapter.get('peft_type')} on {base}"}

    def with_adapter(self) -> Path:
        """Returns a folder from which transformers loads the model and its adapter itself."""
        if self.base == self.own:
            return self.own
        folder = self._combine()
        for file in self.own.glob("adapter_model.*"):
            (folder / file.name).symlink_to(file.absolute())
        adapter = {**self.adapter, "base_model_name_or_path": str(self.path), "revision": None}
        (folder / _ADAPTER_CONFIG).write_text(json.dumps(adapter))
        return folder

    def merged(self, kind: Any) -> Path:
        """Saves the model with its adapter merged in, because transformers does not resize it."""
        import torch

        model = kind.from_pretrained(self.path, use_kernels=False)
        weights = self._adapter_weights()
        self._resize(model, weights)
        head = model.get_output_embeddings()
        adapted = self._adapt(model, set(weights))
        # Merging into tied weights would change both layers.
        head.weight = torch.nn.Parameter(head.weight.clone())
        model.config.tie_word_embeddings = False
        model.config.get_text_config().tie_word_embeddings = False

        folder = self._new_folder()
        adapted.merge_and_unload().save_pretrained(folder)
        for file in self.path.iterdir():
            is_weights = {".safetensors", ".bin"} & set(file.suffixes)
            if not is_weights and not (folder / file.name).exists():
                (folder / file.name).symlink_to(file)
        return folder

    def _new_folder(self) -> Path:
        self._temporary.append(tempfile.TemporaryDirectory(prefix="muster-model-"))
        return Path(self._temporary[-1].name)

    def _combine(self) -> Path:
        """Links the files of the base model. A tokenizer beside the adapter replaces the base's."""
        folder = self._new_folder()

        files = {file.name: file for file in self.base.iterdir()}
        if (self.own / "tokenizer_config.json").exists():
            files.pop("chat_template.jinja", None)
        files.update({file.name: file for file in self.own.iterdir()})
        for name, file in files.items():
            if not name.startswith("adapter_"):
                (folder / name).symlink_to(file.absolute())
        return folder

    def check_code(self) -> None:
        from transformers import CONFIG_MAPPING

        is_known = self.config.get("model_type") in CONFIG_MAPPING
        if "auto_map" in self.config and not is_known and not self.trusts_code:
            raise ValueError("the model has code of its own; allow it with --trust_remote_code")

    def load_tokenizer(self, **settings: Any) -> Any:
        import transformers

        with self.explaining_missing_tokenizer():
            tokenizer = transformers.AutoTokenizer.from_pretrained(
                self.path, trust_remote_code=self.trusts_code, **settings
            )
        self.check_tokenizer(tokenizer)
        return tokenizer

    @contextlib.contextmanager
    def explaining_missing_tokenizer(self) -> Iterator[None]:
        try:
            yield
        except (OSError, TypeError, ValueError) as error:
            if self._has_nested("tokenizer*"):
                raise
            raise ValueError(_NO_TOKENIZER.format(names="tokenizer.json")) from error

    def check_tokenizer(self, tokenizer: Any) -> None:
        # Tokenizers of bytes or characters name no files.
        names = sorted(getattr(tokenizer, "vocab_files_names", {}).values())
        names = [name for name in names if name != "tokenizer_config.json"]
        if names and not any(self._has_nested(name) for name in (*names, *_VOCABULARIES)):
            raise ValueError(_NO_TOKENIZER.format(names=", ".join(names)))

    def check_tokenizer_files(self) -> None:
        """The check for a server that chooses and loads the tokenizer itself."""
        patterns = ("*token*", "*vocab*", "*.model", "tekken.json")
        if not any(map(self._has_nested, patterns)):
            raise ValueError(_NO_TOKENIZER.format(names="tokenizer.json"))

    def _has_nested(self, pattern: str) -> bool:
        """sentence-transformers may keep each module in a folder of its own."""
        return any(self.path.glob(pattern)) or (
            self.has("modules.json") and any(self.path.glob(f"*/{pattern}"))
        )

    def head_settings(self) -> dict[str, Any]:
        """Returns the number of classes of an adapter, which only its weights show."""
        for name, weight in self._adapter_weights().items():
            if _HEAD_WEIGHT.search(name):
                return {"num_labels": len(weight)}
        return {}

    def _adapter_weights(self) -> dict[str, Any]:
        if not self.adapter:
            return {}
        if not any(self.own.glob("adapter_model.*")):
            raise ValueError(f"the folder has {_ADAPTER_CONFIG}, but no adapter_model.safetensors")
        import peft

        return dict(peft.load_peft_weights(str(self.own), device="cpu"))

    @contextlib.contextmanager
    def loading(self, uses_pooler: bool = True) -> Iterator[None]:
        """Checks the weights of each model that is loaded meanwhile, and applies the adapter.

        sentence-transformers passes on neither transformers' report nor the place of a base model.
        """
        from transformers import PreTrainedModel

        original = vars(PreTrainedModel)["from_pretrained"]
        weights = self._adapter_weights()
        replaced = {name.removeprefix(_ADAPTER_PREFIX) for name in weights}
        is_adapted = False

        def from_pretrained(cls: Any, *arguments: Any, **settings: Any) -> Any:
            nonlocal is_adapted
            settings.update(output_loading_info=True, ignore_mismatched_sizes=True)
            model, report = original.__func__(cls, *arguments, **settings)

            missing = {*report["missing_keys"], *(key[0] for key in report["mismatched_keys"])}
            missing = {name for name in missing if not name.endswith(_TRAINING_WEIGHTS)}
            if not uses_pooler:
                pooler = {name for name in missing if "pooler" in name.split(".")}
                self.lacks_pooler |= bool(pooler)
                missing -= pooler
            if missing - replaced:
                raise WeightsError(
                    f"the folder lacks weights of {cls.__name__} ({_some(missing - replaced)}), "
                    "which would be random; save a model that was trained for this task, or "
                    "give another --task"
                )
            if self.adapter:
                self._resize(model, weights)
                self._adapt(model, set(weights))
                is_adapted = True
            return model.eval()

        PreTrainedModel.from_pretrained = classmethod(from_pretrained)
        try:
            yield
        finally:
            PreTrainedModel.from_pretrained = original
        if self.adapter and not is_adapted:
            raise ValueError("the adapter cannot be applied to this model; merge it into the model")

    def _resize(self, model: Any, weights: dict[str, Any]) -> None:
        """Gives `model` as many tokens as the embeddings that were saved with the adapter."""
        try:
            layers = (model.get_input_embeddings(), model.get_output_embeddings())
        except NotImplementedError:
            return

        for name, layer in model.named_modules():
            prefix = _ADAPTER_PREFIX + name
            saved = weights.get(f"{prefix}.weight", weights.get(f"{prefix}.base_layer.weight"))
            if layer in layers and saved is not None and len(saved) != len(layer.weight):
                model.resize_token_embeddings(len(saved), mean_resizing=False)
                self.is_resized = True
                return

    def _adapt(self, model: Any, saved: set[str]) -> Any:
        """Inserts the adapter's layers into `model`, and returns PEFT's wrapper of it."""
        import peft

        config = peft.PeftConfig.from_pretrained(str(self.own))
        if config.is_prompt_learning or self.adapter.get("alora_invocation_tokens"):
            raise ValueError(
                f"an adapter of the type {self.adapter['peft_type']} that changes the prompt is "
                "not supported; serve it with a Python file that has load and predict"
            )

        adapted = peft.PeftModel.from_pretrained(model, str(self.own), config=config)
        expected = set(peft.get_peft_model_state_dict(adapted, save_embedding_layers=False))
        unmatched = (expected - saved) | {name for name in saved - expected if "lora_" in name}
        if unmatched:
            raise WeightsError(
                f"the adapter does not fit {type(model).__name__} ({_some(unmatched)}); give the "
                f"--task that it was trained for, or correct the base model in {_ADAPTER_CONFIG}"
            )
        return adapted


def _some(names: set[str]) -> str:
    shown = ", ".join(sorted(names)[:_MAX_NAMES_SHOWN])
    rest = len(names) - _MAX_NAMES_SHOWN
    return f"{shown} and {rest} more" if rest > 0 else shown
