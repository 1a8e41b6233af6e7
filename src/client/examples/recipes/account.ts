// Event sourcing: an account's balance is computed from its events. `book` appends an event only if
// no other was appended since the balance was read. A snapshot every 100 events keeps reads short.

import type { Kv } from 'quorate';

export function account(kv: Kv<string>, name: string) {
  const log = kv.stream<{ amount: number }, number>(`account/${name}`);
  async function load() {
    const snapshot = (await log.loadSnapshot()) ?? { state: 0, length: 0 };
    let { state, length } = snapshot;
    for await (const { event } of log.read({ from: length })) {
      state += event.amount;
      length += 1;
    }
    if (length - snapshot.length >= 100) await log.saveSnapshot({ state, length });
    return { state, length };
  }
  return {
    balance: async () => (await load()).state,
    async book(amount: number) {
      for (;;) {
        const { state, length } = await load();
        if (state + amount < 0) return false;
        if ((await log.append([{ amount }], { expected: length })).appended) return true;
      }
    },
  };
}
