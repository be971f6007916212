"""Makes seeded random calls of the module, and checks two invariants after each of them.

Nothing is deleted unless `keep` or a later commit allows it, and whatever is reported as committed
is in a checkpoint, with its checksum.
"""

import hashlib
import json
import random
import sys
from collections import Counter
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import muster

KEEP = 3
CALLS = 150
PINS = ["best", "first"]


@dataclass
class Save:
    step: int
    files: dict[Path, str]


seed = int(sys.argv[1])
chance = random.Random(seed)
committed: list[Save] = []
uncommitted: list[Save] = []
pins: dict[str, Save] = {}
outcomes: Counter[str] = Counter()


def save(number: int, step: int, is_backwards: bool) -> None:
    name = f"late-{number}" if is_backwards else chance.choice(["model", "state", "deep/file"])
    text = f"call {number}"
    ending = chance.choice(["plain", "plain", "future", "failed future", "exception"])
    pin = chance.choice([None, None, *PINS])
    future: Future[None] = Future()
    with suppress(KeyError), muster.checkpoint(step) as ckpt:
        path = ckpt.path(name)
        if pin:
            ckpt.pin(pin)
        if "future" in ending:
            ckpt.wait_for(future)
        else:
            path.write_text(text)
        if ending == "exception":
            raise KeyError
    if "future" in ending:
        path.write_text(text)
        if ending == "future":
            future.set_result(None)
        else:
            future.set_exception(OSError("the disk has failed"))
    assert ckpt.committed == (not is_backwards and ending in ("plain", "future")), (number, ending)
    new = Save(step, {path: text})
    if not ckpt.committed:
        outcomes["backwards" if is_backwards else ending] += 1
        uncommitted.append(new)
        return
    folder = path.parents[name.count("/")]
    if committed and committed[-1].step == step:
        outcomes["repeated"] += 1
        for earlier, earlier_text in committed[-1].files.items():
            earlier_name = "deep/file" if earlier.name == "file" else earlier.name
            new.files.setdefault(folder / earlier_name, earlier_text)
    manifest = json.loads((folder / ".muster/0.json").read_text())
    assert {folder / file["name"]: file["sha256"] for file in manifest} == {
        file: hashlib.sha256(content.encode()).hexdigest() for file, content in new.files.items()
    }
    committed.append(new)
    uncommitted.clear()
    if pin:
        pins[pin] = new
    kept = {id(save) for save in [*committed[-KEEP:], *pins.values()]}
    assert len(list(folder.parent.glob("step-*"))) == len(kept), number


def change_pin() -> None:
    name = chance.choice(PINS)
    if committed and chance.random() < 0.7:
        step = chance.choice(committed[-KEEP:]).step
        muster.pin(step, name)
        pins[name] = [save for save in committed if save.step == step][-1]
    else:
        muster.unpin(name)
        pins.pop(name, None)


muster.init(keep=KEEP)
highest = 10
save(-1, highest, is_backwards=False)
for number in range(CALLS):
    action = chance.choice(["next", "next", "same", "same", "earlier", "pin"])
    if action == "pin":
        change_pin()
    elif action == "earlier":
        save(number, highest - chance.randint(1, 3), is_backwards=True)
    else:
        highest += action == "next"
        muster.step(highest)
        save(number, highest, is_backwards=False)
    for protected in [*committed[-KEEP:], *pins.values(), *uncommitted[-KEEP:]]:
        for path, text in protected.files.items():
            assert path.read_text() == text, (seed, number, path)
assert set(outcomes) == {"backwards", "failed future", "exception", "repeated"}, outcomes
