"""OpenAI's `frequency_penalty` and `presence_penalty`, which `generate` of transformers lacks."""

from __future__ import annotations

from typing import Any

FIELDS = ("frequency_penalty", "presence_penalty")


class Penalties:
    """Lowers the logits of the tokens that one answer has so far. Its prompt does not count."""

    def __init__(self, frequency: float, presence: float) -> None:
        self._frequency = frequency
        self._presence = presence
        self._prompt_length: int | None = None

    def __call__(self, input_ids: Any, scores: Any) -> Any:
        if self._prompt_length is None:
            self._prompt_length = input_ids.shape[1]
        answer = input_ids[:, self._prompt_length :]
        counts = scores.new_zeros(scores.shape)
        counts.scatter_add_(1, answer, scores.new_ones(answer.shape))
        return scores - self._frequency * counts - self._presence * (counts > 0)


def with_processor(settings: dict[str, Any]) -> dict[str, Any]:
    """Replaces the penalties among the arguments of one call of `generate` by a processor."""
    frequency, presence = (float(settings.get(name) or 0) for name in FIELDS)
    arguments = {name: value for name, value in settings.items() if name not in FIELDS}
    if frequency or presence:
        arguments["logits_processor"] = [Penalties(frequency, presence)]
    return arguments
