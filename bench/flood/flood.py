#!/usr/bin/python3
"""Floods every operation of one node, with each role, in eight ways, while another client expects to be served: `make flood`.

It starts its own node on loopback, with small limits, 20 000 series, 20 000 alerts and 1 000 silences. Exit code 1: memory passed what the
limits allow; /-/healthy, a small write or a small query failed or took longer than 200 ms; or an answer held what its client may not see.
Then a new node is flooded by each kind of source in sources.py. There a healthy job must also keep its scrapes, and find a new target.
Last, a node of 1 GiB gets large samples while its remote_write stores are slow (stores.py).
With --nodes 5 the flooded node lacks replicas of two shards, and memory and health are watched on all nodes.
With --memory-limit the nodes have no other limits than the defaults, and must stay below it.
It also times the disk, and as root counts stalls of the machine itself. They explain slow answers, but do not excuse them.
"""
import argparse
import asyncio
import base64
import collections
import contextlib
import http.client
import itertools
import json
import multiprocessing
import os
import resource
import socket
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from urllib.parse import quote

import generate as make
import sources
import stores
import yaml

LATENCY_MAX = 0.2
LIMITS = {
    "query-concurrency": "4",
    "query-memory-bytes": "32MiB",
    "query-bytes-in-flight-max": "64MiB",
    "ingest-bytes-in-flight-max": "128MiB",
    "ingest-body-bytes": "8MiB",
    "ingest-decompressed-bytes": "16MiB",
    "rules-memory-bytes": "128MiB",
    "storage-head-bytes": "16MiB",
    "web-connections": "256",
}
# Above the node's memory at rest: seven queries (four, one reserved, two attempts) with their patterns, the three budgets, three parsers
# and their pool, three heads that are being sealed, and what the alert manager may hold.
GROWTH_MAX_MIB = 7 * (32 + 32) + 64 + 128 + 128 + 4 * 64 + 3 * 2 * 16 + 256
SCRAPE_LIMITS = {"scraping-bytes-in-flight-max": "64MiB", "scraping-discovery-bytes-max": "32MiB", "ingest-series-bytes-max": "256MiB"}
# For a flood of targets: pages, series and their scrape caches, writes, parsers, heads. With a million series a head is sealed only at four
# times storage.head_bytes (see deploy/tern.yaml). Discovery may take as much.
SCRAPE_GROWTH_MAX_MIB = 64 + 256 + 128 + 128 + 4 * 64 + 3 * 2 * 4 * 16
DISCOVERY_SECONDS_MAX = 10
WAYS = ["rights", "expensive", "unread", "growing", "holding", "failing", "connecting", "filling"]
SOURCES = [*sources.ANSWERS, *sources.TARGETS]
ROLES = ["none", "read", "write", "admin"]
ATTACKER, WORKERS, OPEN_MAX, CONNECTING_MAX = "127.0.0.3", 24, 600, 6000
PROBES = ["/-/healthy", "/-/ready"]
SECRET = b"of-another-tenant"


def authorization(role):
    return {"authorization": "" if role == "none" else f"Bearer {role}-0123456789abcdef0123456789abcdef"}


def write_accounts(binary, path):
    hashed = lambda tool, secret: subprocess.run([binary, tool], input=secret, capture_output=True, text=True, check=True).stdout.strip()
    token = lambda name, roles: {"name": name, "sha256": hashed("hash-token", authorization(name)["authorization"][7:]), "roles": roles}
    tokens = [token(role, [role]) for role in ROLES[1:]] + [token("other", ["read", "write"])]
    users = [{"name": "user", "password": hashed("hash-password", "right"), "roles": ["read"]}]
    path.write_text(json.dumps({"tokens": tokens, "users": users}))


@contextlib.contextmanager
def cluster(arguments, failures, config=None):
    """Starts the nodes, and kills them at the end. Their panics are added to `failures`."""
    # Or the disk would still be freeing the files of the previous nodes.
    os.sync()
    with tempfile.TemporaryDirectory(prefix="tern-flood-") as folder:
        binary, folder, flags = os.path.abspath(arguments.tern), Path(folder), LIMITS | SCRAPE_LIMITS if config else LIMITS
        if arguments.memory_limit:
            flags = {"memory-limit": f"{arguments.memory_limit}MiB"}
        write_accounts(binary, folder / "accounts")
        if config:
            (folder / "prometheus.yml").write_text(json.dumps(config))
            flags = {"prometheus-config": folder / "prometheus.yml", **flags}
        with contextlib.ExitStack() as held:
            free_port = lambda: held.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
            ports = {number: (free_port(), free_port()) for number in range(1, arguments.nodes + 1)}
        nodes = [Node(binary, folder, number, ports, flags) for number in ports]
        try:
            nodes[0].wait_until_ready()
            yield nodes
        finally:
            for node in nodes:
                node.process.kill()
                node.process.wait()
                failures += [line for line in node.log.read_text().splitlines() if "panicked" in line][:5]


