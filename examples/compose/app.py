"""Counts visits in Redis, and says which replica answered."""
import signal
import socket
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def add_visits(count):
    with socket.create_connection(("db", 6379), timeout=2) as db:
        db.sendall(b"INCRBY visits %d\r\n" % count)
        return int(db.makefile().readline().removeprefix(":"))


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        try:
            status, text = 200, f"visit {add_visits(0 if self.path == '/health' else 1)}"
        except (OSError, ValueError) as error:
            status, text = 503, f"no database ({error})"
        self.send_response(status)
        self.end_headers()
        self.wfile.write(f"{text}, served by {socket.gethostname()}\n".encode())


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
ThreadingHTTPServer(("", 8000), Handler).serve_forever()
