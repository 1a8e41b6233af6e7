// Runs a test of a guarantee once for each state in which a fault can find the last write.
//
// 1. `testAfterEachWrite` starts three nodes, and stores `old` under each of `KEYS`.
// 2. The test calls `scene.interrupt(fault)`. That writes `new` to all keys through n1, holds the
//    write at the step that an entry of `LAST_WRITES` describes, and then injects the fault.
// 3. The test checks its guarantee, mostly with the other methods of `Scene`.

import { describe, expect, test } from 'vitest';
import type { Kv } from '../../../src/client/api/types/kv.js';
import { Round } from '../../../src/coordinator/paxos/round.js';
import { DecisionRounds } from '../../../src/coordinator/transactions/decision-rounds.js';
import { LONGEST_REQUEST_MS } from '../../sim/world/shape.js';
import type { ChangingCluster, Setting } from '../membership/changing-cluster.js';
import { holdBack, onNodes, pauseRecovery, stagedOn, valueOn } from '../stages/scenes.js';
import { IntentCommits } from '../../../src/coordinator/transactions/intents/intent-commits.js';
import { around, Gate, refusals } from '../transactions/interference.js';
import { openRecordsOf } from '../transactions/transfers.js';
import { NODES } from './faults.js';
import {
  connectOnlyTo,
  onEveryKey,
  expectEveryWrite,
  keepDistantKeyUnstaged,
  KEYS,
  READS,
  startEveryWrite,
  WRITES,
  type Change,
  type Value,
} from './requests.js';

interface LastWrite {
  readonly kind: keyof typeof WRITES;
  readonly isAcknowledged: boolean;
  /** Starts the write, and holds it at its step. Returns a function that removes the hold. */
  hold(sim: ChangingCluster, start: () => Promise<unknown>): Promise<() => void>;
}

/** Long enough for a write to get as far as it can, and too short for any timeout. */
const STEP_MS = 15;

/** A write that n1 and n3 have completed, and that n2 has refused. */
function missedByN2(kind: LastWrite['kind']): LastWrite {
  return {
    kind,
    isAcknowledged: true,
    async hold(sim, start) {
      const { all } = refusals();
      for (const key of [...KEYS, 'decision']) all.add(`n2 ${key}`);
      await start();
      await sim.until(() => stagedOn(sim) === '');
      expect(KEYS.map((key) => valueOn(sim, 'n2', key))).toEqual(onEveryKey('old'));
      return () => all.clear();
    },
  };
}

/** An acknowledged transaction whose release has reached no replica. */
const ONLY_STAGED: LastWrite = {
  kind: 'stage',
  isAcknowledged: true,
  async hold(sim, start) {
    const resume = pauseRecovery();
    // A late vote would start a round on the decision. Hold back its accepts too, so that no
    // replica stores the decision.
    const lost = [holdBack(sim, 'accept'), holdBack(sim, 'release')];
    await start();
    await sim.sleep(STEP_MS);
    expect(stagedOn(sim)).toBe('n1 n2 n3');
    return () => {
      for (const calls of lost) calls.stop();
      resume();
    };
  },
};

/**
 * An unfinished write. It cuts the network in the directions `ways`, each given as `FROM TO`, and
 * expects that only the nodes `holders` then have the write.
 */
function unfinished(kind: LastWrite['kind'], ways: readonly string[], holders: string): LastWrite {
  return {
    kind,
    isAcknowledged: false,
    async hold(sim, start) {
      const { network } = sim.world;
      for (const way of ways) {
        const [from = 0, to = 0] = way.split(' ').map((id) => sim.machine(id).host);
        network.cut(from, to);
      }
      void start();
      await sim.sleep(STEP_MS);
      const changed = NODES.filter((id) => KEYS.some((key) => valueOn(sim, id, key) !== 'old'));
      expect(kind === 'stage' ? stagedOn(sim) : changed.join(' ')).toBe(holders);
      return () => network.heal();
    },
  };
}

/** A commit through intents that waits where `stopAt` makes it pass the gate. */
function intentsUntil(stopAt: (gate: Gate) => void): LastWrite {
  return {
    kind: 'intents',
    isAcknowledged: false,
    async hold(sim, start) {
      const gate = new Gate();
      stopAt(gate);
      void start();
      await sim.until(() => gate.isReached);
      await sim.sleep(STEP_MS);
      expect(openRecordsOf(sim.world)).not.toEqual([]);
      return () => gate.open();
    },
  };
}

