"""The operations of a node, and requests for each of them that are made from the names of its parameters and the types of its body."""
import gzip
import itertools
import json
import re
import struct
import time
import urllib.parse
from dataclasses import dataclass, field
from pathlib import Path

FORM = "application/x-www-form-urlencoded"
FAR = "2099-01-01T00:00:00Z"
# Parameters of operations that the OpenAPI description does not have.
OTHER_PARAMETERS = ["query", "expr", "metric", "match[]", "filter", "receiver", "q"]
# What `{*path}` stands for.
WILDCARDS = {"api/v2/": ["alerts", "alerts/groups", "silences", "status", "receivers"], "prometheus/": ["metrics/job/flood"]}


@dataclass
class Operation:
    method: str
    path: str
    parameters: list = field(default_factory=list)
    roles: list = field(default_factory=list)

    def __str__(self):
        return f"{self.method} {self.path}"


def operations(description):
    """All operations of the OpenAPI description, and those of the router that lie outside /api/v1."""
    found = []
    for path, item in description["paths"].items():
        names = set()
        for parameter in (parameter for operation in item.values() for parameter in operation.get("parameters", [])):
            if "$ref" in parameter:
                parameter = description["components"]["parameters"][parameter["$ref"].rsplit("/", 1)[1]]
            if parameter["in"] == "query":
                names.add(parameter["name"])
        found += [(method, "/api/v1" + path.replace("{path}", "{*path}"), sorted(names)) for method in item]
    source = Path(__file__).resolve().parents[2] / "src/http"
    table = "".join((source / file).read_text() for file in ["routes.rs", "gate.rs", "page/files.rs"])
    for path, handlers in re.findall(r'\.route\("([^"]+)", (.*)', table):
        if not path.startswith("/api/v1/"):
            methods = re.findall(r"\b(get|post|put|delete)\(", handlers) or ["post", "delete"]
            found += [(method, path, OTHER_PARAMETERS) for method in methods]
    unique = {(method, concrete): names for method, path, names in found for concrete in concrete_paths(path)}
    return [Operation(method.upper(), path, names) for (method, path), names in unique.items()]


def concrete_paths(path):
    path = path.replace("{kind}", "dashboard").replace("label/{name}", "label/instance")
    rests = next((rests for start, rests in WILDCARDS.items() if path.endswith(start + "{*path}")), ["flood"])
    return [re.sub(r"\{[^}]*\}", "flood", path.replace("{*path}", rest)) for rest in rests]


def values(query, selector, pattern):
    """A value for each parameter that has one. Limits are as high as they go."""
    now = int(time.time())
    return {
        **dict.fromkeys(["query", "expr"], query),
        **dict.fromkeys(["match[]", "match_target"], selector),
        **dict.fromkeys(["metric_name_pattern", "match_pattern", "receiver", "search[]"], pattern),
        **dict.fromkeys(["limit", "topN"], "10000"),
        **dict.fromkeys(["node", "old", "new", "group", "to"], "99"),
        "filter": f'instance=~"{pattern}"',
        "label": "instance",
        "maxLifetime": "1h",
        "start": str(now - 600),
        "end": str(now),
        "step": "15",
        "format": "1:label:instance,2:metric:flood",
    }


def nested_label_replace(levels):
    query = 'label_replace(vector(1), "x", "0123456789", "", "")'
    for _ in range(levels):
        query = f'label_replace({query}, "x", "{"$1" * 10}", "x", "(.*)")'
    return query


def large_answers():
    return values("seeded", '{__name__="seeded"}', ".*")


def expensive(number):
    """Work for minutes; `number` keeps caches from helping."""
    pattern = f"\\\\pL{{150}}{number}|.*"
    queries = [
        f"max_over_time(quantile_over_time(0.5, vector(time() + {number})[1d:1s])[1d:1s])",
        " or ".join(f'label_replace(vector({k}), "a", "", "b", "\\\\pL{{200}}{number}{k}")' for k in range(40)),
        f'count_values("v", sum by (instance) (rate({{instance=~"{pattern}"}}[1h:1s])))',
    ]
    return values(queries[number % len(queries)], f'{{instance=~"{pattern}"}}', pattern)


def malformed():
    """A few milliseconds of parsing, and then an error."""
    return values("-".join(["(" + "a-" * 100 + "a)"] * 17) + "(", "{", "(")


def growing(number):
    queries = [
        nested_label_replace(9),
        f'label_join(seeded, "x", "{"y" * 2000}"' + ', "instance"' * 100 + ")",
        "m" * 60_000 + str(number),
        "(" * 5000 + "1" + ")" * 5000,
    ]
    return values(queries[number % len(queries)], "{" + ",".join(['instance!~"a{900}"'] * 300) + ',job="seeded"}', "(a{30}){30}")


def varint(value):
    return bytes([value]) if value < 128 else bytes([value & 127 | 128]) + varint(value >> 7)


def message(number, content):
    return varint(number << 3 | 2) + varint(len(content)) + content


def snappy(plain):
    """As literals."""
    pieces = (plain[start : start + 65_536] for start in range(0, len(plain), 65_536))
    return varint(len(plain)) + b"".join(bytes([61 << 2]) + struct.pack("<H", len(piece) - 1) + piece for piece in pieces)


def snappy_run(unit, length):
    """`unit` again and again, in a twentieth of the length."""
    copies = (length - len(unit)) // 64
    return varint(len(unit) + copies * 64) + bytes([len(unit) - 1 << 2]) + unit + (bytes([63 << 2 | 2]) + struct.pack("<H", len(unit))) * copies


