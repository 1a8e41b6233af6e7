import { expect, test } from 'vitest';
import { testRules } from '../../features/observability/promtool.js';

// The samples are 10 minutes apart, and the clock of promtool starts at 0.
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
