// What the membership commands (`cluster add`, `remove`, `replace`, `zone`, `replication`, `abort`
// and `rescue`) share: their options, and the flow that previews a change, begins it, shows its
// progress and prints advice.

import { Progress } from '../../output/progress.js';
import { listCells } from '../../../src/core/cluster/cells.js';
import { PARTITIONS, type Member } from '../../../src/core/cluster/placement.js';
import { KvError } from '../../../src/core/errors.js';
import { applyChange, type MemberChange } from '../../../src/core/members/member-change.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import type { MemberChangeStarted, ChangeProgress } from '../../../src/io/messages/member-rpcs.js';
import { membersFromWire } from '../../../src/wire/messages/codec.js';
import {
  requireKvError,
  CommandFailure,
  EXIT,
  markIfPartial,
  usageError,
} from '../../output/failure.js';
import { printable } from '../../output/byte-text.js';
import { note, printView } from '../../output/output.js';
import { listArgument, resolveSettings, type Settings } from '../../options/settings.js';
import { ChangeClient, type ChangeWatcher } from '../../admin/change-client.js';
import { KvCommand } from '../../options/kv-command.js';
import { listCellWarnings, suggestCells } from './cell-preview.js';
import { previewChange, renderPreview, type ChangePreview } from './change-preview.js';
import { ListOption } from '../../options/repetition.js';

/** What a change is waiting for is printed only after this delay, because most waits end sooner. */
const WAIT_NOTICE_DELAY_MS = 2_000;
const NO_CHANGE_MESSAGE = 'There is nothing to change.';

export interface MemberChangeFlags {
  /** Members that are down, and that the change must not wait for. */
  readonly absent: string[];
  readonly dead?: true;
  readonly dryRun?: true;
  readonly yes?: true;
}

export const DEAD_OPTION = [
  '--dead',
  'confirm that the node is down and that no client can reach it',
] as const;

/** Creates a command with the --absent and --dry-run options. */
export function createMemberChangeCommand(name: string, description: string): KvCommand {
  return new KvCommand(name, description)
    .addOption(
      new ListOption(
        '--absent <nodes>',
        'proceed without these members, which must be down and unreachable for all clients',
        listArgument,
      ).default([], 'none'),
    )
    .option('--dry-run', 'validate and preview the change without applying it')
    .details(
      '\nFirst prints the effect on fault tolerance and disk usage. Warnings do not stop the change.\nIt also continues if you interrupt this command. Run the command again to follow its progress.',
    );
}

/**
 * Previews and executes a change. It stops after the preview with --dry-run. It also stops there
 * for a rescue (a forced change without a majority, which can lose data), unless --yes is given.
 */
export async function runMemberChange(command: KvCommand, change: MemberChange): Promise<void> {
  const settings = resolveSettings(command);
  const { dryRun, yes } = command.opts<MemberChangeFlags>();
  const client = new ChangeClient(settings);
  // `client.execute` runs this callback just before it begins the change.
  const view = new ChangeProgressView(() => checkAndPreview(client, change, settings));
  try {
    // `step` is 'none' unless a change is already in progress.
    const { listVersion, step, members } = await client.fetchProgress(/* once */ true);
    for (const warning of listWarningsBefore(change, members, settings))
      note(`warning: ${warning}`);
    if (dryRun || (change.kind === 'rescue' && !yes)) {
      const begun = await checkAndPreview(client, change, settings);
      await printChangeResult(settings, begun, describeStartedChange(begun));
      if (!dryRun) throw usageError('nothing was changed', 'To proceed, add --yes.');
      note('This was a dry run. Nothing was changed.');
      return;
    }
    const end = await client.execute(change, view).finally(() => view.stop());
    const isUnchanged = step === 'none' && end.listVersion === listVersion;
    const result = isUnchanged
      ? NO_CHANGE_MESSAGE
      : `The change is ${change.kind === 'abort' ? 'canceled' : 'complete'}.`;
    await printChangeResult(settings, end, [`${result} ${formatMembers(end)}`]);
    for (const line of listAdviceAfter(change, members, end, settings)) note(line);
  } catch (error) {
    if (!(error instanceof KvError) || error.code !== 'REFUSED') throw error;
    // A change that the cluster refuses or aborts gets the exit code of a conflict.
    const failure = new CommandFailure(EXIT.conflict, error.code, error.message, error.advice);
    throw markIfPartial(failure, error.outcome === 'unknown');
  }
}

