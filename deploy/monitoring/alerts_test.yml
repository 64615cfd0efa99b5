# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 10s
tests:
  - name: a healthy cluster
    interval: 10s
    input_series:
      - { series: 'up{job="strongroom",instance="a"}', values: "1x60" }
      - { series: 'vault_core_unsealed{job="strongroom",instance="a"}', values: "1x60" }
      - { series: 'vault_core_active{job="strongroom",instance="a"}', values: "1x60" }
      - { series: 'vault_core_active{job="strongroom",instance="b"}', values: "0x60" }
      - { series: 'strongroom_hsm_available{job="strongroom",instance="a"}', values: "1x60" }
      - { series: 'strongroom_disk_free_bytes{instance="a"}', values: "50000000000x60" }
      - { series: 'strongroom_disk_size_bytes{instance="a"}', values: "100000000000x60" }
    alert_rule_test:
      - { eval_time: 5m, alertname: StrongroomNoLeader }
      - { eval_time: 5m, alertname: StrongroomSealed }
      - { eval_time: 5m, alertname: StrongroomHsmAway }
      - { eval_time: 5m, alertname: StrongroomDiskNearlyFull }
  - name: no leader, an unavailable HSM and a full disk
    interval: 10s
    input_series:
      - { series: 'vault_core_active{job="strongroom",instance="a"}', values: "0x60" }
      - { series: 'strongroom_hsm_available{job="strongroom",instance="a"}', values: "0x60" }
      - { series: 'strongroom_disk_free_bytes{instance="a"}', values: "1000000000x60" }
      - { series: 'strongroom_disk_size_bytes{instance="a"}', values: "100000000000x60" }
    alert_rule_test:
      - eval_time: 5m
        alertname: StrongroomNoLeader
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations:
              summary: "The cluster has no leader, or the leader cannot be scraped"
              description: "Without a leader, reads and writes wait and then fail. A majority of the voters must reach each other on their cluster ports. See docs/operations/quorum-loss.md."
      - eval_time: 5m
        alertname: StrongroomHsmAway
        exp_alerts:
          - exp_labels: { severity: page, job: strongroom, instance: a }
            exp_annotations:
              summary: "a cannot reach its HSM"
              description: "Do not restart this node: it would stay sealed. It serves requests that need no HSM, and reconnects automatically. `strongroom status` shows the error."
      - eval_time: 6m
        alertname: StrongroomDiskNearlyFull
        exp_alerts:
          - exp_labels: { severity: page, instance: a }
            exp_annotations:
              summary: "The disk of a is nearly full"
              description: "Below its reserve, the node rejects writes. Enlarge the disk or move other files off it. Never delete files in the data directory."
  - name: a has reached a large disk_reserve, b cannot write backups, c has only a notice
    interval: 1m
    input_series:
      - { series: 'strongroom_disk_free_bytes{instance="a"}', values: "8000000000x10" }
      - { series: 'strongroom_disk_size_bytes{instance="a"}', values: "100000000000x10" }
      - { series: 'strongroom_condition{instance="a",kind="disk-full",level="error"}', values: "1x10" }
      - { series: 'strongroom_condition{instance="a",kind="disk-low",level="warning"}', values: "0x10" }
      - { series: 'strongroom_condition{instance="b",kind="backup-unwritable",level="warning"}', values: "1x10" }
      - { series: 'strongroom_condition{instance="c",kind="software-token",level="notice"}', values: "1x10" }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="StrongroomDiskNearlyFull",instance="a"}', value: 1 }
          - { labels: '{alertname="StrongroomNodeCondition",instance="b"}', value: 1 }
  - name: an import is not activated on a, and is activated in time on b
    interval: 1m
    input_series:
      - { series: 'strongroom_import_paused{instance="a"}', values: "1x70" }
      - { series: 'strongroom_import_paused{instance="b"}', values: "1x30 0x39" }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="StrongroomImportNotActivated", alertstate="firing"})
        eval_time: 65m
        exp_samples: [{ labels: '{instance="a"}', value: 1 }]
  - name: seals, keys, leases and audit fail on a, and are healthy on b
    interval: 1m
    input_series:
      - { series: 'strongroom_could_unseal{instance="a"}', values: "0x15" }
      - { series: 'strongroom_could_unseal{instance="b"}', values: "1x15" }
      - { series: 'strongroom_seal_proof_failed{instance="a"}', values: "1x15" }
      - { series: 'strongroom_seal_proof_failed{instance="b"}', values: "0x15" }
      - { series: 'strongroom_seal_available{instance="a"}', values: "0x15" }
      - { series: 'strongroom_seal_available{instance="b"}', values: "1x15" }
      - { series: 'strongroom_keys_are_old{instance="a"}', values: "1x15" }
      - { series: 'strongroom_keys_are_old{instance="b"}', values: "0x15" }
      - { series: 'strongroom_leases_to_take_back{instance="a"}', values: "3x15" }
      - { series: 'strongroom_leases_to_take_back{instance="b"}', values: "0x15" }
      - { series: 'strongroom_barrier_key_encryptions{instance="a"}', values: "4000000000x15" }
      - { series: 'strongroom_barrier_key_encryptions{instance="b"}', values: "3000000000x15" }
      - { series: 'strongroom_audit_missed_total{instance="a"}', values: "_x9 1x5" }
      - { series: 'strongroom_audit_missed_total{instance="b"}', values: "1x15" }
      - { series: 'strongroom_audit_relayed{instance="a"}', values: "1x15" }
      - { series: 'strongroom_audit_relayed{instance="b"}', values: "0x15" }
      - { series: 'strongroom_audit_device_missing{instance="a"}', values: "1x15" }
      - { series: 'strongroom_audit_device_missing{instance="b"}', values: "0x15" }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{ labels: '{instance="a"}', value: 9 }]
  - name: a stays damaged, b is repaired, c is repaired at its start, d is healthy
    interval: 1m
    input_series:
      - { series: 'strongroom_storage_damaged{instance="a"}', values: "1x15" }
      - { series: 'strongroom_storage_damaged{instance="b"}', values: "0 1 0x13" }
      - { series: 'strongroom_storage_repairs_total{instance="b"}', values: "0 0 1x13" }
      - { series: 'strongroom_storage_repairs_total{instance="c"}', values: "1x15" }
      - { series: 'process_start_time_seconds{instance="c"}', values: "0x15" }
      - { series: 'strongroom_storage_repairs_total{instance="d"}', values: "0x15" }
      - { series: 'strongroom_storage_digests_undecided{instance="a"}', values: "1x15" }
      - { series: 'strongroom_storage_digests_undecided{instance="d"}', values: "0x15" }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="StrongroomStorageDamaged",instance="a"}', value: 1 }
          - { labels: '{alertname="StrongroomStorageRepaired",instance="b"}', value: 1 }
          - { labels: '{alertname="StrongroomStorageRepaired",instance="c"}', value: 1 }
          - { labels: '{alertname="StrongroomStatesDiffer",instance="a"}', value: 1 }
  - name: site a has continuous backup, b a schedule, c neither
    interval: 1m
    input_series:
      - { series: 'strongroom_backup_enabled{job="strongroom",site="a",instance="a1"}', values: "1x70" }
      - { series: 'strongroom_snapshot_schedules{job="strongroom",site="a",instance="a1"}', values: "0x70" }
      - { series: 'strongroom_backup_enabled{job="strongroom",site="a",instance="a2"}', values: "0x70" }
      - { series: 'strongroom_snapshot_schedules{job="strongroom",site="a",instance="a2"}', values: "0x70" }
      - { series: 'strongroom_backup_enabled{job="strongroom",site="b",instance="b1"}', values: "0x70" }
      - { series: 'strongroom_snapshot_schedules{job="strongroom",site="b",instance="b1"}', values: "1x70" }
      - { series: 'strongroom_backup_enabled{job="strongroom",site="c",instance="c1"}', values: "0x70" }
      - { series: 'strongroom_snapshot_schedules{job="strongroom",site="c",instance="c1"}', values: "0x70" }
    promql_expr_test:
      - expr: count by (alertname, site) (ALERTS{alertstate="firing"})
        eval_time: 65m
        exp_samples:
          - { labels: '{alertname="StrongroomNoBackup",site="c"}', value: 1 }
  - name: the backup of a stops, b has a short outage, c has a gap
    interval: 1m
    input_series:
      - { series: 'strongroom_backup_age_seconds{instance="a"}', values: "0+60x20" }
      - { series: 'strongroom_backup_failing{instance="a"}', values: "1x20" }
      - { series: 'strongroom_backup_age_seconds{instance="b"}', values: "0x17 60 120 180" }
      - { series: 'strongroom_backup_failing{instance="b"}', values: "0x17 1 1 1" }
      - { series: 'strongroom_backup_gaps_total{instance="b"}', values: "0x20" }
      - { series: 'strongroom_backup_gaps_total{instance="c"}', values: "0x9 1x10" }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="StrongroomBackupBehind",instance="a"}', value: 1 }
          - { labels: '{alertname="StrongroomBackupFails",instance="a"}', value: 1 }
          - { labels: '{alertname="StrongroomBackupGap",instance="c"}', value: 1 }
  - name: two healthy sites with a first full copy, a short outage and a switchover
    interval: 1m
    input_series:
      - { series: 'vault_core_active{job="strongroom",site="east",instance="a"}', values: "1x20" }
      - { series: 'vault_core_active{job="strongroom",site="west",instance="b"}', values: "1x20" }
      - { series: 'vault_core_replication_dr_primary{job="strongroom",site="east",instance="a"}', values: "1x10 0x9" }
      - { series: 'vault_core_replication_dr_primary{job="strongroom",site="west",instance="b"}', values: "0x10 1x9" }
      - { series: 'strongroom_replication_full_copies_total{job="strongroom",site="west",instance="b"}', values: "0 1x19" }
      - { series: 'strongroom_replication_unprotected{job="strongroom",site="west",instance="b"}', values: "1x3 0x16" }
      - { series: 'strongroom_replication_lag_seconds{job="strongroom",site="west",instance="b"}', values: "0x5 60 0x13" }
      - { series: 'strongroom_replication_disconnected{job="strongroom",site="west",instance="b"}', values: "0x5 1 0x13" }
    promql_expr_test:
      - expr: count by (alertname, site) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: []
      - expr: count by (alertname, site) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: []
      - expr: count by (alertname, site) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []
  - name: a secondary is cut off, and changes its leader meanwhile
    interval: 1m
    input_series:
      - { series: 'vault_core_active{job="strongroom",site="west",instance="a"}', values: "1x4 0x5" }
      - { series: 'vault_core_active{job="strongroom",site="west",instance="b"}', values: "0x4 1x5" }
      - { series: 'strongroom_replication_lag_seconds{job="strongroom",site="west",instance="a"}', values: "0+60x4 0x5" }
      - { series: 'strongroom_replication_lag_seconds{job="strongroom",site="west",instance="b"}', values: "0x4 300+60x5" }
      - { series: 'strongroom_replication_disconnected{job="strongroom",site="west",instance="a"}', values: "1x4 0x5" }
      - { series: 'strongroom_replication_disconnected{job="strongroom",site="west",instance="b"}', values: "0x4 1x5" }
    promql_expr_test:
      - expr: count by (alertname, site) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="StrongroomReplicationLag",site="west"}', value: 1 }
          - { labels: '{alertname="StrongroomReplicationDisconnected",site="west"}', value: 1 }
  - name: one primary stays fenced, and another only while it starts
    interval: 1m
    input_series:
      - { series: 'strongroom_replication_fenced{job="strongroom",site="east",instance="a"}', values: "1x5" }
      - { series: 'strongroom_replication_fenced{job="strongroom",site="north",instance="b"}', values: "0 0 0 1 0 0" }
    promql_expr_test:
      - expr: count by (alertname, site) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="StrongroomReplicationFenced",site="east"}', value: 1 }
  - name: synchronous mounts are blocked, and then suspended
    interval: 1m
    input_series:
      - { series: 'strongroom_replication_synchronous_blocked{job="strongroom",site="east",instance="a"}', values: "1x3 0x16" }
      - { series: 'strongroom_replication_synchronous_unprotected{job="strongroom",site="east",instance="a"}', values: "0x3 1x16" }
    promql_expr_test:
      - expr: count by (alertname, site) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="StrongroomSynchronousBlocked",site="east"}', value: 1 }
      - expr: count by (alertname, site) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="StrongroomSynchronousUnprotected",site="east"}', value: 1 }
  - name: a secondary never completes its copy
    interval: 1m
    input_series:
      - { series: 'strongroom_replication_unprotected{job="strongroom",site="west",instance="a"}', values: "1x20" }
      - { series: 'strongroom_replication_rotations_postponed{job="strongroom",site="west",instance="a"}', values: "1x20" }
      - { series: 'strongroom_replication_full_copies_total{job="strongroom",site="west",instance="a"}', values: "0x4 1x4 2x4 3x2 4x2" }
    promql_expr_test:
      - expr: count by (alertname, site) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname, site) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="StrongroomReplicationUnprotected",site="west"}', value: 1 }
          - { labels: '{alertname="StrongroomRotationsPostponed",site="west"}', value: 1 }
          - { labels: '{alertname="StrongroomReplicationFullCopies",site="west"}', value: 1 }
  - name: two primaries, and a third site without a leader
    interval: 1m
    input_series:
      - { series: 'vault_core_active{job="strongroom",site="east",instance="a"}', values: "1x5" }
      - { series: 'vault_core_active{job="strongroom",site="west",instance="b"}', values: "1x5" }
      - { series: 'vault_core_active{job="strongroom",site="north",instance="c"}', values: "0x5" }
      - { series: 'vault_core_replication_dr_primary{job="strongroom",site="east",instance="a"}', values: "1x5" }
      - { series: 'vault_core_replication_dr_primary{job="strongroom",site="west",instance="b"}', values: "1x5" }
    promql_expr_test:
      - expr: count by (alertname, site) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="StrongroomReplicationTwoPrimaries"}', value: 1 }
          - { labels: '{alertname="StrongroomNoLeader",site="north"}', value: 1 }
  - name: one of two seal keys reaches half of its limit, and is rotated
    interval: 1m
    input_series:
      - { series: 'strongroom_seal_key_encryptions{site="east",instance="a",seal="x",version="1"}', values: "2147483647x2 2147483648x2 stale" }
      - { series: 'strongroom_seal_key_encryptions{site="east",instance="a",seal="x",version="2"}', values: "_x6 16384x4" }
      - { series: 'strongroom_seal_key_encryptions{site="east",instance="a",seal="y",version="1"}', values: "2000000000x5 stale" }
      - { series: 'strongroom_seal_key_encryptions{site="east",instance="b",seal="y",version="1"}', values: "2000000000x5 stale" }
    promql_expr_test:
      - expr: count by (alertname, seal) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count by (alertname, seal) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{ labels: '{alertname="StrongroomSealKeyNotRotated",seal="x"}', value: 1 }]
      - expr: count by (alertname, seal) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: []
  - name: a certificate nears its expiry while its renewal fails to load, and is then replaced
    interval: 1m
    input_series:
      - { series: 'strongroom_listener_certificate_expiry_timestamp_seconds{instance="a",file="tls_cert_file"}', values: "86580x7 9000000x3" }
      - { series: 'strongroom_listener_certificate_expiry_timestamp_seconds{instance="a",file="tls_client_ca_file"}', values: "9000000x3 0x3 9000000x3" }
      - { series: 'strongroom_listener_tls_reload_failing{instance="a"}', values: "1x7 0x3" }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{alertname="StrongroomCertificateExpiresSoon"}', value: 1 }]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="StrongroomCertificateExpiresSoon"}', value: 2 }
          - { labels: '{alertname="StrongroomCertificateExpires"}', value: 1 }
          - { labels: '{alertname="StrongroomCertificateReloadFails"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
  - name: a rotation fails once
    interval: 1m
    input_series:
      - { series: 'strongroom_rotations_total{instance="a",kind="root",outcome="failure"}', values: "0x2 1x20" }
      - { series: 'strongroom_rotations_total{instance="a",kind="root",outcome="success"}', values: "0+1x23" }
    promql_expr_test:
      - expr: count by (kind) (ALERTS{alertname="StrongroomRotationFails", alertstate="firing"})
        eval_time: 4m
        exp_samples: [{ labels: '{kind="root"}', value: 1 }]
      - expr: count by (kind) (ALERTS{alertname="StrongroomRotationFails", alertstate="firing"})
        eval_time: 20m
        exp_samples: []
