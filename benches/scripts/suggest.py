"""Optuna's samplers, asked over pipes: a search is one line of JSON, then a line of parameters answers each value."""

import json
import sys
from typing import Any

import optuna
from optuna.distributions import (
    BaseDistribution,
    CategoricalDistribution,
    FloatDistribution,
    IntDistribution,
)
from optuna.samplers import BaseSampler, CmaEsSampler, GPSampler, QMCSampler, RandomSampler, TPESampler


def sampler(name: str, seed: int) -> BaseSampler:
    match name:
        case "random":
            return RandomSampler(seed=seed)
        case "sobol":
            return QMCSampler(seed=seed, scramble=True)
        case "tpe" | "multivariate-tpe":
            return TPESampler(seed=seed)
        case "cmaes":
            return CmaEsSampler(seed=seed)
        case _:
            return GPSampler(seed=seed)


def distribution(parameter: dict[str, Any]) -> BaseDistribution:
    if parameter["list"]:
        return CategoricalDistribution(parameter["list"])
    low, high, log = float(parameter["min"]), float(parameter["max"]), parameter["log"]
    if parameter["whole"]:
        return IntDistribution(int(low), int(high), log=log, step=int(parameter["step"] or 1))
    return FloatDistribution(low, high, log=log)


def main() -> None:
    optuna.logging.set_verbosity(optuna.logging.ERROR)
    for line in sys.stdin:
        search = json.loads(line)
        space = {parameter["name"]: distribution(parameter) for parameter in search["parameters"]}
        study = optuna.create_study(sampler=sampler(search["sampler"], search["seed"]))
        for _ in range(search["trials"]):
            trial = study.ask(space)
            print(json.dumps({name: str(value) for name, value in trial.params.items()}), flush=True)
            study.tell(trial, float(sys.stdin.readline()))


if __name__ == "__main__":
    main()
