"""The settings that the hooks read from the real parsers, in programs that behave as before."""

import subprocess
import sys
from textwrap import dedent

import pytest
from replica import Replica


@pytest.fixture
def replica(tmp_path):
    return Replica(tmp_path)


def reports(replica, program, arguments="", code=0, **variables):
    """Runs a program with and without the hooks, and returns what the hooks have reported."""
    (replica.project / "train.py").write_text(dedent(program))
    observed, plain = (
        subprocess.run(
            [sys.executable, "train.py", *arguments.split()],
            cwd=replica.project,
            env={**hooks, **variables},
            capture_output=True,
            text=True,
        )
        for hooks in (replica.variables, {})
    )
    assert plain.returncode == code, plain.stderr
    assert vars(observed) == vars(plain)
    messages = replica.messages()
    assert "failure" not in messages, messages
    return messages.get("settings", [])


def settings(*arguments, **options):
    return reports(*arguments, **options)[-1]["values"]


def test_argparse_gives_defaults_short_options_subcommands_and_later_changes(replica):
    program = """
        import argparse, pathlib
        def main():
            parser = argparse.ArgumentParser()
            parser.add_argument("-b", "--batch-size", type=int)
            parser.add_argument("--lr", type=float)
            parser.add_argument("--out", type=pathlib.Path, default="out")
            fit = parser.add_subparsers(dest="command").add_parser("fit")
            fit.add_argument("--betas", nargs=2, type=float, default=(0.9, float("inf")))
            args = parser.parse_args()
            defaults = parser.parse_args([])
            args.lr = (args.lr or 0.25) * 4
            args.state = "not a setting"
        main()
    """
    expected = {"batch_size": 64, "lr": 1, "out": "out", "command": "fit", "betas": [0.9, "inf"]}
    assert settings(replica, program, "-b 64 fit") == expected


def test_of_two_parses_the_later_counts_even_if_no_argument_is_left(replica):
    program = """
        import argparse
        parser = argparse.ArgumentParser()
        parser.add_argument("--lr", default=0.1)
        first, rest = parser.parse_known_args()
        parser.set_defaults(lr=0.2)
        args = parser.parse_args(rest)
    """
    assert settings(replica, program) == {"lr": 0.2}


def test_no_code_of_the_program_runs_and_its_files_are_closed_as_before(replica):
    program = """
        import argparse
        class Loud:
            def __repr__(self): print("repr")
            def __getattr__(self, name): print(name)
        def main():
            parser = argparse.ArgumentParser()
            parser.add_argument("--log", type=lambda name: open(name, "w"), default="log")
            parser.add_argument("--object", default=Loud())
            parser.add_argument("--name", default="\\udc80")
            parser.add_argument("--large", default=[10**400, "a" * 5000])
            parser.parse_args().log.write("flushed")
        main()
        print(open("log").read())
    """
    assert settings(replica, program) == {"name": "?"}


def test_a_refused_option_and_the_parsers_of_libraries_and_other_ranks_give_nothing(tmp_path):
    parse = "import argparse; p = argparse.ArgumentParser(); p.add_argument('-a'); p.parse_args()"
    library = "import calendar; calendar.main(['2000']); import click, absl.app"
    cases = [(parse, "-a", 2, {}), (library, "", 0, {}), (parse, "", 0, {"LOCAL_RANK": "1"})]
    for index, (program, arguments, code, variables) in enumerate(cases):
        (tmp_path / str(index)).mkdir()
        replica = Replica(tmp_path / str(index))
        assert reports(replica, program, arguments, code, **variables) == []


def test_a_report_fits_into_a_line_and_names_the_variables_with_its_values(replica):
    program = """
        import argparse, os
        parser = argparse.ArgumentParser()
        parser.add_argument("--tracker", default=os.environ["API_KEY"])
        parser.set_defaults(table={str(number): "é" * 900 for number in range(1000)})
        parser.parse_args()
    """
    report = reports(replica, program, API_KEY="12345678")[-1]
    assert report["variables"] == [["tracker", "API_KEY"]]
    assert 1 < len(report["values"]) < 10


HYDRA = """
    import hydra, omegaconf
    omegaconf.OmegaConf.register_new_resolver("loud", lambda: print("resolved"))
    @hydra.main(config_path="conf", config_name="config", version_base=None)
    def main(config):
        config.epochs *= 2
        print(config.model.lr, config.model.seed)
        assert config.model.lr < 1
    main()
"""


def write_configuration(replica):
    folder = replica.project / "conf"
    (folder / "model").mkdir(parents=True)
    (folder / "config.yaml").write_text(
        "defaults: [model: small, _self_, override hydra/hydra_logging: none,\n"
        "  override hydra/job_logging: none]\n"
        "seed: 7\nepochs: 1\nkey: ${oc.env:KEY}\nloud: ${loud:}\nalias: ${key}"
    )
    (folder / "model/small.yaml").write_text("lr: 0.1\nseed: ${seed}\nwidth: 8")
    (folder / "model/large.yaml").write_text("lr: 0.2\nseed: ${seed}\n_target_: a.B")


def test_hydra_gives_its_groups_and_overrides_and_resolves_nothing(replica):
    write_configuration(replica)
    assert settings(replica, HYDRA, "model=large model.lr=0.7", KEY="secret") == {
        "model.lr": 0.7,
        "model.seed": 7,
        "model._target_": "a.B",
        "seed": 7,
        "epochs": 2,
        "key": "${oc.env:KEY}",
        "loud": "${loud:}",
        "alias": "${key}",
    }


def test_a_multirun_gives_no_value_that_only_some_of_its_jobs_had(replica):
    write_configuration(replica)
    values = settings(replica, HYDRA, "-m model=small,large epochs=1,2")
    assert {name: values[name] for name in values if "$" not in str(values[name])} == {
        "model.lr": "varied: 0.1, 0.2",
        "model.seed": 7,
        "model.width": "varied: 8, unset",
        "model._target_": "varied",
        "seed": 7,
        "epochs": "varied: 2, 4",
    }


def test_the_traceback_of_a_hydra_program_stays_the_same(replica):
    write_configuration(replica)
    assert settings(replica, HYDRA, "model.lr=5", code=1)["model.lr"] == 5


def test_absl_gives_only_the_flags_of_the_program(replica):
    program = """
        from absl import app, flags
        flags.DEFINE_float("lr", 0.1, "")
        flags.DEFINE_list("layers", "1,2", "")
        app.run(lambda _: print(flags.FLAGS.lr))
    """
    assert settings(replica, program, "--lr 0.5") == {"lr": 0.5, "layers": ["1", "2"]}


def test_click_gives_groups_and_variables_but_no_hidden_input(replica):
    program = """
        import click
        @click.group()
        @click.option("--seed", default=1)
        def main(seed): pass
        @main.command()
        @click.option("--lr", type=float, envvar="RATE")
        @click.option("--pin", hide_input=True, default="1234")
        @click.pass_context
        def fit(context, lr, pin): print(lr)
        main()
    """
    assert settings(replica, program, "fit", RATE="0.5") == {"seed": 1, "lr": 0.5}