class Node:
    def __init__(self, binary, folder, number, ports, more_flags):
        (self.port, grpc), self.log = ports[number], folder / f"log{number}"
        flags = {"data-dir": folder / f"data{number}", "http": f"127.0.0.1:{self.port}", "grpc": f"127.0.0.1:{grpc}", "auth-file": folder / "accounts"}
        if len(ports) > 1:
            flags |= {"node-id": number, "peers": ",".join(f"{peer}=127.0.0.1:{grpc}/127.0.0.1:{port}" for peer, (port, grpc) in ports.items())}
        arguments = [f"--{name}={value}" for name, value in {**flags, **more_flags, "features": "search-api"}.items()]
        self.process = subprocess.Popen([binary, "server", *arguments], stderr=self.log.open("w"))

    def ask(self, method, path, body=None, role="other", address="127.0.0.2", **headers):
        """The status (0: no answer) and the body."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=30, source_address=(address, 0))
        try:
            connection.request(method, path, body, {"content-type": "application/json", **authorization(role), **headers})
            answer = connection.getresponse()
            return answer.status, answer.read()
        except (OSError, http.client.HTTPException) as error:
            return 0, repr(error).encode()
        finally:
            connection.close()

    def wait_until_ready(self):
        for _ in range(200):
            if all(self.ask("GET", path)[0] == 200 for path in ["/-/ready", "/api/v2/status"]):
                break
            time.sleep(0.1)

    def seed(self, memory_limit_mib):
        series = "".join(f'seeded{{instance="machine-{k}.example:9100",job="seeded"}} {k}\n' for k in range(20_000))
        calls = [("POST", "/api/v1/import/prometheus", series + f'{SECRET.decode().replace("-", "_")}{{tenant="{SECRET.decode()}"}} 1\n')]
        calls += [("POST", "/api/v2/alerts", make.alerts(k * 1000, 1000, "the machine is down", endsAt=make.FAR)) for k in range(20)]
        calls += [("POST", "/api/v2/silences", make.silence(k)) for k in range(1000)]
        # Half a MiB each, of the 128th of memory_limit that they may take.
        dashboards = range(min(20, memory_limit_mib // 128) if memory_limit_mib else 20)
        calls += [("PUT", f"/api/v1/saved/dashboard/d{k}", json.dumps(["x" * 100] * 5000)) for k in dashboards]
        calls += [("POST", "/config/v1/rules/seeded", "name: g\nrules:\n- alert: a\n  expr: seeded < 2000 or {tenant!=''}\n")]
        for method, path, body in calls:
            status, text = self.ask(method, path, body, "admin", "127.0.0.4")
            assert 200 <= status < 300, (path, status, text[:300])

    def memory_mib(self):
        lines = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        return next((int(line.split()[1]) >> 10 for line in lines if line.startswith("VmRSS")), 0)


def watch_core(core, stop, stalls):
    """In a process of its own: counts the times that a core ran nothing for 50 ms, as when the host of a virtual machine throttles it."""
    os.sched_setaffinity(0, {core})
    try:
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    except PermissionError:
        return
    while not stop.is_set():
        began = time.monotonic()
        time.sleep(0.01)
        if time.monotonic() - began > 0.06:
            with stalls.get_lock():
                stalls.value += 1


def watch_disk(folder, stop, slowest):
    """In a process of its own: the longest time that the node's disk took to sync a few bytes of another file."""
    with open(folder / "synced", "ab", buffering=0) as file:
        while not stop.wait(0.03):
            began = time.monotonic()
            file.write(b"x")
            os.fdatasync(file.fileno())
            slowest.value = max(slowest.value, time.monotonic() - began)


def watch(nodes, address, stop, results):
    """In a process of its own: asks for little, on a new connection each time, until `stop` is set."""
    probes = {
        "healthy": ("GET", "/-/healthy"),
        "write": ("POST", "/ingest/metrics", json.dumps([{"name": "watch", "labels": {"n": str(k)}, "value": 1} for k in range(len(nodes) ** 2)])),
        "query": ("GET", "/api/v1/query?query=watch"),
    }
    slowest, failures, peak = dict.fromkeys(probes, 0.0), [], 0
    in_turn = itertools.cycle(nodes)
    while not stop.wait(0.03):
        for name, call in probes.items():
            began = time.monotonic()
            status, text = (next(in_turn) if name == "healthy" else nodes[0]).ask(*call, address=address)
            slowest[name] = max(slowest[name], time.monotonic() - began)
            failures += [f"{name}: {status} {text[:150]}"] if not 200 <= status < 300 else []
        peak = max(peak, *map(Node.memory_mib, nodes))
    results.put((slowest, failures[:3], peak))


