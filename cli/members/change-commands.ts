import { Progress } from '../output/progress.js';
import { Option } from 'commander';
import { PARTITIONS, type Member } from '../../src/core/cluster/placement.js';
import { KvError } from '../../src/core/errors.js';
import type { MemberChange } from '../../src/core/members/member-change.js';
import { idsOf } from '../../src/core/members/member-list.js';
import type { ChangeBegun, ChangeProgress } from '../../src/io/messages/member-rpcs.js';
import { CommandFailure, EXIT, usageError } from '../failure.js';
import { printable } from '../output/byte-text.js';
import { formatCount } from '../output/durations.js';
import { note, printView } from '../output/output.js';
import { warnOfFewReplicas } from '../../src/node/settings.js';
import { listArgument, settingsOf, type Settings } from '../settings.js';
import { ChangeClient, type ChangeWatcher } from './follow-change.js';
import { KvCommand } from '../kv-command.js';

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
  const dead = ['--dead', 'the node is down, and no client reaches it'] as const;
  return [
    changing('add', 'add nodes that were started with --seeds')
      .argument(
        '<nodes...>',
        'ID, or ID=HOST:PORT; each may end in /ZONE (default: --zone, or as certified)',
      )
      .action((texts: string[], { absent }: Flags, self: KvCommand) => {
        const nodes = texts.map((text) => nodeOf(text, settingsOf(self).zone));
        return run(self, { kind: 'add', nodes, absent });
      }),
    changing('remove', 'remove a node; the others take over its keys')
      .argument('<node>')
      .option(...dead)
      .action((id: string, flags: Flags, self: KvCommand) =>
        run(self, { kind: 'remove', id, absent: absentOf(id, flags) }),
      ),
    changing('replace', 'remove a node, and give a new one exactly its keys and its zone')
      .argument('<node>')
      .requiredOption('--with <node>', 'ID, or ID=HOST:PORT')
      .option(...dead)
      .action((id: string, flags: Flags & { with: string }, self: KvCommand) =>
        run(self, { kind: 'replace', id, by: nodeOf(flags.with), absent: absentOf(id, flags) }),
      ),
    changing('zone', 'put a node into another zone')
      .argument('<node>')
      .argument('<zone>')
      .action((id: string, zone: string, { absent }: Flags, self: KvCommand) =>
        run(self, { kind: 'zone', id, zone, absent }),
      ),
    changing('replication', 'change how many replicas each key has')
      .argument('<replicas>', '1 to 5; it can be lowered by one at a time')
      .action((text: string, { absent }: Flags, self: KvCommand) => {
        if (!/^[1-5]$/.test(text)) throw usageError('replicas: must be a whole number from 1 to 5');
        return run(self, { kind: 'replication', replication: Number(text), absent });
      }),
    new KvCommand('changes', 'show the member change under way, and whom it waits for').run(show),
    new KvCommand(
      'abort',
      'give up the member change, as long as data is only copied ahead',
    ).action((_: unknown, self: KvCommand) => run(self, { kind: 'abort', absent: [] })),
    new KvCommand(
      'rescue',
      'go on without members that are gone for ever; acknowledged writes may be lost',
    )
      .requiredOption('--lost <nodes>', 'for example n2,n3', listArgument)
      .option('--yes', 'do it; without this, only say what may be lost')
      .details('\nAll other members must run. Never start the lost ones again with their folders.')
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
        'do not wait for these members: they are down, and no client reaches them',
      )
        .argParser(listArgument)
        .default([], 'none'),
    )
    .option('--dry-run', 'only check the change, and say what it would do')
    .details(
      '\nThe change goes on if this command is interrupted. Type it again to see the progress.',
    );
}

async function run(command: KvCommand, change: MemberChange): Promise<void> {
  const settings = settingsOf(command);
  const { dryRun, yes } = command.opts<Flags>();
  const client = new ChangeClient(settings);
  const view = new ChangeView();
  try {
    const { listVersion, step, members } = await client.progress(true);
    for (const warning of warningsBefore(change, members, settings)) note(`warning: ${warning}`);
    if (dryRun || (change.kind === 'rescue' && !yes)) {
      const begun = await client.begin(change, true);
      await print(settings, begun, linesOf(begun));
      if (!dryRun) throw usageError('nothing was changed', 'To go on, add --yes.');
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

class ChangeView implements ChangeWatcher {
  #bar: Progress | undefined;
  readonly #shown = { verb: 'copied ahead', items: 'records', total: 0 };
  #waits = '';
  #tellAtMs = Infinity;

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
  const idle = [`No change is under way. ${membersLine(progress)}`];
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
  return `waiting for ${node}: ${reason}${silent ? `. Start it. Or, if it is down and no client reaches it, repeat the change with --absent ${node}` : ''}`;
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
  const few = warnOfFewReplicas(end.members.length, end.replication);
  if (few !== undefined) yield `warning: ${few}`;
  const unzoned = idsOf(end.members.filter(({ zone }) => zone === 'default'));
  if (identity && change.kind === 'add' && unzoned.length < end.members.length)
    for (const id of idsOf(change.nodes).filter((one) => unzoned.includes(one)))
      yield `warning: ${id} is in the zone "default". To move it: kvctl cluster zone ${id} ZONE`;
  if (end.members.length > 1) yield* end.withoutSeeds.map(seedsWarning);
  const isOfOne = change.kind === 'remove' || change.kind === 'replace';
  for (const id of change.kind === 'rescue' ? change.lost : isOfOne ? [change.id] : []) {
    yield change.kind === 'rescue'
      ? `Never start ${id} again with its data folder.`
      : `${id} is no longer needed, and neither is its data folder.`;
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
