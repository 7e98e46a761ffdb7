# Alerts about Tern itself. `tern init` gives them to new clusters; other Prometheus servers read this file too. They need each node's /metrics
# under the job "tern". deploy/runbook.md has a section for each, tern.test.yml shows each to fire: tern test rules tern.test.yml
groups:
  - name: tern
    interval: 30s
    rules:
      - alert: TernNodeDown
        expr: up{job="tern"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} does not answer. The others go on; one more may be one too many."
      - alert: TernNodeNotReady
        expr: tern_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} was not ready when it was last scraped."
      - alert: TernShardWithoutLeader
        expr: max by (group) (tern_raft_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} has no leader: writes to it and strong reads are answered 503."
      - alert: TernReplicaBehind
        expr: max by (group) (tern_raft_committed_index) - on (group) group_right () tern_raft_applied_index > 10000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} is {{ $value }} entries behind in group {{ $labels.group }}."
      - alert: TernRestartsOften
        expr: changes(process_start_time_seconds{job="tern"}[1h]) > 3
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} has started {{ $value }} times within an hour."
      - alert: TernDiskFull
        expr: tern_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} takes no writes for lack of disk space."
      - alert: TernDiskSlow
        expr: tern_log_delay_seconds > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of node {{ $labels.instance }} takes seconds to write the Raft log."
      - alert: TernDiskFillsUp
        expr: tern_disk_free_bytes / tern_disk_bytes < 0.3 and predict_linear(tern_disk_free_bytes[6h], 2 * 86400) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of node {{ $labels.instance }} will be full within two days."
      - alert: TernWritesRefused
        expr: rate(tern_ingest_unavailable_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} answers writes 503. Senders keep their samples and send them again."
      - alert: TernSamplesRefused
        # Losses at two moments within 90 minutes, so that it also fires for senders that run hourly.
        expr: max by (instance) (changes(tern_ingest_samples_total{outcome!~"accepted|duplicate"}[90m]) - resets(tern_ingest_samples_total[90m])) > 1
          or max by (instance) (changes(tern_ingest_refused_requests_total[90m]) - resets(tern_ingest_refused_requests_total[90m])) > 1
          or max by (instance) (changes(tern_ingest_refused_samples_total{cause="replaced"}[90m]) - resets(tern_ingest_refused_samples_total[90m])) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Samples that come through {{ $labels.instance }} are not stored. `tern admin status` names the sender and the cause."
      - alert: TernReplicasDiffer
        expr: tern_consistency_mismatched_groups > 0
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} found that replicas held different data."
      - alert: TernQueriesFail
        expr: rate(tern_query_failed_total[5m]) / rate(tern_query_total[5m]) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the queries through {{ $labels.instance }} end with an error."
      - alert: TernScrapesLost
        expr: increase(tern_scrapes_lost_total[10m]) > 0 or tern_scrape_skipped_targets > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} lost scrapes for want of memory."
      - alert: TernClockWrong
        expr: abs(tern_clock_ahead_seconds) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of node {{ $labels.instance }} differs by {{ $value | humanizeDuration }} from the majority's."
      - alert: TernFilesRunOut
        expr: process_open_fds{job="tern"} / process_max_fds{job="tern"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} has nearly as many open files as it may have."
      - alert: TernFileNotUsed
        expr: prometheus_config_last_reload_successful{job="tern"} == 0 or alertmanager_config_last_reload_successful{job="tern"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} could not use its newest configuration of scraping or of alerts; the one before holds."
      - alert: TernNobodyIsTold
        expr: max(tern_alertmanager_has_majority) == 0 or increase(tern_alertmanager_commits_failed_total[5m]) > 3
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The alert manager cannot write its state, so nobody is notified of anything."
      # Route this alert to a receiver of another kind than your usual one, or it fails in the same way.
      - alert: TernNotificationsFail
        expr: sum by (integration) (increase(alertmanager_notifications_failed_total{job="tern"}[15m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Notifications by {{ $labels.integration }} were refused or given up. The log has the receiver and its answer."
      - alert: TernTextsNotUsed
        expr: sum by (integration) (increase(tern_alertmanager_default_texts_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Notifications by {{ $labels.integration }} went out with the default text: a template fails, or the service refuses its text."
      - alert: TernRulesFail
        expr: sum by (rule_group) (increase(prometheus_rule_evaluation_failures_total{job="tern"}[15m])) > 0
        for: 20m
        labels: {severity: critical}
        annotations:
          summary: "Rules of group {{ $labels.rule_group }} fail: their alerts neither begin nor end, and their series have gaps. `tern admin status` has the error."
      - alert: TernRulesLate
        expr: sum by (rule_group) (increase(prometheus_rule_group_iterations_missed_total{job="tern"}[10m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Evaluations of group {{ $labels.rule_group }} are left out: it takes longer than its interval, and its alerts come late."
      - alert: TernAlertsNotSent
        expr: sum by (alertmanager) (increase(prometheus_notifications_errors_total{job="tern"}[5m]) + increase(prometheus_notifications_dropped_total{job="tern"}[5m])) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The Alertmanager {{ $labels.alertmanager }} does not take the alerts of this cluster's rules."
      - alert: TernCertificateExpires
        expr: tern_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate {{ $labels.setting }} of node {{ $labels.instance }} {{ if lt $value 0.0 }}has expired{{ else }}expires in {{ $value | humanizeDuration }}{{ end }}."
      - alert: TernVersionsDiffer
        expr: count(count by (version) (tern_build_info)) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The nodes have had different versions for an hour: an upgrade was not finished."
      # Fires always. Send it to a service outside that calls you when it hears nothing: see deploy/README.md, "Telling people".
      - alert: Watchdog
        expr: vector(1)
        labels: {severity: none}
        annotations:
          summary: "Alerts are evaluated and delivered."
