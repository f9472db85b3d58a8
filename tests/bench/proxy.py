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


@dataclass(frozen=True)
class Request:
    # The monotonic time of the store's answer.
    at: float
    key: str
    uploaded_bytes: int
    completes_object: bool
    # Whether S3 bills the request at its higher price.
    is_put_or_list: bool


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
        with closing(
            http.client.HTTPConnection(store.HOST, self.server.store_port, settings.TIMEOUT_SECONDS)
        ) as connection:
            connection.request(self.command, self.path, body, dict(self.headers))
            response = connection.getresponse()
            answer = response.read()
        self.record(response.status, len(body))

        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name.lower() != "transfer-encoding":
                self.send_header(name, value)
        if response.getheader("Content-Length") is None:
            self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    def record(self, status: int, uploaded: int) -> None:
        url = urlsplit(self.path)
        key = unquote(url.path).removeprefix(f"/{store.BUCKET}").lstrip("/")
        query = set(parse_qs(url.query, keep_blank_values=True))
        is_upload = self.command in ("PUT", "POST") and "delete" not in query
        completes = is_upload and status == 200 and query.isdisjoint({"uploads", "partNumber"})
        is_list = self.command == "GET" and not key and "location" not in query
        self.server.requests.append(Request(time.monotonic(), key, uploaded, completes, is_upload or is_list))

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward
