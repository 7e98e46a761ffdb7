// Counts and times with OpenTelemetry's SDK: once, or with an argument until it is ended.
const { OTLPMetricExporter } = require("@opentelemetry/exporter-metrics-otlp-http");
const { MeterProvider, PeriodicExportingMetricReader } = require("@opentelemetry/sdk-metrics");

const provider = new MeterProvider({ readers: [new PeriodicExportingMetricReader({ exporter: new OTLPMetricExporter(), exportIntervalMillis: 1000 })] });
const meter = provider.getMeter("programs");
const orders = meter.createCounter("js.orders");
const wait = meter.createHistogram("js.wait", { unit: "s" });
function work() {
  orders.add(3, { "shop.name": "a" });
  wait.record(7);
}
work();
if (process.argv[2]) setInterval(work, 100);
else provider.shutdown();
