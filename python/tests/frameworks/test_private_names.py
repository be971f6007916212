"""The private names in the hooks' README agree with the sources and with the libraries."""

import ast
import importlib
import importlib.metadata
import platform
import re
import subprocess
import sys

import lightning
import pytest
import torch
import trainings
from packaging.requirements import Requirement
from replica import PACKAGE, Replica

PRIVATE_NAME = re.compile(r"_[A-Za-z]\w*")
# These only look like private names of others: they are Muster's own, or the ends of variables.
OWN_NAMES = {"_id", "_muster_hooks", "_prefers_background", "_Value"}
OWN_NAMES |= {"_folder", "_own", "_shared"}
OWN_NAMES |= {"_CACHE", "_CACHE_DIR", "_CACHE_HOME"}
# These are in other environments: those of `test_settings.py`, and of the tests of curves and MPI.
ABSENT_LIBRARIES = ("absl", "deepspeed", "hydra", "keras", "omegaconf", "tf_keras")


def table():
    """Returns the owner, the name and the condition of each entry."""
    section = (PACKAGE / "README.md").read_text().split("## Private names")[1]
    rows = [line.split("|")[1:-1] for line in section.splitlines() if line.startswith("| `")]
    return [
        (owner.strip("` "), name.strip("`"), condition.strip("` "))
        for owner, names, condition in rows
        for name in names.split()
    ]


def sources():
    """Returns the package's files, and the private modules of `muster` that they import."""
    own = sorted(PACKAGE.rglob("*.py"))
    imports = re.findall(r"^from muster\b.*", "".join(it.read_text() for it in own), re.MULTILINE)
    names = sorted(set(PRIVATE_NAME.findall(" ".join(imports))))
    shared = [PACKAGE.parent / "muster" / f"{name}.py" for name in names]
    return own + [path for path in shared if path.exists()]


def names_in(node):
    """Returns what a node may name in another object: as an attribute, an import or a string."""
    if isinstance(node, ast.Attribute):
        is_own = isinstance(node.value, ast.Name) and node.value.id == "self"
        return [] if is_own else [node.attr]
    if isinstance(node, ast.keyword):
        return [node.arg or ""]
    if isinstance(node, ast.Import):
        return [part for it in node.names for part in it.name.split(".")]
    if isinstance(node, ast.ImportFrom) and not node.level and not node.module.startswith("muster"):
        return node.module.split(".") + [it.name for it in node.names]
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        return re.split("[ .]", node.value) if re.fullmatch(r"[\w .]+", node.value) else []
    return []


def test_the_table_has_the_private_names_of_the_sources():
    nodes = (node for path in sources() for node in ast.walk(ast.parse(path.read_bytes())))
    used = {name for node in nodes for name in names_in(node) if PRIVATE_NAME.fullmatch(name)}
    assert used - OWN_NAMES == {name for _, name, _ in table()}


@pytest.fixture(scope="module")
def owners(tmp_path_factory):
    """Returns the modules and the objects with which an owner in the table may begin."""
    folder = str(tmp_path_factory.mktemp("trainings"))
    modules = ("_socket", "atexit", "importlib", "lightning", "os", "sys", "torch", "transformers")
    found = {name: importlib.import_module(name) for name in modules}
    strategy = lightning.Trainer(accelerator="cpu", strategy="ddp_spawn", logger=False).strategy
    found.update(
        enum_member=re.IGNORECASE,
        transformers_trainer=trainings.with_transformers(folder),
        evaluating_trainer=evaluating_trainer(folder),
        data_loader=torch.utils.data.DataLoader([0], num_workers=1),
        lightning_trainer=trainings.with_lightning(folder),
        fabric=lightning.Fabric(accelerator="cpu"),
        batch_size_finder=lightning.pytorch.callbacks.BatchSizeFinder(),
        learning_rate_finder=lightning.pytorch.callbacks.LearningRateFinder(),
        spawning_launcher=strategy.launcher,
    )
    trainings.join_group()
    yield {**found, **objects_of_torch()}
    torch.distributed.destroy_process_group()


def evaluating_trainer(folder):
    import transformers

    options = {"dataloader_num_workers": 1, "dataloader_persistent_workers": True}
    arguments = transformers.TrainingArguments(folder, use_cpu=True, report_to="none", **options)
    trainer = transformers.Trainer(trainings.network(), arguments, eval_dataset=[{}])
    trainer.get_eval_dataloader()
    return trainer


def objects_of_torch():
    from torch.distributed.elastic.rendezvous import dynamic_rendezvous
    from torch.distributed.fsdp import FullyShardedDataParallel
    from torch.distributed.optim import _apply_optimizer_in_backward
    from torch.distributed.tensor import DeviceMesh, distribute_tensor

    cpu = torch.device("cpu")
    flat = FullyShardedDataParallel(trainings.network(), device_id=cpu)
    flattened = FullyShardedDataParallel(trainings.network(), device_id=cpu, use_orig_params=True)
    parameter = torch.nn.Parameter(torch.zeros(1))
    _apply_optimizer_in_backward(torch.optim.SGD, [parameter], {"lr": 1})
    scheduler = torch.optim.lr_scheduler.StepLR(torch.optim.SGD([torch.zeros(1)], lr=1), 1)
    executor = dynamic_rendezvous._DistributedRendezvousOpExecutor(None, None, None)
    return {
        "dynamic_rendezvous": dynamic_rendezvous,
        "rendezvous_executor": executor,
        "chained_scheduler": torch.optim.lr_scheduler.ChainedScheduler([scheduler]),
        "compiled_model": torch.compile(trainings.network(), backend="eager"),
        "parallel_model": trainings.with_torch(),
        "distributed_tensor": distribute_tensor(torch.zeros(1), DeviceMesh("cpu", [0])),
        "flat_parameter": next(flat.parameters()),
        "flattened_parameter": next(flattened.parameters()),
        "parameter_with_optimizer": parameter,
    }


def holds(condition):
    if not condition:
        return True
    requirement = Requirement(condition)
    if requirement.name in ABSENT_LIBRARIES:
        return False
    is_python = requirement.name == "python"
    version = (
        platform.python_version() if is_python else importlib.metadata.version(requirement.name)
    )
    return requirement.specifier.contains(version, prereleases=True)


@pytest.mark.parametrize(
    ("owner", "name"), [(owner, name) for owner, name, condition in table() if holds(condition)]
)
def test_the_name_exists(owners, owner, name):
    found = eval(owner, dict(owners))
    assert name in found if found is sys.modules else hasattr(found, name)


def test_the_modules_for_which_the_hooks_wait_exist(tmp_path):
    program = "from _muster_hooks.attachments import ATTACHMENTS; print(*ATTACHMENTS)"
    variables = {**Replica(tmp_path).variables, "MUSTER_AUTO_RESUME": "1"}
    output = subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, env=variables)
    libraries = [name for name in output.decode().split() if not name.startswith(ABSENT_LIBRARIES)]
    assert "transformers.trainer" in libraries
    for library in libraries:
        importlib.import_module(library)
