"""libmemcached's tests of the text and binary protocols."""

import re
import subprocess
import sys

from checks import HOST, PORT, WAIT_S

done = subprocess.run(["memccapable", "-h", HOST, "-p", str(PORT), "-t", str(WAIT_S), "-v"],
                      stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
print(done.stdout)
# The assertion that failed follows its verdict, and may run into the next name.
for name, verdict in re.findall(r"((?:ascii|binary)(?: \w+)+)\s+\[(pass|FAIL)\]", done.stdout):
    print(f"passed: {name}" if verdict == "pass" else f"failed: {name}")
sys.exit(done.returncode)
