"""Real senders write through HAProxy to three nodes, while one node after another is killed with SIGKILL and started again.

    failover.py TERN [--minutes 10] [--cache FOLDER] [--newest] [NAME ...]

A recorder between each sender of failover.toml and HAProxy keeps every request and its answer. Afterwards a real Prometheus says which samples
the requests of remote write hold, and InfluxDB's lines are read here. Debian's Prometheus takes no OTLP, so for that a single Tern that nobody
disturbs says it. All three nodes are asked, and the worst answer counts:

    acked     samples in requests that were answered with a success
    unacked   samples that were sent and never acknowledged. They may be stored or not: a sender that does not retry loses them
    missing   acknowledged, and not stored with that time and value
    extra     stored twice, or never sent

Pushed groups have no times and are written again by design. A real Pushgateway reads one rising metric from each push: each acknowledged value
must be stored, and none may come back after a later one.
Exits with 1 if anything is missing, extra or refused, or if a sender that retries has unacknowledged samples.
"""

import collections
import contextlib
import gzip
import http.client
import http.server
import itertools
import json
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
import tomllib
import urllib.parse
import urllib.request
from pathlib import Path

from install import Installer
from run import HERE, WEB, canonical, eventually, free_ports, parser_of, running

OF_ONE_CONNECTION = {"connection", "content-length", "transfer-encoding", "date", "server"}
NANOSECONDS = {"s": 10**9, "ms": 10**6, "us": 10**3, "u": 10**3, "ns": 1, "n": 1}
# Time for senders to repeat what failed, before they are ended.
CALM_SECONDS = 15
# Time for senders to send their first request. Go compiles its libraries first.
START_SECONDS = 900


class Recorder(http.server.ThreadingHTTPServer):
    """Passes one sender's requests on, once each, and keeps them."""

    def __init__(self, balancer):
        super().__init__(("127.0.0.1", 0), Relay)
        self.balancer, self.requests, self.has_passed_on = balancer, [], threading.Event()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def wait_for_request(self):
        self.has_passed_on.clear()
        self.has_passed_on.wait(3)

    def handle_error(self, *_):
        """A broken connection to the balancer breaks that of the sender. Its request stays without a status."""


class Request:
    def __init__(self, path, headers, body):
        self.path, self.headers, self.body, self.status = path, headers, body, 0

    def is_acknowledged(self):
        return 200 <= self.status < 300


