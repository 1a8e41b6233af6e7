// Builds a cluster for scan tests: one coordinator, n1, and replicas in memory.

import { formCells } from '../../../src/core/cluster/cells.js';
import { createPlacement, type Placement } from '../../../src/core/cluster/placement.js';
import type {
  NodeFailure,
  NodePage,
  NodeScan,
  NodeSnapshot,
} from '../../../src/io/messages/link.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import { createWorld, NO_BYTES, START_MS, type World } from './fixture.js';
import { MemoryPeer } from './memory-peer.js';

export type ScanInput = Partial<NodeScan> | Partial<NodeSnapshot>;

export interface Cluster extends World {
  readonly placement: Placement;
  readonly peers: readonly MemoryPeer[];
  /** Requests one page, and advances the virtual time until it arrives. */
  scan(input?: ScanInput, signal?: AbortSignal): Promise<NodePage | NodeFailure>;
  /** Scans to the end, and returns the entries of all pages. */
  scanAll(input?: ScanInput): Promise<NodePage['entries'][number][]>;
}

function requestOf(input: ScanInput): NodeScan | NodeSnapshot {
  return {
    kind: 'scan',
    gte: NO_BYTES,
    lt: NO_BYTES,
    reverse: false,
    limit: 1_000,
    keysOnly: false,
    token: NO_BYTES,
    level: 'QUORUM',
    zone: '',
    timeoutMs: 1_000,
    traceparent: NO_BYTES,
    ...input,
  } as NodeScan | NodeSnapshot;
}

export function createCluster(
  nodes: number,
  replicas: number,
  { cells = false, keyGroups = false } = {},
): Cluster {
  const time = createVirtualTime(START_MS);
  const members = Array.from({ length: nodes }, (_, i) => ({
    id: `n${i + 1}`,
    address: `n${i + 1}:1`,
    zone: cells || i % 2 === 0 ? 'a' : 'b',
  }));
  const peers = members.map(({ id }) => new MemoryPeer(id, time, keyGroups));
  const placement = createPlacement(cells ? formCells(members, replicas) : members, replicas);
  const world = createWorld({
    placement,
    clusterId: keyGroups ? 'grouped' : 'test',
    time,
    peerOf: (nodeId) => peers.find((peer) => peer.nodeId === nodeId) as MemoryPeer,
  });
  const scan: Cluster['scan'] = async (input = {}, signal?: AbortSignal) => {
    const deadlineMs = time.clock.monotonicMs() + 1_000;
    const page = world.coordinator.page(requestOf(input), deadlineMs, signal);
    let isDone = false;
    void page.then(() => {
      isDone = true;
      return undefined;
    });
    await time.until(() => isDone, 2_000);
    return page;
  };
  return Object.assign(world, {
    placement,
    peers,
    scan,
    async scanAll(input: ScanInput = {}) {
      const entries: NodePage['entries'][number][] = [];
      for (let token: Uint8Array = NO_BYTES; ;) {
        const page = await scan({ ...input, token });
        if (page.kind === 'failure') throw new Error(`${page.code}: ${page.message}`);
        entries.push(...page.entries);
        if (page.token.length === 0) return entries;
        token = page.token;
      }
    },
  });
}

/** Returns the keys of the entries as strings. */
export function names(entries: NodePage['entries']): string[] {
  return entries.map(({ key }) => Buffer.from(key).toString('utf8'));
}
