"""Runs real programs against a Tern binary and compares what arrived with what they exposed or sent.

    run.py TERN [--cache FOLDER] [--newest] [--quick | NAME ...]

programs.toml has a table for each program and explains the fields. Each program gets a new Tern. A real Prometheus and Pushgateway are the
reference: they get the same bytes, and Tern must answer the same series with the same values, and refuse none. Exits with 1 if a program
differs or cannot be run.
"""

import argparse
import contextlib
import http.server
import itertools
import json
import math
import os
import random
import shutil
import signal
import socket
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

HERE = Path(__file__).resolve().parent
PATIENCE_SECONDS = 120
PROTOBUF = {"scrape_protocols": ["PrometheusProto"]}
# Without proxies of the environment: everything is on this machine.
WEB = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# Below the ports of outgoing connections and of the tests (jepsen/src/ports.rs), so that nothing takes one before its program has started.
PORTS = itertools.cycle(random.sample(range(12_000, 19_000), 7_000))


def is_free(port):
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True


def free_ports(count):
    return list(itertools.islice(filter(is_free, PORTS), count))


def eventually(look, seconds=PATIENCE_SECONDS):
    """The result of `look` once it raises no more; its last error after so many seconds."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return look()
        except (OSError, AssertionError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.25)


def query(base, expression):
    """The series of an instant query: labels as JSON to the value as text, or to a native histogram."""
    with WEB.open(f"{base}/api/v1/query?{urllib.parse.urlencode({'query': expression})}", timeout=30) as answer:
        result = json.load(answer)["data"]["result"]
    return {canonical(series["metric"]): (series.get("value") or series["histogram"])[1] for series in result}


def canonical(labels):
    """Agents differ in whether they write a bound as 1 or 1.0."""
    for name in {"le", "quantile"} & labels.keys():
        with contextlib.suppress(ValueError):
            labels[name] = float(labels[name])
    return json.dumps(labels, sort_keys=True)


class KeptPage(http.server.ThreadingHTTPServer):
    """Serves the first response of `source` again and again, so that all who scrape it see the same. 503 until `source` is set."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), KeptPageHandler)
        self.source, self.kept, self.lock = None, None, threading.Lock()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def response(self, accept):
        with self.lock:
            if self.source and not self.kept:
                with contextlib.suppress(OSError), WEB.open(urllib.request.Request(self.source, headers={"Accept": accept}), timeout=30) as answer:
                    self.kept = answer.headers["Content-Type"], answer.read()
            return self.kept

    def handle_error(self, *_):
        """A scraper that has timed out asks again."""

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class KeptPageHandler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if not (response := self.server.response(self.headers["Accept"] or "*/*")):
            return self.send_error(503)
        content_type, body = response
        self.send_response(200)
        if content_type:
            self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def running(script, folder, environment):
    """A shell script in a process group of its own, which ends with the block."""
    folder.mkdir(parents=True, exist_ok=True)
    with open(folder / "log", "a") as log:
        process = subprocess.Popen(["bash", "-ec", script], cwd=folder, env=environment, stdout=log, stderr=log, start_new_session=True)
    try:
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


