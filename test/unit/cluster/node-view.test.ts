// Tests when the local cluster script considers a node ready. A `NodeView` is what the script knows
// about a node: the state of its process, its health check, and its status report.

import { describe, expect, test } from 'vitest';
import { listNodeSpecs } from '../../../cluster/state/layout.js';
import { notServingReason, unreadyReason, type NodeView } from '../../../cluster/node-view.js';
import type { NodeStatusReport, PeerStatusReport } from '../../../src/wire/messages/reports.js';
import { STATUS } from '../../support/fake-node.js';

const report: NodeStatusReport = {
  ...STATUS,
  state: 'serving',
  reason: '',
  peers: [],
  faults: [],
  members: [],
};

function peer(nodeId: string, state: PeerStatusReport['state'], reason = ''): PeerStatusReport {
  const address = '127.0.0.1:1';
  return { nodeId, address, state, reason, roundTripMs: 0, offsetMs: 0, quarantined: false };
}

/** A healthy, running node of a cluster of three, with `changes`. The index 0 is n1. */
function view(index: number, changes: Partial<NodeView>): NodeView {
  const [spec] = listNodeSpecs({ nodeCount: 3, basePort: 7101 }).slice(index);
  if (spec === undefined) throw new Error('no such place');
  return { spec, process: 'running', pid: 1, isHealthy: true, report, ...changes };
}

describe('a node of the local cluster', () => {
  const others = [view(1, {}), view(2, { process: 'killed', isHealthy: false, report: undefined })];
  // Returns why n1 is not ready, or undefined if it is. By default, n2 runs and n3 was killed.
  const reasonFor = (
    changes: Partial<NodeView>,
    more: readonly NodeView[] = others,
  ): string | undefined => {
    const node = view(0, changes);
    return unreadyReason(node, [node, ...more]);
  };

  test('is ready if it is healthy and connected to all running nodes', () => {
    const peers = [peer('n2', 'connected'), peer('n3', 'connecting', 'connection refused')];
    expect(reasonFor({ report: { ...report, peers } })).toBeUndefined();
  });

  test('that is not ready has a reason that says why', () => {
    expect(reasonFor({ report: undefined, isHealthy: false })).toBe('starting');
    expect(reasonFor({ process: 'paused' })).toBe('paused');
    expect(reasonFor({ isHealthy: false, report: { ...report, state: 'stopping' } })).toBe(
      'stopping',
    );
    const connecting = { ...report, peers: [peer('n2', 'connecting', 'no answer yet')] };
    expect(reasonFor({ report: connecting })).toBe('waiting for n2');
    const refused = { ...report, peers: [peer('n2', 'refused', 'another cluster')] };
    expect(reasonFor({ report: refused })).toBe('waiting for n2 (another cluster)');
  });

  test('is ready only after its rebuild, if all other nodes are running', () => {
    const rebuilding = { ...report, state: 'refilling' as const };
    expect(reasonFor({ report: rebuilding }, [view(1, {})])).toBe('refilling');
    // With n3 killed, the script does not wait for the rebuild.
    expect(reasonFor({ report: rebuilding })).toBeUndefined();
  });

  test('that runs but does not serve is reported with its state and reason', () => {
    const rebuilding = { ...report, state: 'refilling' as const, reason: 'it needs n3' };
    expect(notServingReason(view(0, { report: rebuilding }))).toBe('refilling: it needs n3');
    expect(notServingReason(view(0, {}))).toBeUndefined();
    expect(notServingReason(view(0, { process: 'killed', report: undefined }))).toBeUndefined();
  });

  test('is ready without connections while faults are injected', () => {
    const apart = { ...report, peers: [peer('n2', 'connecting')] };
    const cut = view(1, { report: { ...report, faults: ['hears nothing of n1'] } });
    expect(reasonFor({ report: apart }, [cut])).toBeUndefined();
  });
});
