"""Waits in a rank and in a worker. Rank 1 holds the interpreter lock meanwhile."""

import ctypes
import multiprocessing
import os
import signal


def load() -> None:
    signal.pause()


def train() -> None:
    signal.pause()


def hold_lock() -> None:
    ctypes.PyDLL(None).pause()


if __name__ == "__main__":
    multiprocessing.get_context("spawn").Process(target=load).start()
    hold_lock() if os.environ["RANK"] == "1" else train()
