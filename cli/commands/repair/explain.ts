// `kvctl explain` prints two tables about one key: each replica's copy, with the winning ones
// marked, and each replica's repair state. A third appears if a transaction has staged (locked) the
// key.

import { formatVersion, type Version } from '../../../src/core/records/version.js';
import type { ExplainedReplica, LocalStageReport } from '../../../src/wire/messages/reports.js';
import { bytesToDisplay, bytesToJson, printable } from '../../output/byte-text.js';
import { formatDuration } from '../../output/format.js';
import { formatIsoTime, writtenAt } from '../../output/entry-view.js';
import { numberColumn, printView, renderTable, type Column } from '../../output/output.js';
import { formatRepairRound } from '../../admin/repair-view.js';
import { RESTART_WAIT_TEXT } from '../../admin/stuck-transactions.js';
import { copyView } from '../../output/replica-copies.js';
import { keyArgument, keyHexOption } from '../../options/settings.js';
import { KvCommand } from '../../options/kv-command.js';
import { type KeyState, gatherCopies, checkCopies } from '../../admin/gather-copies.js';

export function explainCommand(): KvCommand {
  return new KvCommand('explain', "show each replica's copy of a key, and explain which one wins")
    .argument('<key>', 'key as text')
    .addOption(keyHexOption())
    .details(
      `
Does not trigger read repair. Exits with 8 if the responding replicas differ, or with 5 if a
replica did not respond. The first line shows which node read the copies: the one in --endpoints
that reached the most replicas.

The second table shows each replica's repair state for the key:

HINT PENDING FOR  nodes that missed a write to the key, for which this replica holds a hint
HORIZON PROMISED, COMMITTED
                  the partition's tombstone GC horizon. Tombstones up to the committed horizon are
                  dropped. Some nodes drop them later, which does not count as a difference.
LAST COMPARED     the latest anti-entropy comparison with each peer

A third table appears while the key is staged: a transaction has locked it on these replicas,
which have yet to apply or drop its change. OUTCOME is what each replica knows: undecided,
committed or aborted.

Example:
  kvctl explain user/42`,
    )
    .run(async (settings, keyText: string, options: { readonly keyHex?: true }) => {
      const key = keyArgument(keyText, options.keyHex);
      // `report` lists the copies, as one node has read them, and `cluster` describes that node.
      // `states` has each replica's own repair state.
      const { report, cluster, states } = await gatherCopies(key, settings);
      // `winner` is a comma-separated list of the replicas with the winning copy, and may be empty.
      const winners = report.winner.split(',').map((id) => id.trim());
      const copies = renderTable(buildCopyColumns(winners), report.replicas);
      const text = [
        `${bytesToDisplay(key)}  partition ${report.partition}, as ${cluster.nodeId} sees it\n`,
        copies,
        // `why` explains the choice of the winner. It is escaped like a key before it is printed.
        `${bytesToDisplay(Buffer.from(report.why))}\n`,
        renderTable(STATE_COLUMNS, states),
        ...describeStages(states),
      ].join('\n');
      const view = {
        key: bytesToJson(key),
        partition: report.partition,
        seenBy: cluster.nodeId,
        winners: winners.filter((id) => id !== ''),
        why: report.why,
        replicas: report.replicas.map(copyView),
        nodes: states.map(toStateJson),
      };
      const { output } = settings;
      // Raw output is the first table without its header line.
      await printView(output, view, output === 'raw' ? copies.replace(/^.*\n/, '') : text);
      const failure = checkCopies(report, states);
      if (failure !== undefined) throw failure;
    });
}

/**
 * `local` is what the replica reports about the key. If it did not respond, `reason` says why.
 * `hintsOwed` are the nodes that missed a write, and `rounds` the latest comparisons with peers.
 */
const STATE_COLUMNS: readonly Column<KeyState>[] = [
  { title: 'NODE', cell: ({ node }) => node },
  {
    title: 'HINT PENDING FOR',
    cell: ({ local }) => (local ? local.hintsOwed.join(', ') || 'none' : '-'),
  },
  // Replicas agree on a horizon in two phases: they first promise it, and then commit it.
  { title: 'HORIZON PROMISED', cell: ({ local }) => formatHorizon(local?.promised) },
  { title: 'COMMITTED', cell: ({ local }) => formatHorizon(local?.committed) },
  {
    title: 'LAST COMPARED',
    cell: ({ local, reason }) => reason ?? local?.rounds.map(formatRepairRound).join('; ') ?? '',
  },
];

