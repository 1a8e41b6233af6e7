import type { LoadStatus } from '../../../src/wire/messages/reports.js';
import {
  histogram,
  metric,
  toHistogramSamples,
  type Metric,
  type MetricSample,
} from '../../monitoring/prometheus-text.js';

/**
 * Converts a node's load statistics (requests, disk, event loop and process) to Prometheus metrics
 * for `/metrics`. Some statistics are 0 if they are unavailable. `value || []` then gives the
 * metric no samples, which omits it.
 */
export function buildLoadMetrics(load: LoadStatus): Metric[] {
  const { disk, loop, peers, resources } = load;
  const phases = ['wait', 'lookup', 'sync'] as const;
  const byPeer = (field: 'readP99Ms' | 'repairedAgoMs'): MetricSample[] =>
    peers.map((peer) => ({ labels: { peer: peer.nodeId }, value: peer[field] / 1_000 }));
  const quorateMetrics = [
    metric(
      'requests_total',
      'Client requests that received a response. Deletes count as put, and polls for watch events as changes.',
      load.requests.map(({ count, ...labels }) => ({ labels, value: count })),
    ),
    histogram(
      'request_duration_seconds',
      'Time from arrival to response, excluding immediately rejected requests and waiting watches.',
      load.durations.flatMap(({ took, ...labels }) => toHistogramSamples(took, labels)),
    ),
    histogram(
      'commit_duration_seconds',
      'Duration of each phase of a group commit: wait, lookup or sync.',
      phases.flatMap((phase) => toHistogramSamples(disk[phase], { phase })),
    ),
    histogram(
      'store_read_duration_seconds',
      'Duration of disk lookups.',
      toHistogramSamples(disk.reads),
    ),
    histogram(
      'event_loop_delay_seconds',
      'Event loop delay: how late a timer fires.',
      toHistogramSamples(loop.delay),
    ),
    metric(
      'event_loop_busy_seconds_total',
      'Time that the event loop was busy. Its rate is the utilization of the main thread.',
      resources.loopBusyMs / 1_000,
    ),
    metric('commit_records_total', 'Records committed.', load.commitRecords),
    metric('commit_waiting', 'Writes waiting for the disk.', load.commitWaiting),
    metric('hedges_total', 'Hedged requests sent to another replica.', load.hedges),
    metric(
      'peer_read_p99_seconds',
      'Estimated p99 latency of reads and pings.',
      byPeer('readP99Ms'),
    ),
    metric(
      'last_repaired_seconds',
      'Replica lag: the time since the peer was last in sync.',
      byPeer('repairedAgoMs'),
    ),
    metric('client_connections', 'Open SDK channels.', load.clientConnections),
    metric('call_bytes', 'Bytes of large values being processed.', load.callBytes),
    metric('buffer_bytes', 'Bytes of queued requests and unsent responses.', load.bufferBytes),
    metric('memory_waits_total', 'Calls that have waited for memory.', load.memoryWaits),
    metric('spans_dropped_total', 'Spans that could not be exported.', load.spansDropped),
    metric(
      'disk_free_bytes',
      'Free bytes on the data disk.',
      resources.diskSizeBytes ? resources.diskFreeBytes : [],
    ),
    metric(
      'disk_reserved_bytes',
      'Free bytes reserved for deletes, repairs and compactions.',
      resources.diskReservedBytes,
    ),
    metric('disk_size_bytes', 'Size of the data disk.', resources.diskSizeBytes || []),
    metric('heap_bytes', 'JavaScript heap in use.', resources.heapBytes),
    metric('heap_limit_bytes', 'Limit of the JavaScript heap.', resources.heapLimitBytes),
    metric('memory_limit_bytes', 'Memory of the container or machine.', resources.memoryLimitBytes),
  ];
  return [
    ...quorateMetrics.map((each) => ({ ...each, name: `quorate_${each.name}` })),
    metric('process_cpu_seconds_total', 'User and system CPU time.', resources.cpuMs / 1_000),
    metric(
      'process_start_time_seconds',
      'Process start time, in Unix seconds.',
      resources.startedAtMs / 1_000,
    ),
    metric(
      'process_resident_memory_bytes',
      'Resident memory, including mapped files.',
      resources.residentBytes || [],
    ),
    metric('process_open_fds', 'Open files and connections.', resources.openFiles || []),
    metric('process_max_fds', 'Limit of open files and connections.', resources.maxFiles || []),
  ];
}
