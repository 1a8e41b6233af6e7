// Finalizing an upgrade, with real nodes in virtual time. A release is imitated by the list of
// features that a node knows.
//
// `cluster.via` wraps the peers of nodes that start later, `diskOf(id).restore()` empties a disk,
// and `misroute(from, to, other)` makes a node reach a member of another cluster. An error is shown
// as `CODE, outcome: message`, where the outcome `none` means that nothing has changed.

import { describe, expect, test } from 'vitest';
import type { KvError } from '../../../src/core/errors.js';
import { KNOWN_FEATURES } from '../../../src/io/messages/link.js';
import type { Peer } from '../../../src/io/messages/peer.js';
import { refused } from '../../../src/replica/failure.js';
import { FORMAT_KEY, unseal } from '../../../src/replica/store/meta.js';
import { ScriptedCluster } from '../../sim/world/scripted-cluster.js';

/** Stands for a release that the handshake admits, but that lacks the features to finalize. */
const EARLIER: readonly string[] = ['key-groups'];
/** Long enough for nodes to connect and exchange their features. */
const SETTLED_MS = 10_000;

async function clusterOf(...releases: (readonly string[])[]): Promise<ScriptedCluster> {
  const cluster = new ScriptedCluster(releases.length);
  for (const [at, id] of cluster.ids.entries())
    await cluster.start(id, /* trustFolder */ false, releases[at]);
  await cluster.advance(SETTLED_MS);
  return cluster;
}

async function restart(
  cluster: ScriptedCluster,
  id: string,
  knows = KNOWN_FEATURES,
): Promise<void> {
  await cluster.stop(id);
  await cluster.start(id, /* trustFolder */ false, knows);
  await cluster.advance(SETTLED_MS);
}

/** Three nodes of the earlier release, of which these have been upgraded. */
async function upgraded(...ids: string[]): Promise<ScriptedCluster> {
  const cluster = await clusterOf(EARLIER, EARLIER, EARLIER);
  for (const id of ids) await restart(cluster, id);
  return cluster;
}

/**
 * Finalizes through n1, without the members that are declared `dead`. Returns the features that
 * became final, one of which is itself named `finalize`, or the error.
 */
async function finalize(cluster: ScriptedCluster, ...dead: string[]): Promise<string[] | string> {
  let result: string[] | string | undefined;
  void cluster
    .node('n1')
    .finalizer.finalize(dead, cluster.deadlineMs)
    .catch(({ code, outcome, message }: KvError) => `${code}, ${outcome}: ${message}`)
    .then((ended) => (result = ended));
  await cluster.until(() => result !== undefined, SETTLED_MS);
  await cluster.advance(1_000);
  return result as string[] | string;
}

/**
 * Describes each node's progress: `open` if it can still be downgraded, `needed` once its folder
 * requires the features, and `final` once it may use them.
 */
function progressOf(cluster: ScriptedCluster): string {
  const each = cluster.ids.map((id) => {
    const own = cluster.running(id)?.replica.features.report;
    if (own === undefined) return 'down';
    return own.final.length > 0 ? 'final' : own.needs.length > 0 ? 'needed' : 'open';
  });
  return each.join(' ');
}

/** Stops the node, and returns its folder's format: 4 before finalization, and 5 after. */
async function formatOf(cluster: ScriptedCluster, id: string): Promise<number | undefined> {
  await cluster.stop(id);
  const stored = cluster.diskOf(id).holds(FORMAT_KEY);
  return stored && unseal(FORMAT_KEY, stored)?.readUIntBE(0, 6);
}

