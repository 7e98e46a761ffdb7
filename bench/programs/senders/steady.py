"""Sends 1, 2, 3 … to $URL with the library that the argument names, until it is ended. Retries are as the library has them by default."""

import itertools
import os
import sys
import time

URL = os.environ["URL"]


def points(measurement, number):
    return [{"measurement": measurement, "tags": {"room": str(room)}, "fields": {"number": number, "third": number / 3}, "time": time.time_ns()} for room in range(3)]


def otel():
    from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
    from opentelemetry.sdk.metrics import MeterProvider
    from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader

    meter = MeterProvider([PeriodicExportingMetricReader(OTLPMetricExporter(), 1000)]).get_meter("programs")
    return meter.create_histogram("otel.wait", unit="s").record


def influxdb():
    from influxdb import InfluxDBClient

    client = InfluxDBClient("127.0.0.1", int(URL.rpartition(":")[2]), database="home")
    return lambda number: client.write_points(points("first", number))


def influxdb_client():
    from influxdb_client import InfluxDBClient, WriteOptions

    batches = InfluxDBClient(URL, token="none", org="any", enable_gzip=True).write_api(WriteOptions())
    return lambda number: batches.write("home", record=points("second", number))


def influxdb3():
    from influxdb_client_3 import InfluxDBClient3

    client = InfluxDBClient3(host=URL, token="none", database="home")
    return lambda number: client.write(points("third", number))


def push():
    import prometheus_client as client

    registry = client.CollectorRegistry()
    gauge = client.Gauge("push_number", "Number.", registry=registry)

    def send(number):
        gauge.set(number)
        client.push_to_gateway(URL, "python", registry)

    return send


send = globals()[sys.argv[1]]()
for number in itertools.count(1):
    try:
        send(number)
    except Exception as error:
        print(number, repr(error), flush=True)
    time.sleep(0.5)