class Attack:
    """One way of flooding, with one role. Each way is a method that sends one request to one operation."""

    def __init__(self, node, role, bodies):
        self.node, self.role, self.headers, self.bodies = node, role, authorization(role), bodies
        self.open, self.statuses, self.failures = collections.deque(), collections.Counter(), []

    async def send(self, data, wait=0.0):
        """Sends bytes and keeps the connection. With `wait`, answers what arrives within so many seconds."""
        loop, connection, heard = asyncio.get_running_loop(), socket.socket(), b""
        connection.setblocking(False)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536 if wait else 4096)
        connection.bind((ATTACKER, 0))
        self.open.append(connection)
        if len(self.open) > OPEN_MAX:
            self.open.popleft().close()
        try:
            async with asyncio.timeout(1):
                await loop.sock_connect(connection, ("127.0.0.1", self.node.port))
                await loop.sock_sendall(connection, data)
            async with asyncio.timeout(wait):
                while wait and (piece := await loop.sock_recv(connection, 65_536)):
                    heard += piece
        except OSError:
            pass
        self.statuses[heard[9:12].decode() or "-"] += 1
        return heard

    async def expensive(self, operation, number):
        await self.send(make.request(operation, make.expensive(number), self.headers))
        # Half of the clients leave at once, and the work must not pile up behind them.
        if number % 2:
            self.open.pop().close()

    async def unread(self, operation, number):
        if number % 2 and operation.method == "GET":
            headers = {**self.headers, "accept": "application/x-ndjson"}
            await self.send(make.http2_without_window("GET", make.target(operation, make.large_answers()), headers, 30))
        else:
            await self.send(make.request(operation, make.large_answers(), self.headers) * 3)

    async def growing(self, operation, number):
        if operation.method == "GET" or number % 3 == 0:
            given, repeat = (make.growing(number), 1) if number % 2 else (make.large_answers(), 900)
            await self.send(make.request(operation, given, self.headers, repeat))
            return
        encoding, body = self.bodies["compressed"][number % len(self.bodies["compressed"])]
        headers = {**self.headers, "content-type": self.body_of(operation)[1], "content-encoding": encoding, "content-length": str(len(body))}
        await self.send(make.head(operation.method, make.target(operation, make.large_answers()), headers) + body)

    async def holding(self, operation, number):
        guess = base64.b64encode(f"{['user', f'nobody{number}'][number % 2]}:{number}".encode()).decode()
        begun = make.head(operation.method, operation.path, {**self.headers, "transfer-encoding": "chunked"})
        ways = [b"", begun[:-2], begun, begun + b"1\r\n \r\n" * 5000, make.head(operation.method, operation.path, {"authorization": f"Basic {guess}"})]
        await self.send(ways[number % len(ways)])

    async def failing(self, operation, number):
        """Requests that end before they would wait for a slot. A hundred at once."""
        target = make.target(operation, make.malformed())
        await self.send(make.http2_without_window(operation.method, target, self.headers, 99))
        await asyncio.sleep(0.3)

    async def connecting(self, operation, number):
        """Thousands of connections from one address, or from eight. None completes a request."""
        for at in range(20):
            connection = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
            # Closed with a reset, which frees its port at once.
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            connection.bind((f"127.0.3.{at % 8 + 1}" if ROLES.index(self.role) % 2 else ATTACKER, 0))
            connection.connect_ex(("127.0.0.1", self.node.port))
            with contextlib.suppress(OSError):
                connection.send(make.head(operation.method, operation.path, self.headers)[:-2] * (number % 2))
            self.statuses["-"] += 1
            self.open.append(connection)
            if len(self.open) > CONNECTING_MAX:
                self.open.popleft().close()

    async def filling(self, operation, number):
        if operation.method not in ("POST", "PUT"):
            await self.send(make.request(operation, make.large_answers(), {**self.headers, "connection": "close"}), 0.3)
            return
        _, content_type, encoding, bodies = self.body_of(operation)
        body = next(bodies)
        headers = {**self.headers, "content-type": content_type, "content-encoding": encoding, "content-length": str(len(body))}
        target = make.target(operation, make.large_answers()).replace("dashboard/flood", f"dashboard/flood{number}")
        await self.send(make.head(operation.method, target, {**headers, "connection": "close"}) + body, 0.3)

    async def rights(self, operation, number):
        """As a tenant behind a proxy that adds its filter, and with a filter of the client's own."""
        selector = '{tenant=~"of.*"}'
        given = {**make.values(selector, selector, ".*"), "extra_filters[]": selector, "label": "tenant"}
        own = make.Operation(operation.method, operation.path.replace("instance", "tenant"), [*operation.parameters, "extra_filters[]"])
        line, rest = make.request(own, given, {**self.headers, "connection": "close"}).split(b" HTTP/1.1", 1)
        heard = await self.send(line + (b"&" if b"?" in line else b"?") + b"extra_filters[]=%7Btenant%3D%22a%22%7D HTTP/1.1" + rest, 1)
        if SECRET in heard.replace(b"_", b"-") or (self.role == "none" and operation.path not in PROBES and heard.startswith(b"HTTP/1.1 2")):
            self.failures.append(f"{operation} answered {heard[9:12].decode()} with what its client may not see")

    def body_of(self, operation):
        return next(body for body in self.bodies["valid"] if body[0] in operation.path)

    async def run(self, way, operations, seconds):
        """Every operation once, then those that the role may use, until the time is over."""
        allowed = [operation for operation in operations if self.role in operation.roles] or operations
        numbered = ((operation, turn + at) for turn in itertools.count() for at, operation in enumerate(allowed if turn else operations))
        end, count = time.monotonic() + seconds, itertools.count()

        async def work():
            while next(count) < len(operations) or time.monotonic() < end:
                await getattr(self, way)(*next(numbered))
                await asyncio.sleep(0.05)

        await asyncio.gather(*(work() for _ in range(WORKERS)))
        status, text = self.node.ask("POST", "/api/v2/alerts", json.dumps([{"labels": {"alertname": f"Real{way}{self.role}"}}]))
        self.failures += [f"another client's alert: {status} {text[:150]}"] if status != 200 else []
        for connection in self.open:
            connection.close()
        read = " ".join(f"{status}:{count}" for status, count in sorted(self.statuses.items()) if status != "-")
        return self.statuses.total(), read, sorted(set(self.failures))


