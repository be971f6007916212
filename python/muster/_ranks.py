"""The position of this process in its job."""

from __future__ import annotations

import os
import sys
from dataclasses import dataclass


@dataclass(frozen=True)
class Ranks:
    """This process's rank and the number of processes, in the job and in its replica."""

    rank: int = 0
    size: int = 1
    local_rank: int = 0
    local_size: int = 1

    @staticmethod
    def from_environment() -> Ranks:
        torch_variables = ["RANK", "WORLD_SIZE", "LOCAL_RANK", "LOCAL_WORLD_SIZE"]
        if all(name in os.environ for name in torch_variables):
            return Ranks(*(int(os.environ[name]) for name in torch_variables))
        return Ranks(int(os.environ["MUSTER_RANK"]), int(os.environ["MUSTER_GANG_SIZE"]))

    def warn(self, text: str, *, in_every_process: bool = False) -> None:
        """Prints a warning, by default in only one process of each replica."""
        if in_every_process or self.local_rank == 0:
            sys.stderr.write(f"muster: {text}\n")
            sys.stderr.flush()


def is_first_in_replica() -> bool:
    """Needs no session. Scripts set LOCAL_RANK to -1 to say that they are not distributed."""
    return os.environ.get("LOCAL_RANK", "0") in ("0", "-1")
