// Helpers for scripted tests of staged commits on a simulated cluster. They call a node's
// coordinator directly, without the SDK and its retries, and can hold back single messages to
// replicas.

import { NO_BYTES } from '../../../src/core/bytes.js';
import { RESULT_CODES } from '../../../src/core/paxos/dedup-table.js';
import { encodeExpectation } from '../../../src/core/paxos/expectation.js';
import { decodeRecord } from '../../../src/core/records/record.js';
import type { Version } from '../../../src/core/records/version.js';
import { decisionKey } from '../../../src/core/transactions/decision.js';
import {
  encodeTransaction,
  type TransactionItem,
} from '../../../src/core/transactions/transaction.js';
import type { NodeResponse } from '../../../src/io/messages/link.js';
import type { ApplyCall, ApplyResponse, ApplySource } from '../../../src/io/messages/peer.js';
import { StageRecovery } from '../../../src/coordinator/transactions/stages/stage-recovery.js';
import { LocalReplica } from '../../../src/replica/local-replica.js';
import { ALL_STAGES, recordKey } from '../../../src/replica/store/layout.js';
import { termsOf } from '../../sim/defects/wrap.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { operationOf, type OperationInput } from '../../unit/coordinator/fixture.js';
import {
  withChangingCluster,
  type ChangingCluster,
  type Setting,
} from '../membership/changing-cluster.js';
import { around } from '../transactions/interference.js';

/**
 * Runs `scene` on a simulated cluster, and returns its result. Each letter of `zones` is the zone
 * of one node, so `abc` gives n1, n2 and n3 in three zones. By default, every node holds every key.
 */
export async function onNodes<T>(
  zones: string,
  scene: (sim: ChangingCluster) => Promise<T>,
  setting: Setting = {},
): Promise<T> {
  let result: T | undefined;
  const layout = { zones: Array.from(zones), replication: zones.length, spares: 0 };
  await withChangingCluster({ ...layout, ...setting }, async (sim) => {
    // The nodes connect and finalize, which allows stages.
    await sim.sleep(2_000);
    result = await scene(sim);
  });
  return result as T;
}

export interface Transaction {
  readonly id: Version;
  readonly firstKey: Uint8Array;
  readonly decisionKey: Uint8Array;
  readonly record: Uint8Array;
}

type Values = Record<string, string | undefined>;

/**
 * Builds a transaction with a new id. An undefined value deletes its key in `writes`, and expects
 * the key to be absent in `checks`.
 */
export function transactionOf(sim: SimCluster, writes: Values, checks: Values = {}): Transaction {
  const items = Object.keys({ ...writes, ...checks }).map((name): TransactionItem => {
    const [value, expected] = [writes[name], checks[name]].map((text) =>
      text === undefined ? undefined : Buffer.from(text),
    );
    const expect = encodeExpectation(
      expected ? { kind: 'value', value: expected } : { kind: 'absent' },
    );
    const write = value ? ({ kind: 'put', value } as const) : ({ kind: 'delete' } as const);
    return {
      key: Buffer.from(name),
      expect: name in checks ? expect : NO_BYTES,
      write: name in writes ? write : undefined,
    };
  });
  const writerLo = (transactionCounts.get(sim) ?? 0) + 1;
  transactionCounts.set(sim, writerLo);
  const id = { wallMs: sim.wallMs, logical: 0, writerHi: 7, writerLo };
  const firstKey = (items[0] as TransactionItem).key;
  const record = encodeTransaction(id, { startedWallMs: id.wallMs, items });
  return { id, firstKey, decisionKey: decisionKey(firstKey, id, false), record };
}

const transactionCounts = new WeakMap<SimCluster, number>();

/**
 * Sends a request to the coordinator of one node, without retries. If that node crashes, the
 * promise never settles.
 */
export function execute(
  sim: SimCluster,
  id: string,
  ...[kind, key, record, input]: Parameters<typeof operationOf>
): Promise<NodeResponse> {
  const operation = operationOf(kind, key, record, { deadlineMs: sim.deadlineOn(id), ...input });
  return new Promise((onResponse) =>
    sim.node(id).coordinator.execute({ ...operation, onResponse }),
  );
}

/**
 * Describes the response to a commit in one word:
 *
 * - `applied`: the transaction has committed.
 * - `lost`: a check has failed.
 * - `never`: the transaction was aborted.
 * - `none`: the request has failed, and has had no effect.
 * - `unknown`: the request has failed, and may have taken effect.
 */
export function resultOf({ code, outcome, result }: NodeResponse): string | undefined {
  return code ? outcome : Object.entries(RESULT_CODES).find(([, each]) => each === result)?.[0];
}