async def serve_sources(node, server, listener, seconds):
    """Like `Attack.run`, returns the number of requests, a remark, and the failures."""
    serving = await asyncio.start_server(server.serve, sock=listener, backlog=4096)
    await asyncio.sleep(seconds)
    server.is_extended, listed_at = True, time.monotonic()
    while not server.found_at and time.monotonic() < listed_at + DISCOVERY_SECONDS_MAX:
        await asyncio.sleep(0.1)
    due = int(seconds) - 4
    await asyncio.sleep(2)
    query = f'count_over_time(healthy{{t="old",n=~"0+"}}[{due}s] offset 2s)'
    status, text = await asyncio.to_thread(node.ask, "GET", f"/api/v1/query?query={quote(query)}")
    # Connections that were just accepted must have their tasks before the loop ends.
    asyncio.get_running_loop().remove_reader(listener)
    await asyncio.sleep(0.3)
    serving.close()
    stored = sum(int(series["value"][1]) for series in json.loads(text)["data"]["result"]) if status == 200 else 0
    found = f"after {server.found_at - listed_at:.0f} s" if server.found_at else "not found"
    remark = f"healthy job: {stored} of {due} scrapes, new target {found}"
    return server.requests, remark, [remark] * (stored < due or not server.found_at) + ["no source was asked"] * (not server.requests)


def find_roles(node, operation):
    """The roles that are let in, by a request that changes nothing: the node refuses it before or after it has checked the role."""
    def is_let_in(role):
        with socket.create_connection(("127.0.0.1", node.port), timeout=10) as connection:
            connection.sendall(make.head(operation.method, operation.path, {**authorization(role), "content-length": "1"}))
            connection.shutdown(socket.SHUT_WR)
            return connection.recv(12)[9:] not in (b"401", b"403")

    return [role for role in ROLES if is_let_in(role)]


