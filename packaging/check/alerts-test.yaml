# For promtool. The node is healthy for an hour, has every fault for an hour, and then disappears.
rule_files: [alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: hstore_info, values: 1x60 1x60}
      - {series: hstore_has_quorum, values: 1x60 0x60}
      - {series: hstore_voters, values: 1x60 1x60}
      - {series: etcd_server_is_learner, values: 0x60 0x60}
      - {series: etcd_server_leader_changes_seen_total, values: 9x60 0+1x60}
      - {series: hstore_alarms, values: 0x60 1x60}
      - {series: hstore_disk_size_bytes, values: 1000x60 1000x60}
      - {series: hstore_disk_free_bytes, values: 160x60 140-1x60}
      - {series: etcd_server_quota_backend_bytes, values: 100x60 100x60}
      - {series: etcd_mvcc_db_total_size_in_bytes, values: 84x60 86x60}
      - {series: hstore_limit_usage_ratio, values: 0.79x60 0.8x60}
      - {series: hstore_disk_unhealthy, values: 0x60 1x60}
      - {series: hstore_scrub_unrepaired, values: 0x60 1x60}
      - {series: hstore_self_replacements_recent, values: 0x60 1x60}
      - {series: hstore_backup_age_seconds, values: 59x60 61x60}
      - {series: hstore_backup_failing, values: 0x60 0x60}
      - {series: hstore_backup_unready_followers, values: 0x60 1x60}
      - {series: hstore_settings_missing, values: 0x60 1x60}
      - {series: hstore_certificate_expiry_timestamp_seconds, values: 1300000x60 1200000x60}
      - {series: hstore_credentials_expiring, values: 0x60 1x60}
      - {series: hstore_certificates_not_yet_valid, values: 0x60 0x60}
      - {series: hstore_revocation_lists_unusable, values: 0x60 1x60}
      - {series: hstore_connection_limit_hits_total, values: 9x60 0+1x60}
      - {series: hstore_peer_clock_offset_seconds, values: 0.5x60 -2x60}
      - {series: 'hstore_takeover_phase{phase="complete"}', values: 1x60 0x60}
      - {series: 'hstore_takeover_phase{phase="paused"}', values: 0x60 1x60}
      - {series: hstore_takeover_problem, values: 0x60 0x60}
    promql_expr_test:
      - {eval_time: 1h, expr: ALERTS, exp_samples: []}
      - eval_time: 2h
        expr: count(ALERTS{alertstate="firing", alertname!="HstoreClusterDown"})
        exp_samples: [{value: 21}]
      - eval_time: 3h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: [{labels: '{alertname="HstoreClusterDown"}', value: 1}]
  # A replica that is cut off remembers five voters. The only voter disappears after an hour.
  - interval: 1m
    input_series:
      - {series: 'hstore_info{instance="voter"}', values: 1x60}
      - {series: 'hstore_has_quorum{instance="voter"}', values: 1x60}
      - {series: 'hstore_voters{instance="voter"}', values: 1x60}
      - {series: 'hstore_learners{instance="voter"}', values: 1x60}
      - {series: 'etcd_server_is_learner{instance="voter"}', values: 0x60}
      - {series: 'hstore_info{instance="replica"}', values: 1x120}
      - {series: 'hstore_has_quorum{instance="replica"}', values: 1x20 0x100}
      - {series: 'hstore_voters{instance="replica"}', values: 5x120}
      - {series: 'etcd_server_is_learner{instance="replica"}', values: 1x120}
    promql_expr_test:
      - {eval_time: 20m, expr: ALERTS, exp_samples: []}
      - eval_time: 1h
        expr: count by (alertname) (ALERTS)
        exp_samples: [{labels: '{alertname="HstoreReplicaMissing"}', value: 1}]
      - eval_time: 2h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HstoreClusterDown"}', value: 1}
          - {labels: '{alertname="HstoreNoQuorum"}', value: 1}
