"""Says how the clients fared: report.py FOLDER NODE...

FOLDER/clients/CLIENT-WAY has what a client told, a line each of words with tabs between them:

    failed  WHEN-MS  NODE  METHOD  WHAT      a request without a good answer
    broken  ...                              a read that did not show the last acknowledged write
    key     NAME  VALUE                      the last acknowledged write of a key
    sent    COUNT                            all requests; without it the client has not come to its end

FOLDER/nodes has the restarts: WHEN-MS NODE STATE. Ends with 1 if a promise was broken or a failure has no
explanation."""
import collections
import pathlib
import sys
import urllib.request

folder, nodes = pathlib.Path(sys.argv[1]), sys.argv[2:]
restarts = [line.split() for line in (folder / "nodes").read_text().splitlines()]

# What a client may meet at a node that is not ready, and why no client minds.
EXPLAINED = {
    "connection refused": "nothing was sent, and the next node is asked",
}

def state(when, node):
    """How a node was at a moment; for a balancer, how the one was that was restarted."""
    now = [restart for restart in restarts if int(restart[0]) <= int(when)]
    if not now or (node in nodes and nodes[int(now[-1][1]) - 1] != node):
        return "ready"
    return now[-1][2]

kinds: collections.Counter[tuple[str, str, str]] = collections.Counter()
broken: list[list[str]] = []
keys: dict[str, str] = {}
print(f"{'client':10} {'way':8} {'requests':>9} {'failed':>7}")
for told in sorted((folder / "clients").iterdir()):
    client, way = told.name.split("-")
    lines = [line.split("\t") for line in told.read_text().splitlines()]
    failed = [line for line in lines if line[0] == "failed"]
    for _, when, node, method, what in failed:
        kinds[way, what.strip(), state(when, node)] += 1
    broken += [line for line in lines if line[0] == "broken"]
    keys |= {line[1]: line[2] for line in lines if line[0] == "key"}
    sent = [line[1] for line in lines if line[0] == "sent"]
    if not sent:
        log = (folder / f"{told.name}.log").read_text().strip().splitlines()
        broken.append([told.name, "has not come to its end:", *log[-1:]])
    print(f"{client:10} {way:8} {''.join(sent):>9} {len(failed):7}")

unexplained = 0
print("\nfailed requests:")
for (way, what, at), count in sorted(kinds.items()):
    why = EXPLAINED.get(what) if at != "ready" else None
    unexplained += count if why is None else 0
    print(f"{count:7}  {way}: {what}, of a node that was {at}: {why or 'NOT EXPLAINED'}")

for key, value in keys.items():
    with urllib.request.urlopen(f"{nodes[0]}/v1/kv/{key}") as answer:
        read = answer.read().decode()
    # The write after the last one that was acknowledged may have left its client in doubt.
    if read not in (value, str(int(value) + 1)):
        broken.append(["lost", key, value, read])
print(f"\n{len(keys)} keys read back, {len(broken)} promises broken, {unexplained} failures not explained")
for line in broken:
    print(*line)
sys.exit(bool(broken or unexplained))