const STAGE_COLUMNS: readonly Column<LocalStageReport & { readonly node: string }>[] = [
  { title: 'STAGED ON', cell: ({ node }) => node },
  { title: 'TRANSACTION', cell: ({ transaction }) => formatVersion(transaction) },
  { title: 'COORDINATOR', cell: ({ coordinator }) => coordinator },
  numberColumn('AGE', ({ ageMs }) => formatDuration(ageMs)),
  { title: 'OUTCOME', cell: ({ outcome }) => outcome },
];

const UNDECIDED_TEXT = `Requests for the key can wait or fail until the transaction is decided. That needs at least a
majority of its replicas that reach each other and can write to disk, and after a restart it may need all.
${RESTART_WAIT_TEXT}
For what to do, run \`kvctl doctor\`.
`;

function describeStages(states: readonly KeyState[]): string[] {
  const stages = states.flatMap(({ node, local, unlockFailure }) =>
    local?.stage ? { node, unlockFailure, ...local.stage } : [],
  );
  if (stages.length === 0) return [];
  const unlockFailures = stages.map(({ node, unlockFailure }) =>
    unlockFailure ? `${node} cannot unlock its keys: ${printable(unlockFailure)}.\n` : '',
  );
  const isUndecided = stages.every(({ outcome }) => outcome === 'undecided');
  return [
    renderTable(STAGE_COLUMNS, stages),
    unlockFailures.join(''),
    isUndecided ? UNDECIDED_TEXT : '',
  ].filter((text) => text !== '');
}

function formatHorizon(horizon: Version | undefined): string {
  return horizon === undefined ? '-' : writtenAt(horizon);
}

/**
 * Converts a replica's repair state to its JSON output, in which "fence" means the tombstone GC
 * horizon.
 */
function toStateJson({ node, local, reason }: KeyState) {
  if (local === undefined) return { node, reachable: false, reason };
  const { hintsOwed, promised, committed, rounds, stage } = local;
  return {
    node,
    reachable: true,
    hintsOwed,
    fencePromised: promised && formatVersion(promised),
    fenceCommitted: committed && formatVersion(committed),
    lastCompared: rounds,
    stage: stage && { ...stage, transaction: formatVersion(stage.transaction) },
  };
}

function buildCopyColumns(winners: readonly string[]): readonly Column<ExplainedReplica>[] {
  return [
    { title: 'REPLICA', cell: ({ node }) => node },
    { title: 'WINS', cell: ({ node }) => (winners.includes(node) ? 'yes' : '') },
    { title: 'HOLDS', cell: (replica) => describeCopy(replica) },
    { title: 'VERSION', cell: ({ version }) => (version ? formatVersion(version) : '-') },
    { title: 'WRITTEN AT', cell: ({ version }) => (version ? writtenAt(version) : '-') },
    { title: 'DIGEST', cell: ({ digest }) => digest || '-' },
    numberColumn('VALUE', formatValueSize),
    numberColumn('RECORD', ({ result, recordBytes }) =>
      result === 'found' ? `${recordBytes} B` : '-',
    ),
  ];
}

function describeCopy(replica: ExplainedReplica): string {
  const { result, tombstone, expiresAtMs, expired, hidden, reason } = replica;
  if (reason !== '') return `${result}: ${reason}`;
  // A `hidden` tombstone counts as absent, because the replicas that lack it may have dropped it.
  if (tombstone) return hidden ? 'tombstone, to be dropped' : 'tombstone';
  if (expiresAtMs === undefined) return result;
  return `${result}, ${expired ? 'expired' : 'expires'} ${formatIsoTime(expiresAtMs)}`;
}

function formatValueSize({ result, tombstone, valueBytes }: ExplainedReplica): string {
  return result === 'found' && !tombstone ? `${valueBytes} B` : '-';
}
