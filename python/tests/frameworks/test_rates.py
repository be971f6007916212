"""An edited learning rate gives the schedule of a training that had it from the start."""

import copy

import pytest
import torch
from torch.optim import lr_scheduler

from _muster_hooks.auto_resume import support
from _muster_hooks.auto_resume.rates import LearningRates, groups_of

STEPS = 10


def warm_up_and_decay(optimizer, rate):
    parts = [lr_scheduler.LinearLR(optimizer, 0.1), lr_scheduler.CosineAnnealingLR(optimizer, 20)]
    return lr_scheduler.SequentialLR(optimizer, parts, [5])


SCHEDULES = {
    "lambda": lambda optimizer, rate: lr_scheduler.LambdaLR(optimizer, lambda step: step / 7),
    "step": lambda optimizer, rate: lr_scheduler.StepLR(optimizer, 2),
    "restarts": lambda optimizer, rate: lr_scheduler.CosineAnnealingWarmRestarts(optimizer, 4),
    "one-cycle": lambda optimizer, rate: lr_scheduler.OneCycleLR(optimizer, [rate, 0.5], 30),
    "sequential": warm_up_and_decay,
}


class Start:
    """One start of a script with two parameter groups, of which the second keeps its rate."""

    def __init__(self, schedule, rate):
        groups = [{"params": [torch.zeros(1)], "lr": it} for it in (rate, 0.5)]
        self.optimizer = torch.optim.SGD(groups, lr=1)
        self.scheduler = schedule(self.optimizer, rate)
        self.rates = LearningRates()
        self.rates.note_configured(groups_of([self.optimizer]))

    def train(self, steps):
        used = []
        for _ in range(steps):
            used += [group["lr"] for group in self.optimizer.param_groups]
            used += self.scheduler.get_last_lr()
            self.optimizer.step()
            self.scheduler.step()
        return used

    def resume(self, earlier, request):
        self.optimizer.load_state_dict(earlier.optimizer.state_dict())
        self.scheduler.load_state_dict(copy.deepcopy(earlier.scheduler.state_dict()))
        saved = {**earlier.rates.save(), "request": f"job/{request}"}
        return self.rates.apply_edits(saved, [self.optimizer], [self.scheduler])


@pytest.fixture(autouse=True)
def second_request(monkeypatch, tmp_path):
    monkeypatch.setenv("MUSTER_JOB_UID", "job")
    monkeypatch.setenv("MUSTER_RESUME_REQUEST", "2")
    monkeypatch.setenv("MUSTER_SOCKET", str(tmp_path / "absent"))
    monkeypatch.setattr(support, "_notices", set())


@pytest.mark.parametrize("name", SCHEDULES)
def test_the_schedule_is_scaled(name):
    earlier, later, reference = (Start(SCHEDULES[name], rate) for rate in (0.1, 0.03, 0.03))
    earlier.train(3)
    reference.train(3)
    assert later.resume(earlier, request=1)
    assert later.train(STEPS) == pytest.approx(reference.train(STEPS))


def test_an_unknown_request_is_no_edit(monkeypatch):
    first, second = (Start(SCHEDULES["step"], rate) for rate in (0.1, 0.2))
    monkeypatch.delenv("MUSTER_RESUME_REQUEST")
    assert not second.resume(first, request=1)
    assert second.optimizer.param_groups[0]["lr"] == 0.1


def test_a_restart_keeps_the_rate_and_a_later_edit_is_relative_to_it():
    first, second, third = (Start(SCHEDULES["step"], rate) for rate in (0.1, 0.2, 0.03))
    assert not second.resume(first, request=2)
    assert second.optimizer.param_groups[0]["lr"] == 0.1
    assert third.resume(second, request=1)
    assert third.optimizer.param_groups[0]["lr"] == 0.03


@pytest.mark.parametrize(
    "schedule",
    [
        lambda optimizer, rate: lr_scheduler.CyclicLR(optimizer, rate, 1),
        lambda optimizer, rate: lr_scheduler.CosineAnnealingLR(optimizer, 20, eta_min=rate / 2),
    ],
)
def test_a_scheduler_with_rates_of_its_own_gets_a_warning(capsys, schedule):
    earlier, later = Start(schedule, 0.1), Start(schedule, 0.03)
    assert not later.resume(earlier, request=1)
    assert later.train(STEPS) == earlier.train(STEPS)
    assert f"from 0.1 to 0.03, because {type(later.scheduler).__name__}" in capsys.readouterr().err
