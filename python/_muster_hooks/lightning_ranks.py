"""Lets Lightning and Fabric start their own ranks, as they do without Muster.

With torchrun's variables, they assume that all ranks exist already, and refuse a second device.
The variables are removed only in that case, and in a job of one process. Other programs keep them.
"""

from __future__ import annotations

import os
import sys

from . import report_failure

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

# The ranks that Lightning starts would inherit these. The address and the free port stay.
RANK_VARIABLES = (
    "GROUP_RANK",
    "GROUP_WORLD_SIZE",
    "LOCAL_RANK",
    "LOCAL_WORLD_SIZE",
    "RANK",
    "ROLE_RANK",
    "ROLE_WORLD_SIZE",
    "TORCHELASTIC_RUN_ID",
    "WORLD_SIZE",
)


def attach(module: Any) -> None:
    """Takes the module of the connector that chooses the devices of a Trainer or a Fabric."""
    names = ("_AcceleratorConnector", "AcceleratorConnector", "_Connector")
    connector = next(getattr(module, name) for name in names if hasattr(module, name))
    original = connector._choose_and_init_cluster_environment

    def choose(self: Any) -> Any:
        try:
            if _is_only_process() and _needs_more_ranks(self, module):
                for name in RANK_VARIABLES:
                    os.environ.pop(name, None)
        except Exception as error:
            report_failure("Lightning", error)
        environment = original(self)
        try:
            if not environment.creates_processes_externally and _has_several_ranks(self):
                _divide_threads(len(self._parallel_devices))
        except Exception as error:
            report_failure("Lightning", error)
        return environment

    connector._choose_and_init_cluster_environment = choose


def _divide_threads(ranks: int) -> None:
    """Lightning does this only without `OMP_NUM_THREADS`, and with all cores of the machine."""
    # Without this variable, another Trainer or a rank does not divide the threads again.
    chosen = os.environ.pop("MUSTER_THREADS", None)
    if chosen is not None and chosen == os.environ.get("OMP_NUM_THREADS"):
        share = max(int(chosen) // ranks, 1)
        os.environ["OMP_NUM_THREADS"] = str(share)
        sys.modules["torch"].set_num_threads(share)


def _is_only_process() -> bool:
    """Whether the variables are Muster's, and describe one process that has joined no group."""
    distributed = sys.modules["torch"].distributed
    return (
        os.environ.get("WORLD_SIZE") == "1"
        and os.environ.get("TORCHELASTIC_RUN_ID", "") == os.environ.get("MUSTER_JOB_UID")
        # An elastic gang has a store, even while it has one replica.
        and "TORCHELASTIC_USE_AGENT_STORE" not in os.environ
        and distributed.is_available()
        and not distributed.is_initialized()
    )


def _needs_more_ranks(connector: Any, module: Any) -> bool:
    environment = connector._cluster_environment_flag
    return (
        _has_several_ranks(connector)
        and connector._num_nodes_flag == 1
        and (environment is None or type(environment) is module.LightningEnvironment)
    )


def _has_several_ranks(connector: Any) -> bool:
    """Whether this node is to have more than one process."""
    strategy = connector._strategy_flag
    # This strategy drives all devices from one process.
    is_data_parallel = strategy == "dp" or type(strategy).__name__ == "DataParallelStrategy"
    return len(connector._parallel_devices) > 1 and not is_data_parallel
