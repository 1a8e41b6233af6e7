import { formatCount } from '../../../cli/output/format.js';
import type { Data, Task } from './task.js';

export interface Row extends Task {
  /** The name for `--rows`. */
  readonly name: string;
  /** The description in the table. */
  readonly work: string;
  /** How many times longer than usual its turns are, so that they span compactions. */
  readonly length: number;
  /** Added to each sync of the servers. It is the same for all rows of a group. */
  readonly syncDelayMs?: number;
  /** The state of the nodes' cache of scanned ranges. Such a row must be the first of its group. */
  readonly cache?: 'empty' | 'full';
}

/** Rows that are measured on the same stores. */
export interface RowGroup extends Data {
  readonly rows: readonly Row[];
  readonly hasRedis?: true;
  /** Set if etcd has no equivalent. */
  readonly isQuorateOnly?: true;
}

export const VALUE_BYTES = 256;
export const FEW_KEYS = 10_000;
/** Each of the 16 prefixes that are counted has 10,000 keys. */
const SCANNED_KEYS = 160_000;
/** Two thirds of these are for the warm-up: V8 optimizes during the first 20,000 scans. */
const KEYS_SCANNED_ONCE = 300_000;
const SYNC_DELAY_MS = 2;

function row(name: string, level: Task['level'], operation: Task['operation'], more = {}): Row {
  const work = `\`${level}\` ${operation === 'mix' ? 'get and put, half each' : operation}`;
  return { name, work, level, operation, connections: 1, inFlight: 256, length: 1, ...more };
}

function scanRow(rangeKeys: number, inFlight: number): Row {
  const work = `\`QUORUM\` scan of ${formatCount(rangeKeys)} keys`;
  return row(`scan-${rangeKeys}`, 'QUORUM', 'range', { work, rangeKeys, inFlight, length: 2 });
}

function uncached(scan: Row): Row {
  return { ...scan, name: `${scan.name}-uncached`, work: `${scan.work}, uncached`, cache: 'empty' };
}

function cached(scan: Row): Row {
  return { ...scan, work: `${scan.work}, cached`, cache: 'full' };
}

/** The part of README.md that shows the row. Puts with slow syncs are a baseline for commits. */
export function tableOf({ operation, syncDelayMs }: Row): 'speed' | 'transactions' {
  const isTransactional = /transaction|callback|job|append/.test(operation);
  return isTransactional || syncDelayMs !== undefined ? 'transactions' : 'speed';
}

/** A row for one caller, and one for 64. */
function rowsFor1And64(
  name: string,
  level: Task['level'],
  operation: Task['operation'],
  more = {},
): Row[] {
  return [1, 64].map((inFlight) =>
    row(`${name}-${inFlight}`, level, operation, { inFlight, length: 2, ...more }),
  );
}

export const PUT = row('put-256', 'QUORUM', 'put', { length: 9 });
export const GET = row('get-256', 'QUORUM', 'get');
const MIX = row('mix-256', 'QUORUM', 'mix', { length: 6 });
/** The usual case: a few instances of a service, with many requests each. */
const FEW_CONNECTIONS = { connections: 4, inFlight: 256, length: 2 };
/** Many processes, with one request each. */
const MANY_CONNECTIONS = { connections: 64, inFlight: 64 };
const MANY_MIX = row('mix-64', 'QUORUM', 'mix', MANY_CONNECTIONS);
const ONE_KEY = row('one-key', 'LINEARIZABLE', 'put', { inFlight: 64 });

