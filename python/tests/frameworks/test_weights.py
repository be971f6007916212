"""The check of all weights, which precedes each save."""

import pytest
import torch

from _muster_hooks.observer.hooks import Observer
from _muster_hooks.observer.samples import Sampler
from _muster_hooks.observer.weights import finiteness


def check(tensor):
    observer = Observer(torch)
    observer.sampler = Sampler(observer)
    optimizer = torch.optim.SGD([torch.nn.Parameter(tensor)])
    observer.optimizers[id(optimizer)] = optimizer
    return finiteness(observer)


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (1e9, "finite"),
        (-1e38, "finite"),
        (1e20, "not_finite"),
        (-torch.inf, "not_finite"),
        (torch.nan, "not_finite"),
    ],
)
def test_a_single_weight_decides(value, expected, dtype):
    tensor = torch.zeros(30, 40, dtype=dtype)
    tensor[7, 9] = value
    assert check(tensor) == expected


def test_weights_that_are_not_contiguous_are_not_copied():
    tensor = torch.zeros(8, 8, 3, 3).to(memory_format=torch.channels_last)
    check(tensor)
    with torch.profiler.profile(profile_memory=True) as profile:
        assert check(tensor) == "finite"
    assert max(event.cpu_memory_usage for event in profile.events()) < tensor.nbytes


def test_weights_that_torch_cannot_compare_are_unknown():
    assert check(torch.zeros(4, dtype=torch.float8_e4m3fn)) is None
