# Stores records through a shared map, and then their count in its first word. It calls msync only if it must, and
# keeps no descriptor. A store into a page that is already dirty does not change the file's times.
import mmap
import os

SIZE = 1 << 20


def recover():
    global words
    descriptor = os.open("records", os.O_RDWR | os.O_CREAT, 0o644)
    os.ftruncate(descriptor, SIZE)
    words = memoryview(mmap.mmap(descriptor, SIZE)).cast("Q")
    # Python's map has a duplicate of the descriptor.
    os.closerange(descriptor, descriptor + 2)
    count = words[0]
    assert list(words[1 : count + 1]) == list(range(1, count + 1)), f"a record up to {count} is missing"
    assert not any(words[count + 2 :]), f"there are records beyond {count + 1}"
    return count


def add(number):
    for index in (number, 0):
        words[index] = number
        if MUST_FSYNC:
            words.obj.flush()


