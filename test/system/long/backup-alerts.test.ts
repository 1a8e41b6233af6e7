import { expect, test } from 'vitest';
import { testRules } from '../../features/observability/promtool.js';

// Evaluates the backup alert rules with promtool. In its notation, `1x170` is the value 1 and 170
// repetitions, and `stale _` is a gap. The samples are 10 minutes apart, and the clock starts at 0.
// `testRules` returns promtool's complaints, so an empty string means success.
// Series of the time of the last backup, in seconds. NIGHTLY has a second backup after 24 hours.
const NEVER = '0x170';
const ONCE = '1x170';
const NIGHTLY = '1x143 86400x30';

const seriesOf = (cluster: string, node: string, values: string) => {
  const labels = `job="quorate",namespace="${cluster}",node="${node}"`;
  return [
    { series: `quorate_info{${labels},cluster="shop"}`, values: '1x170' },
    { series: `quorate_last_backup_timestamp_seconds{${labels}}`, values },
  ];
};

const expectAlerts = (time: string, names: readonly string[]) => ({
  expr: 'count by (alertname) (ALERTS{alertstate="firing",alertname=~"QuorateBackup.*"})',
  eval_time: time,
  exp_samples: names.map((name) => ({ labels: `{alertname="${name}"}`, value: 1 })),
});

test.each([
  // The last column has each node's time of the last backup.
  ['no backup ever ran', ['QuorateBackupMissing'], [NEVER, NEVER]],
  ['no backup ever ran, and the node restarted', ['QuorateBackupMissing'], ['0x160 stale _ 0x9']],
  ['backups have stopped', ['QuorateBackupOld'], [ONCE, NEVER]],
  ['only some nodes missed the backup', [], [NIGHTLY, ONCE, NEVER]],
])('if %s, the alerts after 26 hours are %j', async (_, alerts, nodes) => {
  const scenario = {
    interval: '10m',
    input_series: [
      ...nodes.flatMap((values, at) => seriesOf('prod', `n${at}`, values)),
      ...seriesOf('staging', 'n0', NIGHTLY),
    ],
    promql_expr_test: [expectAlerts('25h', []), expectAlerts('27h', alerts)],
  };
  expect(await testRules(scenario)).toBe('');
});

test.each([
  // The last column has a pair for each node: the time of the last backup, and the time of the last
  // backup that could not save the roles.
  ['no backup lacks roles', [], [[NIGHTLY, NEVER]]],
  ['no backup has run yet', [], [[NEVER, NEVER]]],
  ['only an earlier backup lacks roles', [], [[NIGHTLY, ONCE]]],
  [
    'only a node that missed the last backup reports it',
    [],
    [
      [NIGHTLY, NEVER],
      [ONCE, ONCE],
    ],
  ],
  [
    'the last backup lacks roles',
    ['QuorateBackupWithoutRoles'],
    [
      [NIGHTLY, NIGHTLY],
      [NEVER, NEVER],
    ],
  ],
] as const)('if %s, the alerts are %j', async (_, alerts, nodes) => {
  const input_series = nodes.flatMap(([last, withoutRoles], at) => [
    ...seriesOf('prod', `n${at}`, last),
    {
      series: `quorate_last_backup_without_roles_timestamp_seconds{job="quorate",namespace="prod",node="n${at}"}`,
      values: withoutRoles,
    },
  ]);
  // A later backup of another cluster must not affect the alert.
  input_series.push(...seriesOf('staging', 'n0', '90000x170'));
  const promql_expr_test = [expectAlerts('25h', alerts)];
  expect(await testRules({ interval: '10m', input_series, promql_expr_test })).toBe('');
});

interface Job {
  readonly state: 'failed' | 'complete' | 'running';
  readonly namespace?: string;
  readonly owner?: string;
}

/** What kube-state-metrics exports about a Job. Jobs start in the order of their numbers. */
function jobSeries({ state, namespace = 'prod', owner = 'quorate-backup' }: Job, number: number) {
  const labels = `job="kube-state-metrics",namespace="${namespace}",job_name="job-${number}"`;
  const conditions = state === 'running' ? [] : ['true', 'false', 'unknown'];
  return [
    {
      series: `kube_job_owner{${labels},owner_kind="CronJob",owner_name="${owner}"}`,
      values: '1x9',
    },
    { series: `kube_job_status_start_time{${labels}}`, values: `${number + 1}x9` },
    ...conditions.map((condition) => ({
      series: `kube_job_${state}{${labels},condition="${condition}"}`,
      values: `${Number(condition === 'true')}x9`,
    })),
  ];
}

test.each<[string, boolean, Job[]]>([
  ['the first upload fails', true, [{ state: 'failed' }]],
  ['an upload fails after a success', true, [{ state: 'complete' }, { state: 'failed' }]],
  ['the next Job is still running', true, [{ state: 'failed' }, { state: 'running' }]],
  [
    'only another cluster succeeds',
    true,
    [{ state: 'failed' }, { state: 'complete', namespace: 'staging' }],
  ],
  [
    'only another CronJob succeeds',
    true,
    [{ state: 'failed' }, { state: 'complete', owner: 'report' }],
  ],
  ['a later Job succeeds', false, [{ state: 'failed' }, { state: 'complete' }]],
  ['another CronJob fails', false, [{ state: 'complete' }, { state: 'failed', owner: 'report' }]],
  ['the first Job is running', false, [{ state: 'running' }]],
])('if %s, it is %s that QuorateBackupJobFailed fires', async (_, fires, jobs) => {
  const scenario = {
    interval: '10m',
    input_series: [...seriesOf('prod', 'n0', ONCE), ...jobs.flatMap(jobSeries)],
    promql_expr_test: [expectAlerts('1h', fires ? ['QuorateBackupJobFailed'] : [])],
  };
  expect(await testRules(scenario)).toBe('');
});
