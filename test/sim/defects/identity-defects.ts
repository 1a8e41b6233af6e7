import type { KnownDefect } from './defects.js';

export const IDENTITY_DEFECTS: readonly KnownDefect[] = [
  {
    name: 'whoever has the id of a member is taken for it',
    laws: ['no-lost-writes', 'equal-replicas'],
    shownBy: 4,
    faults: ['other-cluster'],
    nodes: 3,
    node({ replica }) {
      const identity = replica.clusterIdentity;
      // A node that has an identity from the start would refuse `cluster init`.
      Object.defineProperty(identity, 'id', {
        get: () => Reflect.get(Object.getPrototypeOf(identity), 'id', identity) && 'one for all',
      });
      replica.registerHandler('introduce', async (request) =>
        replica.introductions.handleIntroduction(request),
      );
    },
  },
  {
    name: 'a node believes every seed',
    laws: ['copies-apart'],
    shownBy: 4,
    faults: ['copied-cluster'],
    nodes: 3,
    node({ connections }) {
      connections.whySeedDistrusted = () => undefined;
    },
  },
  {
    name: 'an old folder is believed while its member is down',
    laws: ['copies-apart'],
    faults: ['copied-node'],
    nodes: 3,
    node({ replica }) {
      replica.registerHandler('introduce', async (request) =>
        replica.introductions.handleIntroduction(request),
      );
    },
  },
  {
    name: 'an empty node has itself recorded before it can be rebuilt',
    laws: ['idle-start'],
    faults: ['late-volumes'],
    nodes: 3,
    shape: { replication: 3 },
    node({ replica, connections }, process) {
      process.timers.every(100, () => {
        if (replica.servingState.state !== 'refilling') return;
        const request = { nodeId: replica.nodeId, incarnation: replica.incarnation };
        for (const peer of connections.others)
          void peer.callRpc('record-incarnation', request, process.clock.monotonicMs() + 1_000);
      });
    },
  },
];
