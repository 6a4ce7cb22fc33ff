# Prometheus alert rules. Generated from tools/docs/alerts.py by `python -m tools.docs`.
# Metric names start with nodedb_. The scrape job must be named nodedb.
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
          summary: 'the node is not ready: see /readyz?verbose'
          runbook: docs/runbook.md#nodedbnotready
      - alert: NodedbWorkerDown
        expr: 'nodedb_process_up == 0'
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.process }} is not serving'
          runbook: docs/runbook.md#nodedbworkerdown
      - alert: NodedbGroupsStuck
        expr: 'nodedb_groups_stuck > 0'
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'Raft groups of worker {{ $labels.core }} are stuck: no leader, halted, or an unresponsive disk'
          runbook: docs/runbook.md#nodedbgroupsstuck
      - alert: NodedbDiskDamaged
        expr: 'nodedb_store_damaged_vshards + nodedb_store_file_damaged > 0'
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'the store of worker {{ $labels.core }} is damaged on disk'
          runbook: docs/runbook.md#nodedbdiskdamaged
      - alert: NodedbReplicasDiffer
        expr: 'nodedb_replicas_differing > 0'
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'a replica of worker {{ $labels.core }} has, or had, other rows than its peers'
          runbook: docs/runbook.md#nodedbreplicasdiffer
      - alert: NodedbNoSpareNode
        expr: 'nodedb_groups_without_spare > 0'
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'losing one more node would stop writes to {{ $value }} groups'
          runbook: docs/runbook.md#nodedbnosparenode
      - alert: NodedbNodeDead
        expr: 'nodedb_nodes{state="dead"} > 0'
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} nodes of the cluster are down'
          runbook: docs/runbook.md#nodedbnodedead
      - alert: NodedbLinkCut
        expr: 'nodedb_nodes_indirect > 0'
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} living nodes cannot be reached'
          runbook: docs/runbook.md#nodedblinkcut
      - alert: NodedbTransactionDamaged
        expr: 'increase(nodedb_transactions_damaged_total[1h]) > 0'
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: 'a committed transaction was applied only in part'
          runbook: docs/runbook.md#nodedbtransactiondamaged
      - alert: NodedbEngineDown
        expr: 'nodedb_engines_state > 1 or nodedb_index_ready == 0 or nodedb_table_ready == 0'
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'a search index or SQL table of worker {{ $labels.core }} cannot answer'
          runbook: docs/runbook.md#nodedbenginedown
      - alert: NodedbMoveStuck
        expr: 'nodedb_moves_blocked > 0'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} moves of groups are blocked'
          runbook: docs/runbook.md#nodedbmovestuck
      - alert: NodedbMirrorBehind
        expr: 'nodedb_mirror_lag_seconds > 60 or nodedb_mirrors_not_following > 0'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'a mirror lacks the latest writes'
          runbook: docs/runbook.md#nodedbmirrorbehind
      - alert: NodedbArchiveBehind
        expr: 'nodedb_archive_lag_seconds > 300'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'the archive lacks the latest writes'
          runbook: docs/runbook.md#nodedbarchivebehind
      - alert: NodedbArchiveDamaged
        expr: 'nodedb_archive_damaged > 0'
        labels: { severity: warning }
        annotations:
          summary: 'the archive has lost objects'
          runbook: docs/runbook.md#nodedbarchivedamaged
      - alert: NodedbMovesUndone
        expr: 'nodedb_moves_undone_recently > 2'
        labels: { severity: warning }
        annotations:
          summary: 'moves of groups keep being undone'
          runbook: docs/runbook.md#nodedbmovesundone
      - alert: NodedbProcessRestarts
        expr: 'increase(nodedb_process_restarts_total[30m]) > 2'
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.process }} restarted more than twice in half an hour'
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
          summary: 'free disk space is close to the floor, below which writes are refused'
          runbook: docs/runbook.md#nodedbdisknearlyfull
      - alert: NodedbDiskFillsUp
        expr: 'predict_linear(nodedb_disk_free_bytes[6h], 86400) < nodedb_disk_floor_bytes'
        for: 60m
        labels: { severity: warning }
        annotations:
          summary: 'at the current rate, the disk will be full within a day'
          runbook: docs/runbook.md#nodedbdiskfillsup
      - alert: NodedbClientCertificateEnds
        expr: 'nodedb_tls_certificate_end_seconds > 0 and nodedb_tls_certificate_end_seconds - time() < 14 * 86400'
        for: 60m
        labels: { severity: warning }
        annotations:
          summary: 'the TLS certificate of worker {{ $labels.core }} expires within two weeks'
          runbook: docs/runbook.md#nodedbclientcertificateends
      - alert: NodedbClientRevocationsEnd
        expr: 'nodedb_tls_revocation_list_next_update_seconds > 0 and nodedb_tls_revocation_list_next_update_seconds - time() < 86400'
        for: 60m
        labels: { severity: critical }
        annotations:
          summary: 'tls_crl expires within a day: worker {{ $labels.core }} will refuse client certificates'
          runbook: docs/runbook.md#nodedbclientrevocationsend
      - alert: NodedbNodeSlow
        expr: 'nodedb_slow_disk + nodedb_slow_links > 0'
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: 'the node''s disk or links are much slower than its peers'', so they lead its groups'
          runbook: docs/runbook.md#nodedbnodeslow
      - alert: NodedbClockWrong
        expr: 'nodedb_clock_ahead_seconds + nodedb_clock_behind_seconds > 0.5'
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: 'the node''s clock is off by {{ $value }} s, so other nodes lead its groups'
          runbook: docs/runbook.md#nodedbclockwrong
      - alert: NodedbPasswordsGuessed
        expr: 'increase(nodedb_auth_refusals_total[10m]) > 0'
        labels: { severity: warning }
        annotations:
          summary: 'worker {{ $labels.core }} is refusing an address after too many failed logins'
          runbook: docs/runbook.md#nodedbpasswordsguessed
      - alert: NodedbPeersInsecure
        expr: 'nodedb_peers_insecure == 1'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'peers are not authenticated: anyone can act as a node'
          runbook: docs/runbook.md#nodedbpeersinsecure
      - alert: NodedbCertificateEnds
        expr: 'nodedb_peer_certificate_not_after_seconds > 0 and nodedb_peer_certificate_not_after_seconds - time() < 5 * 86400'
        for: 60m
        labels: { severity: critical }
        annotations:
          summary: 'the node''s certificate expires within five days, and automatic renewal has failed'
          runbook: docs/runbook.md#nodedbcertificateends
      - alert: NodedbAuthorityEnds
        expr: 'nodedb_peer_authority_not_after_seconds > 0 and nodedb_peer_authority_not_after_seconds - time() < 90 * 86400'
        for: 60m
        labels: { severity: warning }
        annotations:
          summary: 'the cluster''s CA expires within 90 days'
          runbook: docs/runbook.md#nodedbauthorityends
      - alert: NodedbRevocationsStale
        expr: 'nodedb_peer_revocation_list_next_update_seconds > 0 and nodedb_peer_revocation_list_next_update_seconds < time()'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'the revocation list has expired, so this node may miss newer revocations'
          runbook: docs/runbook.md#nodedbrevocationsstale
      - alert: NodedbSlowSyncs
        expr: 'histogram_quantile(0.99, sum by (instance, core, le) (rate(nodedb_wal_sync_seconds_bucket[5m]))) > 0.05'
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'log syncs of worker {{ $labels.core }} take over 50 ms (p99): the disk is slow or shared'
          runbook: docs/runbook.md#nodedbslowsyncs
      - alert: NodedbLoopStalls
        expr: 'histogram_quantile(0.99, sum by (instance, core, le) (rate(nodedb_loop_stall_seconds_bucket[5m]))) > 0.05'
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'the event loop of worker {{ $labels.core }} runs over 50 ms late (p99): it is short of CPU'
          runbook: docs/runbook.md#nodedbloopstalls
      - alert: NodedbHeartbeatOld
        expr: 'nodedb_process_heartbeat_age_seconds > 5'
        labels: { severity: critical }
        annotations:
          summary: 'the event loop of {{ $labels.process }} is blocked'
          runbook: docs/runbook.md#nodedbheartbeatold
      - alert: NodedbOverload
        expr: 'rate(nodedb_overload_refusals_total[5m]) > 0 or (rate(nodedb_client_wait_seconds_total[5m]) > 1 and ignoring (reason) rate(nodedb_command_seconds_sum[5m]) > 0.25 * rate(nodedb_command_seconds_count[5m]))'
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'worker {{ $labels.core }} refuses commands, or its clients wait long{{ with $labels.reason }} for {{ . }}{{ end }}'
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
          summary: 'worker {{ $labels.core }} disconnected clients that read too slowly'
          runbook: docs/runbook.md#nodedbslowreaders
      - alert: NodedbCheckpointBehind
        expr: 'nodedb_store_dirty_bytes > 256 * 1024 * 1024 and increase(nodedb_store_checkpoints_total[15m]) == 0'
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: 'worker {{ $labels.core }} has many dirty rows and finishes no checkpoint: a restart will be slow'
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
