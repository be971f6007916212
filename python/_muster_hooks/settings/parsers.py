"""The hooks in the libraries that parse settings.

Each wraps a function that returns before the program goes on, so it is in none of the training's
stacks. Libraries and launchers parse too; of argparse, click and absl only the user's code counts.
"""

from __future__ import annotations

import functools
import sys

from ..observer.place import is_users
from . import Parse, end_job, guarded, note
from .values import fields_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import FrameType
    from typing import Any


def attach(module: Any) -> None:
    library = module.__name__.partition(".")[0]
    if library == "argparse":
        parsers = _Argparse(module)
        for name in ("parse_known_args", "parse_known_intermixed_args"):
            _after(module.ArgumentParser, name, parsers.note)
    elif library == "hydra":
        _after(module.JobReturn, "__setattr__", _note_hydra)
    elif library == "transformers":
        for name in ("parse_args_into_dataclasses", "parse_dict"):
            _after(module.HfArgumentParser, name, _note_dataclasses)
    elif library == "absl":
        _after(module.FlagValues, "__call__", _note_flags)
    elif library == "click":
        _after(module.Command, "parse_args", _note_click)
    elif module.__name__.endswith(".cli"):
        _after(module.LightningCLI, "parse_arguments", _note_lightning_cli)
    else:
        _after(module.Strategy, "connect", _note_lightning)


def _after(owner: Any, name: str, observe: Callable[..., None]) -> None:
    """Calls `observe` with the result and the arguments after each call of a method."""
    original = getattr(owner, name)

    @functools.wraps(original)
    def observed(*arguments: Any, **options: Any) -> Any:
        result = original(*arguments, **options)
        guarded(observe, result, *arguments, **options)
        return result

    setattr(owner, name, observed)


def _subset(members: dict[str, Any], names: tuple[str, ...]) -> dict[str, Any]:
    """Programs also keep their state and what they have read in the object with their settings."""
    return {name: members[name] for name in names if name in members}


class _Argparse:
    def __init__(self, module: Any) -> None:
        self._module = module
        self._rest: object = None

    def note(self, result: Any, parser: Any, args: Any = None, *_: Any, **__: Any) -> None:
        namespace, rest = result
        if not self._is_called_by_user() or not hasattr(namespace, "__weakref__"):
            return
        # What an earlier parser has left over are the real arguments, even if there are none.
        has_only_defaults = type(args) in (list, tuple) and not args and args is not self._rest
        self._rest = rest
        members = vars(namespace)
        names = tuple(members)
        parse = Parse(lambda: _subset(members, names), namespace)
        note(("argparse", frozenset(names)), parse, has_only_defaults=has_only_defaults)

    def _is_called_by_user(self) -> bool:
        frame: FrameType | None = sys._getframe()
        own = (vars(self._module), globals(), guarded.__globals__)
        while frame is not None and any(frame.f_globals is it for it in own):
            # The parser of a subcommand has only a part of the values.
            if frame.f_code.co_name == "__call__":
                return False
            frame = frame.f_back
        return frame is not None and is_users(frame.f_code.co_filename)


def _note_hydra(_: Any, job: Any, name: str, config: Any) -> None:
    """Hydra keeps the object that it gives to the program, once for each job of a multirun."""
    if name == "cfg" and config is not None:
        end_job("hydra")
        note("hydra", Parse(lambda: config))


def _note_dataclasses(results: Any, *_: Any, **__: Any) -> None:
    for result in results:
        if hasattr(type(result), "__dataclass_fields__"):
            names = tuple(fields_of(result))
        else:
            # The further options of the parser, or the list of unknown arguments.
            names = tuple(getattr(result, "__dict__", ()))
        if names and hasattr(result, "__weakref__"):
            note(id(type(result)), Parse(functools.partial(_subset, vars(result), names), result))


def _note_flags(_: Any, values: Any, *__: Any, **___: Any) -> None:
    flags = [
        flag
        for name, defined in values.flags_by_module_dict().items()
        # The name of the main module is the path of its file.
        if is_users(getattr(sys.modules.get(name), "__file__", None) or name)
        for flag in defined
    ]
    note(("absl", id(values)), Parse(lambda: {flag.name: flag.value for flag in flags}))


def _note_click(_: Any, command: Any, ctx: Any, *__: Any, **___: Any) -> None:
    function = command.callback
    while hasattr(function, "__wrapped__"):
        function = function.__wrapped__
    code = getattr(function, "__code__", None)
    if code is not None and is_users(code.co_filename):
        typed_unseen = {it.name for it in command.params if getattr(it, "hide_input", False)}
        names = tuple(name for name in ctx.params if name not in typed_unseen)
        note(("click", command.name), Parse(functools.partial(_subset, ctx.params, names), ctx))


def _note_lightning(_: Any, strategy: Any, model: Any) -> None:
    trainer = vars(model).get("_trainer")
    for key, owner in [("data", getattr(trainer, "datamodule", None)), ("model", model)]:
        if (hparams := getattr(owner, "_hparams", None)) is not None:
            note(("lightning", key), Parse(functools.partial(_same, hparams), owner))


def _note_lightning_cli(_: Any, cli: Any, *__: Any, **___: Any) -> None:
    """The options of a subcommand, such as `fit --model.lr`, are named without it."""
    config = vars(cli.config)
    own = config[config["subcommand"]] if "subcommand" in config else config
    note(("lightning", "cli"), Parse(functools.partial(_same, own)))


def _same(value: Any) -> Any:
    return value
