// Helpers for the tests of streams, which run against a simulated cluster in virtual time.

import { IntentCommits } from '../../../src/coordinator/transactions/intents/intent-commits.js';
import { decodeTransaction } from '../../../src/core/transactions/transaction.js';
import type { Consumer, Kv, Purged, Stream, StreamEvent } from '../../../src/index.js';
import type { NodeCall } from '../../../src/io/messages/link.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { all, HOUR_MS, upTo } from '../../support/shared-store.js';
import { startClient } from '../apps/sim-client.js';
import { around, withoutEarlyResolution } from '../transactions/interference.js';

/** Runs a test with a simulated cluster and a client. */
export function withThreeNodes(
  body: (kv: Kv<string>, sim: SimCluster) => Promise<void>,
): Promise<void> {
  return withSimCluster(3, {}, async (sim) => body(await sim.connect(), sim));
}

/** Makes one append of each size to an empty stream. The events are 0, 1, 2 and so on. */
export async function appendCommits(stream: Stream<number>, ...sizes: number[]): Promise<void> {
  let length = 0;
  for (const size of sizes) await stream.append(upTo(size).map(() => length++));
}

export async function eventsOf<E>(events: AsyncIterable<StreamEvent<E>>): Promise<E[]> {
  return (await all(events)).map(({ event }) => event);
}

/**
 * Waits until the consumer has `lag` events left to process. By default, until it has caught up.
 */
export async function waitForLag(sim: SimCluster, consumer: Consumer, lag = 0): Promise<void> {
  for (let tries = 0; tries < 400; tries++) {
    if ((await consumer.status()).lag === lag) return;
    await sim.sleep(100);
  }
  throw new Error(`the lag is not ${lag}: ${JSON.stringify(await consumer.status())}`);
}

/** Sets the clocks of all nodes and clients this far ahead of the true time. */
export function setClocks({ world }: SimCluster, aheadMs: number): void {
  for (const host of upTo(world.shape.nodes + 1)) world.clockOf(host).setSkew(aheadMs);
}

/** Whether the call writes a key that contains `text`, by itself or in a transaction. */
export function writesKey({ kind, key, record }: NodeCall, text: string): boolean {
  const items = kind === 'commit' ? decodeTransaction(key, record)?.items : undefined;
  const keys = kind === 'put' ? [key] : (items ?? []).map((item) => item.key);
  return keys.some((each) => Buffer.from(each).includes(text));
}

/**
 * Starts a client whose matching calls are held in the network until `release`. Its calls for keys
 * that contain `unreachableKey` are dropped.
 */
export async function startHeldClient(
  sim: SimCluster,
  matches: (call: NodeCall) => boolean,
  unreachableKey?: string,
) {
  // The name seeds the client's writer id.
  const name = `holding at ${sim.wallMs}`;
  let held: (() => void)[] | undefined = [];
  const { kv } = await startClient(sim, name, (call, link) => {
    if (unreachableKey && Buffer.from(call.key).includes(unreachableKey)) return;
    if (held && matches(call)) held.push(() => link.send(call));
    else link.send(call);
  });
  return {
    kv: kv.with({ timeoutMs: 10_000 }),
    untilHeld: () => sim.until(() => held?.length !== 0),
    release() {
      for (const send of held ?? []) send();
      held = undefined;
    },
  };
}

/**
 * Until the test ends, the keys of a committed transaction for which `isLate` holds get their new
 * values only after `wait`. Meanwhile, scans show the other keys changed, and these unchanged.
 */
export function delayIntents(isLate: (key: string) => boolean, wait: () => Promise<unknown>): void {
  withoutEarlyResolution();
  around(IntentCommits, 'resolveIntents', async (resolve, [keys, attempt, outcome, scope]) => {
    const isCommitted = outcome.kind === 'committed';
    const late = keys.filter((key) => isCommitted && isLate(Buffer.from(key).toString()));
    await resolve(
      keys.filter((key) => !late.includes(key)),
      attempt,
      outcome,
      scope,
    );
    if (late.length > 0) await wait().then(() => resolve(late, attempt, outcome, scope));
  });
}

/** Sets all clocks ahead of the true time, and waits until the nodes trust them again. */
export async function jumpToHour(sim: SimCluster, hours: number): Promise<void> {
  setClocks(sim, hours * HOUR_MS);
  await sim.sleep(2_500);
}

export function purge(kv: Kv<string>): Promise<Purged> {
  return kv.streams('').purge({ olderThanMs: 2 * HOUR_MS });
}
