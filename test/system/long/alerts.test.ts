// Evaluates the shipped alert rules with promtool, on generated metrics of 20 minutes. `testRules`
// returns promtool's complaints, so an empty string means success.

import { describe, expect, test } from 'vitest';
import { testRules } from '../../features/observability/promtool.js';

const NODES = ['n1', 'n2', 'n3'];
const MINUTES = 20;

interface Cluster {
  readonly job: string;
  readonly namespace: string;
  readonly name: string;
}

/** What Prometheus gets from a node in one scrape. By default, the node is healthy. */
interface Scrape {
  readonly isDown?: boolean;
  /** Serves as the process's start time, so each change counts as a restart. */
  readonly restarts?: number;
  /** Each change gives the node a new `instance` label, as when its pod is replaced. */
  readonly address?: number;
  readonly requests?: number;
  readonly errors?: number;
  /** The peer to which the node has no connection. */
  readonly cutFrom?: string;
}

type Behavior = (node: string, minute: number) => Scrape;

function samplesOf(cluster: Cluster, node: string, scrape: Scrape): [string, number][] {
  const { job, namespace, name } = cluster;
  const instance = `${name}-${node}-${scrape.address ?? 0}`;
  const labels = `job="${job}",namespace="${namespace}",instance="${instance}",node="${node}"`;
  if (scrape.isDown) return [[`up{${labels}}`, 0]];
  return [
    [`up{${labels}}`, 1],
    [`quorate_info{${labels},cluster="${name}"}`, 1],
    [`quorate_state{${labels},state="serving"}`, 1],
    [`process_start_time_seconds{${labels}}`, scrape.restarts ?? 0],
    [`quorate_requests_total{${labels},code="OK"}`, scrape.requests ?? 0],
    [`quorate_requests_total{${labels},code="NO_QUORUM"}`, scrape.errors ?? 0],
    ...NODES.filter((peer) => peer !== node).flatMap((peer): [string, number][] => [
      [`quorate_peer_alive{${labels},peer="${peer}"}`, 1],
      [`quorate_peer_connected{${labels},peer="${peer}"}`, Number(peer !== scrape.cutFrom)],
    ]),
  ];
}

function seriesOf(cluster: Cluster, behavior: Behavior) {
  const scrapes = Array.from(
    { length: MINUTES + 1 },
    (_, minute) =>
      new Map(NODES.flatMap((node) => samplesOf(cluster, node, behavior(node, minute)))),
  );
  return [...new Set(scrapes.flatMap((scrape) => [...scrape.keys()]))].map((series) => ({
    series,
    values: scrapes.map((scrape) => scrape.get(series) ?? 'stale').join(' '),
  }));
}

/** Checks that exactly the alerts with these labels fire at the end. */
function checkAlerts(input_series: ReturnType<typeof seriesOf>, alerts: string[]): Promise<string> {
  const check = {
    expr: 'group by (alertname, job, namespace, cluster) (ALERTS{alertstate="firing"})',
    eval_time: `${MINUTES}m`,
    exp_samples: alerts.map((labels) => ({ labels: `{${labels}}`, value: 1 })),
  };
  return testRules({ interval: '1m', input_series, promql_expr_test: [check] });
}

const PRODUCTION: Cluster = { job: 'quorate', namespace: 'prod', name: 'shop' };

/** What happens, the alerts that must fire (without the prefix `Quorate`), and the scrapes. */
const SCENARIOS: [string, string[], Behavior][] = [
  ['is healthy', [], () => ({})],
  ['has had two rolling restarts', [], (_, minute) => ({ restarts: Math.floor(minute / 8) })],
  [
    'loses a node',
    ['NodeDown'],
    (node, minute) => (minute > 5 ? { isDown: node === 'n3', cutFrom: 'n3' } : {}),
  ],
  [
    'loses two nodes',
    ['NodeDown', 'NoMajority'],
    (node, minute) => ({ isDown: minute > 5 && node !== 'n1' }),
  ],
  ['loses all nodes', ['NoMajority'], (_, minute) => ({ isDown: minute > 5 })],
  ['fails its requests', ['Errors'], (_, minute) => ({ errors: minute })],
  ['has a broken link', ['LinkDown'], (node) => (node === 'n1' ? { cutFrom: 'n3' } : {})],
  [
    'has a node that restarts every two minutes',
    ['Restarting'],
    (node, minute) => (node === 'n3' ? { restarts: Math.floor(minute / 2) } : {}),
  ],
  [
    'has a pod that is replaced every two minutes',
    ['Restarting'],
    (node, minute) =>
      node === 'n3' ? { isDown: minute % 2 === 1, restarts: minute, address: minute } : {},
  ],
];

describe.each(['name', 'namespace', 'job'])('beside a busy cluster with another %s', (field) => {
  const staging = seriesOf({ ...PRODUCTION, [field]: 'staging' }, (_, minute) => ({
    requests: 1_000 * minute,
  }));

  test.each(SCENARIOS)('if production %s, its alerts are %j', async (_, names, behavior) => {
    const alerts = names.map(
      (name) => `alertname="Quorate${name}",job="quorate",namespace="prod",cluster="shop"`,
    );
    expect(await checkAlerts([...staging, ...seriesOf(PRODUCTION, behavior)], alerts)).toBe('');
  });
});

test('an alert fires if production has been down for as long as Prometheus remembers', async () => {
  const staging = seriesOf({ ...PRODUCTION, namespace: 'staging' }, () => ({}));
  const production = seriesOf(PRODUCTION, () => ({ isDown: true }));
  const alert = 'alertname="QuorateNoMajority",job="quorate",namespace="prod"';
  expect(await checkAlerts([...staging, ...production], [alert])).toBe('');
});

test('an alert fires if no node has ever been scraped', async () => {
  expect(await checkAlerts([], ['alertname="QuorateNoMajority"'])).toBe('');
});
