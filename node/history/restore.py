"""Restore a version of a Cairn history from a local copy of its bucket, as FORMAT.md specifies.

The version is held in memory. Owners and extended attributes are not restored.
Requires the packages blake3, cryptography and zstandard.
"""

import argparse
import hmac
import io
import json
import os
import re
import struct
import sys
import tarfile
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Any

import zstandard
from blake3 import blake3
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

PAGE = 4096
CELL = 64
FRAME_MAX = 1 << 20
DIRECTORY, FILE, SYMLINK, HARD_LINK = range(4)
OBJECT_NAME = re.compile(r"(\d{10})-(\d{20})-(\d{20})-\d+-\d+-[0-9a-f]{16}")


def require(condition: object, message: str) -> None:
    if not condition:
        raise ValueError(message)


class Reader(io.BytesIO):
    """A cursor that decodes the format's values and fails on a short read."""

    def take(self, size: int) -> bytes:
        data = self.read(size)
        require(len(data) == size, f"data is truncated: expected {size} bytes, found {len(data)}")
        return data

    def integer(self, size: int) -> int:
        return int.from_bytes(self.take(size), "little")

    def number(self) -> int:
        first = self.integer(1)
        require(first <= 253, f"a number begins with the invalid byte {first}")
        return first if first < 251 else self.integer(2 << (first - 251))

    def signed(self) -> int:
        half, negative = divmod(self.number(), 2)
        return -half - 1 if negative else half

    def string(self) -> bytes:
        return self.take(self.number())


def read_secrets(key_file: Path) -> dict[bytes, bytes]:
    """Return the secrets of a key file by their ids."""
    found = re.findall(rb"(?m)^cairn-global:[0-9a-fA-F]{16}:([0-9a-fA-F]{64})\s*$", key_file.read_bytes())
    require(found, f"{key_file} has no line of the form cairn-global:ID:SECRET")
    secrets = [bytes.fromhex(secret.decode()) for secret in found]
    return {blake3(secret, derive_key_context="cairn 2027 history secret id").digest(8): secret for secret in secrets}


def open_envelope(store: Path, key: str, secrets: dict[bytes, bytes]) -> bytes:
    """Return the authenticated content of an object. Empty `secrets` select unencrypted objects."""
    raw = (store / key).read_bytes()
    reader = Reader(raw)
    header = reader.take(48)
    require(header.startswith(b"CAIRNH\x01\x00"), "not a history object of format 1")
    secret_id = header[8:16]
    if any(secret_id):
        require(secret_id in secrets, f"encrypted with the secret {secret_id.hex()}: pass its key file with --key")
    else:
        require(not secrets, "not encrypted, although --key was given")
    secret = secrets.get(secret_id, bytes(32))
    cipher_key = blake3(secret + header + key.encode(), derive_key_context="cairn 2027 history object").digest()

    parts: list[bytes] = []
    last = False
    while not last:
        frame = reader.take(reader.integer(4))
        last = reader.tell() == len(raw)
        nonce = struct.pack("<QI", len(parts), last)
        damaged = f"frame {len(parts)} is damaged: its tag does not match"
        if secrets:
            try:
                body = AESGCM(cipher_key).decrypt(nonce, frame, None)
            except InvalidTag:
                raise ValueError(damaged) from None
        else:
            body = frame[:-16]
            require(hmac.compare_digest(frame[-16:], blake3(nonce + body, key=cipher_key).digest(16)), damaged)
        # zstandard ignores max_output_size if the frame declares its size.
        require(zstandard.frame_content_size(body) <= FRAME_MAX, f"frame {len(parts)} expands to more than 1 MiB")
        parts.append(zstandard.ZstdDecompressor().decompress(body, max_output_size=FRAME_MAX))
    return b"".join(parts)


def choose_objects(listing: list[str], head: dict[str, Any], version: int | None) -> list[str]:
    """Return the names of a base and of the patches that lead to `version`, or to the newest version."""
    kept = []
    for match in filter(None, map(OBJECT_NAME.fullmatch, listing)):
        writer, target, source = map(int, match.groups())
        require(writer <= head["writer"], f"stale: its writer is {head['writer']}, but an object has writer {writer}")
        if writer == head["writer"] or target <= head["ends"].get(str(writer), 0):
            kept.append((target, source, match.string))

    paths: dict[int, list[str]] = {0: []}
    for target, source, name in sorted(kept):
        if source in paths and target not in paths:
            paths[target] = [*paths[source], name]
    if version is None:
        # If the acknowledged version is unreachable, the restore must fail instead of returning an older version.
        acknowledged = [int(name.split("-")[1]) for name, _size in head["path"]]
        version = max([*paths, *acknowledged])
    require(paths.get(version), f"no base and patches lead to version {version}")
    return paths[version]