export function createRowGroups(keys: number): RowGroup[] {
  const large = (name: string, size: string, valueBytes: number, inFlight: number): RowGroup => ({
    keys: Math.max(inFlight, Math.ceil(Math.min(2 ** 27, keys * VALUE_BYTES) / valueBytes)),
    valueBytes,
    rows: [{ ...PUT, name, work: `${PUT.work}, ${size}`, inFlight, length: 2 }],
  });
  const documents = (kib: number): RowGroup => {
    const size = `${kib} KiB of JSON`;
    const group = large(`put-${kib}k`, size, kib * 1024, 64);
    const get = { ...GET, name: `get-${kib}k`, work: `${GET.work}, ${size}`, inFlight: 64 };
    return { ...group, isJson: true, rows: [get, ...group.rows] };
  };
  const rows = [
    row('linearizable-get', 'LINEARIZABLE', 'get'),
    GET,
    row('get-one-256', 'ONE', 'get'),
    row('get-1', 'QUORUM', 'get', { inFlight: 1 }),
    MIX,
    PUT,
    row('linearizable-put', 'LINEARIZABLE', 'put', { length: 2 }),
    row('put-1', 'QUORUM', 'put', { inFlight: 1 }),
    row('linearizable-put-1', 'LINEARIZABLE', 'put', { inFlight: 1 }),
    row('cas', 'LINEARIZABLE', 'cas', { work: 'compare-and-set' }),
    row('hot', 'LINEARIZABLE', 'increment', {
      work: 'read and change one key',
      connections: 16,
      inFlight: 16,
    }),
    row('transaction', 'LINEARIZABLE', 'transaction', { work: 'transaction of 3 puts' }),
    row('transaction-checks', 'LINEARIZABLE', 'checked-transaction', {
      work: 'transaction of 3 checks and puts',
    }),
    row('transaction-1', 'LINEARIZABLE', 'transaction', {
      work: 'transaction of 3 puts',
      inFlight: 1,
    }),
  ];
  const few = [
    { ...GET, name: 'get-few' },
    { ...PUT, name: 'put-few', length: 2 },
  ];
  const many = [
    row('get-4', 'QUORUM', 'get', FEW_CONNECTIONS),
    row('put-4', 'QUORUM', 'put', FEW_CONNECTIONS),
    MANY_MIX,
    row('linearizable-get-64', 'LINEARIZABLE', 'get', MANY_CONNECTIONS),
    row('linearizable-put-64', 'LINEARIZABLE', 'put', MANY_CONNECTIONS),
    row('get-64', 'QUORUM', 'get', MANY_CONNECTIONS),
    row('put-64', 'QUORUM', 'put', MANY_CONNECTIONS),
  ];
  const hot = { work: 'callback on a hot key', inFlight: 64, length: 2 };
  const callbacks = [
    row('callback', 'LINEARIZABLE', 'callback', { ...hot, work: 'callback on 3 disjoint keys' }),
    row('callback-hot-1', 'LINEARIZABLE', 'hot-callback', hot),
    row('callback-hot-8', 'LINEARIZABLE', 'hot-callback', { ...hot, connections: 8 }),
    row('callback-hot-8-single', 'LINEARIZABLE', 'hot-callback', {
      ...hot,
      work: 'callback on a hot key, one each',
      connections: 8,
      inFlight: 8,
    }),
  ];
  const threePuts = { work: 'transaction of 3 puts' };
  const commits = [
    ...rowsFor1And64('commit', 'LINEARIZABLE', 'transaction', threePuts),
    ...rowsFor1And64('commit-get', 'QUORUM', 'transaction-and-get', {
      work: 'transaction, then get its keys',
    }),
    ...rowsFor1And64('commit-watch', 'QUORUM', 'watched-transaction', {
      work: 'transaction, until watched',
    }),
  ];
  const messages = [
    ...rowsFor1And64('job', 'QUORUM', 'job', { work: 'job, until it runs' }),
    ...rowsFor1And64('append', 'QUORUM', 'append', { work: 'append to a stream' }),
    ...rowsFor1And64('consumer', 'QUORUM', 'consumed-append', { work: 'append, until consumed' }),
  ];
  const slowSyncs = [
    ...rowsFor1And64('slow-put', 'QUORUM', 'put'),
    ...rowsFor1And64('slow-linearizable', 'LINEARIZABLE', 'put'),
    ...rowsFor1And64('slow-commit', 'LINEARIZABLE', 'transaction', { work: 'transaction' }),
  ].map((each) => ({
    ...each,
    work: `${each.work}, ${SYNC_DELAY_MS} ms syncs`,
    syncDelayMs: SYNC_DELAY_MS,
  }));
  const ranges = [
    cached(scanRow(100, 64)),
    scanRow(10_000, 1),
    row('count-10000', 'QUORUM', 'count', {
      work: '`QUORUM` count of 10,000 keys',
      inFlight: 1,
      length: 2,
    }),
  ];
  return [
    { keys: FEW_KEYS, valueBytes: VALUE_BYTES, rows: many },
    { keys, valueBytes: VALUE_BYTES, rows },
    { keys: FEW_KEYS, valueBytes: VALUE_BYTES, rows: callbacks },
    { keys: FEW_KEYS, valueBytes: VALUE_BYTES, rows: commits },
    { keys: FEW_KEYS, valueBytes: VALUE_BYTES, rows: messages, isQuorateOnly: true },
    { keys: FEW_KEYS, valueBytes: VALUE_BYTES, rows: few, hasRedis: true },
    { keys: 1, valueBytes: VALUE_BYTES, rows: [ONE_KEY] },
    { keys: KEYS_SCANNED_ONCE, valueBytes: VALUE_BYTES, rows: [uncached(scanRow(10, 64))] },
    { keys: SCANNED_KEYS, valueBytes: VALUE_BYTES, rows: [cached(scanRow(10, 64))] },
    { keys: SCANNED_KEYS, valueBytes: VALUE_BYTES, rows: ranges },
    documents(4),
    documents(16),
    large('put-64k', '64 KiB', 2 ** 16, 64),
    large('put-1m', '1 MiB', 2 ** 20, 16),
    // Last, because a machine without a C compiler stops here.
    { keys: FEW_KEYS, valueBytes: VALUE_BYTES, rows: slowSyncs },
  ];
}
