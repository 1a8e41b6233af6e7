import { execFile } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { listResponding, type ClusterStatus } from '../../../cli/admin/cluster-status.js';
import { formatNodeMetrics } from '../../../cli/commands/serve/metrics.js';
import { ROOT } from '../../support/paths.js';
import { tempFolder } from '../../support/temp-folder.js';

export const DEPLOY = join(ROOT, 'cluster/deploy');

/**
 * Runs `promtool`, which comes with Prometheus and must be in PATH. Resolves with its complaints.
 */
export function promtool(args: string[], input = ''): Promise<string> {
  return new Promise((resolve) => {
    const { stdin } = execFile('promtool', args, (error, stdout) =>
      resolve(error ? `${error.message}${stdout}` : ''),
    );
    stdin?.on('error', () => {}).end(input);
  });
}

/**
 * Complains of each query that has no result once the cluster has gone on like this for a while.
 */
export async function emptyQueries(
  look: ClusterStatus,
  queries: readonly string[],
  changing = /_(total|bucket|sum|count)\{/,
): Promise<string> {
  const input_series = listResponding(look).flatMap(({ report, before = report }) => {
    const earlier = samplesOf(formatNodeMetrics(before));
    const minutes = Math.max(report.uptimeMs - before.uptimeMs, 1) / 60_000;
    return Array.from(samplesOf(formatNodeMetrics(report)), ([series, value]) => {
      const grown = changing.test(series) ? value - (earlier.get(series) ?? 0) : 0;
      // The clock of promtool begins at 0.
      const first = series.includes('_ends_seconds') ? value - report.wallMs / 1_000 : value;
      return {
        series: series.replace('{', '{job="quorate",'),
        values: `${first.toFixed(4)}${grown < 0 ? '' : '+'}${(grown / minutes).toFixed(4)}x20`,
      };
    });
  });
  const promql_expr_test = queries.map((query) => ({
    expr: `count((${query}) > -Inf) > bool 0`,
    eval_time: '20m',
    exp_samples: [{ labels: '{}', value: 1 }],
  }));
  return testRules({ interval: '1m', input_series, promql_expr_test });
}

/** A test group of `promtool test rules`. The rules are evaluated once per `interval`. */
interface RuleTest {
  readonly interval: string;
  readonly input_series: readonly { series: string; values: string }[];
  readonly promql_expr_test: readonly object[];
}

/** Runs a test of the shipped alert rules. Resolves with the failures, or with an empty string. */
export function testRules(group: RuleTest): Promise<string> {
  const folder = tempFolder();
  const file = join(folder, 'test.yml');
  const rule_files = [join(DEPLOY, 'alerts.yml')];
  writeFileSync(
    file,
    JSON.stringify({ rule_files, evaluation_interval: group.interval, tests: [group] }),
  );
  return promtool(['test', 'rules', file]);
}

export function panelQueries(): string[] {
  const text = readFileSync(join(DEPLOY, 'dashboard.json'), 'utf8');
  const { panels } = JSON.parse(text) as { panels: { targets: { expr: string }[] }[] };
  return panels.flatMap(({ targets }) =>
    targets.map(({ expr }) =>
      expr.replaceAll('$__rate_interval', '5m').replaceAll(/\$job|\$namespace/g, '.*'),
    ),
  );
}

function samplesOf(text: string): Map<string, number> {
  return new Map(
    Array.from(text.matchAll(/^(\w.*) (\S+)$/gm), ([, name = '', value]) => [name, Number(value)]),
  );
}
