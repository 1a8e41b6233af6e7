import assert from 'node:assert/strict';
import { json, type Kv } from '../../../src/index.js';
import { below } from '../speed/draws.js';
import { hadNoEffect, type Workload } from './workload.js';

const ACCOUNTS = 1_000;
const BALANCE = 1_000;

/** Transactions that move money between two accounts, and so keep the total. */
export async function transfers(kv: Kv<string>): Promise<Workload<'transfer'>> {
  const accounts = kv.namespace('account/').withCodec(json<number>());
  await accounts.putMany(Array.from({ length: ACCOUNTS }, (_, at) => [`${at}`, BALANCE] as const));
  // An account's expected balance becomes NaN if one of its transfers has an unknown outcome.
  const expected = new Float64Array(ACCOUNTS).fill(BALANCE);
  const record = (from: number, to: number, amount: number): void => {
    expected[from] = (expected[from] as number) - amount;
    expected[to] = (expected[to] as number) + amount;
  };
  return {
    operations: {
      async transfer() {
        const from = below(ACCOUNTS);
        const to = (from + 1 + below(ACCOUNTS - 1)) % ACCOUNTS;
        const amount = 1 + below(100);
        try {
          await accounts.transaction(async (tx) => {
            const [source = 0, target = 0] = await tx.getMany([`${from}`, `${to}`]);
            tx.put(`${from}`, source - amount);
            tx.put(`${to}`, target + amount);
          });
        } catch (error) {
          if (!hadNoEffect(error)) record(from, to, Number.NaN);
          throw error;
        }
        record(from, to, amount);
      },
    },
    async check() {
      let excess = -ACCOUNTS * BALANCE;
      for await (const { keyText, value } of accounts.scan()) {
        const balance = expected[Number(keyText)];
        assert(
          Number.isNaN(balance) || value === balance,
          `account ${keyText} has ${value} instead of ${balance}`,
        );
        excess += value;
      }
      assert(excess === 0, `the total of the accounts is off by ${excess}`);
    },
  };
}
