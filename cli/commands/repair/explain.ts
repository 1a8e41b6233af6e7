import { KvError } from '../../../src/core/errors.js';
import { formatVersion, type Version } from '../../../src/core/records/version.js';
import type {
  LocalKeyReport,
  ExplainedReplica,
  ExplainReport,
} from '../../../src/wire/messages/reports.js';
import { bytesToDisplay, bytesToJson } from '../../output/byte-text.js';
import { isoTime, writtenAt } from '../../output/entry-view.js';
import { asKvError, differs, unavailable, type CommandFailure } from '../../output/failure.js';
import { askForMost, withMembers } from '../../admin/node-reports.js';
import { figure, printView, renderTable, type Column } from '../../output/output.js';
import { roundText } from '../../admin/repair-view.js';
import { copyView } from '../../output/replica-copies.js';
import { keyArgument, keyHexOption, type Settings } from '../../options/settings.js';
import { KvCommand } from '../../options/kv-command.js';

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

OWES IT TO        nodes that missed a write to the key, for which this replica holds a hint
HORIZON PROMISED, COMMITTED
                  the partition's tombstone GC horizon. Tombstones up to the committed horizon are
                  dropped. Some nodes drop them later, which does not count as a difference.
LAST COMPARED     the latest anti-entropy comparison with each peer

