# Prometheus alert rules. Made from tools/docs/alerts.py by `python -m tools.docs`; a test compares the two.
# The metrics' prefix is nodedb_; the scrape job is expected to be called nodedb.
groups:
  - name: nodedb-node
    rules:
      - alert: NodedbNotAnswering
        expr: 'up{job="nodedb"} == 0'
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: 'the node or its control process is down'
          runbook: docs/runbook.md#nodedbnotanswering
      - alert: NodedbNotReady
        expr: 'nodedb_ready == 0'
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: '/readyz says no: see /readyz?verbose'
          runbook: docs/runbook.md#nodedbnotready
      - alert: NodedbWorkerDown
        expr: 'nodedb_process_up == 0'
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.process }} does not serve'
          runbook: docs/runbook.md#nodedbworkerdown
      - alert: NodedbGroupsStuck
        expr: 'nodedb_groups_stuck > 0'
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'Raft groups of worker {{ $labels.core }} do not move: no leader, halted, or a disk that does not answer'
          runbook: docs/runbook.md#nodedbgroupsstuck
      - alert: NodedbNoSpareNode
        expr: 'nodedb_groups_without_spare > 0'
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'one more lost node stops the writes of {{ $value }} groups'
          runbook: docs/runbook.md#nodedbnosparenode
      - alert: NodedbProcessRestarts
        expr: 'increase(nodedb_process_restarts_total[30m]) > 2'
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.process }} was started again more than twice in half an hour'
          runbook: docs/runbook.md#nodedbprocessrestarts
      - alert: NodedbWritesRefused
        expr: 'nodedb_nospace == 1'
        labels: { severity: critical }
        annotations:
          summary: 'worker {{ $labels.core }} refuses writes: disk full'
          runbook: docs/runbook.md#nodedbwritesrefused
      - alert: NodedbDiskNearlyFull
        expr: 'nodedb_disk_free_bytes < 4 * nodedb_disk_floor_bytes'
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'free disk space nears the floor below which writes are refused'
          runbook: docs/runbook.md#nodedbdisknearlyfull
      - alert: NodedbDiskFillsUp
        expr: 'predict_linear(nodedb_disk_free_bytes[6h], 86400) < nodedb_disk_floor_bytes'
        for: 60m
        labels: { severity: warning }
        annotations:
          summary: 'at this rate writes are refused within a day'
          runbook: docs/runbook.md#nodedbdiskfillsup
      - alert: NodedbClientCertificateEnds
        expr: 'nodedb_tls_certificate_end_seconds > 0 and nodedb_tls_certificate_end_seconds - time() < 14 * 86400'
        for: 60m
        labels: { severity: warning }
        annotations:
          summary: 'the certificate that clients of worker {{ $labels.core }} are shown ends within two weeks'
          runbook: docs/runbook.md#nodedbclientcertificateends
      - alert: NodedbClientRevocationsEnd
        expr: 'nodedb_tls_revocation_list_next_update_seconds > 0 and nodedb_tls_revocation_list_next_update_seconds - time() < 86400'
        for: 60m
        labels: { severity: critical }
        annotations:
          summary: 'worker {{ $labels.core }} refuses clients'' certificates from when tls_crl ends, in a day'
          runbook: docs/runbook.md#nodedbclientrevocationsend
      - alert: NodedbClockWrong
        expr: 'nodedb_clock_ahead_seconds + nodedb_clock_behind_seconds > 0.5'
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: 'the node''s clock is {{ $value }} s off the other nodes'': others lead meanwhile'
          runbook: docs/runbook.md#nodedbclockwrong
      - alert: NodedbPasswordsGuessed
        expr: 'increase(nodedb_auth_refusals_total[10m]) > 0'
        labels: { severity: warning }
        annotations:
          summary: 'an address failed to authenticate so often that worker {{ $labels.core }} refuses it'
          runbook: docs/runbook.md#nodedbpasswordsguessed
      - alert: NodedbPeersInsecure
        expr: 'nodedb_peers_insecure == 1'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'nodes are not checked: anybody can be a peer, and read what it is told'
          runbook: docs/runbook.md#nodedbpeersinsecure
      - alert: NodedbCertificateEnds
        expr: 'nodedb_peer_certificate_not_after_seconds > 0 and nodedb_peer_certificate_not_after_seconds - time() < 5 * 86400'
        for: 60m
        labels: { severity: critical }
        annotations:
          summary: 'the node''s certificate ends within five days: it should have been renewed long ago'
          runbook: docs/runbook.md#nodedbcertificateends
      - alert: NodedbAuthorityEnds
        expr: 'nodedb_peer_authority_not_after_seconds > 0 and nodedb_peer_authority_not_after_seconds - time() < 90 * 86400'
        for: 60m
        labels: { severity: warning }
        annotations:
          summary: 'the cluster''s certificate authority ends within 90 days'
          runbook: docs/runbook.md#nodedbauthorityends
      - alert: NodedbRevocationsStale
        expr: 'nodedb_peer_revocation_list_next_update_seconds > 0 and nodedb_peer_revocation_list_next_update_seconds < time()'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'a revocation list was not replaced in time: newer revocations are not known to this node'
          runbook: docs/runbook.md#nodedbrevocationsstale
      - alert: NodedbSlowSyncs
        expr: 'histogram_quantile(0.99, sum by (instance, core, le) (rate(nodedb_wal_sync_seconds_bucket[5m]))) > 0.05'
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'log syncs of worker {{ $labels.core }} take above 50 ms (p99): the disk is slow or shared'
          runbook: docs/runbook.md#nodedbslowsyncs
      - alert: NodedbLoopStalls
        expr: 'histogram_quantile(0.99, sum by (instance, core, le) (rate(nodedb_loop_stall_seconds_bucket[5m]))) > 0.05'
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'the loop of worker {{ $labels.core }} is above 50 ms late (p99): its core is shared or too small'
          runbook: docs/runbook.md#nodedbloopstalls
      - alert: NodedbHeartbeatOld
        expr: 'nodedb_process_heartbeat_age_seconds > 5'
        labels: { severity: critical }
        annotations:
          summary: 'the loop of {{ $labels.process }} does not turn'
          runbook: docs/runbook.md#nodedbheartbeatold
      - alert: NodedbOverload
        expr: 'rate(nodedb_overload_refusals_total[5m]) > 0'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'worker {{ $labels.core }} refuses commands because a queue is full'
          runbook: docs/runbook.md#nodedboverload
      - alert: NodedbDeadlines
        expr: 'rate(nodedb_deadline_refusals_total[5m]) > 0'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'commands of worker {{ $labels.core }} miss their deadline'
          runbook: docs/runbook.md#nodedbdeadlines
      - alert: NodedbSlowReaders
        expr: 'increase(nodedb_output_limit_closed_total[10m]) > 0'
        labels: { severity: info }
        annotations:
          summary: 'clients of worker {{ $labels.core }} were cut because they read too slowly'
          runbook: docs/runbook.md#nodedbslowreaders
      - alert: NodedbCheckpointBehind
        expr: 'nodedb_store_dirty_bytes > 256 * 1024 * 1024 and increase(nodedb_store_checkpoints_total[15m]) == 0'
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'changed rows of worker {{ $labels.core }} pile up and no checkpoint finishes: a restart will take long'
          runbook: docs/runbook.md#nodedbcheckpointbehind
      - alert: NodedbDescriptorsHigh
        expr: 'nodedb_process_open_files > 15000'
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.process }} has many open descriptors: compare with its LimitNOFILE'
          runbook: docs/runbook.md#nodedbdescriptorshigh
      - alert: NodedbControlErrors
        expr: 'increase(nodedb_loop_errors_total[15m]) > 0 or nodedb_loop_errors_total unless nodedb_loop_errors_total offset 15m'
        labels: { severity: warning }
        annotations:
          summary: 'loop {{ $labels.loop }} of the control process fails with {{ $labels.error }}'
          runbook: docs/runbook.md#nodedbcontrolerrors
