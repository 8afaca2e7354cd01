"""libmemcached's tests of the text and binary protocols."""

import re
import subprocess
import sys

from checks import HOST, PORT, WAIT_S

done = subprocess.run(["memccapable", "-h", HOST, "-p", str(PORT), "-t", str(WAIT_S), "-v"],
                      stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
print(done.stdout)
for name, said, verdict in re.findall(r"^((?:ascii|binary)(?: \w+)+)\s*(.*?)\[(pass|FAIL)\]", done.stdout, re.M | re.S):
    print(f"passed: {name}" if verdict == "pass" else f"failed: {name}: {' '.join(said.split())}")
sys.exit(done.returncode)
