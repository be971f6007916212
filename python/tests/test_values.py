"""`muster.step` without `muster.init`."""

import json
from types import SimpleNamespace

import muster
from muster import _values
from muster._callbacks import LateValues


def test_every_batch_fits_into_a_message_and_no_value_is_lost():
    values = {f"{index}" + "\x01" * (index % 300): "-1.23457e-100" for index in range(10_000)}
    batches = _values.split(values)
    assert max(len(json.dumps(batch, ensure_ascii=False).encode()) for batch in batches) < 65_000
    assert {name: value for batch in batches for name, value in batch.items()} == values


def test_a_missing_shim_costs_one_warning(monkeypatch, tmp_path, capsys):
    monkeypatch.setenv("MUSTER_SOCKET", str(tmp_path / "absent.sock"))
    monkeypatch.setattr(_values, "_has_failed", False)
    monkeypatch.setattr(muster, "_session", None)
    for step in (1, 2):
        muster.step(step, loss=0.5)
    assert capsys.readouterr().err.count("are not recorded") == 1


def test_names_arrive_in_their_order_so_that_a_limit_drops_the_last(monkeypatch):
    names = []

    def record(_step, values):
        names.extend(values)

    monkeypatch.setattr(muster, "_session", SimpleNamespace(step=record, is_automatic=False))
    monkeypatch.setattr(_values, "report", record)
    values = {"loss": 1, **{f"layer{index}/grad": 1 for index in range(10_000)}}
    muster.step(1, **values)
    assert names == list(values)


def test_an_evaluation_is_reported_at_its_step_and_a_second_one_does_not_replace_it(monkeypatch):
    reports = []
    monkeypatch.setattr(_values, "report", lambda *report: reports.append(report))
    late = LateValues()
    late.report(15, {"eval_loss": 2.1520138, "eval_labels": ["a"]})
    late.report(15, {"eval_loss": 9.0, "test_loss": 3})
    late.report(30, {"eval_loss": 2.5})
    assert reports == [
        (15, {"eval_loss": "2.15201"}),
        (15, {"test_loss": "3"}),
        (30, {"eval_loss": "2.5"}),
    ]
