import * as v from 'valibot';
import { CONSISTENCY_LEVELS } from '../../src/core/quorums/consistency.js';
import { parseVersion } from '../../src/core/records/version.js';
import { usageError } from '../failure.js';
import type { Input, Name, Output } from './api.js';
import { clusterState } from './cluster-state.js';
import type { ClusterWatch } from './cluster-watch.js';
import { copiesOf, valueOn } from './key-copies.js';
import { listKeys } from './key-list.js';
import { deleteKey, getKey, putKey } from './key-requests.js';
import { KEY_TEXT } from './key-text.js';
import type { LightLoad } from './light-load.js';
import type { LocalCluster } from './local-cluster.js';
import type { ProbeRunner } from './probe-runner.js';
import { logRows, requestRows, traceRows } from './recent-past.js';
import { refusal, type Dispatch } from './server.js';

interface Parts {
  readonly watch: ClusterWatch;
  readonly load: LightLoad;
  readonly probe: ProbeRunner;
  readonly local: LocalCluster | undefined;
  readonly readOnly: boolean;
}

type Handler<N extends Name> = readonly [
  effect: 'reads' | 'changes',
  input: v.GenericSchema<unknown, Input<N>>,
  answer: (input: Input<N>) => Output<N> | Promise<Output<N>>,
];

const nothing = v.strictObject({});
const text = v.pipe(v.string(), v.maxLength(256));
const key = v.pipe(v.string(), v.maxLength(16_384), v.regex(KEY_TEXT, 'must be percent-encoded'));
const between = (min: number, max: number) =>
  v.pipe(v.number(), v.integer(), v.minValue(min), v.maxValue(max));
const target = { key, level: v.picklist(CONSISTENCY_LEVELS), via: text };
const version = v.pipe(
  text,
  v.check((given) => parseVersion(given) !== undefined, 'is no version'),
);
const seen = v.strictObject({ found: v.boolean(), version: v.optional(version) });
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
const traceId = v.pipe(text, v.regex(/^[\da-f]{32}$/i, 'must be 32 hexadecimal digits'));

/** All calls of api.ts: whether each changes something, what it takes, and who answers it. */
export function consoleCalls({ watch, load, probe, local, readOnly }: Parts): Dispatch {
  const localOnly = (): LocalCluster => {
    if (local !== undefined) return local;
    throw refusal('FORBIDDEN', 'only the console of the local cluster has faults and load');
  };
  const handlers: { readonly [N in Name]: Handler<N> } = {
    cluster: [
      'reads',
      nothing,
      async () => ({
        ...clusterState(await watch.look(), local?.halted()),
        readOnly,
        local: local && { isLoaded: load.isOn },
      }),
    ],
    fault: ['changes', fault, async (input) => ({ said: await localOnly().inject(input) })],
    load: [
      'changes',
      v.strictObject({ on: v.boolean() }),
      ({ on }) => {
        localOnly();
        load.set(on);
        return {};
      },
    ],
    keys: [
      'reads',
      v.strictObject({ prefix: key, from: key, via: text }),
      (input) => listKeys(watch, input),
    ],
    copies: ['reads', v.strictObject({ key }), (input) => copiesOf(watch, input)],
    value: [
      'reads',
      v.strictObject({ key, node: text, maxBytes: v.optional(between(0, 2 ** 30)) }),
      (input) => valueOn(watch, input),
    ],
    get: ['reads', v.strictObject(target), (input) => getKey(watch, input)],
    put: [
      'changes',
      v.strictObject({ ...target, seen, base64, ttl: text }),
      (input) => putKey(watch, input),
    ],
    delete: ['changes', v.strictObject({ ...target, seen }), (input) => deleteKey(watch, input)],
    probe: ['reads', nothing, () => probe.state()],
    startProbe: [
      'changes',
      v.strictObject({ seconds: between(1, 60) }),
      ({ seconds }) => probe.start(seconds),
    ],
    stopProbe: ['changes', nothing, () => probe.stop()],
    requests: [
      'reads',
      v.strictObject({ failed: v.boolean() }),
      (input) => requestRows(watch, input),
    ],
    log: [
      'reads',
      v.strictObject({ node: text, text, warningsOnly: v.boolean() }),
      (input) => logRows(watch, input),
    ],
    trace: ['reads', v.strictObject({ id: traceId }), (input) => traceRows(watch, input)],
  };
  return async (name, input) => {
    if (!Object.hasOwn(handlers, name)) throw refusal('NOT_FOUND', 'there is no such call');
    const [effect, schema, answer] = handlers[name as Name] as Handler<Name>;
    if (readOnly && effect === 'changes') {
      throw refusal('READ_ONLY', 'this console is read-only', 'Start it without --read-only.');
    }
    const { success, output, issues } = v.safeParse(schema, input, { abortEarly: true });
    if (!success)
      throw usageError(`${v.getDotPath(issues[0]) ?? 'body'}: ${issues[0].message}`, '');
    try {
      return await answer(output);
    } finally {
      if (effect === 'changes') watch.expire();
    }
  };
}
