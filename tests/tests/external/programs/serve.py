# Greets each client with the number of records found at the start, or with the error. Then adds one record per line.
import os
import socket
import sys

MUST_FSYNC = "fsync" in sys.argv[4:]


def sync(path):
    if MUST_FSYNC:
        descriptor = os.open(path, os.O_RDONLY)
        os.fsync(descriptor)
        os.close(descriptor)


os.chdir(sys.argv[1])
try:
    greeting = recover()
except Exception as error:
    greeting = repr(error)
server = socket.create_server((sys.argv[2], int(sys.argv[3])))
while True:
    with server.accept()[0] as client:
        client.sendall(f"{greeting}\n".encode())
        for line in client.makefile():
            add(int(line))
            client.sendall(b"added\n")