def apply_object(data: bytearray, content: bytes) -> dict[str, Any]:
    """Apply a base or a patch to `data` and return its manifest."""
    reader = Reader(content)
    manifest_size = reader.integer(4)
    range_count = reader.integer(4)
    manifest: dict[str, Any] = json.loads(reader.take(manifest_size).partition(b"\n")[0])
    require(reader.take(32) == blake3(data).digest(), "the parent hash does not match the previous version")
    size = manifest["size"]
    del data[size:]
    data.extend(bytes(size - len(data)))
    end = 0
    for distance, encoded in struct.iter_unpack("<QQ", reader.take(16 * range_count)):
        length, hole = divmod(encoded, 2)
        start = end + distance
        end = start + length
        require(end <= size, f"a range ends at {end}, beyond the size {size}")
        data[start:end] = bytes(length) if hole else reader.take(length)
    require(not reader.read(1), "data follows the last range")
    return manifest


def read_version(
    store: Path, name: str, version: int | None, secrets: dict[bytes, bytes]
) -> tuple[dict[str, Any], bytes]:
    """Return the manifest and the verified bytes of a version."""
    directory = "names/" + name.replace("/", "=")
    listing = os.listdir(store / directory)
    data = bytearray()
    key = f"{directory}/head"
    try:
        head = json.loads(open_envelope(store, key, secrets))
        for object_name in choose_objects(listing, head, version):
            key = f"{directory}/{object_name}"
            manifest = apply_object(data, open_envelope(store, key, secrets))
        require(blake3(data).hexdigest() == manifest["digest"], "the result does not match the digest")
    except (ValueError, zstandard.ZstdError) as error:
        raise ValueError(f"{key}: {error}") from None
    except (KeyError, TypeError) as error:
        raise ValueError(f"{key}: a JSON field is missing or invalid: {error}") from None
    return manifest, bytes(data)


@dataclass
class Entry:
    """A member of a directory. The root has the empty path."""

    path: str
    kind: int
    mode: int
    mtime_ns: int
    target: str = ""
    size: int = 0
    runs: list[tuple[int, int, int]] = field(default_factory=list)


def parse_entry(reader: Reader) -> Entry:
    path = os.fsdecode(reader.string())
    mtime_ns = reader.signed() * 10**9 + reader.signed()
    mode = reader.number()
    if reader.integer(1):
        for _ in ("user", "group"):
            reader.number()
            if reader.integer(1):
                reader.string()
    for _ in range(reader.number()):  # Extended attributes.
        reader.string()
        reader.string()
    for _ in range(reader.number()):  # Names for access control lists.
        reader.number()
        reader.number()
        reader.string()
    entry = Entry(path, reader.number(), mode, mtime_ns)
    if entry.kind == FILE:
        entry.size = reader.number()
        entry.runs = [(reader.number(), reader.number(), reader.number()) for _ in range(reader.number())]
    elif entry.kind in (SYMLINK, HARD_LINK):
        entry.target = os.fsdecode(reader.string())
    return entry


def check_tree(entries: list[Entry]) -> None:
    """Reject entries that could lead outside the root, through `..` or through a symbolic link."""
    kinds = {entry.path: entry.kind for entry in entries}
    require(len(kinds) == len(entries), "a path occurs twice")
    require(kinds.get("") == DIRECTORY, "the root directory is missing")
    for entry in entries:
        path = entry.path
        require(entry.kind in (DIRECTORY, FILE, SYMLINK, HARD_LINK), f"{path!r} has an unsupported type")
        require(not path or {"", ".", ".."}.isdisjoint(path.split("/")), f"{path!r} is not a valid path")
        require(kinds.get(path.rpartition("/")[0]) == DIRECTORY, f"the parent of {path!r} is not a directory")
        if entry.kind == HARD_LINK:
            require(kinds.get(entry.target) in (FILE, SYMLINK), f"the hard link {path!r} has an invalid target")


def write_file(path: Path, size: int, runs: list[tuple[int, int, int]], data: bytes) -> None:
    """Create a file from runs of pages in `data`. The other pages become holes."""
    with path.open("xb") as file:
        for first, count, source in runs:
            length = min(count * PAGE, size - first * PAGE)
            require(0 <= length <= len(data) - source * PAGE, f"a run of {str(path)!r} is out of bounds")
            file.seek(first * PAGE)
            file.write(data[source * PAGE : source * PAGE + length])
        file.truncate(size)