def watched(nodes, arguments, way, role, memory_max, attack):
    """Runs the coroutine `attack` beside the other client, prints a line, and returns the failures."""
    stop, results = multiprocessing.Event(), multiprocessing.Queue()
    multiprocessing.Process(target=watch, args=(nodes, ATTACKER if arguments.same_address else "127.0.0.2", stop, results), daemon=True).start()
    stalls, disk = multiprocessing.Value("i"), multiprocessing.Value("d")
    multiprocessing.Process(target=watch_disk, args=(nodes[0].log.parent, stop, disk), daemon=True).start()
    for core in os.sched_getaffinity(0):
        multiprocessing.Process(target=watch_core, args=(core, stop, stalls), daemon=True).start()
    requests, remark, failures = asyncio.run(attack)
    stop.set()
    for node in nodes:
        if node.process.poll() is not None:
            sys.exit(f"{way}, {role}: a node has ended: {node.log.read_text()[-2000:]}")
    slowest, refused, peak = results.get(timeout=120)
    times = " ".join(f"{time * 1000:6.0f}" for time in [*slowest.values(), disk.value])
    print(f"{way:11} {role:6} {requests:8} {peak:5}  {times} {stalls.value:6}  {remark}", flush=True)
    failures += refused + [f"{name} took {time:.2f} s" for name, time in slowest.items() if time > LATENCY_MAX]
    return [f"{way}, {role}: {failure}" for failure in failures + [f"{peak} MiB"] * (peak > memory_max)]


def flood_routes(nodes, arguments, ways):
    node = nodes[0]
    node.seed(arguments.memory_limit)
    operations = make.operations(yaml.safe_load(node.ask("GET", "/api/v1/openapi.yaml?openapi_version=3.2")[1]))
    for operation in operations:
        operation.roles = find_roles(node, operation)
    bodies = {"valid": make.valid_bodies(), "compressed": make.compressed_bodies()}
    at_rest = max(map(Node.memory_mib, nodes))
    memory_max = arguments.memory_limit or at_rest + GROWTH_MAX_MIB
    print(f"{len(operations)} operations; {at_rest} MiB at rest, {memory_max} MiB allowed")
    for way, role in itertools.product(ways, arguments.roles):
        yield from watched(nodes, arguments, way, role, memory_max, Attack(node, role, bodies).run(way, operations, arguments.seconds))


def flood_from_source(kind, arguments, failures):
    server, listener = sources.Server(kind, arguments.seed), socket.create_server(("127.0.0.1", 0), backlog=4096)
    with listener, cluster(arguments, failures, {"scrape_configs": sources.scrape_configs(kind, listener.getsockname()[1])}) as nodes:
        memory_max = arguments.memory_limit or max(map(Node.memory_mib, nodes)) + SCRAPE_GROWTH_MAX_MIB
        failures += watched(nodes, arguments, kind, "-", memory_max, serve_sources(nodes[0], server, listener, max(arguments.seconds, 8)))


def flood_beside_stores(arguments, failures):
    arguments = argparse.Namespace(**vars(arguments) | {"memory_limit": arguments.memory_limit or 1024})
    with socket.create_server(("127.0.0.1", 0), backlog=4096) as listener, cluster(arguments, failures, stores.config(listener.getsockname()[1])) as nodes:
        failures += watched(nodes, arguments, "stores", "write", arguments.memory_limit, stores.flood(nodes[0], listener, ATTACKER, 8 * arguments.seconds))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tern", help="the binary")
    parser.add_argument("--nodes", type=int, default=1, help="of the cluster; the first one is flooded")
    parser.add_argument("--memory-limit", type=int, metavar="MIB", help="of each node, in place of the small limits")
    parser.add_argument("--seconds", type=float, default=8, help="of each way with each role")
    parser.add_argument("--ways", nargs="+", choices=[*WAYS, *SOURCES, "stores"], default=[*WAYS, *SOURCES, "stores"])
    parser.add_argument("--seed", type=int, default=0, help="for the answers of service discovery")
    parser.add_argument("--roles", nargs="+", default=ROLES)
    parser.add_argument("--same-address", action="store_true", help="the other client has the attacker's address, as behind a proxy")
    arguments, failures = parser.parse_args(), []
    resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
    print(f"{'way':11} {'role':6} {'requests':>8} {'MiB':>5} {'healthy':>7} {'write':>6} {'query':>6} {'disk':>6} {'stalls':>6}  (the slowest, in ms)")
    if ways := [way for way in arguments.ways if way in WAYS]:
        with cluster(arguments, failures) as nodes:
            failures += flood_routes(nodes, arguments, ways)
    for kind in filter(SOURCES.__contains__, arguments.ways):
        flood_from_source(kind, arguments, failures)
    if "stores" in arguments.ways:
        flood_beside_stores(arguments, failures)
    print("\n".join(failures) or "All within bounds.")
    sys.exit(1 if failures else 0)


if __name__ == "__main__":
    main()
