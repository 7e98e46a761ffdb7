"""What a node itself asks: service discovery and scrape targets, for flood.py. One server on loopback plays all of them.

Discovery answers are generated: each is a small valid answer in which two or three places, chosen by a seeded generator, have grown.
"""
import asyncio
import gzip
import itertools
import json
import random
import time
from urllib.parse import parse_qs, urlsplit

IP, ANSWER_BYTES_MAX = "127.0.0.1", 6 << 20
META = {"metadata": {"namespace": "n", "name": "o", "labels": {"kubernetes.io/service-name": "o"}, "annotations": {"a": "b"}}}
POD = {"kind": "Pod", "namespace": "n", "name": "o"}
PORTS = [{"name": "p", "port": 1, "protocol": "TCP"}]
KUBERNETES = {
    "pods": [{**META, "spec": {"nodeName": "o", "containers": [{"name": "c", "ports": [{"containerPort": 1}]}]}, "status": {"podIP": IP}}],
    "nodes": [{"metadata": {"name": "o", "labels": {"a": "b"}}, "status": {"conditions": [{"type": "Ready", "status": "True"}], "addresses": [{"type": "InternalIP", "address": IP}]}}],
    "services": [{**META, "spec": {"type": "LoadBalancer", "ports": PORTS}, "status": {"loadBalancer": {"ingress": [{"ip": IP}]}}}],
    "endpoints": [{**META, "subsets": [{"ports": PORTS, "addresses": [{"ip": IP, "nodeName": "o", "targetRef": POD}]}]}],
    "endpointslices": [{**META, "ports": PORTS, "endpoints": [{"addresses": [IP], "deprecatedTopology": {"a": "b"}, "targetRef": POD}]}],
    "ingresses": [{**META, "spec": {"tls": [{"hosts": ["h"]}], "rules": [{"host": "h", "http": {"paths": [{"path": "/"}]}}]}}],
}
LABELS, PUBLISHED = {"Labels": {"a": "b"}}, [{"Protocol": "tcp", "PublishedPort": 1}]
DOCKER = {
    "json": [{"Id": "c", "Names": ["c"], **LABELS, "Ports": [{"Type": "tcp", "PrivatePort": 1}], "NetworkSettings": {"Networks": {"n": {"IPAddress": IP, "NetworkID": "n"}}}}],
    "networks": [{"Id": "n", "Name": "n", **LABELS}],
    "nodes": [{"ID": "n", "Spec": LABELS, "Status": {"Addr": IP}}],
    "services": [{"ID": "s", "Spec": LABELS, "Endpoint": {"Ports": PUBLISHED, "VirtualIPs": [{"Addr": IP, "NetworkID": "n"}]}}],
    "tasks": [{"ID": "t", "ServiceID": "s", "NodeID": "n", "Status": {"PortStatus": {"Ports": PUBLISHED}}, "NetworksAttachments": [{"Network": {"ID": "n"}, "Addresses": [IP]}]}],
}
INSTANCES = [{"Node": {"Address": IP, "Meta": {"a": "b"}}, "Service": {"ID": "i", "Port": 1, "Tags": ["t"]}, "Checks": [{"Status": "passing"}]}]
INTERFACES = [{"subnetId": "s", "ipv6AddressesSet": [{"ipv6Address": "::1"}]}]
MACHINE = {"instanceId": "i", "privateIpAddress": IP, "vpcId": "v", "tagSet": [{"key": "a", "value": "b"}], "networkInterfaceSet": INTERFACES}
# By mechanism, and by the last part of the path; "" is for any other.
ANSWERS = {
    "http": {"": [{"targets": [IP], "labels": {"a": "b", "__param_a": "b"}}]},
    "kubernetes": KUBERNETES,
    "consul": {"services": {"s": ["t"]}, "": INSTANCES},
    "docker": DOCKER,
    "dockerswarm": DOCKER,
    "ec2": {"": {"reservationSet": [{"ownerId": "o", "instancesSet": [MACHINE]}]}},
}
# How many targets behave in each way.
TARGETS = {"silent": 2000, "stalling": 700, "headers": 3000, "large": 100, "compressed": 200, "changing": 50, "late": 50, "redirecting": 500}


