"""tls.py TOKEN NODE...: clients write and read back until there is a file `done`, on a new connection now and then.

They go to the next node only where no connection comes about."""

import collections
import http.client
import itertools
import os
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor

login = {"Authorization": "Bearer " + sys.argv[1]}
outcomes: list[str] = []


def client(number: int) -> None:
    nodes, values = itertools.cycle(sys.argv[2:]), itertools.count()
    while not os.path.exists("done"):
        connection = http.client.HTTPSConnection(next(nodes), context=ssl.create_default_context(cafile="ca.pem"))
        try:
            for _ in range(20):
                value = b"%d" % next(values)
                for method, body in ("PUT", value), ("GET", None):
                    connection.request(method, f"/v1/kv/app/{number}", body, login)
                    answer = connection.getresponse()
                    is_right = answer.read() == value or body
                    outcomes.append("right" if answer.status < 300 and is_right else f"{method} {answer.status}")
        except ConnectionRefusedError:
            pass
        except OSError as error:
            outcomes.append(type(error).__name__)


with ThreadPoolExecutor(4) as pool:
    list(pool.map(client, range(4)))
print("while the CA was replaced and each node restarted:", dict(collections.Counter(outcomes)))
