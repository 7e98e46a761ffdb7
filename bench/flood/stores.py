"""One writer of large samples beside slow `remote_write` stores, for flood.py. One server on loopback plays all stores."""
import asyncio
import itertools
import os
import random
import struct
import time

from generate import message, snappy, varint

ENDPOINTS, BUCKETS, ANSWER_SECONDS = 12, 30_000, 20
REMOTE_WRITE = {"content-type": "application/x-protobuf", "content-encoding": "snappy"}


def config(port):
    return {"remote_write": [{"url": f"http://127.0.0.1:{port}/{number}", "send_native_histograms": True} for number in range(ENDPOINTS)]}


def series(labels, sample):
    return message(1, b"".join(message(1, message(1, name) + message(2, value)) for name, value in sorted(labels.items())) + sample)


def bodies():
    """Help texts that fill their memory; then in turns wide histograms, and new series with 250 labels."""
    text = lambda length: os.urandom(length // 2).hex().encode()
    for _ in range(20):
        yield snappy(b"".join(message(3, b"\x08\x01" + message(2, b"m" + text(1000)) + message(4, text(4000))) for _ in range(1000)))
    counts = [random.random() for _ in range(BUCKETS)]
    buckets = message(11, b"\x10" + varint(BUCKETS)) + message(13, struct.pack(f"<{BUCKETS}d", *counts))
    # Its count, and schema 8.
    histogram = b"\x11" + struct.pack("<d", sum(counts)) + b"\x20\x10" + buckets
    common = {b"l%d" % number: b"v" for number in range(248)}
    for turn in itertools.count():
        now = varint(int(time.time() * 1000))
        yield snappy(b"".join(series({b"__name__": b"wide", b"n": b"%d" % number}, message(4, histogram + b"\x78" + now)) for number in range(30)))
        labels = lambda number: {b"__name__": b"long", b"n": b"%d-%d" % (turn % 20, number), **common}
        yield snappy(b"".join(series(labels(number), message(2, b"\x10" + now)) for number in range(500)))


async def flood(node, listener, address, seconds):
    """Returns the number of requests to the stores, a remark and failures."""
    requests, statuses, end = 0, {}, time.monotonic() + seconds

    async def serve(reader, writer):
        nonlocal requests
        try:
            await reader.readuntil(b"\r\n\r\n")
            requests += 1
            await asyncio.sleep(ANSWER_SECONDS)
            writer.write(b"HTTP/1.1 503 X\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
        except (OSError, EOFError, asyncio.CancelledError):
            pass
        writer.close()

    def write():
        for body in itertools.takewhile(lambda _: time.monotonic() < end, bodies()):
            status, _ = node.ask("POST", "/api/v1/write", body, "write", address, **REMOTE_WRITE)
            statuses[status] = statuses.get(status, 0) + 1

    server = await asyncio.start_server(serve, sock=listener)
    await asyncio.to_thread(write)
    server.close()
    failures = ["no write was stored"] * (204 not in statuses) + ["not all stores were asked"] * (requests < ENDPOINTS)
    return requests, " ".join(f"{status}:{count}" for status, count in sorted(statuses.items())), failures
