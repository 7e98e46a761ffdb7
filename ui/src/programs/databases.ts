// Databases and message brokers.
import {ANY, NEARLY_FULL, type Program, chart, max, part, quantile, rate, sum, unreachable} from './define.ts'

const DATABASES = 'datname!~"template[01]|"'

const postgres: Program = {
  name: 'PostgreSQL', signs: ['pg_up'], owns: /^(pg|postgres_exporter)_/,
  charts: [
    chart('Transactions', 'ops', {committed: rate('pg_stat_database_xact_commit'), 'rolled back': rate('pg_stat_database_xact_rollback')}),
    chart('Connections used', 'percentunit', `${sum('pg_stat_database_numbackends')} / ${max('pg_settings_max_connections')}`, NEARLY_FULL),
    chart('Longest transaction', 's', max('pg_stat_activity_max_tx_duration')),
    chart('Blocks not in shared buffers', 'percentunit', part('pg_stat_database_blks_read', 'pg_stat_database_blks_hit')),
    chart('Rows changed', 'ops', {inserted: rate('pg_stat_database_tup_inserted'), updated: rate('pg_stat_database_tup_updated'), deleted: rate('pg_stat_database_tup_deleted')}),
    chart('Sessions', 'short', {'{{state}}': sum('pg_stat_activity_count', 'state')}),
    chart('Locks', 'short', {'{{mode}}': sum('pg_locks_count', 'mode')}),
    chart('Deadlocks and conflicts', 'ops', {deadlocks: rate('pg_stat_database_deadlocks'), conflicts: rate('pg_stat_database_conflicts')}),
    chart('Replication lag', 's', max('pg_replication_lag_seconds'), {limits: [30, 300]}),
    chart('Size', 'bytes', {'{{datname}}': sum(`pg_database_size_bytes{${DATABASES}}`, 'datname')}),
    chart('Temporary files', 'Bps', rate('pg_stat_database_temp_bytes'), {help: 'Sorts and hashes that do not fit into work_mem.'}),
    unreachable('pg_up'),
  ],
}

const pgbouncer: Program = {
  name: 'PgBouncer', signs: ['pgbouncer_up'], owns: /^pgbouncer_/,
  charts: [
    chart('Queries', 'ops', {'{{database}}': rate('pgbouncer_stats_totals_queries_pooled_total', 'database')}),
    chart('Mean query duration', 's', `${rate('pgbouncer_stats_totals_queries_duration_seconds_total')} / ${rate('pgbouncer_stats_totals_queries_pooled_total')}`),
    chart('Clients', 'short', {active: sum('pgbouncer_pools_client_active_connections'), waiting: sum('pgbouncer_pools_client_waiting_connections')}),
    chart('Longest wait of a client', 's', max('pgbouncer_pools_client_maxwait_seconds'), {limits: [1, 10]}),
    chart('Server connections', 'short', {active: sum('pgbouncer_pools_server_active_connections'), idle: sum('pgbouncer_pools_server_idle_connections')}),
    chart('Client connections used', 'percentunit', `${sum('pgbouncer_used_clients')} / ${max('pgbouncer_config_max_client_connections')}`, NEARLY_FULL),
    unreachable('pgbouncer_up'),
  ],
}

const status = (name: string) => `mysql_global_status_${name}`

const mysql: Program = {
  name: 'MySQL', signs: ['mysql_up'], owns: /^mysqld?_/,
  charts: [
    chart('Queries', 'ops', rate(status('queries'))),
    chart('Connections used', 'percentunit', `${max(status('threads_connected'))} / ${max('mysql_global_variables_max_connections')}`, NEARLY_FULL),
    chart('Slow queries and failed connections', 'ops', {'slow queries': rate(status('slow_queries')), 'failed connections': rate(status('aborted_connects'))}),
    chart('Threads running', 'short', max(status('threads_running'))),
    chart('Statements', 'ops', {'{{command}}': rate(`${status('commands_total')}{command=~"select|insert|update|delete|replace"}`, 'command')}),
    chart('Reads not in the buffer pool', 'percentunit', `${rate(status('innodb_buffer_pool_reads'))} / ${rate(status('innodb_buffer_pool_read_requests'))}`),
    chart('Waits for row locks', 'ops', rate(status('innodb_row_lock_waits'))),
    chart('Temporary tables on disk', 'ops', rate(status('created_tmp_disk_tables'))),
    chart('Network traffic', 'Bps', {received: rate(status('bytes_received')), sent: rate(status('bytes_sent'))}),
    chart('Replication lag', 's', [max('mysql_slave_status_seconds_behind_source'), max('mysql_slave_status_seconds_behind_master')], {limits: [30, 300]}),
    unreachable('mysql_up'),
  ],
}

