// Implements the web console's API (api.ts) on the server: validates the input of each call,
// enforces read-only mode, and passes the call to its handler.

import * as v from 'valibot';
import { CONSISTENCY_LEVELS } from '../../src/core/quorums/consistency.js';
import { parseVersion } from '../../src/core/records/version.js';
import { refusal, usageError } from '../output/failure.js';
import type { KnownEvents } from '../admin/node-events.js';
import type { Fault, CallInput, Name, CallOutput } from './api.js';
import { clusterState } from './cluster-state.js';
import type { ClusterWatch } from './cluster-watch.js';
import { copiesOf, valueOn } from './key-copies.js';
import { listKeys } from './key-list.js';
import { deleteKey, getKey, putKey } from './key-requests.js';
import { KEY_TEXT } from './key-text.js';
import type { LightLoad } from './light-load.js';
import type { ProbeRunner } from './probe-runner.js';
import { logRows, requestRows, traceRows } from './recent-past.js';
import type { Dispatch } from './server.js';

/** Control over the node processes. Only `npm run cluster -- ui` provides it. */
export interface LocalCluster {
  inject(fault: Fault): Promise<void>;
  /** Maps the id of each node that is not running to its process state, such as `paused`. */
  halted(): ReadonlyMap<string, string>;
}

interface Parts {
  readonly watch: ClusterWatch;
  readonly load: LightLoad;
  readonly probe: ProbeRunner;
  readonly local: LocalCluster | undefined;
  readonly readOnly: boolean;
}

/** Whether a call changes anything, the schemas of its input fields, and its implementation. */
type Handler<N extends Name> = readonly [
  effect: 'reads' | 'changes',
  fields: { [F in keyof CallInput<N>]-?: v.GenericSchema<unknown, CallInput<N>[F]> },
  answer: (input: CallInput<N>) => CallOutput<N> | Promise<CallOutput<N>>,
];

const text = v.pipe(v.string(), v.maxLength(256));
const key = v.pipe(v.string(), v.maxLength(16_384), v.regex(KEY_TEXT, 'must be percent-encoded'));
const between = (min: number, max: number) =>
  v.pipe(v.number(), v.integer(), v.minValue(min), v.maxValue(max));
const target = { key, level: v.picklist(CONSISTENCY_LEVELS), via: text };
const version = v.pipe(
  text,
  v.check((given) => parseVersion(given) !== undefined, 'is no version'),
);
const seen = v.strictObject({
  found: v.boolean(),
  version: v.optional(version),
  expiresAtMs: v.optional(between(0, Number.MAX_SAFE_INTEGER)),
});
const base64 = v.pipe(
  v.string(),
  v.check((given) => Buffer.from(given, 'base64').toString('base64') === given, 'is not base64'),
);
const fault = v.variant('kind', [
  v.strictObject({ kind: v.picklist(['kill', 'start', 'pause', 'resume', 'cut']), node: text }),
  v.strictObject({ kind: v.literal('delay'), node: text, ms: between(0, 60_000) }),
  v.strictObject({ kind: v.literal('skew'), node: text, ms: between(-86_400_000, 86_400_000) }),
  v.strictObject({ kind: v.picklist(['heal', 'up']) }),
]);
const maxBytes = v.optional(between(0, 2 ** 30));
const logFilter = { node: text, text, warningsOnly: v.boolean() };
const traceId = v.pipe(text, v.regex(/^[\da-f]{32}$/i, 'must be 32 hexadecimal digits'));

/** Creates the function through which the HTTP server dispatches every call. */
export function consoleCalls({ watch, load, probe, local, readOnly }: Parts): Dispatch {
  const localOnly = (): LocalCluster => {
    if (local !== undefined) return local;
    throw refusal('FORBIDDEN', 'only the console of the local cluster has faults and load');
  };
  // Log lines that were already fetched are cached between calls.
  const knownLines: KnownEvents = new Map();
  const state = async () => ({
    ...clusterState(await watch.look(), local?.halted() ?? new Map()),
    readOnly,
    local: local && { isLoaded: load.isOn },
  });
  const handlers: { readonly [N in Name]: Handler<N> } = {
    cluster: ['reads', {}, state],
    fault: ['changes', { fault }, (it) => localOnly().inject(it.fault)],
    load: ['changes', { on: v.boolean() }, (it) => localOnly() && load.set(it.on)],
    keys: ['reads', { prefix: key, from: key, via: text }, (it) => listKeys(watch, it)],
    copies: ['reads', { key }, (it) => copiesOf(watch, it)],
    value: ['reads', { key, node: text, maxBytes }, (it) => valueOn(watch, it)],
    get: ['reads', target, (it) => getKey(watch, it)],
    put: ['changes', { ...target, seen, base64, ttl: text }, (it) => putKey(watch, it)],
    delete: ['changes', { ...target, seen }, (it) => deleteKey(watch, it)],
    probe: ['reads', {}, () => probe.state()],
    startProbe: ['changes', { seconds: between(1, 60) }, (it) => probe.start(it.seconds)],
    stopProbe: ['changes', {}, () => probe.stop()],
    requests: ['reads', { failed: v.boolean() }, (it) => requestRows(watch, it)],
    log: ['reads', logFilter, (it) => logRows(watch, it, knownLines)],
    trace: ['reads', { id: traceId }, (it) => traceRows(watch, it)],
  };
  return async (name, input) => {
    if (!Object.hasOwn(handlers, name)) throw refusal('NOT_FOUND', 'there is no such call');
    const [effect, fields, answer] = handlers[name as Name] as Handler<Name>;
    if (readOnly && effect === 'changes') {
      throw refusal('READ_ONLY', 'this console is read-only', 'Start it without --read-only.');
    }
    const schema = v.strictObject(fields as v.ObjectEntries);
    const { success, output, issues } = v.safeParse(schema, input, { abortEarly: true });
    if (!success)
      throw usageError(`${v.getDotPath(issues[0]) ?? 'body'}: ${issues[0].message}`, '');
    try {
      return (await answer(output)) ?? {};
    } finally {
      if (effect === 'changes') watch.expire();
    }
  };
}
