# Appends one line per record to a file that stays open. The start discards a last line that is incomplete.
import os


def encode(number):
    return b"record %d\n" % number


def recover():
    global log
    extra = os.O_DSYNC if MUST_FSYNC else 0
    log = open("events.log", "a+b", buffering=0, opener=lambda path, flags: os.open(path, flags | extra, 0o644))
    log.seek(0)
    text = log.read()
    count = text.count(b"\n")
    complete = b"".join(map(encode, range(1, count + 1)))
    assert text.startswith(complete), f"a record up to {count} is corrupt"
    log.truncate(len(complete))
    return count


def add(number):
    log.write(encode(number))


