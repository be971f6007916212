"""The pipelines of transformers, which also take images and speech."""

from __future__ import annotations

import argparse
import base64
import io
import math
from typing import Any

import numpy as np
import transformers

from . import json_body
from .model import (
    Model,
    Options,
    RequestError,
    Spec,
    Tensors,
    Values,
    match_names,
    object_array,
    to_array,
)
from .text_model import OUTPUT, device, read_rows
from .transformers_folder import Folder

TASKS = {
    "audio-classification": "audio",
    "automatic-speech-recognition": "audio",
    "fill-mask": "text",
    "image-classification": "image",
    "image-feature-extraction": "image",
    "object-detection": "image",
    "text-classification": "text",
    "token-classification": "text",
    "zero-shot-audio-classification": "audio",
    "zero-shot-classification": "text",
    "zero-shot-image-classification": "image",
    "zero-shot-object-detection": "image",
}
"""The input of each task."""

# Other arguments of a pipeline start processes or name files.
_PARAMETERS = (
    "aggregation_strategy",
    "candidate_labels",
    "chunk_length_s",
    "function_to_apply",
    "hypothesis_template",
    "language",
    "multi_label",
    "pool",
    "return_timestamps",
    "stride",
    "targets",
    "task",
    "threshold",
    "top_k",
    "truncation",
)
_EXAMPLE_SAMPLES = 4000
_EXAMPLE_PIXELS = 32


class Pipeline(Model):
    platform = "transformers"

    def __init__(self, task: str, folder: Folder, options: argparse.Namespace) -> None:
        self._task = task
        self._kind = TASKS[task]
        self.inputs = (Spec(self._kind, np.dtype(object), None),)

        files = ("preprocessor_config.json", "processor_config.json")
        is_timm = "pretrained_cfg" in folder.config
        if self._kind != "text" and not is_timm and not any(map(folder.has, files)):
            raise ValueError(
                f"the folder has no {files[0]}, which says how to prepare the {self._kind}; add "
                "it with processor.save_pretrained(FOLDER)"
            )
        if self._kind == "text":
            folder.load_tokenizer()

        config = transformers.AutoConfig.from_pretrained(
            folder.path, trust_remote_code=folder.trusts_code, **folder.head_settings()
        )
        with folder.loading(uses_pooler=task != "image-feature-extraction"):
            self._pipeline = transformers.pipeline(
                task,
                str(folder.path),
                config=config,
                device=device(),
                dtype=options.dtype,
                trust_remote_code=folder.trusts_code,
            )
        folder.check_tokenizer(self._pipeline.tokenizer)
        self._lacks_pooler = folder.lacks_pooler
        self.chosen = {"class": type(self._pipeline.model).__name__}

        self._settings: dict[str, Any] = {}
        if options.return_probabilities or options.return_raw_logits:
            if task not in ("audio-classification", "image-classification", "text-classification"):
                raise ValueError(f"{task} has neither --return_probabilities nor raw logits")
            self._settings["top_k"] = config.num_labels
        if options.return_raw_logits:
            self._settings["function_to_apply"] = "none"

    def example(self) -> Any:
        if self._kind == "text":
            mask = self._pipeline.tokenizer.mask_token
            return [f"Paris is the {mask} of France." if self._task == "fill-mask" else "text"]

        file = io.BytesIO()
        if self._kind == "image":
            from PIL import Image

            Image.new("RGB", (_EXAMPLE_PIXELS, _EXAMPLE_PIXELS)).save(file, "PNG")
        else:
            import soundfile

            rate = self._pipeline.feature_extractor.sampling_rate
            soundfile.write(file, np.zeros(_EXAMPLE_SAMPLES), rate, format="FLAC")
        return [{"b64": base64.b64encode(file.getvalue()).decode()}]

    def predict(self, values: Values, options: Options) -> Tensors:
        settings = dict(self._settings)
        for name, value in options.parameters.items():
            if name in _PARAMETERS:
                settings[name] = value
            elif options.is_v1:
                raise RequestError(f"the parameter {name} is not one of {', '.join(_PARAMETERS)}")
        if self._task.startswith("zero-shot") and not settings.get("candidate_labels"):
            raise RequestError('the body must have "parameters": {"candidate_labels": [...]}')
        if settings.get("pool") and self._lacks_pooler:
            raise RequestError('the model was saved without a pooler; remove "pool"')
        for name in ("language", "task"):
            if name in settings:
                settings.setdefault("generate_kwargs", {})[name] = settings.pop(name)

        results = [self._pipeline(row, **settings) for row in self._read(values)]
        if not options.is_v1:
            results = [json_body.dump(result) for result in results]
        return {OUTPUT: object_array(results)}

    def _read(self, values: Values) -> Any:
        """Decodes the rows. A pipeline would take a string as an address or a path, and open it."""
        if self._kind == "text":
            rows = read_rows(values, takes_pairs=self._task == "text-classification")
            return [
                row[0] if len(row) == 1 else dict(zip(("text", "text_pair"), row)) for row in rows
            ]

        [given] = match_names(values, [self._kind])
        if isinstance(given, np.ndarray) and given.dtype.kind == "O":
            given = given.ravel()
        if not isinstance(given, (list, np.ndarray)):
            given = [given]
        if self._kind == "image":
            return map(_image, given)
        return (_samples(row, self._pipeline.feature_extractor.sampling_rate) for row in given)


def _file(row: str | bytes) -> io.BytesIO:
    if isinstance(row, bytes):
        return io.BytesIO(row)
    text = row.partition(",")[2] if row.startswith("data:") else row
    try:
        return io.BytesIO(base64.b64decode("".join(text.split()), validate=True))
    except ValueError:
        raise RequestError("a file must be sent in base64; addresses are not fetched") from None


def _image(row: Any) -> Any:
    from PIL import Image

    if not isinstance(row, (str, bytes)):
        pixels = to_array("image", row, np.dtype(np.uint8))
        if pixels.ndim != 3 or pixels.shape[-1] != 3:
            raise RequestError("an image must be a file, or bytes in the shape [height, width, 3]")
        return Image.fromarray(pixels)
    try:
        # Pillow hands some other formats to programs.
        image = Image.open(_file(row), formats=("JPEG", "PNG", "WEBP", "GIF", "BMP", "TIFF"))
        image.load()
    except OSError:
        raise RequestError("an image is not a whole JPEG, PNG, WebP, GIF, BMP or TIFF") from None
    return image


def _samples(row: Any, rate: int) -> Any:
    if not isinstance(row, (str, bytes)):
        samples = to_array("audio", row, np.dtype(np.float32))
        if samples.ndim != 1:
            raise RequestError(f"a recording must be a file, or a list of samples at {rate} Hz")
        return samples

    import scipy.signal
    import soundfile

    try:
        channels, own_rate = soundfile.read(_file(row), dtype="float32", always_2d=True)
    except soundfile.SoundFileError:
        raise RequestError("a recording is not a WAV, FLAC, Ogg or MP3 file") from None
    common = math.gcd(rate, own_rate)
    return scipy.signal.resample_poly(channels.mean(1), rate // common, own_rate // common)
