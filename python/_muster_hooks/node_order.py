"""Gives torchrun's nodes their ranks in the order of the job's replicas.

The c10d rendezvous sorts the nodes by address, and ignores `PET_NODE_RANK`. But programs write
their checkpoints and metrics on rank 0, and a job's claims and logs are those of its first replica.
"""

from __future__ import annotations

import functools
import os

from . import report_failure

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

# The nodes exchange their descriptors with pickle, which keeps this attribute.
REPLICA_ATTRIBUTE = "muster_replica"


def _reorder(ranks: dict[Any, int]) -> None:
    """Reassigns the ranks of a complete rendezvous, unless a node has not named its replica."""
    if all(hasattr(node, REPLICA_ATTRIBUTE) for node in ranks):
        nodes = sorted(ranks, key=lambda node: (getattr(node, REPLICA_ATTRIBUTE), ranks[node]))
        ranks.update({node: rank for rank, node in enumerate(nodes)})


def attach(rendezvous: Any) -> None:
    generator_class = rendezvous._NodeDescGenerator
    executor_class = rendezvous._DistributedRendezvousOpExecutor
    generate = generator_class.generate
    complete = executor_class._mark_rendezvous_complete

    @functools.wraps(generate)
    def generate_with_replica(*arguments: Any, **keywords: Any) -> Any:
        node = generate(*arguments, **keywords)
        try:
            if "PET_NODE_RANK" in os.environ:
                # The descriptor is a frozen data class.
                vars(node)[REPLICA_ATTRIBUTE] = int(os.environ["PET_NODE_RANK"])
        except Exception as error:
            report_failure("the order of torchrun's nodes", error)
        return node

    @functools.wraps(complete)
    def complete_in_order(executor: Any, *arguments: Any, **keywords: Any) -> Any:
        result = complete(executor, *arguments, **keywords)
        try:
            _reorder(executor._state_holder.state.participants)
        except Exception as error:
            report_failure("the order of torchrun's nodes", error)
        return result

    generator_class.generate = generate_with_replica
    executor_class._mark_rendezvous_complete = complete_in_order
