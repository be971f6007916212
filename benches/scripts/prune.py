"""Runs the trials of `early_stopping.rs` with Optuna's MedianPruner, or prints Optuna's version.

prune.py [X]...
"""

import sys

import optuna

EPOCHS = 20


def train(trial: optuna.Trial) -> float:
    x = trial.suggest_float("x", 0.0, 0.5)
    for epoch in range(EPOCHS):
        loss = 3 / (1 + epoch) + x
        trial.report(loss, epoch)
        if trial.should_prune():
            raise optuna.TrialPruned
    return loss


def main() -> None:
    if not sys.argv[1:]:
        print("optuna", optuna.__version__)
        return
    optuna.logging.set_verbosity(optuna.logging.ERROR)
    study = optuna.create_study(pruner=optuna.pruners.MedianPruner())
    for x in sys.argv[1:]:
        study.enqueue_trial({"x": float(x)})
    study.optimize(train, n_trials=len(sys.argv[1:]))
    epochs = sum(len(trial.intermediate_values) for trial in study.trials)
    print(f"{epochs} of {EPOCHS * len(study.trials)} epochs; x={study.best_params['x']}")


if __name__ == "__main__":
    main()
