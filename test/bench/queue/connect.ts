import { connectBullMq, type BullMqTarget } from './bullmq.js';
import type { Client } from './client.js';
import { connectGraphile, type GraphileTarget } from './graphile.js';
import { connectQuorate, type QuorateTarget } from './quorate.js';

/** Which library to load, and where its servers are. It is passed to other processes as JSON. */
export type Target = QuorateTarget | BullMqTarget | GraphileTarget;

export async function connectTo(target: Target): Promise<Client> {
  if (target.library === 'quorate') return connectQuorate(target);
  return target.library === 'bullmq' ? connectBullMq(target) : connectGraphile(target);
}