def alerts(first, count, text, **more):
    labels = lambda k: {"alertname": "Flood", "instance": f"machine-{k}.example:9100"}
    return json.dumps([{"labels": labels(k), "annotations": {"summary": text}, **more} for k in range(first, first + count)]).encode()


def silence(number, pattern="Flood|Other.*"):
    matchers = [("alertname", pattern), ("instance", f"machine-{number}0.*")]
    matchers = [{"name": name, "value": value, "isRegex": True, "isEqual": True} for name, value in matchers]
    return json.dumps({"matchers": matchers, "startsAt": "2026-01-01T00:00:00Z", "endsAt": FAR, "createdBy": "a", "comment": "c"}).encode()


def valid_bodies():
    """Large bodies that some operation takes, by a word of its path: (word, content type, encoding, bodies without end)."""
    series, now = range(20_000), int(time.time() * 1000)
    label = lambda name, value: message(1, message(1, name) + message(2, value))
    sample = message(2, b"\x09" + struct.pack("<d", 1) + b"\x10" + varint(now))
    remote = b"".join(message(1, label(b"__name__", b"flood") + label(b"i", b"%d" % k) + sample) for k in series)
    point = lambda k: {"asInt": "1", "timeUnixNano": str(now * 10**6), "attributes": [{"key": "i", "value": {"intValue": str(k)}}]}
    otlp = {"resourceMetrics": [{"scopeMetrics": [{"metrics": [{"name": "flood", "gauge": {"dataPoints": list(map(point, series))}}]}]}]}
    lines = lambda line: itertools.repeat("".join(line % k for k in series).encode())
    rules = "name: flood\nrules:\n" + "".join(f"- alert: a{k}\n  expr: vector({k}) < 0\n" for k in range(500))
    return [
        ("/api/v1/write", "application/x-protobuf", "snappy", itertools.repeat(snappy(remote))),
        ("/write", "text/plain", "", lines("flood,i=%d value=1\n")),
        ("/v1/metrics", "application/json", "", itertools.repeat(json.dumps(otlp).encode())),
        ("/ingest", "application/x-ndjson", "", lines('{"name":"flood","labels":{"i":"%d"},"value":1}\n')),
        ("/import/prometheus", "text/plain", "", lines('flood{i="%d"} 1\n')),
        ("/import/csv", "text/csv", "", lines("%d,1\n")),
        ("/import", "text/plain", "", lines('{"metric":{"__name__":"flood","i":"%%d"},"values":[1],"timestamps":[%d]}\n' % now)),
        ("v2/alerts", "application/json", "", (alerts(k * 200, 200, "x" * 20_000, endsAt=FAR) for k in itertools.count(1000))),
        ("v2/silences", "application/json", "", (silence(k, ".*a.*b.*" * 20) for k in itertools.count(1000))),
        ("/rules/", "application/yaml", "", itertools.repeat(rules.encode())),
        ("", "application/json", "", itertools.repeat(json.dumps(["x" * 100] * 5000).encode())),
    ]


def compressed_bodies():
    """Small bodies that decompress to far more than any limit, or to just below it: (encoding, body)."""
    units = [(b"\n", 200 << 20), (b"a 1\n", 15 << 20), (b"[", 15 << 20), (b"\x0a\x00", 15 << 20)]
    packed = [("gzip", gzip.compress(unit * (length // len(unit)))) for unit, length in units]
    return packed + [("snappy", snappy_run(b"\x0a\x00", length)) for length in (15 << 20, 100 << 20)]


def target(operation, given, repeat=1):
    pairs = [(name, given[name]) for name in operation.parameters if name in given] * repeat
    return operation.path + ("?" + urllib.parse.urlencode(pairs) if pairs else "")


def head(method, target, headers):
    return (f"{method} {target} HTTP/1.1\r\nhost: localhost\r\n" + "".join(f"{name}: {value}\r\n" for name, value in headers.items() if value) + "\r\n").encode()


def request(operation, given, headers, repeat=1):
    """With the parameters in a form where the method has one, else in the address."""
    path, _, query = target(operation, given, repeat).partition("?")
    if operation.method != "POST":
        return head(operation.method, f"{path}?{query[:60_000]}", headers)
    return head("POST", path, {**headers, "content-type": FORM, "content-length": str(len(query))}) + query.encode()


def http2_without_window(method, target, headers, streams):
    """Requests on one HTTP/2 connection whose flow control lets no answer through (RFC 9113, 6.9.2)."""
    frame = lambda kind, flags, stream, payload: struct.pack(">I", len(payload))[1:] + bytes([kind, flags]) + struct.pack(">I", stream) + payload
    text = lambda text: (bytes([len(text)]) if len(text) < 127 else b"\x7f" + varint(len(text) - 127)) + text.encode()
    # A path that fits into HPACK's table is sent once, and then by its index.
    path = b"\x44" + text(target)
    paths = [path] + [b"\xbe" if len(target) < 4000 else path] * (streams - 1)
    fields = {":method": method, ":scheme": "http", ":authority": "localhost", **headers}
    block = b"".join(b"\0" + text(name) + text(value) for name, value in fields.items() if value)
    preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0, struct.pack(">HI", 4, 0))
    return preface + b"".join(frame(1, 5, 2 * k + 1, path + block) for k, path in enumerate(paths))
