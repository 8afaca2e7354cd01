"""Has a library of Python put, get, list and compare-and-set, and tells what came of it.

    load.py requests|httpx|aiohttp NAME UNTIL NODE...     until this Unix time; then see report.py

Each key has one writer, which counts up. So a read must show the very value that was acknowledged last. After a
write of which nobody knows what became of it the writer takes a new key."""
import asyncio
import re
import sys
import time

library, name, until, nodes = sys.argv[1], sys.argv[2], float(sys.argv[3]), sys.argv[4:]
sent = 0

def say(*words):
    print(*words, sep="\t", flush=True)

def ask(method, target, body=None, headers={}):
    """Yields requests to one node after another until one has answered, and returns its answer: status, headers
    and text. Nothing where nobody knows whether a write was carried out."""
    global sent
    while True:
        node = nodes[sent % len(nodes)]
        sent += 1
        answer = yield method, node + target, body, headers
        if isinstance(answer, Exception):
            cause = answer
            while cause.__cause__ or cause.__context__:
                cause = cause.__cause__ or cause.__context__
            what, unsent = type(cause).__name__, isinstance(cause, ConnectionRefusedError)
            what = "connection refused" if unsent else f"{type(answer).__name__}: {what}"
        else:
            status, _, text = answer
            if status in (200, 201, 404, 412):
                return answer
            code = re.search(r'"code":"([^"]*)"', text)
            what, unsent = f"{status} {code[1] if code else ''}", status == 503
        say("failed", int(time.time() * 1000), node, method, what)
        if not unsent and method != "GET":
            return None

def load():
    keys = 0
    while time.time() < until:
        keys, value, etag = keys + 1, 0, None
        key = f"{name}/{keys}"
        while time.time() < until:
            # Every other write is a compare-and-set.
            unchanged = {"If-Match": etag} if value % 2 else {}
            stored = yield from ask("PUT", f"/v1/kv/{key}", str(value + 1), unchanged)
            if stored is None:
                break
            value, etag = value + 1, stored[1].get("ETag")
            _, _, read = yield from ask("GET", f"/v1/kv/{key}")
            _, _, listed = yield from ask("GET", f"/v1/kv?prefix={key}&values=true&limit=1")
            if stored[0] == 412 or read != str(value) or f'"value":"{value}"' not in listed:
                say("broken", key, value, stored[0], read, listed)
        say("key", key, value)
    say("sent", sent)

def pause():
    """Seconds until the next request: now and then some, so that connections stand idle."""
    return sent // 100 % 8 if sent % 100 == 0 else 0.05

def drive(send):
    requests, answer = load(), None
    try:
        while True:
            method, url, body, headers = requests.send(answer)
            try:
                answer = send(method, url, body, headers)
            except Exception as error:
                answer = error
            time.sleep(pause())
    except StopIteration:
        pass

def with_requests():
    import requests
    session = requests.Session()
    def send(method, url, body, headers):
        answer = session.request(method, url, data=body, headers=headers, timeout=10)
        return answer.status_code, answer.headers, answer.text
    drive(send)

def with_httpx():
    import httpx
    client = httpx.Client(timeout=10)
    def send(method, url, body, headers):
        answer = client.request(method, url, content=body, headers=headers)
        return answer.status_code, answer.headers, answer.text
    drive(send)

def with_aiohttp():
    import aiohttp
    async def run():
        requests, answer = load(), None
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(10)) as session:
            while True:
                try:
                    method, url, body, headers = requests.send(answer)
                except StopIteration:
                    return
                try:
                    async with session.request(method, url, data=body, headers=headers) as got:
                        answer = got.status, got.headers, await got.text()
                except Exception as error:
                    answer = error
                await asyncio.sleep(pause())
    asyncio.run(run())

{"requests": with_requests, "httpx": with_httpx, "aiohttp": with_aiohttp}[library]()