/** n1 coordinates each of these writes. */
const LAST_WRITES = {
  'a plain write that n2 has missed': missedByN2('plain'),
  'a LINEARIZABLE write that n2 has missed': missedByN2('LINEARIZABLE'),
  'a commit through intents that n2 has missed': missedByN2('intents'),
  'a staged commit that n2 has missed': missedByN2('stage'),
  'a commit that exists only as stages': ONLY_STAGED,
  'an undecided stage on n1 and n3': unfinished('stage', ['n1 n2', 'n3 n1'], 'n1 n3'),
  'an undecided stage on n1': unfinished('stage', ['n1 n2', 'n1 n3'], 'n1'),
  'undecided intents': intentsUntil((gate) =>
    around(DecisionRounds, 'decide', (decide, given) => gate.pass().then(() => decide(...given))),
  ),
  'intents of which one is resolved': intentsUntil((gate) => {
    around(Round, 'describeAlmostChosen', (describeIt) =>
      gate.isReached ? describeIt() : undefined,
    );
    around(IntentCommits, 'resolveIntents', async (resolve, given) => {
      if (gate.isReached) return resolve(...given);
      const [keys, attempt, outcome, scope, placed, decision] = given;
      await resolve(keys.slice(0, 1), attempt, outcome, scope, placed, decision);
      await gate.pass();
      await resolve(keys.slice(1), attempt, outcome, scope, placed?.slice(1), decision);
    });
  }),
  'a LINEARIZABLE write that only n3 has accepted': unfinished(
    'LINEARIZABLE',
    ['n1 n2', 'n3 n1'],
    'n3',
  ),
  'a LINEARIZABLE write that only n1 has promised': unfinished(
    'LINEARIZABLE',
    ['n1 n2', 'n1 n3'],
    '',
  ),
} satisfies Record<string, LastWrite>;

/** Three replicas, on which every kind of write has stored `old` under each of the keys. */
export class Scene {
  #value: Value;
  #deadlineMs = 0;

  constructor(
    readonly sim: ChangingCluster,
    readonly kv: Kv<string>,
    readonly last: LastWrite,
  ) {}

  get isTransaction(): boolean {
    return this.last.kind === 'intents' || this.last.kind === 'stage';
  }

  /** Makes the last write to all keys, and calls `fault` at its step. Its client never retries. */
  async interrupt<T>(fault: () => T, change: Change = { value: 'new' }): Promise<T> {
    const { sim, last } = this;
    this.#value = change.value;
    const { kv, process } = await connectOnlyTo(sim, 'n1', 'writer');
    const goOn = await last.hold(sim, () => WRITES[last.kind](kv, KEYS, change));
    process.pause();
    this.#deadlineMs = last.isAcknowledged ? 0 : sim.world.kernel.nowMs + LONGEST_REQUEST_MS;
    goOn();
    return fault();
  }

  /**
   * Waits out the last write's deadline. Until then, it may still take effect after later writes.
   */
  async untilWriteDeadline(): Promise<void> {
    await this.sim.sleep(Math.max(0, this.#deadlineMs - this.sim.world.kernel.nowMs));
  }

  /**
   * Expects that every kind of write works on what the last write has left. All keys end as
   * `later`.
   */
  async expectWritable(kv = this.kv): Promise<void> {
    await Promise.all(startEveryWrite(kv, { value: 'next' }));
    await this.untilWriteDeadline();
    await expectEveryWrite(kv);
  }

  /** The values that a read of a majority may return. */
  get allowedValues(): Value[] {
    return this.last.isAcknowledged ? [this.#value] : ['old', this.#value];
  }

  /**
   * Makes every kind of read, and returns the last values. An acknowledged write must be visible,
   * no key may return to its old value, and a transaction must in the end be visible fully or not
   * at all.
   */
  async expectWritesKept(kv = this.kv): Promise<Value[]> {
    let seen: Value[] = onEveryKey('old');
    for (const [name, read] of Object.entries(READS)) {
      const values = await read(kv);
      for (const [at, value] of values.entries())
        expect(seen[at] === 'old' ? this.allowedValues : [seen[at]], name).toContain(value);
      seen = values;
    }
    if (this.isTransaction) expect(seen).toEqual(onEveryKey(seen[0]));
    return seen;
  }

  /** Waits, without reading, until all members have the same values and no transaction is open. */
  async untilReplicasEqual(): Promise<Value[]> {
    const { sim } = this;
    const valuesOn = (id: string): Value[] => KEYS.map((key) => valueOn(sim, id, key));
    const ids = sim.list.members.map(({ id }) => id);
    await sim.until(
      () =>
        ids.every((id) => sim.serves(id)) &&
        openRecordsOf(sim.world).length === 0 &&
        new Set(ids.map((id) => valuesOn(id).join())).size === 1,
    );
    return valuesOn(ids[0] as string);
  }
}

/** Declares one test for each last write. The nodes are in the zones a, b and c. */
export function testAfterEachWrite(
  name: string,
  play: (scene: Scene) => Promise<void>,
  { onlyAcknowledged = false, ...setting }: Setting & { readonly onlyAcknowledged?: boolean } = {},
): void {
  const writes = Object.entries(LAST_WRITES).filter(
    ([, { isAcknowledged }]) => isAcknowledged || !onlyAcknowledged,
  );
  describe(name, () => {
    test.each(writes)('after %s', (_, last) =>
      onNodes(
        'abc',
        async (sim) => {
          keepDistantKeyUnstaged();
          const kv = await sim.connect();
          for (const write of Object.values(WRITES)) await write(kv, KEYS, { value: 'old' });
          await sim.sleep(1_000);
          await play(new Scene(sim, kv, last));
        },
        { antiEntropyMs: 1_000, ...setting },
      ),
    );
  });
}
