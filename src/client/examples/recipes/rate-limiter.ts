// A fixed-window rate limiter. A user's first request creates a counter that expires in a minute.

import type { Kv } from 'quorate';

export async function isAllowed(kv: Kv<string>, user: string, perMinute: number) {
  return (await kv.counter(`rate/${user}`).add(1, { ttlMs: 60_000 })) <= perMinute;
}
