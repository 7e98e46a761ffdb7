"""Runs real programs against a Tern binary and compares what arrived with what they exposed or sent.

    run.py TERN [--cache FOLDER] [--newest] [NAME ...]

programs.toml has a table for each program and explains the fields. A real Prometheus and Pushgateway are the reference: they get the same
bytes, and Tern must answer the same series with the same values. Exits with 1 if a program differs or cannot be run.
"""

import argparse
import contextlib
import http.server
import json
import math
import os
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
TEXT = {"scrape_protocols": ["OpenMetricsText1.0.0", "PrometheusText0.0.4"]}
PROTOBUF = {"scrape_protocols": ["PrometheusProto"]}
# Without proxies of the environment: everything is on this machine.
WEB = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def free_ports(count):
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [one.getsockname()[1] for one in sockets]


def eventually(look):
    """The result of `look` once it raises no more; its last error after PATIENCE_SECONDS."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while True:
        try:
            return look()
        except (OSError, AssertionError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)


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


class Pages(http.server.ThreadingHTTPServer):
    """Serves at /NAME the first answer that a program gave, again and again, so that all who scrape it see the same."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Page)
        self.sources, self.answers, self.lock = {}, {}, threading.Lock()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def answer(self, name, accept):
        with self.lock:
            if name not in self.answers:
                with WEB.open(urllib.request.Request(self.sources[name], headers={"Accept": accept}), timeout=30) as answer:
                    self.answers[name] = answer.headers["Content-Type"], answer.read()
            return self.answers[name]


class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        try:
            content_type, body = self.server.answer(self.path[1:], self.headers["Accept"] or "*/*")
        except (KeyError, OSError):
            return self.send_error(503)
        self.send_response(200)
        if content_type:
            self.send_header("Content-Type", content_type)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def running(script, folder, environment):
    """A shell script in a process group of its own, which ends with the block."""
    folder.mkdir(exist_ok=True)
    with open(folder / "log", "a") as log:
        process = subprocess.Popen(["bash", "-ec", script], cwd=folder, env=environment, stdout=log, stderr=log, start_new_session=True)
    try:
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


