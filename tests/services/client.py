"""Increments a counter in Redis, PostgreSQL or MariaDB through several addresses, and logs each reply.

    client.py redis|postgres|mariadb PORT ADDRESS...

A lost write and a second copy of the server both repeat a value. The line of such a reply starts with WRONG.
"""

import socket
import struct
import sys
import threading
import time

kind, port, *addresses = sys.argv[1:]
lock = threading.Lock()
confirmed = set()


def redis(stream):
    stream.write(b"AUTH secret\r\nINCR counter\r\n")
    stream.flush()
    stream.readline()
    return int(stream.readline().removeprefix(b":"))


def postgres(stream):
    def exchange(tag, body):
        stream.write(tag + struct.pack("!i", len(body) + 4) + body)
        stream.flush()
        messages = {}
        while b"Z" not in messages:
            tag, length = struct.unpack("!ci", stream.read(5))
            messages[tag] = stream.read(length - 4)
        if b"E" in messages:
            raise ValueError(messages[b"E"])
        return messages

    exchange(b"", b"\0\3\0\0user\0postgres\0\0")
    return int(exchange(b"Q", b"update counter set n = n + 1 returning n\0")[b"D"][6:])


def mariadb(stream):
    def receive():
        packet = stream.read(struct.unpack("<I", stream.read(4))[0] & 0xFFFFFF)
        if not packet or packet[0] == 0xFF:
            raise ValueError(packet)
        return packet

    def exchange(number, body):
        stream.write(struct.pack("<I", len(body) | number << 24) + body)
        stream.flush()
        return receive()

    receive()
    exchange(1, struct.pack("<IIB23x", 0x8200, 1 << 20, 8) + b"client\0\0")
    # The reply has the number of rows, and then this id as an integer of 2 bytes.
    reply = exchange(0, b"\3update shop.counter set n = last_insert_id(n + 1)")
    return struct.unpack("<H", reply[3:5])[0]


def keep_counting(address):
    while True:
        time.sleep(0.4)
        with lock:
            before = max(confirmed, default=0)
        try:
            with socket.create_connection((address, port), 3) as link, link.makefile("rwb") as stream:
                value = {"redis": redis, "postgres": postgres, "mariadb": mariadb}[kind](stream)
        except (OSError, ValueError, struct.error):
            continue
        with lock:
            verdict = "WRONG" if value <= before or value in confirmed else "ok"
            print(verdict, address, value, time.strftime("%T"), flush=True)
            confirmed.add(value)


for each in addresses:
    threading.Thread(target=keep_counting, args=[each]).start()
