// Implements the web console's API (api.ts) on the server: validates the input of each call,
// enforces read-only mode, and passes the call to its handler.

import * as v from 'valibot';
import { CONSISTENCY_LEVELS } from '../../src/core/quorums/consistency.js';
import { parseVersion } from '../../src/core/records/version.js';
import { refusalError, usageError } from '../output/failure.js';
import type { EventCache } from '../admin/node-events.js';
import { JOB_STATES } from '../operations/job-states.js';
import {
  QUEUES_PER_PAGE,
  type Fault,
  type CallInput,
  type CallName,
  type CallOutput,
} from './api.js';
import { buildOverview } from './cluster-overview.js';
import type { ClusterPoller } from './cluster-poller.js';
import { fetchCopies, readReplicaValue } from './replica-requests.js';
import { listKeys } from './key-list.js';
import { deleteKey, getKey, putKey } from './key-requests.js';
import { KEY_TEXT_PATTERN } from './key-text.js';
import type { LightLoad } from './light-load.js';
import type { ProbeRunner } from './probe-runner.js';
import type { QueueBrowser } from './queue-browser.js';
import { fetchLogRows, fetchRequestRows, fetchTraceRows } from './diagnostics.js';
import type { Dispatch } from './server.js';

/** Control over the node processes. Only `npm run cluster -- ui` provides it. */
export interface LocalCluster {
  inject(fault: Fault): Promise<void>;
  /** Maps the id of each node that is not running to its process state, such as `paused`. */
  haltedNodes(): ReadonlyMap<string, string>;
}

interface CallDeps {
  readonly poller: ClusterPoller;
  /** Generates demo traffic. */
  readonly load: LightLoad;
  /** Runs the staleness probe, which measures how often reads miss the latest write. */
  readonly probe: ProbeRunner;
  readonly queues: QueueBrowser;
  readonly local: LocalCluster | undefined;
  readonly readOnly: boolean;
}

/** Whether a call changes anything, the schemas of its input fields, and its implementation. */
type Handler<N extends CallName> = readonly [
  effect: 'reads' | 'changes',
  fields: { [F in keyof CallInput<N>]-?: v.GenericSchema<unknown, CallInput<N>[F]> },
  handle: (input: CallInput<N>) => CallOutput<N> | Promise<CallOutput<N>>,
];

// Generous upper bounds for input from the browser.
const MAX_TEXT_LENGTH = 256;
/** Leaves room above the longest key: 4,096 bytes, or 12,288 characters if percent-encoded. */
const MAX_KEY_TEXT_LENGTH = 16_384;
const MAX_DELAY_MS = 60_000;
const MAX_SKEW_MS = 24 * 60 * 60 * 1_000;
const MAX_READ_BYTES = 2 ** 30;
const MAX_PROBE_SECONDS = 60;

// The Valibot (`v`) schemas from which the handlers below build their input fields.
const text = v.pipe(v.string(), v.maxLength(MAX_TEXT_LENGTH));
const key = v.pipe(
  v.string(),
  v.maxLength(MAX_KEY_TEXT_LENGTH),
  v.regex(KEY_TEXT_PATTERN, 'must be percent-encoded'),
);
const integerBetween = (min: number, max: number) =>
  v.pipe(v.number(), v.integer(), v.minValue(min), v.maxValue(max));
/** The fields of a get, put or delete. `via` is the coordinator's id, or empty for any replica. */
const target = { key, level: v.picklist(CONSISTENCY_LEVELS), via: text };
const version = v.pipe(
  text,
  v.check((value) => parseVersion(value) !== undefined, 'is not a valid version'),
);
/** The state of the key that the user last saw. A write is refused if the key has changed since. */
const seen = v.strictObject({
  found: v.boolean(),
  version: v.optional(version),
  expiresAtMs: v.optional(integerBetween(0, Number.MAX_SAFE_INTEGER)),
});
const base64 = v.pipe(
  v.string(),
  v.check((value) => Buffer.from(value, 'base64').toString('base64') === value, 'is not base64'),
);
const fault = v.variant('kind', [
  v.strictObject({ kind: v.picklist(['kill', 'start', 'pause', 'resume', 'cut']), node: text }),
  v.strictObject({ kind: v.literal('delay'), node: text, ms: integerBetween(0, MAX_DELAY_MS) }),
  v.strictObject({
    kind: v.literal('skew'),
    node: text,
    ms: integerBetween(-MAX_SKEW_MS, MAX_SKEW_MS),
  }),
  v.strictObject({ kind: v.picklist(['heal', 'up']) }),
]);
/** How much of a value to return. */
const maxBytes = v.optional(integerBetween(0, MAX_READ_BYTES));
const logFilter = { node: text, text, warningsOnly: v.boolean() };
const traceId = v.pipe(text, v.regex(/^[\da-f]{32}$/i, 'must be 32 hexadecimal digits'));
/** Text that is a part of a key, or encodes one. */
const keyPart = v.pipe(v.string(), v.maxLength(MAX_KEY_TEXT_LENGTH));
const queueRef = { namespace: keyPart, queue: keyPart };
const queueRefs = v.pipe(v.array(v.strictObject(queueRef)), v.maxLength(QUEUES_PER_PAGE));
const jobPage = { ...queueRef, state: v.picklist(JOB_STATES), after: keyPart };

