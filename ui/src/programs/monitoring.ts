// Tern and other monitoring systems.
import {ANY, NEARLY_FULL, type Program, chart, max, quantile, rate, sum} from './define.ts'

export const tern: Program = {
  // It also has some of Prometheus' and Alertmanager's metrics, for their dashboards.
  name: 'Tern', signs: ['tern_ready'], owns: /^(tern|prometheus|alertmanager)_/,
  charts: [
    chart('Samples stored', 'ops', rate('tern_ingest_samples_total{outcome="accepted"}')),
    chart('Write duration, p99', 's', quantile(0.99, 'tern_ingest_commit_seconds'), {help: 'Until a majority has the samples on disk.'}),
    chart('Query duration, p99', 's', quantile(0.99, 'tern_query_evaluate_seconds')),
    chart('Data disk used or reserved', 'percentunit', `1 - ${max('tern_disk_free_bytes')} / ${max('tern_disk_bytes')}`,
      {limits: [0.9, 0.95], help: 'What Tern cannot write to. Unlike `df`, this counts the blocks that the filesystem reserves.'}),
    chart('Series', 'short', 'sum(max by (shard) (tern_storage_series{}))'),
    chart('Queries', 'ops', {all: rate('tern_query_total'), failed: rate('tern_query_failed_total')}),
    chart('Samples not stored', 'ops', {'{{outcome}}': rate('tern_ingest_samples_total{outcome!="accepted"}', 'outcome')}),
    chart('Writes answered 503', 'ops', rate('tern_ingest_unavailable_total')),
    chart('Groups without a leader', 'short', 'sum(1 - max by (group) (tern_raft_has_leader{}))', ANY),
    chart('Entries behind', 'short', max('max by (group) (tern_raft_committed_index{}) - on (group) group_right () tern_raft_applied_index{}')),
    chart('Groups led', 'short', sum('tern_raft_is_leader')),
    chart('Scrapes', 'ops', {all: rate('tern_scrapes_total'), failed: rate('tern_scrapes_failed_total')}),
  ],
}

const prometheus: Program = {
  name: 'Prometheus', signs: ['prometheus_tsdb_head_series'], owns: /^(prometheus|net_conntrack)_/,
  charts: [
    chart('Samples appended', 'ops', rate('prometheus_tsdb_head_samples_appended_total')),
    chart('Series', 'short', max('prometheus_tsdb_head_series')),
    chart('Query duration, p99', 's', max('prometheus_engine_query_duration_seconds{slice="inner_eval",quantile="0.99"}')),
    chart('Failures', 'ops', {
      rules: rate('prometheus_rule_evaluation_failures_total'), compactions: rate('prometheus_tsdb_compactions_failed_total'),
      'samples out of order': rate('prometheus_target_scrapes_sample_out_of_order_total'), 'alerts dropped': rate('prometheus_notifications_dropped_total'),
    }),
    chart('New series', 'ops', rate('prometheus_tsdb_head_series_created_total')),
    chart('Storage', 'bytes', {blocks: max('prometheus_tsdb_storage_blocks_bytes'), log: max('prometheus_tsdb_wal_storage_size_bytes')}),
    chart('Rule groups: duration of interval', 'percentunit', max('prometheus_rule_group_last_duration_seconds{} / prometheus_rule_group_interval_seconds{}'), NEARLY_FULL),
    chart('Samples waiting for remote write', 'short', sum('prometheus_remote_storage_samples_pending')),
  ],
}

const alertmanager: Program = {
  name: 'Alertmanager', signs: ['alertmanager_nflog_gc_duration_seconds_count'], owns: /^alertmanager_/,
  charts: [
    chart('Alerts', 'short', {'{{state}}': sum('alertmanager_alerts', 'state')}),
    chart('Alerts received', 'ops', {'{{status}}': rate('alertmanager_alerts_received_total', 'status')}),
    chart('Notifications', 'ops', {all: rate('alertmanager_notifications_total'), failed: rate('alertmanager_notifications_failed_total')}),
    chart('Active silences', 'short', max('alertmanager_silences{state="active"}')),
    chart('Notification duration, p99', 's', quantile(0.99, 'alertmanager_notification_latency_seconds')),
    chart('Cluster members', 'short', max('alertmanager_cluster_members')),
  ],
}

const victoriaMetrics: Program = {
  name: 'VictoriaMetrics', signs: ['vm_rows_added_to_storage_total'], owns: /^(vm_|flag$)/,
  charts: [
    chart('Samples stored', 'ops', rate('vm_rows_added_to_storage_total')),
    chart('Active series', 'short', max('vm_cache_entries{type="storage/hour_metric_ids"}')),
    chart('Requests', 'ops', {all: rate('vm_http_requests_total'), failed: rate('vm_http_request_errors_total')}),
    chart('Disk', 'bytes', {data: sum('vm_data_size_bytes'), free: max('vm_free_disk_space_bytes')}),
    chart('New series', 'ops', rate('vm_new_timeseries_created_total')),
    chart('Slow inserts', 'percentunit', `${rate('vm_slow_row_inserts_total')} / ${rate('vm_rows_added_to_storage_total')}`, {help: 'Many mean too little memory for the active series.'}),
    chart('Samples ignored', 'ops', {'{{reason}}': rate('vm_rows_ignored_total', 'reason')}),
  ],
}

export const MONITORING = [tern, prometheus, alertmanager, victoriaMetrics]