describe('without an operator', () => {
  test('a new cluster finalizes', async () => {
    expect(progressOf(await clusterOf(KNOWN_FEATURES))).toBe('final');
    expect(progressOf(await clusterOf(KNOWN_FEATURES, KNOWN_FEATURES, KNOWN_FEATURES))).toBe(
      'final final final',
    );
  });

  test.each([
    ['n1', 'n2', 'n3'],
    ['n2', 'n3', 'n1'],
  ])('a new cluster of %s and %s finalizes while %s is missing', async (first, second, late) => {
    const cluster = new ScriptedCluster(3);
    // One of them has waited for the missing node before it is trusted.
    await cluster.start(first);
    await cluster.stop(first);
    for (const id of [first, second]) await cluster.start(id, /* trustFolder */ true);
    await cluster.advance(SETTLED_MS);
    expect(progressOf(cluster).split(' ').sort()).toEqual(['down', 'final', 'final']);
    await cluster.start(late);
    await cluster.advance(SETTLED_MS);
    expect(progressOf(cluster)).toBe('final final final');
  });

  test('a node of a new cluster is ready only once it may use all features', async () => {
    const cluster = new ScriptedCluster(3);
    for (const id of cluster.ids) await cluster.start(id);
    const isReady = (id: string) =>
      cluster.serves(id) && cluster.node(id).finalizer.whyNotReady() === undefined;
    await cluster.until(() => {
      for (const id of cluster.ids.filter(isReady))
        expect(cluster.node(id).replica.features.report.final).toContain('transactions');
      return cluster.ids.every(isReady);
    }, SETTLED_MS);
  });

  test('a new cluster that loses a member before finalizing names the command that makes it ready', async () => {
    const cluster = new ScriptedCluster(3);
    cluster.via = (_, link) => {
      const ask = link.callRpc.bind(link);
      const cutAtFinalize: Peer['callRpc'] = (kind, request, deadlineMs) => {
        if (kind === 'finalize' && cluster.node('n1').replica.clusterIdentity.id !== '')
          for (const id of ['n1', 'n2']) cluster.cut(id, 'n3');
        return ask(kind, request, deadlineMs);
      };
      return Object.assign(link, { callRpc: cutAtFinalize });
    };
    for (const id of cluster.ids) await cluster.start(id);
    await cluster.advance(3 * SETTLED_MS);
    const { finalizer } = cluster.node('n2');
    expect(finalizer.whyNotReady()).toContain('`kvctl cluster finalize --dead n3`');
    // A minority cannot finalize, so the command would be refused there.
    expect(cluster.node('n3').finalizer.whyNotReady()).toMatch(/is waiting for n1, n2$/);
    expect(await finalize(cluster, 'n3')).toContain('transactions');
    expect(finalizer.whyNotReady()).toBeUndefined();
  });

  test('a new cluster says which member refuses to finalize', async () => {
    const cluster = new ScriptedCluster(3);
    cluster.via = (_, link) => {
      const ask = link.callRpc.bind(link);
      const refuse: Peer['callRpc'] = async (kind, request, deadlineMs) =>
        kind === 'finalize' ? refused('STORE_FAILED', 'no space') : ask(kind, request, deadlineMs);
      return Object.assign(link, { callRpc: refuse });
    };
    for (const id of cluster.ids) await cluster.start(id);
    await cluster.advance(SETTLED_MS);
    expect(cluster.node('n1').finalizer.whyNotReady()).toContain('n3 (no space)');
  });

  test('nodes become ready in a new cluster that cannot finalize', async () => {
    const cluster = await clusterOf(KNOWN_FEATURES, KNOWN_FEATURES, EARLIER);
    for (const id of cluster.ids) expect(cluster.node(id).finalizer.whyNotReady()).toBeUndefined();
  });

  test('a cluster that began with one node of the earlier release does not finalize', async () => {
    const cluster = await clusterOf(KNOWN_FEATURES, KNOWN_FEATURES, EARLIER);
    await restart(cluster, 'n3');
    expect(progressOf(cluster)).toBe('open open open');
  });

  test('an upgraded cluster can still be downgraded, even after all its disks were replaced', async () => {
    const cluster = await upgraded('n1', 'n2', 'n3');
    for (const id of cluster.ids.toReversed()) {
      await cluster.stop(id);
      cluster.diskOf(id).restore();
      await restart(cluster, id);
    }
    expect(progressOf(cluster)).toBe('open open open');
    expect(await formatOf(cluster, 'n2')).toBe(4);
    await restart(cluster, 'n2', EARLIER);
    expect(cluster.serves(...cluster.ids)).toBe(true);
  });
});

