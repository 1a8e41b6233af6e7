// `kvctl explain` during a transaction that is kept from finishing, on three nodes in this process.
// `inject({ dropTo })` makes a node drop its messages to these nodes.
import { expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctlOk, kvctlTranscript } from '../../support/kvctl.js';
import { askAs, commitOn } from '../../support/unary-calls.js';

test('explain shows a stage while it is undecided, once it is decided, and no longer afterward', async () => {
  await using cluster = await InProcessCluster.start(3, { inMemory: true });
  const { endpoints, nodes } = cluster;
  const n3 = cluster.node('n3');
  const readStage = async ({ endpoint }: typeof n3) =>
    (await askAs('', endpoint, (node) => node.explainLocal(Buffer.from('b')))).stage;
  await eventually('all nodes are finalized', async () => {
    const reports = await Promise.all(nodes.map((node) => node.status()));
    return reports.every(({ upgrade }) => upgrade?.final.includes('staged-commits'));
  });
  await kvctlOk('put b old --consistency ALL', { endpoints });

  // The stage reaches all nodes, but no call is answered.
  cluster.node('n2').inject({ dropTo: ['n1'] });
  n3.inject({ dropTo: ['n1', 'n2'] });
  // Puts `new` under both keys, with a timeout of one second.
  await expect(commitOn(cluster.node('n1').endpoint, ['a', 'b'], 1_000)).rejects.toMatchObject({
    outcome: 'unknown',
  });
  const undecided = await kvctlTranscript('explain b', { endpoints });
  expect(undecided).toMatch(/^STAGED ON +TRANSACTION +COORDINATOR +AGE +OUTCOME$/m);
  for (const id of ['n2', 'n3'])
    expect(undecided).toMatch(new RegExp(`^${id} +[-0-9a-f]{34} +n1 .*s +undecided$`, 'm'));
  // The table of replicas still shows the old record.
  expect(undecided).toMatch(/^n\d +yes +found /m);
  expect(undecided).toContain('after a restart it may need all');
  await eventually('explain says why the keys stay locked', async () =>
    (await kvctlTranscript('explain b', { endpoints })).includes('n3 cannot unlock its keys: '),
  );
  // The stage is about as old as the commit's timeout, or older.
  expect((await readStage(n3))?.ageMs).toBeGreaterThan(500);

  // With a hung disk, n3 learns the decision but cannot release its stage.
  n3.disk.isHung = true;
  for (const node of nodes) node.inject({ dropTo: [] });
  await eventually(
    'n3 learns the outcome',
    async () => (await readStage(n3))?.outcome !== 'undecided',
  );
  // Either outcome is valid, because n1 has withdrawn its vote.
  const decided = await kvctlTranscript('explain b -o json', { endpoints });
  const outcome = /"stage": ?\{[^}]*"coordinator": ?"n1"[^}]*"outcome": ?"(\w+)"/.exec(
    decided,
  )?.[1];

  n3.disk.isHung = false;
  await eventually('all have released it', async () =>
    (await Promise.all(nodes.map(readStage))).every((stage) => stage === undefined),
  );
  expect(await kvctlTranscript('explain b', { endpoints })).not.toContain('STAGED');
  const value = await kvctlOk('get b', { endpoints });
  expect(outcome).toBe(value.trim() === 'old' ? 'aborted' : 'committed');
});