/**
 * Has the cluster validate the change in a dry run, and prints its consequences. They go to stderr,
 * because scripts read the result from stdout.
 */
async function checkAndPreview(
  client: ChangeClient,
  change: MemberChange,
  settings: Settings,
): Promise<MemberChangeStarted & Partial<ChangePreview>> {
  const checked = await client.begin(change, /* dryRun */ true);
  // An empty description means that there is nothing to change.
  if (checked.change === '') return checked;
  const { step, members, replication } = await client.fetchProgress(/* once */ true);
  const before = { members: membersFromWire(members), replication };
  const after = checked.planned ?? applyChange(before, change, checked.listVersion);
  const cellWarnings = listCellWarnings(before, after, change);
  try {
    // A preview needs the store sizes from before the change. Skip it if data is already moving.
    if (change.kind !== 'rescue' && step !== 'none') return checked;
    const preview = await previewChange(settings, change, checked);
    note(renderPreview(preview));
    for (const line of suggestCells(before, after, change)) note(line);
    return { ...checked, ...preview, warnings: [...preview.warnings, ...cellWarnings] };
  } catch (error) {
    note(printable(`warning: the change cannot be previewed: ${requireKvError(error).message}`));
    return checked;
  } finally {
    // The warnings about cells are printed even if the preview was skipped or has failed.
    for (const warning of cellWarnings) note(printable(`warning: ${warning}`));
  }
}

/** Shows a progress bar while data is copied, and the nodes that the change is waiting for. */
class ChangeProgressView implements ChangeWatcher {
  #bar: Progress | undefined;
  /** The bar keeps a reference to this object, so it sees later changes of `total`. */
  readonly #barOptions = { verb: 'copied', items: 'records', total: 0 };
  #waitsText = '';
  /** When to print the current waits. Infinity once they have been printed. */
  #printWaitsAtMs = Infinity;

  constructor(readonly beforeBegin: () => Promise<unknown>) {}

  onBegun(begun: MemberChangeStarted): void {
    if (begun.change !== '') for (const line of describeStartedChange(begun)) note(line);
  }

