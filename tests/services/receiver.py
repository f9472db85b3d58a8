"""Prints the body of each POST request to port 8000."""

from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.rfile.read(int(self.headers["Content-Length"])).decode().strip(), flush=True)
        self.send_response_only(204)
        self.end_headers()


ThreadingHTTPServer(("", 8000), Handler).serve_forever()