/**
 * Commits through the node `id`, and resolves as {@link resultOf} does. With `fresh: false`, the
 * request is a retry.
 */
export function commit(
  sim: SimCluster,
  id: string,
  { firstKey, record }: Transaction,
  input: OperationInput = {},
): Promise<string | undefined> {
  const options = { level: 'LINEARIZABLE', fresh: true, ...input } as const;
  return execute(sim, id, 'commit', firstKey, record, options).then(resultOf);
}

/**
 * Reads keys through one coordinator, by default at QUORUM. A failed read returns its error code in
 * place of a value.
 */
export function read(
  sim: SimCluster,
  id: string,
  keys: readonly string[],
  input: OperationInput = {},
): Promise<(string | undefined)[]> {
  return Promise.all(
    keys.map(async (key) => {
      const { code, record } = await execute(sim, id, 'get', Buffer.from(key), NO_BYTES, input);
      return code ?? valueOf(record);
    }),
  );
}

/** The key's value in the record on a node's disk. Stages are ignored. */
export function valueOn(sim: SimCluster, id: string, key: string): string | undefined {
  return valueOf(sim.machine(id).disk.holds(recordKey(Buffer.from(key))));
}

function valueOf(record: Uint8Array | undefined): string | undefined {
  const fields = record && decodeRecord(record);
  return fields?.tombstone === false ? Buffer.from(fields.value).toString() : undefined;
}

/** The nodes, running or not, that have a stage on disk: for example, `n1 n3`. */
export function stagedOn({ world }: SimCluster): string {
  const holders = world.nodes.filter(({ disk }) => disk.entries(ALL_STAGES).length > 0);
  return holders.map(({ id }) => id).join(' ');
}

export interface HeldCalls {
  readonly calls: readonly { readonly id: string; readonly call: ApplyCall }[];
  /**
   * Lets future calls pass. The calls that are held so far are lost, unless they are delivered
   * later.
   */
  stop(): void;
  /**
   * Lets future calls pass, and delivers the held calls to those nodes that are running. Resolves
   * to the responses, which the senders get too.
   */
  deliver(): Promise<ApplyResponse[]>;
}

/**
 * Holds back the calls of one kind, including a node's calls to itself. `ids` selects the
 * receivers, for example `n2 n3`. The default is all nodes.
 */
export function holdBack(sim: SimCluster, source: ApplySource, ids?: string): HeldCalls {
  const calls: { id: string; call: ApplyCall; slot: number }[] = [];
  let isHolding = true;
  around(LocalReplica, 'apply', (apply, [call, slot], { nodeId: id }) => {
    if (isHolding && call.source === source && (ids?.split(' ').includes(id) ?? true))
      calls.push({ id, call, slot });
    else apply(call, slot);
  });
  const send = ({ id, call, slot }: (typeof calls)[number]) =>
    new Promise<ApplyResponse>((resolve) => {
      const onApplied = (_: number, response: ApplyResponse): void => {
        call.onApplied(slot, response);
        resolve(response);
      };
      // A call carries its timeout and not its deadline, so a delay does not expire it.
      const late = { ...termsOf(call), deadlineMs: sim.deadlineOn(id), onApplied };
      sim.node(id).replica.apply(late, slot);
    });
  return {
    calls,
    stop: () => void (isHolding = false),
    deliver() {
      isHolding = false;
      const deliverable = calls.splice(0).filter(({ id }) => sim.machine(id).node);
      return Promise.all(deliverable.map(send));
    },
  };
}

/** No replica recovers a stage until the returned function is called. Calls keep waiting. */
export function pauseRecovery(): () => void {
  let isPaused = true;
  around(StageRecovery, 'recover', async (recover, given) =>
    isPaused ? undefined : recover(...given),
  );
  return () => void (isPaused = false);
}

/**
 * Commits through n1 with a unanimous vote, but loses the releases to `ids`, so that these nodes
 * keep the stage. Pauses recovery, and returns the function that resumes it.
 */
export async function commitUnreleased(
  sim: SimCluster,
  transaction: Transaction,
  ids = 'n1 n2 n3',
): Promise<() => void> {
  const resume = pauseRecovery();
  const releases = holdBack(sim, 'release', ids);
  // If a vote is slow, n1 starts a round on the decision. That round must not store a decision.
  const accepts = holdBack(sim, 'accept');
  const result = await commit(sim, 'n1', transaction);
  await sim.sleep(15);
  releases.stop();
  accepts.stop();
  if (result !== 'applied' || stagedOn(sim) !== ids)
    throw new Error(`the commit is ${result}, and staged on "${stagedOn(sim)}"`);
  return resume;
}
