"""Lets a program that has chosen its own port for the rendezvous serve its own store.

`TORCHELASTIC_USE_AGENT_STORE` makes every rank a client, because Muster serves the gang's store.
On any other port, the ranks would wait for a server that nobody starts.
"""

from __future__ import annotations

import functools
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


def attach(rendezvous: Any) -> None:
    create = rendezvous._create_c10d_store

    @functools.wraps(create)
    def create_store(hostname: str, port: int, *arguments: Any, **keywords: Any) -> Any:
        # Only torchrun sets this variable, and it serves a store of its own.
        is_under_torchrun = "TORCHELASTIC_ERROR_FILE" in os.environ
        # Programs replace MASTER_PORT, but not this copy of it.
        is_own_port = os.environ.get("PET_MASTER_PORT", str(port)) != str(port)
        has_flag = "TORCHELASTIC_USE_AGENT_STORE" in os.environ
        if is_under_torchrun or not is_own_port or not has_flag:
            return create(hostname, port, *arguments, **keywords)

        flag = os.environ.pop("TORCHELASTIC_USE_AGENT_STORE")
        try:
            return create(hostname, port, *arguments, **keywords)
        finally:
            os.environ["TORCHELASTIC_USE_AGENT_STORE"] = flag

    rendezvous._create_c10d_store = create_store
