"""Pushes, adds and deletes with prometheus_client. The argument is the gateway's address."""

import sys

import prometheus_client as client

client.disable_created_metrics()
address = sys.argv[1]
registry = client.CollectorRegistry()
rows = client.Counter("rows", "Rows.", ["table"], registry=registry)
rows.labels("a").inc(3)
rows.labels('b "\n').inc(4)
client.Histogram("took_seconds", "Time.", registry=registry).observe(0.3)
client.Summary("size_bytes", "Size.", registry=registry).observe(7)
client.Info("build", "Build.", registry=registry).info({"version": "1"})
client.Enum("state", "State.", states=["on", "off"], registry=registry)

later = client.CollectorRegistry()
client.Counter("rows", "Rows.", ["table"], registry=later).labels("c").inc(5)

for compression in None, "gzip", "snappy":
    for fate in "added", "replaced", "deleted":
        key = {"fate": fate, "compression": str(compression), "path": "/var/a b", "empty": ""}
        client.push_to_gateway(address, "python", registry, key, compression=compression)
        if fate == "deleted":
            client.delete_from_gateway(address, "python", key)
        else:
            send = client.pushadd_to_gateway if fate == "added" else client.push_to_gateway
            send(address, "python", later, key, compression=compression)
