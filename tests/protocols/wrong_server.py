"""Runs a command, with the URL of a server behind it whose only answer contradicts itself.

Its status says that nothing was applied, and its body that nobody knows. It fits the description otherwise.
"""

import http.server
import json
import subprocess
import sys
import threading

BODY = {
    "code": "no-leader",
    "title": "Wrong",
    "status": 503,
    "detail": "on purpose",
    "outcome": "unknown",
    "retry": "never",
    "hint": "none",
}


class Wrong(http.server.BaseHTTPRequestHandler):
    def answer(self):
        body = json.dumps(BODY).encode()
        self.send_response(503)
        self.send_header("Content-Type", "application/problem+json")
        self.send_header("Retry-After", "1")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = answer

    def log_message(self, *_):
        pass


server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Wrong)
threading.Thread(target=server.serve_forever, daemon=True).start()
url = f"http://127.0.0.1:{server.server_port}"
sys.exit(subprocess.run([*sys.argv[1:], url]).returncode)
