# A Prometheus that scrapes itself and writes to $URL. The argument is the message of remote write.
echo "scrape_configs: [{job_name: $NAME, scrape_interval: 1s, static_configs: [{targets: ['127.0.0.1:$PORT']}],
  metric_relabel_configs: [{action: keep, source_labels: [__name__], regex: 'go_memstats_.*'}]}]
remote_write: [{url: '$URL/api/v1/write', protobuf_message: $1, queue_config: {batch_send_deadline: 500ms}}]" > scrape.yml
exec prometheus --storage.tsdb.path data --config.file scrape.yml --web.listen-address "127.0.0.1:$PORT"