  onProgress({ step, copied, total, waits }: ChangeProgress): void {
    if (step === 'copying' && total > 0) {
      // The total is an estimate, which grows with the writes.
      this.#barOptions.total = total;
      // Records that were copied before the bar appeared do not count toward its rate.
      const start = { startDone: copied, startItems: copied };
      this.#bar ??= new Progress(Object.assign(this.#barOptions, start));
      this.#bar.update(copied);
    } else this.stop();
    const text = waits.map(formatWait).join('\n');
    if (text !== this.#waitsText) this.#printWaitsAtMs = performance.now() + WAIT_NOTICE_DELAY_MS;
    this.#waitsText = text;
    if (text === '' || performance.now() < this.#printWaitsAtMs) return;
    this.#printWaitsAtMs = Infinity;
    for (const wait of waits) {
      // While a bar is shown, it must print the line, so that it can redraw itself below.
      if (this.#bar) this.#bar.note(formatWait(wait));
      else note(formatWait(wait));
    }
  }

  stop(): void {
    this.#bar?.stop();
    this.#bar = undefined;
  }
}

/**
 * Describes a change. For a rescue, `endangered` lists the partitions that may lose acknowledged
 * writes, and `withoutCopy` those with no replica left.
 */
function describeStartedChange({ change, endangered, withoutCopy }: MemberChangeStarted): string[] {
  if (endangered.length === 0) return [change || NO_CHANGE_MESSAGE];
  const which =
    endangered.length === PARTITIONS
      ? 'all partitions'
      : `${endangered.length} of ${PARTITIONS} partitions`;
  const percent = Math.max(Math.round((100 * withoutCopy.length) / PARTITIONS), 1);
  const lostKeysText = `About ${percent} % of all keys are lost, regardless of age: ${withoutCopy.length} of ${PARTITIONS} partitions have no copy left.`;
  return [
    change,
    ...(withoutCopy.length > 0 ? [lostKeysText] : []),
    `Too few replicas remain for ${which}. In those, writes acknowledged only by the lost nodes are lost.`,
    'A transaction may then be left with only some of its changes.',
    'After the rescue, `kvctl restore --missing` restores lost keys from a backup.',
  ];
}

/**
 * Describes a node that the change is waiting for. Here, `silent` just means that the node is not
 * responding.
 */
export function formatWait({ node, reason, silent }: ChangeProgress['waits'][number]): string {
  const advice = `. Start it. If it is down and no client can reach it, you can repeat the change with --absent ${node}. That may lose ONE and LOCAL writes that only ${node} has`;
  return `waiting for ${node}: ${reason}${silent ? advice : ''}`;
}

export function formatMembers({ members, replication }: ChangeProgress): string {
  return `Members: ${idsOf(members).join(', ')}; replication factor ${replication}.`;
}

/** Warnings about a change that is valid, but probably not what the operator expects. */
function* listWarningsBefore(
  change: MemberChange,
  members: readonly Member[],
  { identity }: Settings,
): Generator<string> {
  if (change.kind === 'replication' && change.replication > members.length)
    yield `a key has at most as many replicas as there are members, now ${members.length}`;
  if (change.kind === 'rescue')
    yield 'a rescue loses the writes at ONE and at the LOCAL levels that reached only the lost nodes';
  if (change.kind !== 'add') return;
  const zones = [...new Set(members.map(({ zone }) => zone))];
  for (const { id, zone } of change.nodes) {
    const member = members.find((one) => one.id === id);
    const advice = `To move it: kvctl cluster zone ${id} ${zone || 'ZONE'}`;
    // With TLS (`identity`), a new node takes its zone from its own identity file. That zone is
    // unknown here, so `listAdviceAfter` checks it instead.
    if (member === undefined && zone === '' && !identity && !zones.includes('default'))
      yield `without --zone, ${id} gets a new zone "default" beside ${zones.join(', ')}. ${advice}`;
    if (member !== undefined && zone !== '' && zone !== member.zone)
      yield `${id} is already a member, and stays in zone ${member.zone}. ${advice}`;
  }
}

/** Yields the warnings and follow-up steps to print after a completed change. */
function* listAdviceAfter(
  change: MemberChange,
  before: readonly Member[],
  end: ChangeProgress,
  { identity }: Settings,
): Generator<string> {
  const unzoned = idsOf(end.members.filter(({ zone }) => zone === 'default'));
  const clusterUsesZones = unzoned.length < end.members.length;
  if (identity && change.kind === 'add' && clusterUsesZones)
    for (const id of idsOf(change.nodes).filter((one) => unzoned.includes(one)))
      yield `warning: ${id} is in the zone "default". To move it: kvctl cluster zone ${id} ZONE`;
  for (const id of listRemovedIds(change, before)) {
    if (change.kind === 'rescue') yield `Never start ${id} again with its data folder.`;
    else if (change.absent.includes(id))
      yield `${id} is no longer needed. Writes at ONE and at the LOCAL levels that reached only ${id} are lost.`;
    else yield `${id} is no longer needed, and neither is its data folder.`;
    if (identity !== undefined) yield `Its certificate is still valid. Run: kvctl revoke ${id}`;
  }
}

function listRemovedIds(change: MemberChange, before: readonly Member[]): readonly string[] {
  if (change.kind === 'rescue') return change.lost;
  if (change.kind !== 'remove' && change.kind !== 'replace') return [];
  const cells = change.kind === 'remove' && change.cell ? listCells(before) : [];
  return (
    cells.map(({ members }) => idsOf(members)).find((ids) => ids.includes(change.id)) ?? [change.id]
  );
}

export function printChangeResult(
  { output }: Settings,
  view: object,
  lines: readonly string[],
): Promise<void> {
  return printView(output, view, `${lines.map(printable).join('\n')}\n`);
}

/** Parses `ID[=HOST:PORT][/ZONE]`. An omitted address is empty. */
export function parseNodeArgument(text: string, zone = ''): Member {
  const [, id = '', address = '', nodeZone = zone] =
    /^([^=/]*)(?:=([^/]*))?(?:\/(.*))?$/.exec(text) ?? [];
  return { id, address, zone: nodeZone };
}

/** Returns the members given in --absent, plus node `id` if --dead is set. */
export function listAbsentMembers(id: string, { absent, dead }: MemberChangeFlags): string[] {
  return dead ? [...absent, id] : absent;
}
