import { Command } from 'commander';
import { PARTITIONS } from '../../src/core/cluster/placement.js';
import type {
  DifferenceReport,
  VerifySummaryReport,
} from '../../src/wire/messages/repair-reports.js';
import { bytesToJson } from '../output/byte-text.js';
import { formatCount, formatDuration, formatItems } from '../output/durations.js';
import { EXIT } from '../exit-code.js';
import { CommandFailure } from '../failure.js';
import { bestConnected, withNode } from '../output/node-reports.js';
import { jsonText, renderTable, writeData } from '../output/output.js';
import { startProgress } from '../output/progress.js';
import { withoutName } from '../output/repair-view.js';
import { copyRows, COPY_COLUMNS, copyView } from '../output/replica-copies.js';
import { countArgument, settingsOf } from '../settings.js';

const DEFAULT_LISTED = 100;
const MAX_LISTED = 10_000;

export interface Verification {
  readonly summary: VerifySummaryReport;
  /** The first differences that were found, at most --limit. */
  readonly differences: readonly DifferenceReport[];
}

export function verifyCommand(): Command {
  return new Command('verify')
    .description('compare all replicas of all keys, and show where they differ')
    .option(
      '--limit <n>',
      `show at most so many of the differing keys, up to ${formatCount(MAX_LISTED)}`,
      countArgument(1, MAX_LISTED),
      DEFAULT_LISTED,
    )
    .addHelpText(
      'after',
      `
Repairs nothing. Keys that differ are checked twice, so that writes under way do not count.

Exit codes: 0 if all replicas of all keys are equal, 8 if some differ, 5 if a node could not be
compared and the others are equal.

Connected replicas repair their differences by themselves within seconds. \`kvctl repair\` does it
now.

Examples:
  kvctl verify
  kvctl verify -o json | jq '.differences[].key'`,
    )
    .action(async ({ limit }: { readonly limit: number }, command: Command) => {
      const settings = settingsOf(command);
      const endpoint = await bestConnected(settings);
      const progress = startProgress({ verb: 'compared', items: 'partitions', total: PARTITIONS });
      const differences: DifferenceReport[] = [];
      let found: Verification;
      try {
        const summary = await withNode(endpoint, settings, (node) =>
          node.verify({
            limit,
            onProgress: ({ done }) => progress.update(done, done),
            onDifference: (difference) => differences.push(difference),
          }),
        );
        found = { summary, differences };
      } finally {
        progress.stop();
      }
      switch (settings.output ?? 'table') {
        case 'json':
          await writeData(jsonText('json', verificationView(found)));
          break;
        case 'jsonl': {
          const { differences: views, ...summary } = verificationView(found);
          const lines = [...views.map((difference) => ({ difference })), { summary }];
          await writeData(lines.map((line) => jsonText('jsonl', line)).join(''));
          break;
        }
        case 'raw':
          await writeData(rowsText(found).replace(/^.*\n/, ''));
          break;
        case 'table':
          if (differences.length > 0) await writeData(`${rowsText(found)}\n`);
          await writeData(`${summaryLines(found).join('\n')}\n`);
      }
      const verdict = verdictOn(found);
      if (verdict !== undefined) throw verdict;
    });
}

/** The result for people. */
export function summaryLines({ summary, differences }: Verification): string[] {
  const { partitions, compared, differing, differingPartitions, uncompared, durationMs } = summary;
  const took = formatDuration(durationMs);
  const missing = uncompared.map(
    ({ node, reason }) => `${node} was not compared: ${withoutName(node, reason)}`,
  );
  if (differing === 0) {
    return compared === partitions
      ? [`All replicas of all keys are equal. Compared in ${took}.`]
      : [
          `No difference was found, but in ${partitions - compared} of ${partitions} partitions not all replicas could be compared.` +
            ` Compared in ${took}.`,
          ...missing,
        ];
  }
  const unlisted = differing - differences.length;
  return [
    `${formatItems(differing, 'key')} in ${differingPartitions} of ${partitions} partitions ${differing === 1 ? 'differs' : 'differ'}.` +
      (unlisted > 0 ? ` ${formatCount(unlisted)} of them are not shown; --limit shows more.` : '') +
      ` Compared in ${took}.`,
    ...missing,
  ];
}

/** Undefined when every replica of every key was compared, and all are equal. */
export function verdictOn({ summary }: Verification): CommandFailure | undefined {
  const { differing, compared, partitions } = summary;
  if (differing > 0) {
    return new CommandFailure(
      EXIT.differs,
      'DIFFERS',
      `replicas differ on ${formatItems(differing, 'key')}`,
      'Connected replicas repair this by themselves; `kvctl repair` does it now. If it stays, `kvctl cluster status` shows what is wrong.',
    );
  }
  if (compared === partitions) return undefined;
  return new CommandFailure(
    EXIT.unavailable,
    'UNAVAILABLE',
    `${summary.uncompared.map(({ node }) => node).join(', ')} could not be compared`,
    'The node is down, paused, being rebuilt, or cut off from the others; see `kvctl cluster status`. Once it is connected again, differences are repaired by themselves.',
  );
}

/** A verification in machine output. Documented in cli/README.md. */
export function verificationView({ summary, differences }: Verification) {
  const { partitions, compared, differing, differingPartitions, uncompared, durationMs } = summary;
  return {
    equal: differing === 0 && compared === partitions,
    partitions,
    compared,
    differingPartitions,
    differingKeys: differing,
    durationMs,
    uncompared: uncompared.map(({ node, reason }) => ({ node, reason })),
    differences: differences.map(({ partition, key, replicas }) => ({
      partition,
      key: bytesToJson(key),
      replicas: replicas.map(copyView),
    })),
  };
}

function rowsText({ differences }: Verification): string {
  return renderTable(COPY_COLUMNS, differences.flatMap(copyRows));
}
