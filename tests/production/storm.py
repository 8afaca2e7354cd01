"""A fleet that comes back: `storm.py CA TOKEN_FILE COUNT ADDRESS...` opens so many connections to each Redis port.

All log in and read, and stay open until the last has its answer. Exits with 1 if one was refused or closed.
"""

import asyncio
import resource
import ssl
import sys
from collections import Counter
from pathlib import Path

ca, token_file, count, *addresses = sys.argv[1:]
context = ssl.create_default_context(cafile=ca)
request = f"AUTH web {Path(token_file).read_text().strip()}\r\nEXISTS shop:count:0\r\n".encode()
connections: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []
# This one process plays the whole fleet. With more handshakes at once, it would itself take longer than a node waits for one.
logging_in = asyncio.Semaphore(500)


async def visit(address: str) -> str:
    try:
        async with logging_in:
            reader, writer = await asyncio.open_connection(address, 7501, ssl=context)
            connections.append((reader, writer))
            writer.write(request)
            return repr(await reader.readline() + await reader.readline())
    except OSError as error:
        return repr(error)


async def main() -> None:
    outcomes = Counter(await asyncio.wait_for(asyncio.gather(*(visit(it) for _ in range(int(count)) for it in addresses)), 120))
    if set(outcomes) != {repr(b"+OK\r\n:1\r\n")}:
        sys.exit(f"the connections got {dict(outcomes)}")
    if closed := sum(reader.at_eof() for reader, _ in connections):
        sys.exit(f"{closed} connections were closed")


resource.setrlimit(resource.RLIMIT_NOFILE, 2 * (resource.getrlimit(resource.RLIMIT_NOFILE)[1],))
asyncio.run(main())
