"""An HTTP proxy that records the requests of one tool to the store."""

import http.client
import threading
import time
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit

import settings
import store
import table


@dataclass(frozen=True)
class Request:
    # The monotonic time of the store's answer.
    at: float
    operation: str
    key: str
    # The sizes of the two bodies, in bytes.
    uploaded: int
    downloaded: int
    completes_object: bool


def operation_of(method: str, key: str, query: set[str]) -> str:
    """Classifies a request as S3 bills it: each step of a multipart upload is a PUT."""
    if method == "POST":
        return "DELETE" if "delete" in query else "PUT"
    return "LIST" if method == "GET" and not key and "location" not in query else method


class Proxy(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, cleanup: ExitStack, store_port: int) -> None:
        super().__init__((store.HOST, 0), Handler)
        self.store_port = store_port
        self.endpoint = f"http://{store.HOST}:{self.server_port}"
        self.requests: list[Request] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()
        cleanup.callback(self.server_close)
        cleanup.callback(self.shutdown)

    def between(self, begun: float, ended: float) -> list[Request]:
        return [request for request in self.requests if begun <= request.at < ended]


class Handler(BaseHTTPRequestHandler):
    server: Proxy
    protocol_version = "HTTP/1.1"
    # Nagle's algorithm would delay the body of a response by 40 ms.
    disable_nagle_algorithm = True

    def handle(self) -> None:
        # A tool that exits resets its connections.
        with suppress(ConnectionError):
            super().handle()

    def forward(self) -> None:
        if "Transfer-Encoding" in self.headers:
            self.send_error(http.client.LENGTH_REQUIRED)
            return
        length = int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(length)
        if len(body) < length:
            raise ConnectionAbortedError
        with closing(http.client.HTTPConnection(store.HOST, self.server.store_port, settings.TIMEOUT)) as connection:
            connection.request(self.command, self.path, body, dict(self.headers))
            response = connection.getresponse()
            answer = response.read()
        self.record(response.status, len(body), len(answer))

        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name.lower() != "transfer-encoding":
                self.send_header(name, value)
        if response.getheader("Content-Length") is None:
            self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    def record(self, status: int, uploaded: int, downloaded: int) -> None:
        url = urlsplit(self.path)
        key = unquote(url.path).removeprefix(f"/{store.BUCKET}").lstrip("/")
        query = set(parse_qs(url.query, keep_blank_values=True))
        operation = operation_of(self.command, key, query)
        completes = operation == "PUT" and status == 200 and query.isdisjoint({"uploads", "partNumber"})
        self.server.requests.append(Request(time.monotonic(), operation, key, uploaded, downloaded, completes))

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward


def uploaded_mib(requests: list[Request]) -> float:
    return sum(request.uploaded for request in requests) / table.MIB


def print_traffic(traffic: list[list[Request]], minutes: float) -> None:
    """Compares Cairn's requests with the peer's."""
    for title, operations in (("PUT and LIST", {"PUT", "LIST"}), ("other requests", {"GET", "HEAD", "DELETE"})):
        counts = [sum(request.operation in operations for request in requests) for requests in traffic]
        table.compare(title, "a minute", (count / minutes for count in counts))
    table.compare("bytes uploaded", "MiB/min", (uploaded_mib(requests) / minutes for requests in traffic))