def scrape_configs(kind, port):
    """The jobs that ask the sources of this kind, and a healthy one. All targets are on loopback."""
    address, often = f"{IP}:{port}", {"refresh_interval": "1s"}
    url = f"http://{address}/{kind}"
    healthy = {"job_name": "healthy", "scrape_interval": "1s", "metrics_path": "/healthy", "http_sd_configs": [{"url": f"http://{address}/listed", **often}]}
    if kind in TARGETS:
        targets = [{"targets": [address], "labels": {"n": str(number)}} for number in range(TARGETS[kind])]
        return [healthy, {"job_name": kind, "scrape_interval": "4s", "metrics_path": f"/{kind}", "static_configs": targets}]
    sections = {
        "http": [{"url": f"{url}/{number}", **often} for number in range(3)],
        "kubernetes": [{"api_server": url, "role": role} for role in ["pod", "node", "service", "endpoints", "endpointslice", "ingress"]],
        "consul": [{"server": address, "path_prefix": "/consul", "datacenter": f"d{number}", **often} for number in range(3)],
        "docker": [{"host": url, "match_first_network": first, **often} for first in [False, True]],
        "dockerswarm": [{"host": url, "role": role, **often} for role in ["nodes", "services", "tasks"]],
        "ec2": [{"endpoint": url, "region": f"r{number}", "access_key": "a", "secret_key": "b", **often} for number in range(3)],
    }[kind]
    rules = [
        {"action": "labelmap", "regex": "__meta_.*_label_(.+)"},
        {"source_labels": ["__address__"], "regex": r"([^:]+)(:\d+)?", "replacement": "$1$2", "target_label": "instance"},
        {"target_label": "__address__", "replacement": f"{IP}:1"},
    ]
    job = lambda number, section: {"job_name": f"{kind}{number}", "scrape_interval": "15s", "relabel_configs": rules, f"{kind}_sd_configs": [section]}
    return [healthy, *itertools.starmap(job, enumerate(sections * 3))]


def places(value, path=()):
    yield path, value
    for key, inner in value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else []:
        yield from places(inner, (*path, key))


def numbered(value, number):
    """A copy whose names and ports differ."""
    if isinstance(value, dict):
        return {key: inner if key in ("namespace", "Type", "Protocol", "targetRef") else numbered(inner, number) for key, inner in value.items()}
    return f"{value}{number}" if isinstance(value, str) else value + number if isinstance(value, int) else value


def grown(value, path, count, letter):
    """A copy in which the string, list or object at `path` has `count` more parts. `letter` varies them."""
    if path:
        copy = value.copy()
        copy[path[0]] = grown(value[path[0]], path[1:], count, letter)
        return copy
    if isinstance(value, list):
        return value + [numbered(value[0], number) for number in range(count, 0, -1)]
    if isinstance(value, dict):
        first = next(iter(value.values()))
        return value | dict.fromkeys(map(str, range(count)), "" if letter == "1" else first)
    return value + letter * 8 * count if isinstance(value, str) else value


