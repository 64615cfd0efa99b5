# The tests that span days, with a longer evaluation interval than alerts_test.yml.
rule_files: [alerts.yml]
evaluation_interval: 5m
tests:
  - name: one site's data differs and stays unverified, one is verified, and one does not replicate
    interval: 1m
    input_series:
      - { series: 'vault_core_replication_dr_primary{job="strongroom",site="east",instance="a"}', values: "1x2400" }
      - { series: 'vault_core_replication_dr_secondary{job="strongroom",site="east",instance="a"}', values: "0x2400" }
      - { series: 'strongroom_replication_last_verified_timestamp_seconds{job="strongroom",site="east",instance="a"}', values: "0x1440 86400x959" }
      - { series: 'vault_core_replication_dr_primary{job="strongroom",site="west",instance="b"}', values: "0x2400" }
      - { series: 'vault_core_replication_dr_secondary{job="strongroom",site="west",instance="b"}', values: "1x2400" }
      - { series: 'strongroom_replication_last_verified_timestamp_seconds{job="strongroom",site="west",instance="b"}', values: "0x2400" }
      - { series: 'strongroom_replication_mismatches_total{job="strongroom",site="west",instance="b"}', values: "0x1440 1x959" }
      - { series: 'vault_core_replication_dr_primary{job="strongroom",site="north",instance="c"}', values: "0x2400" }
      - { series: 'vault_core_replication_dr_secondary{job="strongroom",site="north",instance="c"}', values: "0x2400" }
      - { series: 'strongroom_replication_last_verified_timestamp_seconds{job="strongroom",site="north",instance="c"}', values: "0x2400" }
    promql_expr_test:
      - expr: count by (alertname, site) (ALERTS{alertstate="firing"})
        eval_time: 25h
        exp_samples:
          - { labels: '{alertname="StrongroomReplicationMismatch",site="west"}', value: 1 }
      - expr: count by (alertname, site) (ALERTS{alertstate="firing"})
        eval_time: 39h
        exp_samples:
          - { labels: '{alertname="StrongroomReplicationUnverified",site="west"}', value: 1 }