Example:
  kvctl explain user/42`,
    )
    .run(async (settings, keyText: string, options: { readonly keyHex?: true }) => {
      const key = keyArgument(keyText, options.keyHex);
      const { report, cluster, states } = await gatherCopies(key, settings);
      const winners = report.winner.split(',').map((id) => id.trim());
      const copies = renderTable(columns(winners), report.replicas);
      const text = [
        `${bytesToDisplay(key)}  partition ${report.partition}, as ${cluster.nodeId} sees it\n`,
        copies,
        `${bytesToDisplay(Buffer.from(report.why))}\n`,
        renderTable(STATE_COLUMNS, states),
      ].join('\n');
      const view = {
        key: bytesToJson(key),
        partition: report.partition,
        seenBy: cluster.nodeId,
        winners: winners.filter((id) => id !== ''),
        why: report.why,
        replicas: report.replicas.map(copyView),
        nodes: states.map(stateView),
      };
      const { output } = settings;
      await printView(output, view, output === 'raw' ? copies.replace(/^.*\n/, '') : text);
      const verdict = verdictOnCopies(report);
      if (verdict !== undefined) throw verdict;
    });
}

/** What a replica knows about the key besides its copy. */
interface KeyState {
  readonly node: string;
  readonly local?: LocalKeyReport;
  /** Why the replica did not answer. */
  readonly reason?: string;
}

/**
 * Asks one node for all copies, and then each replica for its own state. A frozen node holds up
 * both steps, so the first gets half of the timeout, and the second what is left.
 */
export async function gatherCopies(key: Uint8Array, settings: Settings) {
  let endMs = Infinity;
  const [report, cluster] = await askForMost(
    settings,
    async (node) => {
      endMs = Math.min(endMs, performance.now() + settings.timeoutMs);
      return Promise.all([node.explain(key, settings.timeoutMs / 2), node.describe()]);
    },
    ([answer]) => silentReplicas(answer),
  );
  const leftMs = Math.max(Math.floor(endMs - performance.now()), 1);
  const timeoutMs = silentReplicas(report) > 0 ? leftMs : settings.timeoutMs;
  const ids = report.replicas.map(({ node }) => node);
  const states = await withMembers(
    { ...settings, timeoutMs },
    cluster,
    ids.filter((id) => cluster.members.some((member) => member.id === id)),
    async ({ id: node, reason }, client): Promise<KeyState> => {
      if (reason !== undefined) return { node, reason };
      const local = await client.explainLocal(key).catch(asKvError);
      if (local instanceof KvError) return { node, reason: local.message };
      return { node, local };
    },
  );
  return { report, cluster, states };
}

const STATE_COLUMNS: readonly Column<KeyState>[] = [
  { title: 'NODE', cell: ({ node }) => node },
  {
    title: 'OWES IT TO',
    cell: ({ local }) => (local ? local.hintsOwed.join(', ') || 'nobody' : '-'),
  },
  { title: 'HORIZON PROMISED', cell: ({ local }) => horizonText(local?.promised) },
  { title: 'COMMITTED', cell: ({ local }) => horizonText(local?.committed) },
  {
    title: 'LAST COMPARED',
    cell: ({ local, reason }) => reason ?? local?.rounds.map(roundText).join('; ') ?? '',
  },
];

function horizonText(horizon: Version | undefined): string {
  return horizon === undefined ? '-' : writtenAt(horizon);
}

function stateView({ node, local, reason }: KeyState) {
  if (local === undefined) return { node, reachable: false, reason };
  const { hintsOwed, promised, committed, rounds } = local;
  return {
    node,
    reachable: true,
    hintsOwed,
    fencePromised: promised && formatVersion(promised),
    fenceCommitted: committed && formatVersion(committed),
    lastCompared: rounds,
  };
}

/** Undefined when all replicas answered and hold the same. */
export function verdictOnCopies(report: ExplainReport): CommandFailure | undefined {
  const answered = report.replicas.filter(isKnown);
  const copies = new Set(answered.map(copyOf));
  if (copies.size > 1) {
    return differs(
      `${copies.size} different copies on ${answered.length} replicas`,
      'To repair the key now, read it at ALL: kvctl get KEY --consistency ALL.',
    );
  }
  const silent = silentReplicas(report);
  if (silent === 0) return undefined;
  return unavailable(
    `${silent} of ${report.replicas.length} replicas did not answer`,
    '`kvctl cluster status` shows which nodes are down.',
  );
}

/** Whether the replica has said what it stores. */
export function isKnown({ result }: ExplainedReplica): boolean {
  return result === 'found' || result === 'absent';
}

function silentReplicas({ replicas }: ExplainReport): number {
  return replicas.filter((replica) => !isKnown(replica)).length;
}

/** Identifies a copy: the texts of two replicas are equal exactly if their copies are. */
function copyOf({ result, version, digest, hidden }: ExplainedReplica): string {
  if (hidden) return 'absent';
  return result === 'found' && version !== undefined
    ? `${formatVersion(version)} ${digest}`
    : result;
}

function columns(winners: readonly string[]): readonly Column<ExplainedReplica>[] {
  return [
    { title: 'REPLICA', cell: ({ node }) => node },
    { title: 'WINS', cell: ({ node }) => (winners.includes(node) ? 'yes' : '') },
    { title: 'HOLDS', cell: (replica) => holds(replica) },
    { title: 'VERSION', cell: ({ version }) => (version ? formatVersion(version) : '-') },
    { title: 'WRITTEN AT', cell: ({ version }) => (version ? writtenAt(version) : '-') },
    { title: 'DIGEST', cell: ({ digest }) => digest || '-' },
    figure('VALUE', sizeOf),
    figure('RECORD', ({ result, recordBytes }) => (result === 'found' ? `${recordBytes} B` : '-')),
  ];
}

function holds(replica: ExplainedReplica): string {
  const { result, tombstone, expiresAtMs, expired, hidden, reason } = replica;
  if (reason !== '') return `${result}: ${reason}`;
  if (tombstone) return hidden ? 'tombstone, to be dropped' : 'tombstone';
  if (expiresAtMs === undefined) return result;
  return `${result}, ${expired ? 'expired' : 'expires'} ${isoTime(expiresAtMs)}`;
}

function sizeOf({ result, tombstone, valueBytes }: ExplainedReplica): string {
  return result === 'found' && !tombstone ? `${valueBytes} B` : '-';
}
