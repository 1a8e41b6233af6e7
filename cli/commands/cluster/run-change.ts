import { Progress } from '../../output/progress.js';
import { Option } from 'commander';
import { PARTITIONS, type Member } from '../../../src/core/cluster/placement.js';
import { KvError } from '../../../src/core/errors.js';
import type { MemberChange } from '../../../src/core/members/member-change.js';
import { idsOf, MAX_REPLICATION } from '../../../src/core/members/member-list.js';
import type { ChangeBegun, ChangeProgress } from '../../../src/io/messages/member-rpcs.js';
import { asKvError, CommandFailure, EXIT, usageError } from '../../output/failure.js';
import { printable } from '../../output/byte-text.js';
import { formatCount } from '../../output/format.js';
import { note, printView } from '../../output/output.js';
import { listArgument, settingsOf, type Settings } from '../../options/settings.js';
import { ChangeClient, type ChangeWatcher } from '../../admin/follow-change.js';
import { KvCommand } from '../../options/kv-command.js';
import { previewChange, renderPreview, type ChangePreview } from './change-preview.js';

/** Most waits are over within this time, and not worth a line. */
const QUIET_MS = 2_000;
const NOTHING = 'There is nothing to change.';

interface Flags {
  readonly absent: string[];
  readonly dead?: true;
  readonly dryRun?: true;
  readonly yes?: true;
}

export function changeCommands(): KvCommand[] {
  const dead = ['--dead', 'confirm that the node is down and that no client can reach it'] as const;
  return [
    changing('add', 'add nodes that were started with --seeds')
      .argument(
        '<nodes...>',
        'ID or ID=HOST:PORT, optionally followed by /ZONE (default: --zone, or the zone in its identity)',
      )
      .action((texts: string[], { absent }: Flags, self: KvCommand) => {
        const nodes = texts.map((text) => nodeOf(text, settingsOf(self).zone));
        return run(self, { kind: 'add', nodes, absent });
      }),
    changing('remove', 'remove a node, and move its data to the others')
      .argument('<node>', 'node id')
      .option(...dead)
      .action((id: string, flags: Flags, self: KvCommand) =>
        run(self, { kind: 'remove', id, absent: absentOf(id, flags) }),
      ),
    changing('replace', 'replace a node with a new one that takes over its data and zone')
      .argument('<node>', 'node id')
      .requiredOption('--with <node>', 'the new node: ID or ID=HOST:PORT')
      .option(...dead)
      .action((id: string, flags: Flags & { with: string }, self: KvCommand) =>
        run(self, { kind: 'replace', id, by: nodeOf(flags.with), absent: absentOf(id, flags) }),
      ),
    changing('zone', 'move a node to another zone')
      .argument('<node>', 'node id')
      .argument('<zone>', 'name of the new zone')
      .action((id: string, zone: string, { absent }: Flags, self: KvCommand) =>
        run(self, { kind: 'zone', id, zone, absent }),
      ),
    changing('replication', 'change the replication factor')
      .argument(
        '<replicas>',
        `replicas per key, 1 to ${MAX_REPLICATION}; can be lowered only one step at a time`,
      )
      .action((text: string, { absent }: Flags, self: KvCommand) => {
        if (!/^[1-9]\d*$/.test(text) || Number(text) > MAX_REPLICATION)
          throw usageError(`replicas: must be a whole number from 1 to ${MAX_REPLICATION}`);
        return run(self, { kind: 'replication', replication: Number(text), absent });
      }),
    new KvCommand(
      'changes',
      'show the membership change in progress, and which nodes it is waiting for',
    ).run(show),
    new KvCommand(
      'abort',
      'cancel a membership change before requests switch to the new replicas',
    ).action((_: unknown, self: KvCommand) => run(self, { kind: 'abort', absent: [] })),
    new KvCommand(
      'rescue',
      'force the removal of permanently lost members; acknowledged writes may be lost',
    )
      .requiredOption('--lost <nodes>', 'the lost members, for example n2,n3', listArgument)
      .option('--yes', 'perform the rescue; without this flag, only report what may be lost')
      .details(
        '\nAll other members must be running. Never restart a lost member with its old data folder.',
      )
      .action(({ lost }: { lost: string[] }, self: KvCommand) =>
        run(self, { kind: 'rescue', lost, absent: [] }),
      ),
  ];
}

