// Plays a scene once for each kind of write, and for each step at which a fault can interrupt it.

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
  clientOf,
  each,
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
  /** Starts the write, and brings it to its step. Returns what lets the cluster go on. */
  hold(sim: ChangingCluster, start: () => Promise<unknown>): Promise<() => void>;
}

/** Long enough for a write to get as far as it can, and too short for any timeout. */
const STEP_MS = 15;

function missedByN2(kind: LastWrite['kind']): LastWrite {
  return {
    kind,
    isAcknowledged: true,
    async hold(sim, start) {
      const { all } = refusals();
      for (const key of [...KEYS, 'decision']) all.add(`n2 ${key}`);
      await start();
      await sim.until(() => stagedOn(sim) === '');
      expect(KEYS.map((key) => valueOn(sim, 'n2', key))).toEqual(each('old'));
      return () => all.clear();
    },
  };
}

const ONLY_STAGED: LastWrite = {
  kind: 'stage',
  isAcknowledged: true,
  async hold(sim, start) {
    const resume = pauseRecovery();
    // A late vote starts a round on the decision, which must leave no record.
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

/** Delays the messages on two ways, each given as `FROM TO`, which leaves the write on `holders`. */
function underWay(kind: LastWrite['kind'], ways: readonly string[], holders: string): LastWrite {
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

/** n1 coordinates each of them. */
const LAST_WRITES = {
  'a plain write that n2 has missed': missedByN2('plain'),
  'a LINEARIZABLE write that n2 has missed': missedByN2('LINEARIZABLE'),
  'a commit through intents that n2 has missed': missedByN2('intents'),
  'a staged commit that n2 has missed': missedByN2('stage'),
  'a commit that exists only as stages': ONLY_STAGED,
  'an undecided stage on n1 and n3': underWay('stage', ['n1 n2', 'n3 n1'], 'n1 n3'),
  'an undecided stage on n1': underWay('stage', ['n1 n2', 'n1 n3'], 'n1'),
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
  'a LINEARIZABLE write that only n3 has accepted': underWay(
    'LINEARIZABLE',
    ['n1 n2', 'n3 n1'],
    'n3',
  ),
  'a LINEARIZABLE write that only n1 has promised': underWay(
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
    const { kv, process } = await clientOf(sim, 'n1', 'writer');
    const goOn = await last.hold(sim, () => WRITES[last.kind](kv, KEYS, change));
    process.pause();
    this.#deadlineMs = last.isAcknowledged ? 0 : sim.world.kernel.nowMs + LONGEST_REQUEST_MS;
    goOn();
    return fault();
  }

  /** Until then, a write that was not acknowledged may still take effect after any other. */
  async untilOverdue(): Promise<void> {
    await this.sim.sleep(Math.max(0, this.#deadlineMs - this.sim.world.kernel.nowMs));
  }

  /** Each kind of write meets what the last one has left. Then all keys end as `later`. */
  async expectWritable(kv = this.kv): Promise<void> {
    await Promise.all(startEveryWrite(kv, { value: 'next' }));
    await this.untilOverdue();
    await expectEveryWrite(kv);
  }

  /** What a read may return that is promised to be fresh. */
  get freshValues(): Value[] {
    return this.last.isAcknowledged ? [this.#value] : ['old', this.#value];
  }

  /**
   * Makes every kind of read. An acknowledged write must be there, no key may go back, and a
   * transaction must be whole in the end.
   */
  async expectKept(kv = this.kv): Promise<Value[]> {
    let seen: Value[] = each('old');
    for (const [name, read] of Object.entries(READS)) {
      const values = await read(kv);
      for (const [at, value] of values.entries())
        expect(seen[at] === 'old' ? this.freshValues : [seen[at]], name).toContain(value);
      seen = values;
    }
    if (this.isTransaction) expect(seen).toEqual(each(seen[0]));
    return seen;
  }

  /** Waits, without reading, until all members have the same values and no transaction is open. */
  async untilEqual(): Promise<Value[]> {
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
