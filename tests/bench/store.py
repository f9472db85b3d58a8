"""Starts SeaweedFS as an S3 server on loopback."""

import http.client
import json
import socket
from contextlib import ExitStack, closing
from pathlib import Path

from processes import Process

HOST = "127.0.0.1"
BUCKET = "bench"
REGION = "us-east-1"
CREDENTIAL = "dummy"
ENVIRONMENT = {
    "AWS_ACCESS_KEY_ID": CREDENTIAL,
    "AWS_SECRET_ACCESS_KEY": CREDENTIAL,
    "AWS_REGION": REGION,
    "AWS_DEFAULT_REGION": REGION,
    "AWS_EC2_METADATA_DISABLED": "true",
    "WEED_MASTER_VOLUME_GROWTH_COPY_1": "1",
}
FLAGS = [
    "-dir=store",
    f"-ip={HOST}",
    f"-ip.bind={HOST}",
    "-master.telemetry=false",
    "-master.peers=none",
    "-master.volumeSizeLimitMB=1024",
    "-volume.minFreeSpace=0",
    "-filer.localSocket=filer.sock",
    "-s3",
    "-s3.config=s3.json",
    "-s3.port.iceberg=0",
    "-s3.localSocket=s3.sock",
]
PROBE_TIMEOUT_SECONDS = 10


def free_ports(names: list[str]) -> dict[str, int]:
    with ExitStack() as sockets:
        return {name: sockets.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for name in names}


def status(port: int, method: str, path: str, body: bytes | None = None) -> int | None:
    """Returns the status of a request, or None if the server does not answer."""
    try:
        with closing(http.client.HTTPConnection(HOST, port, timeout=PROBE_TIMEOUT_SECONDS)) as connection:
            connection.request(method, path, body)
            return connection.getresponse().status
    except OSError:
        return None


def start(cleanup: ExitStack) -> int:
    """Returns the port of a new server with the bucket BUCKET."""
    credentials = [{"accessKey": CREDENTIAL, "secretKey": CREDENTIAL}]
    identity = {"name": "bench", "credentials": credentials, "actions": ["Read", "Write", "List"]}
    Path("s3.json").write_text(json.dumps({"identities": [identity]}))
    Path("store").mkdir()
    services = ("master", "volume", "filer", "s3")
    ports = free_ports([f"{service}.{flag}" for service in services for flag in ("port", "port.grpc")])
    port_flags = [f"-{flag}={port}" for flag, port in ports.items()]
    for service in services:
        # SeaweedFS creates these sockets in /tmp, whatever TMPDIR is.
        leftover = Path(f"/tmp/seaweedfs-{service}-grpc-{ports[f'{service}.port.grpc']}.sock")
        cleanup.callback(leftover.unlink, missing_ok=True)
    server = Process(cleanup, "store", ["weed", "-logtostderr", "server", *FLAGS, *port_flags])
    server.wait_until(lambda: status(ports["s3.port"], "GET", "/"))
    # The first file creates the bucket and its volume.
    server.wait_until(lambda: status(ports["filer.port"], "PUT", f"/buckets/{BUCKET}/ready", b".") == 201)
    return ports["s3.port"]


def cairn_url(endpoint: str) -> str:
    return f"s3://{BUCKET}/cairn?endpoint={endpoint}&allow_http=true&region={REGION}"
