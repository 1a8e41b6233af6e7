// The laws about what must keep working during a fault. Each run writes the same keys through all
// four protocols, injects its fault right after a write of the given kind, and returns violations.

import type { Kv } from '../../../src/client/api/types/kv.js';
import { scanEntries, viewOf } from '../../../src/client/internal.js';
import type { KvError } from '../../../src/core/errors.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { hasIntent } from '../../../src/core/records/record.js';
import { isBelow } from '../../../src/replica/paxos/promised-ballots.js';
import { ALL_STAGES, recordKey } from '../../../src/replica/store/layout.js';
import { isConnected } from '../../features/stages/safeguards.js';
import { onNodes, stagedOn, valueOn } from '../../features/stages/scenes.js';
import type { Law } from '../check/laws.js';
import { MixedWriter, WRITE_KINDS, type WriteKind } from '../clients/mixed-writers.js';
import { createStream, type Stream } from '../world/seed.js';
import type { SimCluster } from '../world/sim-cluster.js';

const NODES = ['n1', 'n2', 'n3'];

interface Run {
  readonly sim: SimCluster;
  readonly stream: Stream;
  /** A client whose writes n1 coordinates. */
  readonly kv: Kv<string>;
  /** The writer whose last write was just acknowledged. */
  readonly writer: MixedWriter;
  /** `writer`, and in odd seeds two more, which are in the middle of a write. */
  readonly writers: readonly MixedWriter[];
  /** Resolves when the last writes of all writers have ended. */
  readonly ended: Promise<unknown>;
  readonly problems: string[];
}

function defineLaw(injectAndCheck: (run: Run) => Promise<void>) {
  return (seed: number, kind: WriteKind): Promise<string[]> =>
    onNodes(
      'abc',
      async (sim) => {
        const stream = createStream(seed, kind);
        const anyZone = await sim.connect();
        const kv = anyZone.with({ zone: 'a' });
        const writer = new MixedWriter(kv, 'w0', stream);
        const others = Array.from(seed % 2 ? 'bc' : '', (zone) => {
          return new MixedWriter(anyZone.with({ zone }), `w${zone}`, stream);
        });
        let isRunning = true;
        const ended = Promise.all(others.map((other) => other.writeWhile(() => isRunning)));
        for (const earlier of stream.shuffled(WRITE_KINDS)) await writer.write(earlier);
        // Wait for ballot leases to end, because they would keep a transaction from being staged.
        await sim.sleep(stream.between(100, 200));
        const { state } = await writer.write(kind);
        isRunning = false;
        const problems = state === 'acknowledged' ? [] : ['a write failed without a fault'];
        const writers = [writer, ...others];
        await injectAndCheck({ sim, stream, kv, writer, writers, ended, problems });
        return problems.map((problem) => `seed ${seed}, ${kind}: ${problem}`);
      },
      { seed },
    );
}

/** Resolves to undefined, and notes a problem, if the request fails. */
function attempt<T>({ problems }: Run, what: string, request: Promise<T>): Promise<T | undefined> {
  return request.catch((error: KvError) => void problems.push(`${what} failed: ${error.message}`));
}

async function collect(
  entries: AsyncIterable<{ readonly keyText: string; readonly value: string | undefined }>,
): Promise<Map<string, string | undefined>> {
  const values = new Map<string, string | undefined>();
  for await (const { keyText, value } of entries) values.set(keyText, value);
  return values;
}

function checkFresh(run: Run, what: string, key: string, found = '', least: string): void {
  if (found < least) run.problems.push(`${what} found ${key} = "${found}" instead of ${least}`);
}

function isStagedOn(sim: SimCluster, id: string, value: string): boolean {
  const stages = sim.machine(id).disk.entries(ALL_STAGES);
  return stages.some(([, stage]) => Buffer.from(stage).includes(value));
}

/** All nodes lose power, one loses its last write, and they return up to 20 s apart. */
async function loseLastWrite(run: Run): Promise<void> {
  const { sim, stream, kv, writer, writers, ended } = run;
  const [victim, ...others] = stream.shuffled(NODES) as [string, string, string];
  for (const id of NODES) sim.machine(id).crash(true);
  sim.machine(victim).disk.loseLastWrite();
  const isHeld = (key: string, value: string): boolean =>
    others.every((id) => (valueOn(sim, id, key) ?? '') >= value || isStagedOn(sim, id, value));
  const held = writers.flatMap((each) =>
    each.keys
      .map((key) => ({ key, value: each.acknowledged(key) }))
      .filter(({ key, value }) => isHeld(key, value)),
  );
  const last = writer.writes.at(-1);
  const requestId = last?.keys.every((key) => isHeld(key, last.value)) ? last.requestId : undefined;

  const late = stream.pick(others);
  for (const id of NODES) if (id !== late) sim.machine(id).start();
  const outcomeQuery = (async () => {
    if (requestId === undefined) return;
    const victimZone = { n1: 'a', n2: 'b', n3: 'c' }[victim];
    const asking = kv.with({ zone: victimZone, timeoutMs: 30_000 }).outcome(requestId);
    // It may fail while a replica is missing, but must not deny the commit.
    const outcome = await asking.catch(() => undefined);
    if (outcome !== undefined && outcome.result !== 'applied')
      run.problems.push(`an acknowledged commit has the outcome ${outcome.result}`);
  })();
  await sim.sleep(stream.pick([0, 3_000, 20_000]));
  sim.machine(late).start();
  await Promise.all([ended, outcomeQuery]);
  await sim.until(() => isConnected(sim) && stagedOn(sim) === '');
  for (const { key, value } of held) {
    const found = await attempt(run, 'a get', kv.get(key, { consistency: 'ALL' }));
    checkFresh(run, 'a get at ALL', key, found, value);
  }
}