function changing(name: string, description: string): KvCommand {
  return new KvCommand(name, description)
    .addOption(
      new Option(
        '--absent <nodes>',
        'proceed without these members, which must be down and unreachable for all clients',
      )
        .argParser(listArgument)
        .default([], 'none'),
    )
    .option('--dry-run', 'validate and preview the change without applying it')
    .details(
      '\nFirst prints the effect on fault tolerance and disk usage. Warnings do not stop the change.\nIt also continues if you interrupt this command. Run the command again to follow its progress.',
    );
}

async function run(command: KvCommand, change: MemberChange): Promise<void> {
  const settings = settingsOf(command);
  const { dryRun, yes } = command.opts<Flags>();
  const client = new ChangeClient(settings);
  const view = new ChangeView(() => checkAndPreview(client, change, settings));
  try {
    const { listVersion, step, members } = await client.progress(true);
    for (const warning of warningsBefore(change, members, settings)) note(`warning: ${warning}`);
    if (dryRun || (change.kind === 'rescue' && !yes)) {
      const begun = await checkAndPreview(client, change, settings);
      await print(settings, begun, linesOf(begun));
      if (!dryRun) throw usageError('nothing was changed', 'To proceed, add --yes.');
      note('This was a dry run. Nothing was changed.');
      return;
    }
    const end = await client.carryOut(change, view).finally(() => view.stop());
    const isSame = step === 'none' && end.listVersion === listVersion;
    const result = isSame
      ? NOTHING
      : `The change is ${change.kind === 'abort' ? 'given up' : 'over'}.`;
    await print(settings, end, [`${result} ${membersLine(end)}`]);
    for (const line of adviceAfter(change, end, settings)) note(line);
  } catch (error) {
    if (!(error instanceof KvError) || error.code !== 'REFUSED') throw error;
    throw new CommandFailure(EXIT.conflict, error.code, error.message, error.advice);
  }
}

/**
 * Has the cluster check the change, and shows its consequences. They go to stderr, because scripts
 * read the result from stdout.
 */
async function checkAndPreview(
  client: ChangeClient,
  change: MemberChange,
  settings: Settings,
): Promise<ChangeBegun & Partial<ChangePreview>> {
  const checked = await client.begin(change, true);
  if (checked.change === '') return checked;
  try {
    // Once data is moving, the sizes of the stores no longer show the state before the change.
    if (change.kind !== 'rescue' && (await client.progress(true)).step !== 'none') return checked;
    const preview = await previewChange(settings, change, checked);
    note(renderPreview(preview));
    return { ...checked, ...preview };
  } catch (error) {
    note(printable(`warning: the change cannot be previewed: ${asKvError(error).message}`));
    return checked;
  }
}

class ChangeView implements ChangeWatcher {
  #bar: Progress | undefined;
  readonly #shown = { verb: 'copied ahead', items: 'records', total: 0 };
  #waits = '';
  #tellAtMs = Infinity;

  constructor(readonly beforeBegin: () => Promise<unknown>) {}

  onBegun(begun: ChangeBegun): void {
    if (begun.change !== '') for (const line of linesOf(begun)) note(line);
  }

