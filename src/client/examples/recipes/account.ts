// Event sourcing: an account's balance is computed from its events. `book` appends an event only if
// no other was appended since the balance was read. A snapshot every 100 events keeps reads short.

import { StreamReplacedError, type Kv } from 'quorate';

export function account(kv: Kv<string>, name: string) {
  const log = kv.stream<{ amount: number }, number>(`account/${name}`);
  async function load(retries = 3): Promise<{ state: number; length: number }> {
    const snapshot = await log.loadSnapshot();
    let { state, length } = snapshot ?? { state: 0, length: 0 };
    let count = 0;
    try {
      // A stream that was deleted does not start at position 0 again.
      for await (const { position, event } of log.read({ from: snapshot?.length })) {
        state += event.amount;
        length = position + 1;
        count += 1;
      }
      // Without `from`, the read would not notice that a new snapshot has allowed a trim.
      if (!snapshot && (await log.loadSnapshot())) return await load(retries);
      if (count >= 100) await log.saveSnapshot({ state, length });
    } catch (error) {
      // The account was deleted meanwhile.
      if (error instanceof StreamReplacedError && retries > 0) return load(retries - 1);
      throw error;
    }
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