function isLockedOn(sim: SimCluster, id: string, name: string): boolean {
  const key = Buffer.from(name);
  const record = sim.machine(id).disk.holds(recordKey(key));
  const stage = sim
    .node(id)
    .replica.stages.findSynced({ key, keyHash: hashKey(key, false) })?.stage;
  return stage?.isUndecided === true || (record !== undefined && hasIntent(record));
}

/** Collects the keys for which the replica refuses a write below a ballot that it has promised. */
function watchOvertakenWrites(sim: SimCluster, id: string): Set<string> {
  const keys = new Set<string>();
  const { promises } = sim.node(id).replica;
  const checkWrite = promises.checkWrite.bind(promises);
  promises.checkWrite = (call, current) => {
    const ballot = promises.of(call.key, call.keyHash);
    if (ballot !== undefined && isBelow(call.record, ballot))
      keys.add(Buffer.from(call.key).toString());
    return checkWrite(call, current);
  };
  return keys;
}

/**
 * Cuts n1 and its clients off from n2 and n3. The writers go on, and fail. Requests at ONE must
 * succeed, with two documented exceptions: writes to keys that a transaction had locked before,
 * and writes whose stamp is below a concurrent ballot.
 */
async function cutOff(run: Run): Promise<void> {
  const { sim, stream, writers, ended } = run;
  const kv = run.kv.with({ consistency: 'ONE' });
  const isSilent = stream.chance(0.7);
  for (const id of ['n2', 'n3']) {
    if (isSilent) sim.machine(id).pause();
    else sim.machine(id).crash(true);
  }
  await sim.sleep(stream.between(5, 15));
  const keys = writers.flatMap((writer) => writer.keys);
  const locked = new Set(keys.filter((key) => isLockedOn(sim, 'n1', key)));
  // The writers' connection would queue these calls behind the failing writes of the same keys.
  const other = (await sim.connect(/* awaitsAll */ false)).with({ consistency: 'ONE' });
  const failing = (async () => {
    for (const kind of ['stage', ...stream.shuffled(WRITE_KINDS)] as const)
      await run.writer.write(kind);
  })();
  const overtaken = watchOvertakenWrites(sim, 'n1');
  const check = async (through: Kv<string>, isConcurrent: boolean): Promise<void> => {
    await attempt(run, 'a scan', collect(through.scan()));
    for (const key of keys) {
      await attempt(run, `a get of ${key}`, through.get(key));
      if (locked.has(key)) continue;
      overtaken.delete(key);
      const put = through.put(key, 'one').catch((error: unknown) => {
        if (!isConcurrent || !overtaken.has(key)) throw error;
      });
      await attempt(run, `a put of ${key}`, put);
    }
  };
  await sim.sleep(stream.between(100, 400));
  await check(other, /* isConcurrent */ true);
  await Promise.all([failing, ended]);
  await check(kv, /* isConcurrent */ false);
}

/** Two or all disks refuse writes. The guide says to export, and to add --salvage if that fails. */
async function failDisks(run: Run): Promise<void> {
  const { sim, stream, kv, writer, writers, ended } = run;
  for (const id of stream.shuffled(NODES).slice(stream.below(2))) sim.machine(id).disk.full = true;
  await ended;
  await sim.sleep(stream.pick([0, 5_000]));
  const acknowledged = writers.flatMap((each) =>
    each.keys.map((key) => ({ key, value: each.acknowledged(key) })),
  );
  const checkScan = async (what: string, scan: Parameters<typeof collect>[0]): Promise<void> => {
    const values = await attempt(run, what, collect(scan));
    for (const { key, value } of values ? acknowledged : [])
      checkFresh(run, what, key, values?.get(key), value);
  };

  // No write was in flight, so there is nothing to repair or decide.
  if (writers.length === 1) {
    await checkScan('a scan', kv.scan());
    for (const { key, value } of acknowledged)
      checkFresh(run, 'a get', key, await attempt(run, `a get of ${key}`, kv.get(key)), value);
  }
  for (const kind of stream.shuffled(WRITE_KINDS)) await writer.write(kind);
  for (const zone of 'abc') {
    const options = { zone, consistency: stream.pick(['QUORUM', 'ALL'] as const) };
    await checkScan('an export with --salvage', scanEntries(viewOf(kv), options, 'salvage'));
  }
}

export const AVAILABILITY_LAWS = {
  'survives-lost-write': defineLaw(loseLastWrite),
  'serves-when-cut-off': defineLaw(cutOff),
  'reads-without-disk': defineLaw(failDisks),
} satisfies Partial<Record<Law, unknown>>;
