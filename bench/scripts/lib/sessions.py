"""sessions.py COUNT: opens sessions, prints the shard that keeps them, and keeps them alive until it is killed."""

import asyncio
import itertools
import sys
import time

from node import BASE_PORT, http

CONNECTIONS = 100
INTERVAL_S = 2


async def ask(stream: tuple[asyncio.StreamReader, asyncio.StreamWriter], command: str) -> bytes:
    stream[1].write(command.encode() + b"\r\n")
    return await asyncio.wait_for(stream[0].readline(), INTERVAL_S)


async def keep_alive(count: int, first_node: int, opened: asyncio.Queue[None]) -> None:
    """Keeps its sessions alive one after another, evenly spread. After a failure it goes on at the next node."""
    ids: list[int] = []
    turn, due = 0, time.monotonic()
    for node in itertools.count(first_node):
        try:
            stream = await asyncio.open_connection("127.0.0.1", BASE_PORT + 21 + node % 3)
            while len(ids) < count:
                ids.append(int((await ask(stream, "SESSION OPEN 10000"))[1:]))
                opened.put_nowait(None)
            # One that is lost is missed in the end.
            while (await ask(stream, f"SESSION KEEPALIVE {ids[turn % count]}")).startswith((b"+OK", b"-NOSESSION")):
                turn, due = turn + 1, max(due + INTERVAL_S / count, time.monotonic() - INTERVAL_S)
                await asyncio.sleep(due - time.monotonic())
        except (OSError, asyncio.TimeoutError):
            await asyncio.sleep(0.1)


async def main(count: int) -> None:
    opened: asyncio.Queue[None] = asyncio.Queue()
    shares = [len(range(number, count, CONNECTIONS)) for number in range(min(count, CONNECTIONS))]
    clients = asyncio.gather(*(keep_alive(share, number, opened) for number, share in enumerate(shares)))
    for _ in range(count):
        await asyncio.wait_for(opened.get(), 30)
    connection = http(1)
    connection.request("GET", "/v1/kv/%7Bsteadfast%7D")
    print(connection.getresponse().headers["Steadfast-Shard"], flush=True)
    await clients


asyncio.run(main(int(sys.argv[1])))
