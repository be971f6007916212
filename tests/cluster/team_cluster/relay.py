"""Relays port 9000 to the same port of a host. Downloads wait until the file `go` exists."""

import asyncio
import os
import sys


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(1 << 16):
        if data.startswith(b"GET /runs/set/"):
            print("holding", flush=True)
            while not os.path.exists("go"):
                await asyncio.sleep(0.05)
        writer.write(data)
    writer.close()


async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    answers, requests = await asyncio.open_connection(sys.argv[1], 9000)
    await asyncio.gather(forward(reader, requests), forward(answers, writer))


async def main() -> None:
    server = await asyncio.start_server(relay, port=9000)
    print("listening", flush=True)
    await server.serve_forever()


asyncio.run(main())