class Run:
    """One program, its Tern, and its reference if its way has one."""

    def __init__(self, name, program, folder, page):
        self.name, self.program, self.way, self.folder, self.page = name, program, program["way"], folder, page
        self.port, self.second_port, *ports = free_ports(6)
        self.tern, self.grpc, self.prometheus, self.gateway = (f"127.0.0.1:{port}" for port in ports)
        self.path = program.get("path", "/metrics").replace("$PORT", str(self.port))
        self.page_address = f"127.0.0.1:{page.server_port}"

    def jobs(self):
        """The scrape jobs of Tern, and those of Prometheus."""
        is_native = self.program.get("native", False)
        kept = job(self.name, self.page_address, "/metrics") | (PROTOBUF if is_native else {})
        if self.way == "scraped":
            direct = job(f"{self.name}-direct", f"127.0.0.1:{self.port}", self.path)
            return [kept | {"scrape_native_histograms": is_native}, direct], [kept]
        if self.way == "pushed":
            both_forms = PROTOBUF | {"always_scrape_classic_histograms": True} if is_native else {}
            return [], [job("gateway", self.gateway, "/metrics") | {"honor_labels": True} | both_forms]
        return [], [kept] if self.way == "forwarded" else []

    @contextlib.contextmanager
    def servers(self, binary, environment):
        self.folder.mkdir()
        ours, theirs = self.jobs()
        for file, jobs in ("tern.yml", ours), ("prometheus.yml", theirs):
            (self.folder / file).write_text(json.dumps({"global": {"scrape_interval": "2s"}, "scrape_configs": jobs}))
        commands = {self.tern: f"'{binary}' server --data-dir tern --http {self.tern} --grpc {self.grpc} --prometheus-config ../tern.yml"}
        if theirs:
            flags = f"--web.listen-address {self.prometheus} --scrape.discovery-reload-interval 100ms" + " --enable-feature native-histograms" * ("native" in self.program)
            commands[self.prometheus] = f"prometheus --storage.tsdb.path prometheus --config.file ../prometheus.yml {flags}"
        if self.way == "pushed":
            commands[self.gateway] = f"prometheus-pushgateway --web.listen-address {self.gateway} --persistence.file="
        with running(" & ".join([*commands.values(), "wait"]), self.folder / "servers", environment):
            for address in commands:
                eventually(lambda: WEB.open(f"http://{address}/-/ready", timeout=5).close())
            yield

    def check(self, environment):
        """Runs the program; says what was compared, or raises."""
        script, folder, expectations = self.program["run"], self.folder / "program", self.program.get("expect", {})
        given = {"NAME": self.name, "PORT": self.port, "PORT2": self.second_port, "URL": f"http://{self.tern}", "PAGE": self.page_address}
        environment = environment | {key: str(value) for key, value in given.items()} | {"SENDERS": str(HERE / "senders")}
        with contextlib.ExitStack() as stack:
            if self.way in ("pushed", "sent"):
                for address in [self.tern] + [self.gateway] * (self.way == "pushed"):
                    with running(script, folder, environment | {"URL": f"http://{address}"}) as process:
                        assert process.wait(10 * PATIENCE_SECONDS) == 0, f"it failed against {address}"
            else:
                stack.enter_context(running(script, folder, environment))
            for expression, expected in expectations.items():
                eventually(lambda: self.expect(expression, expected))
            if self.way == "scraped":
                eventually(lambda: self.expect(f'up{{job="{self.name}-direct"}}', 1))
                self.page.source = f"http://127.0.0.1:{self.port}{self.path}"
            elif self.way == "forwarded":
                self.page.source = f"http://{self.prometheus}/metrics"
            is_compared = self.way not in ("sent", "serving")
            result = f"{eventually(self.compare)} series as in Prometheus" if is_compared else f"{len(expectations)} queries as expected"
            self.expect_refusals()
            return result

    def expect_refusals(self):
        with WEB.open(f"http://{self.tern}/api/v1/status/refused_samples", timeout=30) as answer:
            refusals = json.load(answer)["data"]["refusals"]
        assert {refusal["cause"] for refusal in refusals} == set(self.program.get("refused", [])), f"Tern has refused {refusals}"

    def expect(self, expression, expected):
        seen = list(query(f"http://{self.tern}", expression).values())
        assert [float(value) for value in seen] == [expected], f"{expression} is {seen}, not {expected}"

    def compare(self):
        # Tern keeps a page's own `up` as `exported_up`. Of the times of a push only whether they are set can be the same.
        exposed = f'{{job="{self.name}",__name__!~"(exported_)?up|scrape_.*|push_(failure_)?time_seconds"}}'
        times = [f'label_replace({metric}{{job="{self.name}"}} > bool 0, "of", "{metric}", "", "")' for metric in ("push_time_seconds", "push_failure_time_seconds")]
        ours, theirs = (query(f"http://{address}", " or ".join([exposed, *times])) for address in (self.tern, self.prometheus))
        assert theirs, "Prometheus has no series of it"
        tolerance = self.program.get("tolerance")
        pairs = ((key, ours.get(key), theirs.get(key)) for key in ours.keys() | theirs.keys())
        different = [f"{key}: {here} here, {there} there" for key, here, there in pairs if not is_same(here, there, tolerance)]
        assert not different, f"{len(different)} of {len(theirs)} series differ: {sorted(different)[:3]}"
        return len(theirs)


def is_same(one, other, tolerance):
    if tolerance and one != other and isinstance(one, str) and isinstance(other, str):
        return math.isclose(float(one), float(other), rel_tol=tolerance)
    return one == other


def job(name, address, path):
    path, _, parameters = path.partition("?")
    return {"job_name": name, "metrics_path": path, "params": urllib.parse.parse_qs(parameters), "static_configs": [{"targets": [address]}]}


def parser_of(description):
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("tern", type=Path)
    parser.add_argument("names", nargs="*", help="of programs; all without any")
    parser.add_argument("--cache", type=Path, default=Path.home() / ".cache/tern-programs", help="where programs are installed")
    parser.add_argument("--newest", action="store_true", help="ignore the pinned versions")
    return parser


def main():
    parser = parser_of(__doc__)
    parser.add_argument("--quick", action="store_true", help="the programs that CI runs")
    arguments = parser.parse_intermixed_args()
    programs = tomllib.loads((HERE / "programs.toml").read_text())
    reference, quick = programs.pop("reference"), programs.pop("quick")
    names, reference = (quick["programs"], quick) if arguments.quick else (arguments.names or list(programs), reference)
    if unknown := set(names) - programs.keys():
        parser.error(f"{sorted(unknown)} are not in programs.toml")
    installer = Installer(arguments.cache.resolve(), arguments.newest)
    servers_environment = installer.environment(reference)
    folder, failed = Path(tempfile.mkdtemp(prefix="tern-programs-")), 0
    for name in names:
        try:
            environment = installer.environment(programs[name])
            with KeptPage() as page:
                run = Run(name, programs[name], folder / name, page)
                with run.servers(arguments.tern.resolve(), servers_environment):
                    print(f"ok      {name}: {run.check(environment)}", flush=True)
            shutil.rmtree(folder / name, ignore_errors=True)
        except (AssertionError, OSError, subprocess.SubprocessError) as error:
            failed += 1
            print(f"FAILED  {name}: {error} (see {folder / name})", flush=True)
    print(f"{len(names) - failed} of {len(names)} programs are right")
    if not failed:
        shutil.rmtree(folder, ignore_errors=True)
    return 1 if failed else 0


if __name__ == "__main__":
    # So that the programs are ended too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    sys.exit(main())