  onProgress({ step, copied, total, waits }: ChangeProgress): void {
    if (step === 'copying' && total > 0) {
      // The total is an estimate, which grows with the writes.
      this.#shown.total = total;
      const start = { startDone: copied, startItems: copied };
      this.#bar ??= new Progress(Object.assign(this.#shown, start));
      this.#bar.update(copied);
    } else this.stop();
    const text = waits.map(waitLine).join('\n');
    if (text !== this.#waits) this.#tellAtMs = performance.now() + QUIET_MS;
    this.#waits = text;
    if (text === '' || performance.now() < this.#tellAtMs) return;
    this.#tellAtMs = Infinity;
    for (const wait of waits) (this.#bar ?? { note }).note(waitLine(wait));
  }

  stop(): void {
    this.#bar?.stop();
    this.#bar = undefined;
  }
}

async function show(settings: Settings): Promise<void> {
  const progress = await new ChangeClient(settings).progress(true);
  const { step, change, copied, total, waits } = progress;
  const far =
    step === 'copying'
      ? `${formatCount(copied)} of about ${formatCount(total)} records copied ahead`
      : 'requests go by the new list';
  const idle = [`No change is in progress. ${membersLine(progress)}`];
  const busy = [`${change}: ${far}`, ...waits.map(waitLine)];
  await print(settings, progress, step === 'none' ? idle : busy);
}

function linesOf({ change, endangered, withoutCopy }: ChangeBegun): string[] {
  if (endangered.length === 0) return [change || NOTHING];
  const which =
    endangered.length === PARTITIONS
      ? 'all partitions'
      : `${endangered.length} of ${PARTITIONS} partitions`;
  const percent = Math.max(Math.round((100 * withoutCopy.length) / PARTITIONS), 1);
  const gone = `About ${percent} % of all keys are lost, however old they are: no copy is left of ${withoutCopy.length} of ${PARTITIONS} partitions.`;
  return [
    change,
    ...(withoutCopy.length > 0 ? [gone] : []),
    `Too few replicas are left of ${which}. There, what only the lost nodes had acknowledged is gone.`,
    'A transaction may then be left with only some of its changes.',
    'After the rescue, `kvctl restore --missing` puts lost keys back from a backup.',
  ];
}

function waitLine({ node, reason, silent }: ChangeProgress['waits'][number]): string {
  return `waiting for ${node}: ${reason}${silent ? `. Start it. Or, if it is down and no client reaches it, repeat the change with --absent ${node}, which may lose the writes at ONE and at the LOCAL levels that reached only ${node}` : ''}`;
}

function membersLine({ members, replication }: ChangeProgress): string {
  return `Members: ${idsOf(members).join(', ')}; replication factor ${replication}.`;
}

/** Warnings about a change that is valid, but probably not what the operator expects. */
function* warningsBefore(
  change: MemberChange,
  members: readonly Member[],
  { identity }: Settings,
): Generator<string> {
  if (change.kind === 'replication' && change.replication > members.length)
    yield `a key has at most as many replicas as there are members, now ${members.length}`;
  if (change.kind === 'rescue')
    yield 'a rescue gives up the writes at ONE and at the LOCAL levels that reached only the lost nodes';
  if (change.kind !== 'add') return;
  const zones = [...new Set(members.map(({ zone }) => zone))];
  for (const { id, zone } of change.nodes) {
    const member = members.find((one) => one.id === id);
    const advice = `To move it: kvctl cluster zone ${id} ${zone || 'ZONE'}`;
    // With TLS the node names its zone itself, so only the result can be checked.
    if (member === undefined && zone === '' && !identity && !zones.includes('default'))
      yield `without --zone, ${id} gets a new zone "default" beside ${zones.join(', ')}. ${advice}`;
    if (member !== undefined && zone !== '' && zone !== member.zone)
      yield `${id} is a member already, and stays in zone ${member.zone}. ${advice}`;
  }
}

function* adviceAfter(
  change: MemberChange,
  end: ChangeProgress,
  { identity }: Settings,
): Generator<string> {
  const unzoned = idsOf(end.members.filter(({ zone }) => zone === 'default'));
  if (identity && change.kind === 'add' && unzoned.length < end.members.length)
    for (const id of idsOf(change.nodes).filter((one) => unzoned.includes(one)))
      yield `warning: ${id} is in the zone "default". To move it: kvctl cluster zone ${id} ZONE`;
  if (end.members.length > 1) yield* end.withoutSeeds.map(seedsWarning);
  const isOfOne = change.kind === 'remove' || change.kind === 'replace';
  for (const id of change.kind === 'rescue' ? change.lost : isOfOne ? [change.id] : []) {
    if (change.kind === 'rescue') yield `Never start ${id} again with its data folder.`;
    else if (change.absent.includes(id))
      yield `${id} is no longer needed. Writes at ONE and at the LOCAL levels that reached only ${id} are lost.`;
    else yield `${id} is no longer needed, and neither is its data folder.`;
    if (identity !== undefined) yield `Its certificate is still valid. Run: kvctl revoke ${id}`;
  }
}

export function seedsWarning(id: string): string {
  return `warning: with an empty folder, ${id} would begin a new cluster. Add --seeds to its flags.`;
}

function print({ output }: Settings, view: object, lines: readonly string[]): Promise<void> {
  return printView(output, view, `${lines.map(printable).join('\n')}\n`);
}

function nodeOf(text: string, zone = ''): Member {
  const [, id = '', address = '', own = zone] =
    /^([^=/]*)(?:=([^/]*))?(?:\/(.*))?$/.exec(text) ?? [];
  return { id, address, zone: own };
}

function absentOf(id: string, { absent, dead }: Flags): string[] {
  return dead ? [...absent, id] : absent;
}
