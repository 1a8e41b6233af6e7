import { expect, test } from 'vitest';
import { ByteAccount, ByteBudget, SMALL_BYTES } from '../../src/core/byte-budget.js';

const large = () => 2 * SMALL_BYTES;

function stage(limit: number) {
  const checks: (() => void)[] = [];
  const budget = new ByteBudget(limit, {
    after(_delayMs, check) {
      checks.push(check);
      return () => {};
    },
  });
  const started: string[] = [];
  const claim = (account: ByteAccount, name: string, bytes: number) =>
    account.wait(() => {
      account.take(bytes);
      started.push(name);
    });
  return { budget, started, claim, passSecond: () => checks.shift()?.() };
}

test('a claim starts while any byte is free, however large it is', () => {
  const { budget, started, claim } = stage(100);
  const [a, b] = [new ByteAccount(budget), new ByteAccount(budget)];
  claim(a, 'a', 1_000);
  claim(b, 'b', 1);
  expect(started).toEqual(['a']);
  a.giveBack(1_000);
  expect(started).toEqual(['a', 'b']);
});

test('an account that holds half of the budget waits, and others pass it', () => {
  const { budget, started, claim } = stage(100);
  const [slow, other] = [new ByteAccount(budget), new ByteAccount(budget)];
  for (const name of ['s1', 's2', 's3']) claim(slow, name, 30);
  claim(other, 'other', 30);
  expect(started).toEqual(['s1', 's2', 'other']);
  slow.giveBack(30);
  expect(started.at(-1)).toBe('s3');
});

test('accounts take turns, and one that is closed loses its claims and its bytes', () => {
  const { budget, started, claim } = stage(100);
  const full = new ByteAccount(budget);
  full.take(100);
  claim(full, 'dropped', 1);
  const [a, b] = [new ByteAccount(budget), new ByteAccount(budget)];
  for (const name of ['a1', 'a2', 'a3']) claim(a, name, 1);
  for (const name of ['b1', 'b2']) claim(b, name, 1);
  full.close();
  expect(started).toEqual(['a1', 'b1', 'a2', 'b2', 'a3']);
});

test('small work never waits, and work that fails gives its bytes back', async () => {
  const { budget } = stage(2 * SMALL_BYTES);
  let fail!: (error: Error) => void;
  const first = budget.during(large, () => new Promise((_, reject) => (fail = reject)));
  const order: string[] = [];
  const second = budget.during(large, async () => order.push('large'));
  await budget.during(
    () => SMALL_BYTES,
    async () => order.push('small'),
  );
  fail(new Error('failed'));
  await expect(first).rejects.toThrow('failed');
  await second;
  expect([order, budget.hasRoom]).toEqual([['small', 'large'], true]);
});

test('only an idle account is told of a stall, and only after others have waited for seconds', () => {
  const { budget, started, claim, passSecond } = stage(100);
  const told: string[] = [];
  const idle: ByteAccount = new ByteAccount(budget, () => {
    told.push('idle');
    idle.close();
  });
  const slow = new ByteAccount(budget, () => told.push('slow'));
  const wait = (seconds: number) => {
    for (let i = 0; i < seconds; i++) {
      slow.giveBack(1);
      passSecond();
    }
  };
  idle.take(100);
  slow.take(50);
  wait(10);
  claim(new ByteAccount(budget), 'waiting', 1);
  wait(2);
  expect([told, started]).toEqual([[], []]);
  wait(1);
  expect([told, started]).toEqual([['idle'], ['waiting']]);
});
