// Runs one program on one build.

import type { Kv } from '../../../src/index.js';
import { withProgramCluster, type ProgramCluster, type RunConditions } from './cluster.js';
import { CALL_KINDS } from './kinds/all.js';
import { HOLDERS, type Holding } from './kinds/holders.js';
import type { CallKindSpec } from './kinds/kind.js';
import type { ProgramCaller, ProgramHolder, SeededProgram } from './program.js';
import { Tally, type CallerResult } from './tally.js';

/** Some calls have no timeout, such as the wait for a lock. They fail if they outlast this time. */
const LIMIT_MS = 120_000;
const PREPARE_TIMEOUT_MS = 30_000;
const PREPARED_AT_ONCE = 64;
/** A trickle starts the calls of this much time together, as a timer would. */
const TIMER_MS = 10;
/** The leases of a holder begin spread over this time, so that their renewals do not coincide. */
const LEASE_SPREAD_MS = 3_000;

/** Returns the results of the program's callers, followed by those of its holders. */
export function runProgram(
  checkout: string,
  program: SeededProgram,
  conditions: RunConditions,
  wrap = (kv: Kv<string>): Kv<string> => kv,
): Promise<CallerResult[]> {
  return withProgramCluster(checkout, program, conditions, async (cluster) => {
    const tallies = [...program.callers, ...program.holders].map(() => new Tally(cluster.nowMs));
    const loader = wrap(await cluster.connect());
    const preparing = async (): Promise<void> => {
      for (const [index, caller] of program.callers.entries())
        await tallies[index]?.step(() =>
          prepare(viewOf(loader, index, PREPARE_TIMEOUT_MS), caller),
        );
      await loader.close();
    };
    await Promise.race([preparing(), cluster.sleep(LIMIT_MS)]);
    cluster.constrain();
    const kv = wrap(await cluster.connect());
    await Promise.race([play(cluster, kv, program, tallies), cluster.sleep(2 * LIMIT_MS)]);
    return tallies.map((tally) => tally.result());
  });
}

function viewOf(kv: Kv<string>, index: number, timeoutMs?: number): Kv<string> {
  return kv.namespace(`caller${index}/`).with({ timeoutMs });
}

/** Of equal length, so that no key is a prefix of another. */
function keyAt(index: number): string {
  return `key${`${index}`.padStart(5, '0')}`;
}

async function prepare(kv: Kv<string>, { kind, keys }: ProgramCaller): Promise<void> {
  const spec = CALL_KINDS[kind] as CallKindSpec;
  let next = 0;
  const work = async (): Promise<void> => {
    while (spec.prepare && next < keys) await spec.prepare(kv, keyAt(next++));
  };
  await Promise.all(Array.from({ length: PREPARED_AT_ONCE }, work));
}

async function play(
  cluster: ProgramCluster,
  kv: Kv<string>,
  { callers, holders }: SeededProgram,
  tallies: readonly Tally[],
): Promise<void> {
  const callsEnded = new Latch();
  const leases = holders.flatMap((holder, at) => {
    const index = callers.length + at;
    return startLeases(cluster, viewOf(kv, index), holder, tallies[index] as Tally, callsEnded);
  });
  await Promise.all(leases.map(({ taken }) => taken));

  // Quiet callers stop when all bursts and trickles have ended.
  let busyCallers = callers.filter(({ pace }) => pace !== 'quiet').length;
  const calling = callers.map(async (caller, index) => {
    const view = viewOf(kv, index, caller.timeoutMs);
    const tally = tallies[index] as Tally;
    await cluster.sleep(caller.startMs);
    await tally.step(() => makeCalls(cluster, view, caller, tally, () => busyCallers > 0));
    if (caller.pace !== 'quiet') busyCallers--;
  });
  await Promise.race([Promise.all(calling), cluster.sleep(LIMIT_MS)]);
  callsEnded.open();
  await Promise.all(leases.map(({ ended }) => ended));
}

function startLeases(
  { sleep }: ProgramCluster,
  kv: Kv<string>,
  { kind, leases, leaseMs }: ProgramHolder,
  tally: Tally,
  end: Latch,
): { taken: Promise<void>; ended: Promise<void> }[] {
  return Array.from({ length: leases }, (_, index) => {
    const taken = new Latch();
    const work = (lease: AbortSignal): Promise<void> => {
      taken.open();
      return tally.hold(lease, end.opened);
    };
    const ended = tally.call(async () => {
      await sleep((index * LEASE_SPREAD_MS) / leases);
      await (HOLDERS[kind] as Holding)(kv, keyAt(index), leaseMs, work);
    });
    return { taken: Promise.race([taken.opened, ended]), ended };
  });
}

async function makeCalls(
  { sleep, nowMs }: ProgramCluster,
  kv: Kv<string>,
  { kind, pace, calls, gapMs, keys, valueBytes }: ProgramCaller,
  tally: Tally,
  areOthersBusy: () => boolean,
): Promise<void> {
  const cleanUps: (() => unknown)[] = [];
  const call = await (CALL_KINDS[kind] as CallKindSpec).open({
    kv,
    value: 'x'.repeat(valueBytes),
    sleep,
    defer: (cleanUp) => void cleanUps.push(cleanUp),
    hold: (lease, work) => tally.hold(lease, work),
  });
  const startMs = nowMs();
  const started: Promise<void>[] = [];
  for (let index = 0; index < calls; index++) {
    const earlyMs = startMs + index * gapMs - nowMs();
    if (pace !== 'burst' && earlyMs > 0) await sleep(Math.max(earlyMs, TIMER_MS));
    if (pace === 'quiet' && !areOthersBusy()) break;
    started.push(tally.call(() => call(keyAt(index % keys), index)));
  }
  await Promise.all(started);
  for (const cleanUp of cleanUps) await cleanUp();
}

class Latch {
  open!: () => void;
  readonly opened = new Promise<void>((resolve) => (this.open = resolve));
}