/** Creates the function through which the HTTP server dispatches every call. */
export function createDispatcher(deps: CallDeps): Dispatch {
  const { poller, load, probe, queues, local, readOnly } = deps;
  const requireLocalCluster = (): LocalCluster => {
    if (local !== undefined) return local;
    throw refusalError(
      'FORBIDDEN',
      'fault injection and generated load are available only for the local cluster',
    );
  };
  // Log lines that were already fetched are cached between calls.
  const cachedLogLines: EventCache = new Map();
  const getOverview = async () => ({
    ...buildOverview(await poller.poll(), local?.haltedNodes()),
    readOnly,
    // `isLoaded` tells the page whether the demo traffic is switched on.
    local: local && { isLoaded: load.isOn },
  });
  const handlers: { readonly [N in CallName]: Handler<N> } = {
    cluster: ['reads', {}, getOverview],
    fault: ['changes', { fault }, (args) => requireLocalCluster().inject(args.fault)],
    load: [
      'changes',
      { on: v.boolean() },
      (args) => requireLocalCluster() && load.setEnabled(args.on),
    ],
    // Lists one page of keys, starting at the key `from`, as the node `via` sees them.
    keys: ['reads', { prefix: key, from: key, via: text }, (args) => listKeys(poller, args)],
    // `copies` compares the key's records on all replicas, and `value` reads one replica's value.
    copies: ['reads', { key }, (args) => fetchCopies(poller, args)],
    value: ['reads', { key, node: text, maxBytes }, (args) => readReplicaValue(poller, args)],
    get: ['reads', target, (args) => getKey(poller, args)],
    put: ['changes', { ...target, seen, base64, ttl: text }, (args) => putKey(poller, args)],
    delete: ['changes', { ...target, seen }, (args) => deleteKey(poller, args)],
    queues: ['reads', { prefix: key, from: key }, (args) => queues.search(args)],
    queueCounts: ['reads', { queues: queueRefs }, (args) => queues.count(args)],
    jobs: ['reads', jobPage, (args) => queues.listJobs(args)],
    retryJob: ['changes', { ...queueRef, id: keyPart }, (args) => queues.retry(args)],
    probe: ['reads', {}, () => probe.state()],
    startProbe: [
      'changes',
      { seconds: integerBetween(1, MAX_PROBE_SECONDS) },
      (args) => probe.start(args.seconds),
    ],
    stopProbe: ['changes', {}, () => probe.stop()],
    requests: ['reads', { failed: v.boolean() }, (args) => fetchRequestRows(poller, args)],
    log: ['reads', logFilter, (args) => fetchLogRows(poller, args, cachedLogLines)],
    trace: ['reads', { id: traceId }, (args) => fetchTraceRows(poller, args)],
  };
  return async (name, input) => {
    if (!Object.hasOwn(handlers, name)) throw refusalError('NOT_FOUND', 'unknown API call');
    const [effect, fields, handle] = handlers[name as CallName] as Handler<CallName>;
    if (readOnly && effect === 'changes') {
      throw refusalError('READ_ONLY', 'this console is read-only', 'Start it without --read-only.');
    }
    const schema = v.strictObject(fields as v.ObjectEntries);
    const { success, output, issues } = v.safeParse(schema, input, { abortEarly: true });
    if (!success)
      throw usageError(`${v.getDotPath(issues[0]) ?? 'body'}: ${issues[0].message}`, '');
    try {
      return (await handle(output)) ?? {};
    } finally {
      // The page polls again after a change, and must not get the status that was cached before it.
      if (effect === 'changes') poller.invalidate();
    }
  };
}
