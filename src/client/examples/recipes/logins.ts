// Login sessions with sliding expiration. `touch` extends the TTL, and cannot restore a session
// that was deleted. `LINEARIZABLE` keeps clock skew from letting a logout lose to an earlier write.

import { randomUUID } from 'node:crypto';
import type { Kv } from 'quorate';

export function logins(kv: Kv<string>, ttlMs = 30 * 60_000) {
  const sessions = kv.namespace('login/').with({ consistency: 'LINEARIZABLE' });
  return {
    async logIn(user: string) {
      const id = `${encodeURIComponent(user)}/${randomUUID()}`;
      await sessions.put(id, user, { ttlMs });
      return id;
    },
    userOf: async (id: string) =>
      (await sessions.touch(id, { ttlMs })) ? sessions.get(id) : undefined,
    logOutEverywhere: (user: string) => sessions.deletePrefix(`${encodeURIComponent(user)}/`),
  };
}
