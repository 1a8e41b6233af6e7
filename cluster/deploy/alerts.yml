# Alert rules for Prometheus. They expect one cluster, in a job called quorate.
# page: requests fail, or will within a day. ticket: within days.
groups:
  - name: quorate
    rules:
      # Members are counted by what the nodes know. A scrape target may have been removed.
      - record: quorate:member_up
        expr: max by (node) (quorate_state{state!="removed"}) == 1
      - record: quorate:member_known
        expr: count by (peer) (quorate_peer_alive and on (node) quorate:member_up)
      - alert: QuorateNoMajority
        expr: |
          count(quorate:member_up) <= (max(count by (node) (quorate_peer_alive) and quorate:member_up) + 1) / 2
            or absent(quorate:member_up)
        for: 1m
        labels: { severity: page }
        annotations:
          summary: No majority of the nodes answers Prometheus. Requests at QUORUM fail.
          run: kvctl doctor
      - alert: QuorateErrors
        expr: |
          sum by (job) (rate(quorate_requests_total{code!~"OK|INVALID_ARGUMENT|CANCELLED|STALE|REFUSED|FORBIDDEN|UNAUTHENTICATED|PLACEMENT_CHANGED"}[5m]))
            / sum by (job) (rate(quorate_requests_total[5m])) > 0.01
        for: 5m
        labels: { severity: page }
        annotations:
          summary: '{{ $value | humanizePercentage }} of the requests fail.'
          run: kvctl doctor; kvctl slow --failed
      - alert: QuorateDiskFills
        expr: |
          quorate_disk_free_bytes < 2 * quorate_disk_reserved_bytes
            or quorate_disk_free_bytes / quorate_disk_size_bytes < 0.1 and predict_linear(quorate_disk_free_bytes[6h], 86400) < 0
        for: 10m
        labels: { severity: page }
        annotations:
          summary: 'The disk of {{ $labels.node }} is nearly full, or will be within a day. Then it takes no new data.'
          run: kvctl doctor
      - alert: QuorateNodeDown
        expr: quorate:member_known unless on (peer) label_replace(quorate:member_up, "peer", "$1", "node", "(.*)")
        for: 3m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.peer }} does not answer Prometheus.'
          run: kvctl doctor
      - alert: QuorateNotServing
        expr: quorate_state{state!~"serving|stopping|removed"} == 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.node }} is {{ $labels.state }}.'
          run: kvctl doctor
      - alert: QuorateClockOff
        expr: abs(quorate_clock_offset_seconds) > 0.25
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: 'The clock of {{ $labels.node }} is {{ $value | humanizeDuration }} off. From 500 ms on it coordinates no writes.'
          run: kvctl clock
      - alert: QuorateLinkDown
        expr: |
          quorate_peer_connected == 0 and on (node) (quorate_state{state="serving"} == 1)
            and on (peer) label_replace(quorate_state{state="serving"} == 1, "peer", "$1", "node", "(.*)")
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.node }} does not reach {{ $labels.peer }}, which runs.'
          run: kvctl doctor
      - alert: QuorateSlow
        expr: |
          histogram_quantile(0.99, sum by (job, operation, le) (rate(quorate_request_duration_seconds_bucket{operation=~"get|put"}[5m]))) > 0.2
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: 'One {{ $labels.operation }} of a hundred takes longer than {{ $value | humanizeDuration }}.'
          run: kvctl slow
      - alert: QuorateDiskSlow
        expr: histogram_quantile(0.99, sum by (job, node, le) (rate(quorate_commit_duration_seconds_bucket{phase="sync"}[5m]))) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: 'One sync of a hundred takes {{ $labels.node }} longer than {{ $value | humanizeDuration }}.'
          run: kvctl doctor
      - alert: QuorateDiskHangs
        # A sync that never ends is in no histogram.
        expr: quorate_commit_waiting > 0 and on (node) rate(quorate_commit_duration_seconds_count{phase="sync"}[2m]) == 0
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: 'Writes wait for the disk of {{ $labels.node }}, and no sync ends.'
          run: kvctl doctor
      - alert: QuorateOverloaded
        expr: rate(quorate_shed_total[5m]) > 1 or rate(quorate_event_loop_busy_seconds_total[5m]) > 0.95
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.node }} has more to do than it can.'
          run: kvctl top
      - alert: QuorateNotRepaired
        # Not quorate_partitions_differing: while keys are written it is above 0 now and then.
        expr: (quorate_last_repaired_seconds > 1800 or quorate_corrupt_keys > 0) and on (node) quorate:member_up
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.node }} has not been made equal to {{ $labels.peer }} for half an hour, or cannot read some records.'
          run: kvctl verify
      - alert: QuorateResources
        expr: |
          process_open_fds{job="quorate"} / process_max_fds > 0.8
            or quorate_heap_bytes / quorate_heap_limit_bytes > 0.9
            or quorate_memory_bytes / quorate_memory_limit_bytes > 0.9
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.node }} is near its limit of open files or of memory.'
          run: kvctl doctor
      - alert: QuorateCertificateEnds
        expr: min by (name) (quorate_certificate_ends_seconds) - time() < 14 * 86400
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: 'The certificate of {{ $labels.name }} ends in {{ $value | humanizeDuration }}.'
          run: kvctl cert check
