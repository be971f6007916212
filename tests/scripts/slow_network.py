"""Delays every packet routed through a device, keeping their order: DEVICE MILLISECONDS JITTER."""

import collections
import fcntl
import os
import random
import select
import struct
import sys
import time

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000

device = sys.argv[1].encode()
delay, jitter = (float(text) / 1000 for text in sys.argv[2:])
tunnel = os.open("/dev/net/tun", os.O_RDWR)
fcntl.ioctl(tunnel, TUNSETIFF, struct.pack("16sH22x", device, IFF_TUN | IFF_NO_PI))
print("ready", flush=True)

held = collections.deque()
while True:
    wait = max(0, held[0][0] - time.monotonic()) if held else None
    if select.select([tunnel], [], [], wait)[0]:
        packet = os.read(tunnel, 1 << 16)
        due = time.monotonic() + delay + random.uniform(-jitter, jitter)
        held.append((max(due, held[-1][0] if held else 0), packet))
    while held and held[0][0] <= time.monotonic():
        os.write(tunnel, held.popleft()[1])
