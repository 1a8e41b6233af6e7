// A program that uses every export, option and result of the latest release's SDK. It must compile
// and pass with today's SDK, so change it only for a line of the upgrade checklist.
import { connect } from 'quorate';
import * as adapters from './adapters.js';
import * as codecs from './codecs.js';
import * as connections from './connections.js';
import * as keys from './keys.js';
import * as locks from './locks.js';
import * as merging from './merging.js';
import * as nodes from './nodes.js';
import * as queues from './queues.js';
import * as sagas from './sagas.js';
import type { Kv } from './shared.js';
import * as streams from './streams.js';
import * as transactions from './transactions.js';
import * as watches from './watches.js';

type Use = (kv: Kv, endpoints: string) => void | Promise<void>;

const TOPICS: readonly Record<string, Use>[] = [
  adapters,
  codecs,
  connections,
  keys,
  locks,
  merging,
  nodes,
  queues,
  sagas,
  streams,
  transactions,
  watches,
];

/** Every function that these modules export. Each throws if the SDK behaves differently. */
export const USES = TOPICS.flatMap((topic) => Object.entries(topic));

/** Runs one use, on its own connection and in an empty namespace. */
export async function runUse(name: string, use: Use, endpoints: string): Promise<void> {
  await using root = await connect({ endpoints, strict: true, timeoutMs: 20_000 });
  await use(root.namespace(`released/${Date.now()}/${name}/`), endpoints);
}
