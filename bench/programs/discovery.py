"""Lets Tern and Prometheus discover targets in a real Kubernetes API server and a real Consul, and compares all their labels.

    discovery.py TERN [--cache FOLDER] [--newest] [kubernetes] [consul]

They are compared at the start, after changes, and after changes that follow a restart of the server. Relabeling drops every target, so
none is scraped. Exits with 1 if they differ. On a busy machine Prometheus has at times lacked the labels and ports of pods behind endpoints.
"""

import collections
import contextlib
import json
import shutil
import signal
import ssl
import sys
import tempfile
import tomllib
import urllib.request
from pathlib import Path

from install import Installer
from run import HERE, WEB, eventually, free_ports, parser_of, running


def send(opener, method, url, body=None, headers=None):
    data = None if body is None else json.dumps(body).encode()
    with opener.open(urllib.request.Request(url, data, {"Content-Type": "application/json"} | (headers or {}), method=method), timeout=30) as answer:
        return json.loads(answer.read() or "null")


class Kubernetes:
    """The API server and its etcd. There is no kubelet and no controller, so this writes what they would."""

    packages = {"conda": ["kubernetes-server=1.34.3", "etcd=3.4.16"]}
    reference = tomllib.loads((HERE / "programs.toml").read_text())["reference"]
    TOKEN = "for-this-run-only"

    def __init__(self, folder):
        port, client_port, peer_port = free_ports(3)
        self.url, self.ca_file, etcd = f"https://127.0.0.1:{port}", folder / "apiserver.crt", f"http://127.0.0.1:{client_port}"
        self.script = f"""
            echo {self.TOKEN},admin,1,system:masters > tokens
            [ -e key ] || openssl genrsa -out key 2048
            etcd --listen-client-urls {etcd} --advertise-client-urls {etcd} --listen-peer-urls http://127.0.0.1:{peer_port} &
            kube-apiserver --etcd-servers {etcd} --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --endpoint-reconciler-type none \
              --secure-port {port} --cert-dir . --token-auth-file tokens --disable-admission-plugins ServiceAccount \
              --service-cluster-ip-range 203.0.113.0/24,2001:db8:1::/112 \
              --service-account-issuer test --service-account-key-file key --service-account-signing-key-file key
        """

    def call(self, method, path, body=None):
        https = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.ca_file))
        headers = {"Authorization": f"Bearer {self.TOKEN}"} | ({"Content-Type": "application/merge-patch+json"} if method == "PATCH" else {})
        return send(urllib.request.build_opener(urllib.request.ProxyHandler({}), https), method, self.url + path, body, headers)

    def check_ready(self):
        self.call("GET", "/api/v1/namespaces/default/services/kubernetes")

    def jobs(self):
        access = {"api_server": self.url, "authorization": {"credentials": self.TOKEN}, "tls_config": {"ca_file": str(self.ca_file)}}
        sections = {role: {"role": role} for role in ["node", "pod", "service", "endpoints", "endpointslice", "ingress"]}
        sections |= {f"{role} with node": {"role": role, "attach_metadata": {"node": True}} for role in ["pod", "endpoints", "endpointslice"]}
        selectors = [{"role": "pod", "label": "app.kubernetes.io/name in (shop)", "field": "status.phase=Running"}]
        sections["selected"] = {"role": "pod", "selectors": selectors, "namespaces": {"names": ["team-1", "team-2"]}, "enable_http2": False}
        return {name: {"kubernetes_sd_configs": [access | section]} for name, section in sections.items()}

    def create(self, path, name, status=None, labels=None, **fields):
        labels = {"app.kubernetes.io/name": "shop", "empty": ""} | (labels or {})
        owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "shop-1", "uid": "1", "controller": True}
        metadata = {"name": name, "labels": labels, "annotations": {"prometheus.io/scrape": "true", "note": '<"a">\n' * 300}, "ownerReferences": [owner]}
        self.call("POST", path, {"metadata": metadata} | fields)
        if status:
            self.call("PATCH", f"{path}/{name}/status", {"status": status})

    def create_pod(self, path, name, ip, node):
        ports = [{"name": "web", "containerPort": 8080}, {"containerPort": 53, "protocol": "UDP"}]
        containers = [{"name": "shop", "image": "shop:1", "ports": ports}, {"name": "portless", "image": "log:1"}]
        sidecar = {"name": "proxy", "image": "proxy:1", "restartPolicy": "Always", "ports": [{"containerPort": 15090}]}
        status = {"phase": "Running", "podIP": ip, "hostIP": "192.0.2.1", "conditions": [{"type": "Ready", "status": "True"}]}
        status["containerStatuses"] = [{"name": "shop", "containerID": f"containerd://{name}"}]
        status["initContainerStatuses"] = [{"name": "proxy", "containerID": f"containerd://{name}-proxy"}]
        self.create(path, name, ip and status, spec={"nodeName": node, "containers": containers, "initContainers": [sidecar]})

    def change(self, number):
        """Adds a node and a namespace with objects of every role, and changes those of the previous call."""
        namespace, node = f"team-{number}", f"node-{number}"
        core, discovery, networking = (f"/{group}/v1/namespaces/{namespace}" for group in ["api", "apis/discovery.k8s.io", "apis/networking.k8s.io"])
        self.create("/api/v1/namespaces", namespace)
        addresses = [{"type": "Hostname", "address": node}, {"type": "InternalIP", "address": f"192.0.2.{number}"}]
        self.create("/api/v1/nodes", node, {"addresses": addresses, "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}}}, spec={"providerID": "test://1"})
        pods = {f"shop-{index}": f"198.51.100.{index}" for index in range(1, 30)}
        for name, ip in (pods | {"pending": None, "six": "2001:db8::6"}).items():
            self.create_pod(f"{core}/pods", name, ip, node)
        ports = [{"name": "web", "port": 8080, "appProtocol": "http"}]
        kinds = {"shop": {}, "headless": {"clusterIP": "None"}, "outside": {"type": "ExternalName", "externalName": "shop.example"}}
        for name, spec in (kinds | {"balanced": {"type": "LoadBalancer", "loadBalancerIP": "192.0.2.99"}}).items():
            self.create(f"{core}/services", name, spec={"ports": ports} | spec)
        behind = {ip: {"nodeName": node, "hostname": name, "targetRef": {"kind": "Pod", "name": name, "namespace": namespace}} for name, ip in pods.items()}
        subset = {"ports": ports, "addresses": [{"ip": ip} | pod for ip, pod in behind.items()], "notReadyAddresses": [{"ip": "198.51.100.99"}]}
        self.create(f"{core}/endpoints", "shop", subsets=[subset])
        endpoints = [{"addresses": [ip], "zone": "a", "conditions": {"ready": True, "terminating": False}} | pod for ip, pod in behind.items()]
        self.create(f"{discovery}/endpointslices", "shop-a", labels={"kubernetes.io/service-name": "shop"}, addressType="IPv4", ports=ports, endpoints=endpoints)
        self.create(f"{discovery}/endpointslices", "alone", addressType="IPv6", ports=ports, endpoints=[{"addresses": ["2001:db8::7"]}])
        paths = [{"path": path, "pathType": "ImplementationSpecific", "backend": {"service": {"name": "shop", "port": {"number": 8080}}}} for path in ["", "/cart"]]
        rules = [{"host": "a.shop.example", "http": {"paths": paths}}, {"host": "a.b.shop.example"}]
        self.create(f"{networking}/ingresses", "shop", spec={"ingressClassName": "nginx", "tls": [{"hosts": ["*.shop.example"]}], "rules": rules})
        if number > 1:
            previous = f"/api/v1/namespaces/team-{number - 1}"
            self.call("DELETE", f"{previous}/pods/six?gracePeriodSeconds=0")
            self.call("DELETE", f"{previous}/services/headless")
            for path in f"{previous}/services/shop", f"/api/v1/nodes/node-{number - 1}":
                self.call("PATCH", path, {"metadata": {"labels": {"changed": "yes"}}})


class Consul:
    packages = {"conda": ["consul=1.7.3"]}
    # Debian builds Prometheus without Consul.
    reference = {"conda": ["prometheus=2.34.0"]}

    def __init__(self, _folder):
        port, server_port, serf_port = free_ports(3)
        self.address = f"127.0.0.1:{port}"
        self.script = f"""consul agent -server -bootstrap -node server -data-dir data -bind 127.0.0.1 -hcl disable_update_check=true \
            -http-port {port} -server-port {server_port} -serf-lan-port {serf_port} -serf-wan-port -1 -dns-port -1"""

    def check_ready(self):
        assert send(WEB, "GET", f"http://{self.address}/v1/catalog/services?consistent")

    def jobs(self):
        sections = {"all": {}, "named": {"services": ["shop"], "tag_separator": ";"}, "tagged": {"tags": ["a", "b"], "node_meta": {"rack-id": "1"}}}
        return {name: {"consul_sd_configs": [{"server": self.address, "refresh_interval": "1s"} | section]} for name, section in sections.items()}

    def change(self, number):
        """Adds a node with services, and removes a service of the previous call."""
        node = {"Node": f"team-{number}", "Address": f"192.0.2.{number}", "NodeMeta": {"rack-id": "1"}, "TaggedAddresses": {"wan": "198.51.100.1"}}
        for name, address, tags, status in ("shop", "", ["a", "b"], "passing"), ("cart", "2001:db8::1", ["a"], "critical"), ("bare", "", [], "warning"):
            service = {"Service": name, "Address": address, "Port": 8080, "Tags": tags, "Meta": {"git-commit": "abc"}}
            check = {"Name": name, "ServiceID": name, "Status": status}
            send(WEB, "PUT", f"http://{self.address}/v1/catalog/register", node | {"Service": service, "Check": check})
        send(WEB, "PUT", f"http://{self.address}/v1/catalog/deregister", {"Node": f"team-{number - 1}", "ServiceID": "cart"})


def targets(address):
    """How often each set of labels was discovered, without those that come from a job's settings."""
    dropped = send(WEB, "GET", f"http://{address}/api/v1/targets?state=dropped")["data"]["droppedTargets"]
    is_discovered = lambda name: name in ("job", "__address__") or name.startswith("__meta_")
    return collections.Counter(frozenset(pair for pair in target["discoveredLabels"].items() if is_discovered(pair[0])) for target in dropped)


def compare(tern, prometheus, jobs, number):
    ours, theirs = targets(tern), targets(prometheus)
    assert {dict(target)["job"] for target in theirs} == jobs.keys(), "Prometheus has jobs without targets"
    assert any(value == f"team-{number}" for target in theirs for _, value in target), "Prometheus has not seen the change"
    for target in theirs - ours:
        nearest = min(ours, key=lambda other: len(other ^ target), default=frozenset())
        here, there = (sorted(f"{name}={value:.20}" for name, value in labels) for labels in (nearest - target, target - nearest))
        raise AssertionError(f"change {number}, job {dict(target)['job']}: {here} here, {there} there")
    assert ours == theirs, f"{ours.total()} targets here, {theirs.total()} there"
    return ours.total()


def check(kind, binary, folder, installer):
    """Says how many targets were compared each time, or raises."""
    server, counts = kind(folder / "server"), []
    tern, grpc, prometheus = (f"127.0.0.1:{port}" for port in free_ports(3))
    jobs = [{"job_name": name, "relabel_configs": [{"action": "drop"}]} | job for name, job in server.jobs().items()]
    (folder / "prometheus.yml").write_text(json.dumps({"scrape_configs": jobs}))
    script = f"""'{binary}' server --data-dir tern --http {tern} --grpc {grpc} --prometheus-config prometheus.yml &
        prometheus --storage.tsdb.path prometheus --config.file prometheus.yml --web.listen-address {prometheus}"""
    reference = installer.environment(kind.reference)
    with contextlib.ExitStack() as both:
        for numbers in [1, 2], [3]:
            with running(server.script, folder / "server", installer.environment(kind.packages)):
                eventually(server.check_ready)
                for number in numbers:
                    server.change(number)
                    if number == 1:
                        both.enter_context(running(script, folder, reference))
                    counts.append(eventually(lambda: compare(tern, prometheus, server.jobs(), number)))
    return counts


def main():
    parser, kinds, failed = parser_of(__doc__), {"kubernetes": Kubernetes, "consul": Consul}, False
    arguments = parser.parse_intermixed_args()
    if unknown := set(arguments.names) - kinds.keys():
        parser.error(f"{sorted(unknown)} are not among {list(kinds)}")
    installer = Installer(arguments.cache.resolve(), arguments.newest)
    for name in arguments.names or kinds:
        folder = Path(tempfile.mkdtemp(prefix="tern-discovery-"))
        try:
            print(f"ok      {name}: {check(kinds[name], arguments.tern.resolve(), folder, installer)} targets as in Prometheus", flush=True)
            shutil.rmtree(folder, ignore_errors=True)
        except (AssertionError, OSError) as error:
            failed = True
            print(f"FAILED  {name}: {str(error)[:2000]} (see {folder})", flush=True)
    return int(failed)


if __name__ == "__main__":
    # So that the programs are ended too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    sys.exit(main())
