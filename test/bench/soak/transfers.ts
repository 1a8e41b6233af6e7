import assert from 'node:assert/strict';
import { json, type Kv } from '../../../src/index.js';
import { below } from '../speed/callers.js';
import type { Workload } from './workload.js';

const ACCOUNTS = 1_000;
const BALANCE = 1_000;

/** Transactions that move money between two accounts, and so keep the total. */
export async function transfers(kv: Kv<string>): Promise<Workload<'transfer'>> {
  const accounts = kv.namespace('account/').withCodec(json<number>());
  await accounts.putMany(Array.from({ length: ACCOUNTS }, (_, at) => [`${at}`, BALANCE] as const));
  return {
    operations: {
      transfer() {
        const from = below(ACCOUNTS);
        const to = (from + 1 + below(ACCOUNTS - 1)) % ACCOUNTS;
        const amount = 1 + below(100);
        return accounts.transaction(async (tx) => {
          const [source = 0, target = 0] = await tx.getMany([`${from}`, `${to}`]);
          tx.put(`${from}`, source - amount);
          tx.put(`${to}`, target + amount);
        });
      },
    },
    async check() {
      let excess = -ACCOUNTS * BALANCE;
      for await (const { value } of accounts.scan()) excess += value;
      assert(excess === 0, `the total of the accounts is off by ${excess}`);
    },
  };
}
