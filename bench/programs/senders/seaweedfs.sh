# A SeaweedFS master that pushes to $URL every second.
exec weed -logtostderr master -mdir . -ip 127.0.0.1 -port "$PORT" -port.grpc "$PORT2" -peers none -telemetry=false -metrics.address "${URL#http://}" -metrics.intervalSeconds 1