class Run:
    """One Tern, one Prometheus and one Pushgateway, for all programs."""

    def __init__(self, programs, folder):
        self.programs, self.folder, self.pages = programs, folder, Pages()
        ports = free_ports(4 + 2 * len(programs))
        self.tern, self.grpc, self.prometheus, self.gateway = (f"127.0.0.1:{ports.pop()}" for _ in range(4))
        self.ports = {name: (ports.pop(), ports.pop()) for name in programs}
        self.page_address = f"127.0.0.1:{self.pages.server_port}"

    def path(self, name):
        return self.programs[name].get("path", "/metrics").replace("$PORT", str(self.ports[name][0]))

    def configuration(self, ways, native, more):
        """A Prometheus configuration that scrapes the kept pages of the programs of these ways. `native` is added to jobs with native histograms."""
        chosen = {name: program for name, program in self.programs.items() if program["way"] in ways}
        jobs = [job(name, self.page_address, f"/{name}") | (native if program.get("native") else TEXT) for name, program in chosen.items()]
        return json.dumps({"global": {"scrape_interval": "3s"}, "scrape_configs": jobs + more})

    @contextlib.contextmanager
    def servers(self, binary, environment):
        scraped = [name for name, program in self.programs.items() if program["way"] == "scraped"]
        direct = [job(f"{name}-direct", f"127.0.0.1:{self.ports[name][0]}", self.path(name)) for name in scraped]
        gateway = job("gateway", self.gateway, "/metrics") | PROTOBUF | {"honor_labels": True, "always_scrape_classic_histograms": True}
        (self.folder / "tern.yml").write_text(self.configuration(["scraped"], PROTOBUF | {"scrape_native_histograms": True}, direct))
        (self.folder / "prometheus.yml").write_text(self.configuration(["scraped", "forwarded"], PROTOBUF, [gateway]))
        script = f"""
            '{binary}' server --data-dir tern --http {self.tern} --grpc {self.grpc} --prometheus-config ../tern.yml &
            prometheus --storage.tsdb.path prometheus --config.file ../prometheus.yml --web.listen-address {self.prometheus} --enable-feature native-histograms &
            prometheus-pushgateway --web.listen-address {self.gateway} --persistence.file= &
            wait"""
        with running(script, self.folder / "servers", environment):
            for address in self.tern, self.prometheus, self.gateway:
                eventually(lambda: WEB.open(f"http://{address}/-/ready", timeout=5).close())
            yield

    def check(self, name, environment):
        """Runs one program; says what was compared, or raises."""
        program, folder, (port, second_port) = self.programs[name], self.folder / name, self.ports[name]
        given = {"NAME": name, "PORT": port, "PORT2": second_port, "URL": f"http://{self.tern}", "PAGES": self.page_address}
        environment = environment | {key: str(value) for key, value in given.items()} | {"SENDERS": str(HERE / "senders")}
        with contextlib.ExitStack() as stack:
            if program["way"] in ("pushed", "sent"):
                for address in [self.tern] + ([self.gateway] if program["way"] == "pushed" else []):
                    with running(program["run"], folder, environment | {"URL": f"http://{address}"}) as process:
                        assert process.wait(10 * PATIENCE_SECONDS) == 0, f"it failed against {address}"
            else:
                stack.enter_context(running(program["run"], folder, environment))
            for expression, expected in program.get("expect", {}).items():
                eventually(lambda: self.expect(expression, expected))
            if program["way"] == "scraped":
                eventually(lambda: self.expect(f'up{{job="{name}-direct"}}', 1))
                self.pages.sources[name] = f"http://127.0.0.1:{port}{self.path(name)}"
            elif program["way"] == "forwarded":
                self.pages.sources[name] = f"http://{self.prometheus}/metrics"
            elif program["way"] != "pushed":
                return f"{len(program['expect'])} queries as expected"
            return f"{eventually(lambda: self.compare(name))} series as in Prometheus"

    def expect(self, expression, expected):
        seen = list(query(f"http://{self.tern}", expression).values())
        assert [float(value) for value in seen] == [expected], f"{expression} is {seen}, not {expected}"

    def compare(self, name):
        # Tern keeps a page's own `up` as `exported_up`. Of the times of a push only whether they are set can be the same.
        exposed = f'{{job="{name}",__name__!~"(exported_)?up|scrape_.*|push_(failure_)?time_seconds"}}'
        times = [f'label_replace({metric}{{job="{name}"}} > bool 0, "of", "{metric}", "", "")' for metric in ("push_time_seconds", "push_failure_time_seconds")]
        ours, theirs = (query(f"http://{address}", " or ".join([exposed, *times])) for address in (self.tern, self.prometheus))
        assert theirs, "Prometheus has no series of it"
        tolerance = self.programs[name].get("tolerance")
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
    arguments = parser.parse_intermixed_args()
    programs = tomllib.loads((HERE / "programs.toml").read_text())
    reference = programs.pop("reference")
    if unknown := set(arguments.names) - programs.keys():
        parser.error(f"{sorted(unknown)} are not in programs.toml")
    programs = {name: programs[name] for name in arguments.names or programs}
    installer = Installer(arguments.cache.resolve(), arguments.newest)
    folder = Path(tempfile.mkdtemp(prefix="tern-programs-"))
    run, failed = Run(programs, folder), 0
    with run.servers(arguments.tern.resolve(), installer.environment(reference)):
        for name, program in programs.items():
            try:
                print(f"ok      {name}: {run.check(name, installer.environment(program))}", flush=True)
            except (AssertionError, OSError, subprocess.SubprocessError) as error:
                failed += 1
                print(f"FAILED  {name}: {error} (see {folder / name})", flush=True)
    print(f"{len(programs) - failed} of {len(programs)} programs are right")
    if not failed:
        subprocess.run(["rm", "-rf", folder], check=True)
    return 1 if failed else 0


if __name__ == "__main__":
    # So that the programs are ended too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    sys.exit(main())
