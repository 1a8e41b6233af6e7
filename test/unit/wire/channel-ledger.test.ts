// A `ChannelLedger` charges a channel's memory to the node's budget: running calls as *work* bytes,
// and partial frames, waiting calls and unwritten responses as *buffer* bytes. A completed call
// keeps its bytes until the next flush. `flow` says whether the server is reading the channel. When
// buffers are full, the budget evicts a channel, which closes it.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { ByteBudget } from '../../../src/core/byte-budget.js';
import {
  ChannelLedger,
  PAUSE_AT_BYTES,
  PAUSE_AT_CALLS,
  PAUSE_AT_UNWRITTEN_BYTES,
  type LedgerEntry,
} from '../../../src/wire/channel/channel-ledger.js';

const LIMITS = { callBytes: 100_000, connectionBytes: 100_000, bufferBytes: Infinity };

function openLedger(budget = new ByteBudget(LIMITS), onClosed = () => {}): ChannelLedger {
  const ledger = new ChannelLedger(budget, {
    onFlow() {},
    onEvicted: () => (ledger.close(), onClosed()),
  });
  return ledger;
}

function receive(ledger: ChannelLedger, bytes: number): LedgerEntry {
  const call: LedgerEntry = {
    requestBytes: bytes,
    recordBytes: bytes,
    state: 'received',
    workBytes: 0,
    claim: undefined,
  };
  ledger.receive(call);
  return call;
}

/** Receives a call, and runs it or lets it wait for memory. */
function admit(ledger: ChannelLedger, bytes: number): LedgerEntry {
  const call = receive(ledger, bytes);
  if (ledger.canRun(bytes)) ledger.run(call, bytes);
  else ledger.wait(call, () => ledger.run(call, bytes));
  return call;
}

/** Returns the events that can happen to a channel, as methods that may be called in any order. */
function openChannel(budget: ByteBudget) {
  let isClosed = false;
  const ledger = openLedger(budget, () => (isClosed = true));
  const calls: LedgerEntry[] = [];
  const frames: number[] = [];
  const completeOne = (state: LedgerEntry['state'], bytes: number): void => {
    const call = calls.find((one) => one.state === state);
    if (call === undefined) return;
    // A call whose response does not fit waits for memory, and runs again.
    if (state === 'waiting' || ledger.canKeep(call, bytes)) ledger.complete(call, bytes);
    else ledger.wait(call, () => ledger.run(call, bytes));
  };
  return {
    ledger,
    call: (bytes: number) => calls.push(admit(ledger, bytes)),
    partialFrame: (bytes: number) => ledger.setPartialFrame(bytes),
    respond: (bytes: number) => completeOne('running', bytes),
    cancel: () => completeOne('waiting', 0),
    flush: (bytes: number) => ledger.flush(() => (frames.push(bytes), ledger.startWrite(bytes))),
    written: () => frames.splice(0).forEach((bytes) => ledger.endWrite(bytes)),
    flow: () => isClosed || ledger.updateFlow(),
  };
}

describe('the ledger of a channel', () => {
  test('releases every byte and starts every call, whatever happened before', () => {
    const step = fc.tuple(
      fc.nat(2),
      fc.constantFrom(
        'call',
        'call',
        'partialFrame',
        'respond',
        'cancel',
        'flush',
        'written',
        'flow',
      ),
      // Sizes around the 1 KiB up to which calls never wait, and below and above the budget.
      fc.constantFrom(0, 1_024, 1_025, 70_000, 500_000),
    );
    fc.assert(
      fc.property(
        fc.array(step, { maxLength: 80, size: 'max' }),
        fc.constantFrom(Infinity, 2_500_000),
        (steps, bufferBytes) => {
          const budget = new ByteBudget({ ...LIMITS, bufferBytes });
          const channels = [0, 1, 2].map(() => openChannel(budget));
          for (const [index, action, bytes] of steps) channels[index]?.[action](bytes);
          // Drain: each round completes one more call of every channel.
          for (let round = 0; round <= steps.length; round++) {
            for (const action of ['partialFrame', 'respond', 'flush', 'written', 'flow'] as const)
              for (const channel of channels) channel[action](0);
          }
          expect([budget.workBytes, budget.bufferBytes]).toEqual([0, 0]);
          // An evicted channel never starts its waiting calls.
          if (bufferBytes < Infinity) return;
          for (const { ledger } of channels)
            expect([ledger.calls, ledger.flow]).toEqual([0, 'reading']);
        },
      ),
    );
  });

  test('releases everything when it is closed, and starts no waiting call', () => {
    const budget = new ByteBudget(LIMITS);
    const ledger = openLedger(budget);
    const calls = [admit(ledger, 100_000), admit(ledger, 100_000)];
    ledger.setPartialFrame(10);
    ledger.startWrite(10);
    ledger.updateFlow();
    ledger.close();
    ledger.endWrite(10);
    expect([budget.workBytes, budget.bufferBytes]).toEqual([0, 0]);
    expect(calls.map(({ state }) => state)).toEqual(['running', 'waiting']);
  });

  /** Each adds a quarter of the named limit, and returns the function that removes it. */
  const QUARTERS: Record<string, (ledger: ChannelLedger) => () => void> = {
    calls(ledger) {
      const calls = Array.from({ length: PAUSE_AT_CALLS / 4 }, () => receive(ledger, 0));
      return () => calls.forEach((call) => ledger.complete(call, 0));
    },
    'request bytes'(ledger) {
      const call = receive(ledger, PAUSE_AT_BYTES / 4);
      return () => ledger.complete(call, 0);
    },
    'unwritten bytes'(ledger) {
      ledger.startWrite(PAUSE_AT_UNWRITTEN_BYTES / 4);
      return () => ledger.endWrite(PAUSE_AT_UNWRITTEN_BYTES / 4);
    },
  };

  test.each(Object.entries(QUARTERS))(
    'pauses at its limit of %s, and resumes at half',
    (_, add) => {
      const ledger = openLedger();
      const removals = [add(ledger), add(ledger), add(ledger)];
      // The ledger holds 3, 4, 3, 2 and 1 quarters of the limit.
      const flows = [() => {}, () => add(ledger), ...removals].map((change) => {
        change();
        ledger.updateFlow();
        return ledger.flow;
      });
      expect(flows).toEqual(['reading', 'paused', 'paused', 'reading', 'reading']);
    },
  );

  test('pauses while a large write waits for memory, and resumes when a flush lets that write start', () => {
    const ledger = openLedger();
    const [first, second] = [admit(ledger, 100_000), admit(ledger, 100_000)];
    ledger.complete(first, 0);
    ledger.updateFlow();
    expect([second.state, ledger.flow]).toEqual(['waiting', 'paused']);
    ledger.flush(() => {});
    ledger.updateFlow();
    expect([second.state, ledger.flow]).toEqual(['running', 'reading']);
  });
});
