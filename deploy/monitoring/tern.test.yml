# Shows each alert of tern.rules.yml to fire, and a healthy cluster to be silent: tern test rules tern.test.yml
rule_files: [tern.rules.yml]
evaluation_interval: 1m

tests:
  - name: a healthy cluster is silent
    interval: 1m
    input_series:
      - {series: 'up{job="tern",instance="a"}', values: '1x60'}
      - {series: 'tern_ready{instance="a"}', values: '1x60'}
      - {series: 'tern_raft_has_leader{instance="a",group="1"}', values: '1x60'}
      - {series: 'tern_raft_committed_index{instance="a",group="1"}', values: '100+10x60'}
      - {series: 'tern_raft_applied_index{instance="a",group="1"}', values: '100+10x60'}
      - {series: 'tern_disk_full{instance="a"}', values: '0x60'}
      - {series: 'tern_disk_bytes{instance="a"}', values: '100x60'}
      - {series: 'tern_disk_free_bytes{instance="a"}', values: '50x60'}
      - {series: 'tern_ingest_unavailable_total{instance="a"}', values: '0x60'}
      - {series: 'tern_ingest_samples_total{instance="a",outcome="accepted"}', values: '0+100x60'}
      - {series: 'tern_alertmanager_has_majority{instance="a"}', values: '1x60'}
      - {series: 'tern_build_info{instance="a",version="1"}', values: '1x60'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname!="Watchdog"})', eval_time: 1h, exp_samples: []}
    alert_rule_test:
      - eval_time: 1h
        alertname: Watchdog
        exp_alerts:
          - {exp_labels: {severity: none}, exp_annotations: {summary: Alerts are evaluated and delivered.}}

  - name: one node is away
    interval: 1m
    input_series:
      - {series: 'up{job="tern",instance="c"}', values: '0x10'}
      - {series: 'tern_ready{instance="b"}', values: '0x10'}
      - {series: 'tern_raft_has_leader{instance="a",group="1"}', values: '0x10'}
      - {series: 'tern_raft_has_leader{instance="b",group="1"}', values: '0x10'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing",alertname!="Watchdog"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="TernNodeDown"}', value: 1}
          - {labels: '{alertname="TernNodeNotReady"}', value: 1}
          - {labels: '{alertname="TernShardWithoutLeader"}', value: 1}

  - name: a replica falls behind
    interval: 1m
    input_series:
      - {series: 'tern_raft_committed_index{instance="a",group="1"}', values: '0+2000x30'}
      - {series: 'tern_raft_applied_index{instance="a",group="1"}', values: '0+2000x30'}
      - {series: 'tern_raft_applied_index{instance="b",group="1"}', values: '0x30'}
    alert_rule_test:
      - eval_time: 30m
        alertname: TernReplicaBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, group: "1"}
            exp_annotations: {summary: Node b is 60000 entries behind in group 1.}

  - name: a process that dies again and again
    interval: 5m
    input_series:
      - {series: 'process_start_time_seconds{job="tern",instance="a"}', values: '0+300x12'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing",alertname="TernRestartsOften"})', eval_time: 1h, exp_samples: [{labels: '{}', value: 1}]}

  - name: the disk fills up, then is full
    interval: 5m
    input_series:
      - {series: 'tern_disk_bytes{instance="a"}', values: '1000x120'}
      - {series: 'tern_disk_free_bytes{instance="a"}', values: '299-2x120'}
      - {series: 'tern_disk_full{instance="a"}', values: '0x119 1'}
      - {series: 'tern_log_delay_seconds{instance="a"}', values: '0x115 2x4'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing",alertname="TernDiskSlow"})', eval_time: 10h, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: 'count(ALERTS{alertstate="firing",alertname="TernDiskFillsUp"})', eval_time: 9h, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: 'count(ALERTS{alertstate="firing",alertname="TernDiskFull"})', eval_time: 10h, exp_samples: [{labels: '{}', value: 1}]}

  - name: writes and queries fail
    interval: 1m
    input_series:
      - {series: 'tern_ingest_unavailable_total{instance="a"}', values: '0+1x30'}
      - {series: 'tern_ingest_samples_total{instance="a",outcome="conflicting"}', values: '0+10x30'}
      - {series: 'tern_ingest_refused_requests_total{instance="a",protocol="otlp"}', values: '0x30'}
      - {series: 'tern_query_failed_total{instance="a"}', values: '0+1x30'}
      - {series: 'tern_query_total{instance="a"}', values: '0+10x30'}
      - {series: 'tern_scrapes_lost_total{instance="a"}', values: '0+1x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing",alertname!="Watchdog"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="TernWritesRefused"}', value: 1}
          - {labels: '{alertname="TernSamplesRefused"}', value: 1}
          - {labels: '{alertname="TernQueriesFail"}', value: 1}
          - {labels: '{alertname="TernScrapesLost"}', value: 1}

  - name: hourly jobs lose samples or are denied; single losses do not count, nor does a restart
    interval: 1m
    input_series:
      - {series: 'tern_ingest_samples_total{instance="a",outcome="invalid"}', values: '0x9 1000x59 2000x30'}
      - {series: 'tern_ingest_refused_requests_total{instance="a",protocol="otlp"}', values: '0x100'}
      - {series: 'tern_ingest_refused_requests_total{instance="b",protocol="otlp"}', values: '0x9 1x59 2x30'}
      - {series: 'tern_ingest_refused_requests_total{instance="c",protocol="otlp"}', values: '0x49 1x9 0x40'}
      - {series: 'tern_ingest_samples_total{instance="d",outcome="invalid"}', values: '0x49 1x50'}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertstate="firing",alertname="TernSamplesRefused"})
        eval_time: 90m
        exp_samples: [{labels: '{instance="a"}', value: 1}, {labels: '{instance="b"}', value: 1}]

  - name: the host and its files are not in order
    interval: 1m
    input_series:
      - {series: 'tern_clock_ahead_seconds{instance="a"}', values: '-30x10'}
      - {series: 'process_open_fds{job="tern",instance="a"}', values: '900x10'}
      - {series: 'process_max_fds{job="tern",instance="a"}', values: '1000x10'}
      - {series: 'alertmanager_config_last_reload_successful{job="tern",instance="a"}', values: '0x10'}
      - {series: 'tern_alertmanager_has_majority{instance="a"}', values: '0x10'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing",alertname!="Watchdog"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="TernClockWrong"}', value: 1}
          - {labels: '{alertname="TernFilesRunOut"}', value: 1}
          - {labels: '{alertname="TernFileNotUsed"}', value: 1}
          - {labels: '{alertname="TernNobodyIsTold"}', value: 1}

  - name: a token was revoked, a template fails, and so does one rule; another failed once
    interval: 1m
    input_series:
      - {series: 'alertmanager_notifications_failed_total{job="tern",instance="a",integration="slack",reason="clientError"}', values: '0x20 1x10'}
      - {series: 'tern_alertmanager_default_texts_total{instance="a",integration="email"}', values: '0x20 1x10'}
      - {series: 'prometheus_rule_evaluation_failures_total{job="tern",instance="a",rule_group="shop"}', values: '0+1x30'}
      - {series: 'prometheus_rule_evaluation_failures_total{job="tern",instance="a",rule_group="other"}', values: '0x5 1x25'}
    promql_expr_test:
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing",alertname!="Watchdog"}[30m]))
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="TernNotificationsFail"}', value: 1}
          - {labels: '{alertname="TernTextsNotUsed"}', value: 1}
          - {labels: '{alertname="TernRulesFail"}', value: 1}

  - name: an upgrade is left half done
    interval: 1m
    input_series:
      - {series: 'tern_build_info{instance="a",version="1"}', values: '1x70'}
      - {series: 'tern_build_info{instance="b",version="2"}', values: '1x70'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing",alertname="TernVersionsDiffer"})', eval_time: 70m, exp_samples: [{labels: '{}', value: 1}]}

  - name: replicas differ
    interval: 1m
    input_series:
      - {series: 'tern_consistency_mismatched_groups{instance="a"}', values: '0 0 1'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing",alertname="TernReplicasDiffer"})', eval_time: 2m, exp_samples: [{labels: '{}', value: 1}]}

  - name: one group is always late, another was once; an Alertmanager elsewhere does not answer
    interval: 1m
    input_series:
      - {series: 'prometheus_rule_group_iterations_missed_total{job="tern",instance="a",rule_group="shop"}', values: '0+1x30'}
      - {series: 'prometheus_rule_group_iterations_missed_total{job="tern",instance="a",rule_group="other"}', values: '0x5 3x25'}
      - {series: 'prometheus_notifications_errors_total{job="tern",instance="a",alertmanager="m"}', values: '0+1x30'}
      - {series: 'prometheus_notifications_dropped_total{job="tern",instance="a",alertmanager="m"}', values: '0x30'}
    promql_expr_test:
      - expr: count by (alertname) (max_over_time(ALERTS{alertstate="firing",alertname!="Watchdog"}[30m]))
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="TernRulesLate"}', value: 1}
          - {labels: '{alertname="TernAlertsNotSent"}', value: 1}

  - name: one certificate has expired, one has 29 days left, one 31
    interval: 1m
    input_series:
      - {series: 'tern_certificate_expiry_timestamp_seconds{instance="a",setting="tls.node_certificate"}', values: '30x2'}
      - {series: 'tern_certificate_expiry_timestamp_seconds{instance="a",setting="tls.node_ca"}', values: '2505660x2'}
      - {series: 'tern_certificate_expiry_timestamp_seconds{instance="a",setting="tls.web_certificate"}', values: '2678460x2'}
    alert_rule_test:
      - eval_time: 1m
        alertname: TernCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, setting: tls.node_certificate}
            exp_annotations: {summary: The certificate tls.node_certificate of node a has expired.}
          - exp_labels: {severity: warning, instance: a, setting: tls.node_ca}
            exp_annotations: {summary: The certificate tls.node_ca of node a expires in 29d 0h 0m 0s.}
