# actor.py SOCKET DIRECTORY: executes the operations of operation.rs, one for each line, and replies with their results.
import ctypes
import errno
import fcntl
import json
import mmap
import os
import random
import select
import signal
import socket
import struct
import sys
import zlib
from contextlib import closing, contextmanager

AT_FDCWD = -100
AT_SYMLINK_FOLLOW = 0x400
MS_SYNC = 4
RENAME_EXCHANGE = 2
FALLOCATE_MODES = {"extend": 0, "punch": 0x03, "zero": 0x10}
# A map reaches beyond the end of its file, which may grow.
MAP_BYTES = 64 << 20

libc = ctypes.CDLL(None, use_errno=True)
libc.mmap.restype = ctypes.c_long
descriptors = {}
maps = {}


def call(function, *arguments):
    result = function(*(os.fsencode(one) if isinstance(one, str) else ctypes.c_long(one) for one in arguments))
    if result == -1:
        raise OSError(ctypes.get_errno(), function.__name__)
    return result


@contextmanager
def opened(path, flags=os.O_RDWR):
    descriptor = os.open(path, flags | os.O_NOFOLLOW, 0o644)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def content(data):
    return random.Random(data["seed"]).randbytes(data["length"]) if data["seed"] else bytes(data["length"])


def put(descriptor, data):
    # O_DIRECT needs an aligned buffer.
    with mmap.mmap(-1, data["length"]) as buffer:
        buffer.write(content(data))
        return os.pwrite(descriptor, buffer, data["at"])


def whole_file(kind):
    """Returns a `struct flock`."""
    return struct.pack("hhqqi4x", kind, os.SEEK_SET, 0, 0, 0)


class Mapping:
    """A shared map. Unlike Python's own, it keeps no writable descriptor that would give it away."""

    def __init__(self, path):
        with opened(path) as file:
            self.address = call(libc.mmap, 0, MAP_BYTES, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED, file, 0)
        self.handle = os.open(path, os.O_PATH)
        self.unsynced = []

    def store(self, data):
        status = os.fstat(self.handle)
        size = min(status.st_size, MAP_BYTES)
        start = data["at"] % max(size, 1)
        end = min(start + data["length"], size)
        # After this read, the store may cause no fault, and so change no file time.
        before = ctypes.string_at(self.address + start, end - start)
        ctypes.memmove(self.address + start, content(data), end - start)
        self.unsynced.append({"file": [status.st_dev, status.st_ino], "bytes": {"start": start, "end": end}})
        return f"{start}..{end} had {zlib.crc32(before)}"

    def sync(self):
        call(libc.msync, self.address, MAP_BYTES, MS_SYNC)
        self.unsynced.clear()

    def close(self):
        call(libc.munmap, self.address, MAP_BYTES)
        os.close(self.handle)


class Operations:
    truncate = os.truncate
    rename = os.rename
    mkdir = os.mkdir
    chmod = os.chmod
    link = os.link

    def write(path, flag, data):
        with opened(path, os.O_WRONLY | getattr(os, flag)) as file:
            return put(file, data)

    def write_backdated(path, data):
        with opened(path) as file:
            before = os.fstat(file)
            put(file, data)
            os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))

    def write_mapped(path, data):
        with closing(Mapping(path)) as mapping:
            return mapping.store(data)

    def write_unnamed(path, data):
        with opened(".", os.O_WRONLY | os.O_TMPFILE) as file:
            put(file, data)
            call(libc.linkat, AT_FDCWD, f"/proc/self/fd/{file}", AT_FDCWD, path, AT_SYMLINK_FOLLOW)

    def replace(path, data):
        Operations.write("new", "O_CREAT", data)
        os.rename("new", path)

    def fallocate(path, mode, data):
        with opened(path) as file:
            call(libc.fallocate, file, FALLOCATE_MODES[mode], data["at"], data["length"])

    def copy_range(source, target, data):
        with opened(source, os.O_RDONLY) as old, opened(target) as new:
            length = 0 if os.path.sameopenfile(old, new) else data["length"]
            done = 0
            try:
                while count := os.copy_file_range(old, new, length - done, done, data["at"] + done):
                    done += count
            except OSError as error:
                # overlayfs refuses a copy between two file systems, which succeeds through the agent's mount.
                if error.errno != errno.EXDEV:
                    raise
                return os.pwrite(new, os.pread(old, length, 0), data["at"])
            return done

    def exchange(one, other):
        call(libc.renameat2, AT_FDCWD, one, AT_FDCWD, other, RENAME_EXCHANGE)

    def symlink(path, number):
        os.symlink(f"nowhere-{number}", path)

    def remove(path):
        (os.rmdir if os.path.isdir(path) else os.unlink)(path)

    def tag(path, number):
        if number:
            os.setxattr(path, "user.tag", bytes([number]))
        else:
            os.removexattr(path, "user.tag")

    def fsync(path):
        with opened(path, os.O_RDONLY) as file:
            os.fsync(file)

    def evict(path):
        with opened(path, os.O_RDONLY) as file:
            os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)

    def read(path):
        with open(path, "rb") as file:
            return zlib.crc32(file.read())

    def try_lock(path):
        with opened(path) as file:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def hold(slot, path):
        descriptors[slot] = os.open(path, os.O_RDWR)
        fcntl.fcntl(descriptors[slot], fcntl.F_OFD_SETLK, whole_file(fcntl.F_RDLCK))

    def write_held(slot, data):
        return put(descriptors[slot], data)

    def sync_held(slot):
        os.fdatasync(descriptors[slot])

    def close(slot):
        os.close(descriptors.pop(slot))

    def map(slot, path):
        maps[slot] = Mapping(path)

    def store(slot, data):
        return maps[slot].store(data)

    def msync(slot):
        maps[slot].sync()

    def unmap(slot):
        maps.pop(slot).close()

    def unsynced():
        return [store for mapping in maps.values() for store in mapping.unsynced]


def execute(request):
    [(name, arguments)] = request.items()
    try:
        os.chdir(sys.argv[2])
        return {"Ok": getattr(Operations, name)(*arguments if isinstance(arguments, list) else [arguments])}
    except OSError as error:
        return {"Err": errno.errorcode[error.errno]}
    finally:
        # An outsider must not stay below a later mount.
        os.chdir("/")


signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
# Python runs no handler for a signal that arrives just before a blocking read, so each wait includes this pipe.
signalled, wakeup = os.pipe2(os.O_NONBLOCK)
signal.set_wakeup_fd(wakeup)
os.umask(0o022)
with socket.socket(socket.AF_UNIX) as test:
    test.connect(sys.argv[1])
    for line in test.makefile(encoding="utf-8"):
        test.sendall(json.dumps(execute(json.loads(line))).encode() + b"\n")
        select.select([test, signalled], [], [])