describe('finalizing', () => {
  test('rules out a downgrade, and can be repeated', async () => {
    const cluster = await upgraded('n1', 'n2', 'n3');
    expect(await finalize(cluster)).toContain('finalize');
    expect(await finalize(cluster)).toEqual([]);
    expect(await formatOf(cluster, 'n2')).toBe(5);
    await expect(cluster.start('n2', /* trustFolder */ false, EARLIER)).rejects.toThrow(
      /has been finalized/,
    );
    await cluster.start('n2');
    expect(progressOf(cluster)).toBe('final final final');
  });

  test('changes nothing while a member has an earlier release or is down, and names that member', async () => {
    const cluster = await upgraded('n1', 'n2');
    expect(await finalize(cluster)).toBe(
      'NOT_SUPPORTED, none: an earlier release still runs on n3',
    );
    await cluster.stop('n3');
    expect(await finalize(cluster)).toMatch(/^UNAVAILABLE, none: cannot finalize without n3/);
    expect(progressOf(cluster)).toBe('open open down');
  });

  test('makes nothing final if a member is downgraded after it was asked', async () => {
    const cluster = await upgraded('n2', 'n3');
    cluster.via = (_, link) => {
      const ask = link.callRpc.bind(link);
      // n3 confirms that it knows the features, and is then cut off.
      const cutAfterFirstStep: Peer['callRpc'] = async (kind, request, deadlineMs) => {
        const reply = await ask(kind, request, deadlineMs);
        if (kind === 'finalize' && link.nodeId === 'n3') {
          for (const id of ['n1', 'n2']) cluster.cut(id, 'n3');
        }
        return reply;
      };
      return Object.assign(link, { callRpc: cutAfterFirstStep });
    };
    await restart(cluster, 'n1');
    expect(await finalize(cluster)).toMatch(/^UNAVAILABLE, unknown: cannot finalize without n3/);
    await restart(cluster, 'n3', EARLIER);
    expect(progressOf(cluster)).toBe('needed needed open');
    expect(await finalize(cluster, 'n3')).toContain('finalize');
    expect(progressOf(cluster)).toBe('final final open');
  });

  test('reaches a node that comes back with an empty or an old folder', async () => {
    const cluster = await upgraded('n1', 'n2', 'n3');
    await cluster.stop('n3');
    const old = cluster.diskOf('n3').backup();
    await restart(cluster, 'n3');
    await finalize(cluster);
    for (const disk of [old, undefined]) {
      await cluster.stop('n3');
      cluster.diskOf('n3').restore(disk);
      await restart(cluster, 'n3');
      expect(progressOf(cluster)).toBe('final final final');
      expect(await formatOf(cluster, 'n3')).toBe(5);
    }
  });

  test('does not reach another cluster through a wrong address', async () => {
    const cluster = await upgraded('n1', 'n2', 'n3');
    const other = new ScriptedCluster(3, /* replication */ 3, /* beside */ cluster);
    for (const id of other.ids) await other.start(id);
    await cluster.advance(SETTLED_MS);
    cluster.misroute('n1', 'n2', other);
    await cluster.stop('n1');
    cluster.diskOf('n1').restore();
    await restart(cluster, 'n1');
    expect([progressOf(cluster), progressOf(other)]).toEqual([
      'open open open',
      'final final final',
    ]);
  });
});

describe('a member that was declared dead', () => {
  test('is refused with the earlier release, and catches up with the new one', async () => {
    const cluster = await upgraded('n1', 'n2');
    await cluster.stop('n3');
    expect(await finalize(cluster, 'n3')).toContain('finalize');
    await restart(cluster, 'n3', EARLIER);
    expect(cluster.linkState('n1', 'n3')?.reason).toMatch(/upgrade n3$/);
    expect(await cluster.put('n1', 'k', 'v')).toBe('stored');
    await cluster.advance(60_000);
    expect(await cluster.held('n3', 'k')).toBe('absent');
    await restart(cluster, 'n3');
    expect(progressOf(cluster)).toBe('final final final');
    expect(await cluster.held('n3', 'k')).toBe('v');
  });

  test('is named by a later finalization as long as it is down or refused', async () => {
    const cluster = await upgraded('n1', 'n2');
    await cluster.stop('n3');
    await finalize(cluster, 'n3');
    await restart(cluster, 'n1');
    expect(await finalize(cluster)).toMatch(/without n3 \(not connected\)$/);
    await restart(cluster, 'n3', EARLIER);
    expect(await finalize(cluster)).toMatch(/without n3 \(not connected\)$/);
  });

  test('must be a member, must be down, and must leave enough other members', async () => {
    const cluster = await upgraded('n1');
    expect(await finalize(cluster, 'n9')).toMatch(/^INVALID_ARGUMENT.*not one of the members/);
    expect(await finalize(cluster, 'n2')).toBe('REFUSED, none: n2 is not dead: it is connected');
    await cluster.stop('n2');
    await cluster.stop('n3');
    expect(await finalize(cluster, 'n2', 'n3')).toMatch(/^REFUSED, none: too few members/);
  });

  test('must not be a majority of the replicas of any key, together with other dead ones', async () => {
    const cluster = await clusterOf(
      KNOWN_FEATURES,
      KNOWN_FEATURES,
      KNOWN_FEATURES,
      EARLIER,
      EARLIER,
    );
    await cluster.stop('n4');
    await cluster.stop('n5');
    expect(await finalize(cluster, 'n4', 'n5')).toMatch(/^REFUSED, none: too few members/);
  });
});
