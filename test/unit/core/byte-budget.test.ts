// A `ByteBudget` limits a node's memory, and each connection has an account in it. `charge` counts
// bytes of work in progress, and `chargeBuffer` bytes that wait in the connection's buffers. A
// negative number releases bytes. A claim is work that waits for room, and to evict an account is
// to close its connection.

import { expect, test } from 'vitest';
import {
  ByteAccount,
  ByteBudget,
  CONNECTION_ALLOWANCE_BYTES,
  SMALL_BYTES,
} from '../../../src/core/byte-budget.js';
import { Cancellation } from '../../../src/core/cancellation.js';

const MB = 1_000_000;

/**
 * Returns a budget with room for work on four values of 1 MB, two on one connection, and twenty in
 * buffers. `open` adds the account of a connection, and its `claim` starts work once there is room.
 */
function createBudget() {
  const limits = { callBytes: 4 * MB, connectionBytes: 2 * MB, bufferBytes: 20 * MB };
  const budget = new ByteBudget(limits);
  const started: string[] = [];
  const evicted: string[] = [];
  const open = (name: string) => {
    const account = new ByteAccount(budget, () => evicted.push(name));
    const claim = (bytes = MB) =>
      account.wait(() => {
        account.charge(bytes);
        started.push(name);
      });
    return Object.assign(account, { claim });
  };
  return { budget, started, evicted, open };
}

test('a claim starts while any byte is free, however large it is', () => {
  const { started, open } = createBudget();
  const [a, b] = [open('a'), open('b')];
  a.claim(100 * MB);
  b.claim();
  expect(started).toEqual(['a']);
  a.charge(-100 * MB);
  expect(started).toEqual(['a', 'b']);
});

test('accounts take turns, however many claims each has', () => {
  const { started, open } = createBudget();
  const [full, a, b] = [open('full'), open('a'), open('b')];
  full.charge(4 * MB);
  for (const account of [a, a, a, b, b, b]) account.claim();
  full.close();
  // The budget has room for four of the six claims.
  expect(started.join('')).toBe('abab');
});

test("responses that a client has not read delay only that client's work", () => {
  const { started, open } = createBudget();
  const [slow, quick] = [open('slow'), open('quick')];
  slow.chargeBuffer(9 * MB);
  slow.claim();
  expect(quick.hasCapacityFor(MB)).toBe(true);
  expect(started).toEqual([]);
  slow.chargeBuffer(-8 * MB);
  expect(started).toEqual(['slow']);
});

test('small work never waits, nor does a connection that holds little', () => {
  const { open } = createBudget();
  const [loud, quiet] = [open('loud'), open('quiet')];
  loud.charge(4 * MB);
  expect(loud.hasCapacityFor(SMALL_BYTES)).toBe(true);
  expect(loud.hasCapacityFor(SMALL_BYTES + 1)).toBe(false);
  expect(quiet.hasCapacityFor(CONNECTION_ALLOWANCE_BYTES)).toBe(true);
  expect(quiet.hasCapacityFor(CONNECTION_ALLOWANCE_BYTES + 1)).toBe(false);
});

test('full buffers evict the connections that have been idle longest, and no more than needed', () => {
  const { budget, evicted, open } = createBudget();
  const [moving, stalled, later] = [open('moving'), open('stalled'), open('later')];
  for (const account of [moving, stalled, later]) account.chargeBuffer(6 * MB);
  // Any progress counts as activity, so `stalled` has now been idle longest.
  moving.chargeBuffer(-1);
  open('new').chargeBuffer(3 * MB);
  expect(evicted).toEqual(['stalled']);
  expect(budget.bufferBytes).toBe(15 * MB - 1);
});

test('a connection that holds little is not evicted, even if it has been idle longest', () => {
  const { evicted, open } = createBudget();
  open('small').chargeBuffer(CONNECTION_ALLOWANCE_BYTES);
  for (const name of ['a', 'b', 'c']) open(name).chargeBuffer(7 * MB);
  expect(evicted).toEqual(['a']);
});

test('a connection with an empty buffer may keep one large response while the buffers are nearly full', () => {
  const { open } = createBudget();
  open('stalled').chargeBuffer(15 * MB);
  const quiet = open('quiet');
  expect(quiet.canKeep(MB)).toBe(true);
  quiet.chargeBuffer(MB);
  expect(quiet.canKeep(MB)).toBe(false);
});

test('a closed account has given back everything, and its claims never start', () => {
  const { budget, started, open } = createBudget();
  const a = open('a');
  a.charge(4 * MB);
  a.chargeBuffer(MB);
  a.claim();
  a.close();
  a.charge(-4 * MB);
  expect([budget.workBytes, budget.bufferBytes, started]).toEqual([0, 0, []]);
});

test('work that is aborted while it waits ends at once, and leaves no bytes charged', async () => {
  const { budget, open } = createBudget();
  const a = open('a');
  // The connection is at its limit, so the work must wait.
  a.chargeBuffer(2 * MB);
  const signal = new Cancellation();
  const ended = a.runWithBytes(MB, signal, () => Promise.reject(new Error('gone')));
  signal.abort();
  await expect(ended).rejects.toThrow('gone');
  a.chargeBuffer(-2 * MB);
  expect(budget.workBytes).toBe(0);
});

test('a read whose result does not fit is repeated once there is room', async () => {
  const { open } = createBudget();
  const a = open('a');
  let reads = 0;
  // Each result is the number of reads so far, and has a size of 1 MB.
  const read = () =>
    a.read(
      new Cancellation(),
      () => Promise.resolve(++reads),
      () => MB,
    );
  expect(await read()).toBe(1);
  // A connection may buffer four times its limit before results are discarded.
  a.chargeBuffer(8 * MB);
  const repeated = read();
  await expect.poll(() => a.waits).toBe(1);
  a.chargeBuffer(-8 * MB);
  // The result of the second read was discarded.
  expect(await repeated).toBe(3);
});