def unpack_image(data: bytes, out: Path) -> list[Entry]:
    """Create the directories and files of an image, and return all its entries."""
    reader = Reader(data)
    require(reader.take(16) == b"\0cairn image 1\n\0", "the directory is not an image of format 1")
    index_size = reader.integer(8)
    entries = []
    while reader.seek(-reader.tell() % CELL, os.SEEK_CUR) < index_size:
        if length := reader.integer(4):
            entries.append(parse_entry(Reader(reader.take(length))))
    check_tree(entries)
    for entry in sorted(entries, key=lambda entry: entry.path):
        if entry.kind == DIRECTORY:
            (out / entry.path).mkdir(0o700)
        elif entry.kind == FILE:
            write_file(out / entry.path, entry.size, entry.runs, data)
    return entries


def unpack_tar(data: bytes, out: Path) -> list[Entry]:
    """Create the directories and files of a tar stream, and return all its entries."""
    kinds = {tarfile.DIRTYPE: DIRECTORY, tarfile.SYMTYPE: SYMLINK, tarfile.LNKTYPE: HARD_LINK}
    entries = []
    with tarfile.open(fileobj=io.BytesIO(data), mode="r:") as tar:
        for member in tar:
            path = "" if member.name == "." else member.name
            kind = FILE if member.isfile() else kinds.get(member.type, -1)
            # member.mtime is a float, which loses the nanoseconds.
            mtime_ns = int(Decimal(member.pax_headers.get("mtime", member.mtime)) * 10**9)
            entries.append(Entry(path, kind, member.mode, mtime_ns, member.linkname))
        check_tree(entries)
        out.mkdir(0o700)
        # The filter rejects symbolic links that point outside `out`, so finish_tree creates the links.
        tar.extractall(out, [member for member in tar if member.isdir() or member.isfile()], filter="data")
    return entries


def finish_tree(entries: list[Entry], out: Path) -> None:
    """Create the links, and then set modes and times."""
    for entry in entries:
        if entry.kind == SYMLINK:
            os.symlink(entry.target, out / entry.path)
    for entry in entries:
        if entry.kind == HARD_LINK:
            os.link(out / entry.target, out / entry.path, follow_symlinks=False)
    # Children come first, because the mode of a directory may deny access to them.
    for entry in sorted(entries, key=lambda entry: entry.path, reverse=True):
        if entry.kind != HARD_LINK:
            os.utime(out / entry.path, ns=(entry.mtime_ns, entry.mtime_ns), follow_symlinks=False)
        if entry.kind in (DIRECTORY, FILE):
            os.chmod(out / entry.path, entry.mode)


def restore(manifest: dict[str, Any], data: bytes, out: Path) -> None:
    if manifest["kind"] == "tree":
        unpack = unpack_image if data.startswith(b"\0") else unpack_tar
        finish_tree(unpack(data, out), out)
        return
    runs = [(at // PAGE, 1, at // PAGE) for at in range(0, len(data), PAGE) if any(data[at : at + PAGE])]
    write_file(out, len(data), runs, data)
    out.chmod(json.loads(manifest.get("attributes") or "{}").get("mode", 0o600))


def main() -> None:
    parser = argparse.ArgumentParser(description="Restore a version of a Cairn history.")
    parser.add_argument("store", type=Path, metavar="STORE", help="directory with a copy of the bucket's prefix")
    parser.add_argument("name", metavar="NAME", help="name of the history, such as team/app")
    parser.add_argument("out", type=Path, metavar="OUT", help="path to create")
    parser.add_argument("--version", type=int, metavar="N", help="version to restore (default: the newest)")
    parser.add_argument("--key", type=Path, metavar="FILE", help="key file of an encrypted history")
    args = parser.parse_args()
    os.umask(0o077)  # Files stay private until their modes are set.
    try:
        require(not os.path.lexists(args.out), f"{args.out} already exists")
        secrets = read_secrets(args.key) if args.key else {}
        manifest, data = read_version(args.store, args.name, args.version, secrets)
        restore(manifest, data, args.out)
    except (OSError, ValueError, OverflowError, tarfile.TarError) as error:
        sys.exit(f"error: {error}")
    print(f"restored version {manifest['version']} of {args.name} to {args.out}")


if __name__ == "__main__":
    main()
