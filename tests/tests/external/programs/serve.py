# Greets each client with the number of records found at the start, or with the error. Then adds one record per line.
import os
import socket
import sys

os.chdir(sys.argv[1])
try:
    greeting = recover()
except Exception as error:
    greeting = repr(error)
server = socket.create_server(("127.0.0.1", int(sys.argv[2])))
while True:
    with server.accept()[0] as client:
        client.sendall(f"{greeting}\n".encode())
        for line in client.makefile():
            add(int(line))
            client.sendall(b"added\n")