class Relay(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def body(self):
        if self.headers["Transfer-Encoding"] != "chunked":
            return self.rfile.read(int(self.headers["Content-Length"] or 0))
        body = b""
        while chunk := self.rfile.read(int(self.rfile.readline(), 16) + 2)[:-2]:
            body += chunk
        return body

    def do_POST(self):
        request = Request(self.path, {name.lower(): value for name, value in self.headers.items() if name.lower() not in OF_ONE_CONNECTION}, self.body())
        self.server.requests.append(request)
        with contextlib.closing(http.client.HTTPConnection(self.server.balancer)) as connection:
            connection.request(self.command, self.path, request.body, request.headers)
            self.server.has_passed_on.set()
            answer = connection.getresponse()
            request.status, body = answer.status, answer.read()
        self.send_response(answer.status)
        for name, value in answer.getheaders():
            if name.lower() not in OF_ONE_CONNECTION:
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_PUT = do_POST

    def log_message(self, *_):
        pass


def get(address, path):
    with WEB.open(f"http://{address}{path}", timeout=120) as answer:
        return answer.read()


def stored(address):
    """All samples, as (series, milliseconds, value as text), in the order of their times."""
    result = json.loads(get(address, "/api/v1/query?" + urllib.parse.urlencode({"query": '{__name__=~".+"}[1d]'})))["data"]["result"]
    return [(key, round(at * 1000), repr(float(value))) for series in result for key in [canonical(series["metric"])] for at, value in series["values"]]


def influx_samples(request):
    """Of lines with times, and without escapes or texts."""
    body = gzip.decompress(request.body) if request.headers.get("content-encoding") == "gzip" else request.body
    parameters = dict(urllib.parse.parse_qsl(request.path.partition("?")[2]))
    database = {"db": parameters["db"]} if "db" in parameters else {}
    for line in filter(None, body.decode().split("\n")):
        series, fields, at = line.split(" ")
        measurement, *tags = series.split(",")
        for field, value in (field.split("=") for field in fields.split(",")):
            labels = dict(tag.split("=") for tag in tags) | database | {"__name__": f"{measurement}_{field}"}
            yield canonical(labels), int(at) * NANOSECONDS[parameters.get("precision", "ns")] // 10**6, repr(float(value.rstrip("i")))


def as_snappy(zstd):
    """vmagent packs with zstd, which Prometheus does not read. This is one literal."""
    plain = subprocess.run(["zstd", "-dc"], input=zstd, stdout=subprocess.PIPE, check=True).stdout
    size = len(plain)
    return bytes([size & 127 | 128, size >> 7 & 127 | 128, size >> 14 & 127 | 128, size >> 21, 62 << 2]) + (size - 1).to_bytes(3, "little") + plain


class Reference:
    """Stores that are given recorded requests."""

    def __init__(self, prometheus, tern, gateway):
        self.doors, self.known = {"remote write": (prometheus, "/api/v1/write"), "otlp": (tern, "/v1/metrics")}, set()
        self.gateway = gateway

    def pushed_value(self, request, metric):
        push = urllib.request.Request(f"http://{self.gateway}/metrics/job/one", request.body, request.headers, method="PUT")
        WEB.open(push, timeout=30).close()
        (group,) = json.loads(get(self.gateway, "/api/v1/metrics"))["data"]
        return float(group[metric]["metrics"][0]["value"])

    def new_samples(self, protocol, requests):
        if protocol == "influx":
            return {sample for request in requests for sample in influx_samples(request)}
        if not requests:
            return set()
        address, path = self.doors[protocol]
        for request in requests:
            body, headers = request.body, request.headers
            if headers.get("content-encoding") == "zstd":
                body, headers = as_snappy(body), headers | {"content-encoding": "snappy"}
            WEB.open(urllib.request.Request(f"http://{address}{path}", body, headers), timeout=30).close()
        new = set(stored(address)) - self.known
        self.known |= new
        return new


@contextlib.contextmanager
def references(binary, folder, environment):
    prometheus, gateway, tern, grpc = (f"127.0.0.1:{port}" for port in free_ports(4))
    script = f"""
        echo 'storage: {{tsdb: {{out_of_order_time_window: 1d}}}}' > prometheus.yml
        prometheus --config.file prometheus.yml --storage.tsdb.path prometheus --web.listen-address {prometheus} --web.enable-remote-write-receiver &
        prometheus-pushgateway --web.listen-address {gateway} --persistence.file= &
        '{binary}' server --data-dir tern --http {tern} --grpc {grpc}"""
    with running(script, folder / "references", environment):
        for address in prometheus, gateway, tern:
            eventually(lambda: get(address, "/-/ready"))
        yield Reference(prometheus, tern, gateway)


def judge_samples(acked, unacked, samples):
    sent = acked | unacked
    series = {key for key, _, _ in sent}
    own = collections.Counter(sample for sample in samples if sample[0] in series)
    return acked - own.keys(), list((own - collections.Counter(sent)).elements()), series


def judge_pushes(job, metric, acked, unacked, samples):
    own = [sample for sample in samples if f'"job": "{job}"' in sample[0]]
    values = [float(value) for key, _, value in own if f'"{metric}"' in key]
    came_back = [later for earlier, later in itertools.pairwise(values) if later < earlier and later in acked]
    return acked - set(values), came_back + list(set(values) - acked - unacked), {key for key, _, _ in own}


class Cluster:
    def __init__(self, binary, folder, environment):
        self.binary, self.folder, self.environment = binary, folder, environment
        self.balancer, *addresses = (f"127.0.0.1:{port}" for port in free_ports(7))
        self.nodes = dict(enumerate(addresses[:3], 1))
        self.grpc = dict(enumerate(addresses[3:], 1))
        self.peers = ",".join(f"{number}={self.grpc[number]}/{node}" for number, node in self.nodes.items())
        self.processes, self.refusals = {number: contextlib.ExitStack() for number in self.nodes}, {}

    def start(self, number):
        addresses = f"--http {self.nodes[number]} --grpc {self.grpc[number]} --peers {self.peers} --web-trusted-proxies 127.0.0.1"
        script = f"exec '{self.binary}' server --data-dir data --node-id {number} {addresses}"
        self.processes[number].enter_context(running(script, self.folder / f"node{number}", self.environment))

    @contextlib.contextmanager
    def serving(self):
        addresses = {f"TERN_NODE{number}": node for number, node in self.nodes.items()} | {"TERN_BALANCER": self.balancer}
        with contextlib.ExitStack() as stack:
            for number in self.nodes:
                stack.push(self.processes[number])
                self.start(number)
            stack.enter_context(running(f"haproxy -db -f '{HERE}/../../deploy/haproxy.cfg'", self.folder / "haproxy", self.environment | addresses))
            self.wait_until_ready()
            yield

    def wait_until_ready(self):
        for address in *self.nodes.values(), self.balancer:
            eventually(lambda: get(address, "/-/ready"))

    def note_refusals(self):
        """A node keeps them in memory, so they are asked for before each kill."""
        for entry in json.loads(eventually(lambda: get(self.balancer, "/api/v1/status/refused_samples")))["data"]["refusals"]:
            # A request that was stored before its node died is sent again, and Tern warns of the equal points.
            if entry["cause"] == "warning" and "Unless they were sent again" in entry["example"]:
                continue
            self.refusals[entry["protocol"], entry["sender"], entry["cause"]] = entry

    def kill_until(self, end, recorders):
        """Each kill is aimed at a request of the next sender: by chance alone few would be on their way."""
        kills = 0
        while time.monotonic() < end:
            time.sleep(random.uniform(1, 3))
            self.note_refusals()
            number = random.choice(list(self.nodes))
            recorders[kills % len(recorders)].wait_for_request()
            time.sleep(random.uniform(0, 0.005))
            self.processes[number].close()
            kills += 1
            time.sleep(random.uniform(0, 4))
            self.start(number)
            self.wait_until_ready()
        return kills


def report(senders, recorders, reference, answers):
    """Prints a row for each sender; the number of faults."""
    faults, claimed = 0, set()
    print(f"{'':18}{'acked':>8}{'unacked':>8}{'missing':>8}{'extra':>8}  answers (0: none)")
    for name, sender in senders.items():
        requests = recorders[name].requests
        if sender["protocol"] == "push":
            values = [(reference.pushed_value(request, sender["rising"]), request.is_acknowledged()) for request in requests]
            acked = {value for value, is_acknowledged in values if is_acknowledged}
            unacked = {value for value, _ in values} - acked
            verdicts = [judge_pushes(sender.get("job", name), sender["rising"], acked, unacked, samples) for samples in answers]
        else:
            acked = reference.new_samples(sender["protocol"], [request for request in requests if request.is_acknowledged()])
            unacked = reference.new_samples(sender["protocol"], [request for request in requests if not request.is_acknowledged()]) - acked
            verdicts = [judge_samples(acked, unacked, samples) for samples in answers]
        missing, extra, series = max(verdicts, key=lambda verdict: len(verdict[0]) + len(verdict[1]))
        claimed |= series
        statuses = dict(sorted(collections.Counter(request.status for request in requests).items()))
        is_wrong = bool(missing or extra or not acked or (unacked and sender.get("retries")) or any(400 <= status < 500 for status in statuses))
        faults += is_wrong
        print(f"{name:18}{len(acked):8}{len(unacked):8}{len(missing):8}{len(extra):8}  {statuses}{'  FAILED' * is_wrong}", flush=True)
        for word, samples in ("missing", missing), ("extra", extra):
            for sample in sorted(samples)[:3]:
                print(f"    {word}: {sample}")
    strangers = {key for samples in answers for key, _, _ in samples} - claimed
    print(f"{len(strangers)} series that nobody sent", *sorted(strangers)[:3])
    return faults + len(strangers)


def main():
    parser = parser_of(__doc__)
    parser.add_argument("--minutes", type=float, default=10)
    arguments = parser.parse_intermixed_args()
    programs, senders = (tomllib.loads((HERE / name).read_text()) for name in ("programs.toml", "failover.toml"))
    if unknown := set(arguments.names) - senders.keys():
        parser.error(f"{sorted(unknown)} are not in failover.toml")
    senders = {name: senders[name] for name in arguments.names or senders}
    installer = Installer(arguments.cache.resolve(), arguments.newest)
    environments = {name: installer.environment(programs[sender.get("program", name)]) for name, sender in senders.items()}
    environment = installer.environment(programs["reference"] | {"stable": ["haproxy"]})
    folder = Path(tempfile.mkdtemp(prefix="tern-failover-"))
    cluster = Cluster(arguments.tern.resolve(), folder, environment)
    recorders = {name: Recorder(cluster.balancer) for name in senders}
    with cluster.serving():
        with contextlib.ExitStack() as stack:
            for name in senders:
                given = {"NAME": name, "URL": f"http://127.0.0.1:{recorders[name].server_port}", "SENDERS": str(HERE / "senders")}
                given |= dict(zip(("PORT", "PORT2"), map(str, free_ports(2))))
                stack.enter_context(running(senders[name]["run"], folder / name, environments[name] | given))
            eventually(lambda: expect_requests(recorders, folder), START_SECONDS)
            kills = cluster.kill_until(time.monotonic() + 60 * arguments.minutes, list(recorders.values()))
            time.sleep(CALM_SECONDS)
        time.sleep(5)
        cluster.note_refusals()
        answers = [stored(node) for node in cluster.nodes.values()]
    print(f"{kills} kills in {arguments.minutes:g} minutes; {len(cluster.refusals)} refusals", *cluster.refusals.values(), sep="\n    ")
    with references(cluster.binary, folder, environment) as reference:
        faults = report(senders, recorders, reference, answers) + len(cluster.refusals)
    if faults:
        print(f"FAILED: logs and data are in {folder}")
    else:
        subprocess.run(["rm", "-rf", folder], check=True)
    return 1 if faults else 0


def expect_requests(recorders, folder):
    silent = [name for name, recorder in recorders.items() if not recorder.requests]
    assert not silent, f"{silent} send nothing (see {folder})"


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    sys.exit(main())