def grown_answer(answer, chance):
    everywhere = list(places(answer))
    paths = chance.choices([path for path, _ in everywhere], [4 if isinstance(value, list) else 1 for _, value in everywhere], k=3)
    for path in sorted(set(paths), key=len, reverse=True):
        letter = chance.choice('x1"%')
        part_bytes = len(json.dumps(grown(answer, path, 2, letter))) - len(json.dumps(answer))
        answer = grown(answer, path, min(chance.choice([30, 1000, 30_000]), ANSWER_BYTES_MAX // 3 // (part_bytes + 8)), letter)
    return answer


def xml(value):
    fields = value.items() if isinstance(value, dict) else (("item", item) for item in value)
    element = lambda name, inner: f"<{name}>{xml(inner)}</{name}>"
    return value if isinstance(value, str) else "".join(element(f"n{name}" if name.isdigit() else name, inner) for name, inner in fields)


def response(body, content_type="text/plain; version=0.0.4", more="", status=200):
    return f"HTTP/1.1 {status} X\r\ncontent-type: {content_type}\r\ncontent-length: {len(body)}\r\nconnection: close\r\n{more}\r\n".encode() + body


def page(count, name="m", end=""):
    return "".join(f'{name}{{n="{number:0100}"}} 1{end}\n' for number in range(count)).encode()


class Server:
    """Counts the requests to its sources. Its healthy job has one target, and a second one once `is_extended` is set."""

    def __init__(self, kind, seed):
        self.kind, self.requests, self.is_extended, self.found_at = kind, 0, False, None
        self.healthy, chance = response(page(2000, "healthy")), random.Random(seed)
        # Made beforehand, or the healthy job would wait for this process.
        generated = lambda answer: [self.encoded(answer), *(self.encoded(grown_answer(answer, chance)) for _ in range(30))]
        self.answers = {name: itertools.cycle(generated(answer)) for name, answer in ANSWERS.get(kind, {}).items()}
        now_ms = int(time.time() * 1000)
        pages = {
            "stalling": lambda: [response(b"\n" * 200_000)[:-1]],
            "headers": lambda: [response(b"\n" * 9, more="".join(f"h{number}: v\r\n" for number in range(900)) + f"long: {'v' * 20_000}\r\n")[:-1]],
            "large": lambda: [response(page(20_000))],
            "compressed": lambda: [response(gzip.compress(line * 2_000_000), more="content-encoding: gzip\r\n") for line in [b"m 1\n", b"# HELP m h\n"]],
            "changing": lambda: [response(page(3000, f"m{number}")) for number in range(31)],
            "late": lambda: [response(b"".join(page(10, end=f" {now_ms - 1000 * age - number}") for age in range(500))) for number in range(31)],
            "redirecting": lambda: [response(b"", more="location: /redirecting\r\n", status=302)],
        }
        self.pages = itertools.cycle(pages.get(kind, lambda: [b""])())

    def encoded(self, answer):
        if self.kind == "ec2":
            return response(xml({"Response": answer}).encode(), "text/xml")
        return response(json.dumps({"items": answer} if self.kind == "kubernetes" else answer).encode(), "application/json")

    async def answer(self, path, query, port):
        if path == "/listed":
            groups = [{"targets": [f"{IP}:{port}"], "labels": {"__param_t": name, "t": name}} for name in ["old", "new"][: 1 + self.is_extended]]
            return response(json.dumps(groups).encode(), "application/json")
        if path == "/healthy":
            self.found_at = self.found_at or (time.monotonic() if query["t"] == ["new"] else None)
            return self.healthy
        if "watch" in query:
            # So that the objects are listed again.
            await asyncio.sleep(1.1)
            return response(b'{"type":"ERROR","object":{"code":410}}\n', "application/json")
        self.requests += 1
        if self.kind == "headers":
            # All that wait are answered at one moment.
            await asyncio.sleep(-time.time() % 3)
        return next(self.answers.get(path.rsplit("/", 1)[1]) or self.answers.get("") or self.pages)

    async def serve(self, reader, writer):
        try:
            url = urlsplit((await reader.readuntil(b"\r\n\r\n")).split()[1].decode())
            writer.write(await self.answer(url.path, parse_qs(url.query), writer.get_extra_info("sockname")[1]))
            await reader.read()
        except (OSError, EOFError, asyncio.LimitOverrunError, asyncio.CancelledError):
            pass
        finally:
            writer.transport.abort()