const redis: Program = {
  name: 'Redis', signs: ['redis_up'], owns: /^redis_/,
  charts: [
    chart('Commands', 'ops', rate('redis_commands_processed_total')),
    chart('Mean command duration', 's', `${rate('redis_commands_duration_seconds_total')} / ${rate('redis_commands_total')}`),
    chart('Memory', 'bytes', {used: max('redis_memory_used_bytes'), limit: `${max('redis_memory_max_bytes')} > 0`}),
    chart('Clients', 'short', {connected: max('redis_connected_clients'), blocked: max('redis_blocked_clients')}),
    chart('Lookups that miss', 'percentunit', part('redis_keyspace_misses_total', 'redis_keyspace_hits_total')),
    chart('Keys removed', 'ops', {expired: rate('redis_expired_keys_total'), evicted: rate('redis_evicted_keys_total')}),
    chart('Keys', 'short', sum('redis_db_keys')),
    chart('Errors', 'ops', {'failed commands': rate('redis_commands_failed_calls_total'), 'rejected connections': rate('redis_rejected_connections_total')}),
    chart('Network traffic', 'Bps', {received: rate('redis_net_input_bytes_total'), sent: rate('redis_net_output_bytes_total')}),
    chart('Replicas connected', 'short', max('redis_connected_slaves')),
    unreachable('redis_up'),
  ],
}

const etcd: Program = {
  name: 'etcd', signs: ['etcd_server_has_leader'], owns: /^(etcd|grpc|os_fd)_/,
  charts: [
    chart('Proposals', 'ops', {committed: rate('etcd_server_proposals_committed_total'), failed: rate('etcd_server_proposals_failed_total')}),
    chart('Disk sync, p99', 's', {log: quantile(0.99, 'etcd_disk_wal_fsync_duration_seconds'), database: quantile(0.99, 'etcd_disk_backend_commit_duration_seconds')},
      {limits: [0.25, 1]}),
    chart('Without a leader', 'short', `1 - ${max('etcd_server_has_leader')}`, {limits: [1, 1]}),
    chart('Database size of quota', 'percentunit', `${max('etcd_mvcc_db_total_size_in_bytes')} / ${max('etcd_server_quota_backend_bytes')}`, NEARLY_FULL),
    chart('Leader changes in 10 minutes', 'short', `round(${max('increase(etcd_server_leader_changes_seen_total{}[10m])')})`, {limits: [3, Infinity]}),
    chart('Operations', 'ops', {range: rate('etcd_mvcc_range_total'), put: rate('etcd_mvcc_put_total'), delete: rate('etcd_mvcc_delete_total')}),
    chart('Proposals pending', 'short', max('etcd_server_proposals_pending')),
    chart('Round trip to peers, p99', 's', quantile(0.99, 'etcd_network_peer_round_trip_time_seconds')),
  ],
}

const rabbitmq: Program = {
  name: 'RabbitMQ', signs: ['rabbitmq_identity_info', 'rabbitmq_queue_messages_ready'], owns: /^(rabbitmq|erlang|telemetry)_/,
  charts: [
    chart('Messages', 'ops', {
      published: [rate('rabbitmq_global_messages_received_total'), rate('rabbitmq_channel_messages_published_total')],
      delivered: rate('rabbitmq_global_messages_delivered_total'), 'delivered again': rate('rabbitmq_global_messages_redelivered_total'),
    }),
    chart('Messages in queues', 'short', {ready: sum('rabbitmq_queue_messages_ready'), unacknowledged: sum('rabbitmq_queue_messages_unacked')}),
    chart('Memory of limit', 'percentunit', `${max('rabbitmq_process_resident_memory_bytes')} / ${max('rabbitmq_resident_memory_limit_bytes')}`,
      {...NEARLY_FULL, help: 'At the limit, publishers are blocked.'}),
    chart('Clients', 'short', {connections: sum('rabbitmq_connections'), channels: sum('rabbitmq_channels'), consumers: sum('rabbitmq_consumers')}),
    chart('Disk space above limit', 'bytes', `${max('rabbitmq_disk_space_available_bytes')} - ${max('rabbitmq_disk_space_available_limit_bytes')}`),
    chart('Unroutable messages', 'ops', {dropped: rate('rabbitmq_global_messages_unroutable_dropped_total'), returned: rate('rabbitmq_global_messages_unroutable_returned_total')}),
    chart('Alarms', 'short', {memory: max('rabbitmq_alarms_memory_used_watermark'), disk: max('rabbitmq_alarms_free_disk_space_watermark')}, ANY),
    chart('Queues', 'short', sum('rabbitmq_queues')),
  ],
}

export const DATABASES_AND_BROKERS = [postgres, pgbouncer, mysql, redis, etcd, rabbitmq]
