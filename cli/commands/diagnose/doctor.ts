// `kvctl doctor` samples the status of every node twice, and applies the rules in `admin/findings`
// to the result. It prints a one-line verdict on the cluster's health, and then each finding (a
// problem, with advice).

import { setTimeout as sleep } from 'node:timers/promises';
import { KvError } from '../../../src/core/errors.js';
import { MAX_TIMEOUT_MS } from '../../../src/core/limits.js';
import { reservedKey } from '../../../src/core/reserved-keys.js';
import type { UnaryClient } from '../../../src/wire/client/unary-client.js';
import { printable } from '../../output/byte-text.js';
import { reportNodes } from '../../admin/node-reports.js';
import { isJson, note, printView } from '../../output/output.js';
import type { Settings } from '../../options/settings.js';
import { findingsOf } from '../../admin/findings/findings.js';
import { running, type SeenMember } from '../../admin/look.js';
import { describeOutdatedSettings, isLocalCluster } from '../../admin/findings/setting-findings.js';
import { verdictOf, type Finding } from '../../admin/verdict.js';
import { asKvError, EXIT } from '../../output/failure.js';
import { KvCommand } from '../../options/kv-command.js';
import type { Tolerance } from '../../../src/core/cluster/fault-tolerance.js';
import { describeTradeOffs, isAboutLayout } from '../../admin/findings/layout-risks.js';
import { reportLiveTolerance } from '../../admin/tolerance/unavailable-nodes.js';

const BETWEEN_LOOKS_MS = 1_000;
/** The minimum time that a node gets to return its status, unless --timeout is given. */
const ANSWER_WITHIN_MS = 3_000;
/**
 * On a machine that is short of CPU, handshakes are slow too. So the default timeout is at least
 * this many times what kvctl took to start.
 */
const START_TIMES = 4;

interface Diagnosis {
  readonly verdict: string;
  readonly findings: readonly Finding[];
  /** What could not be examined, or is harmless here. */
  readonly notes: readonly string[];
  readonly faultTolerance: readonly Tolerance[];
}

interface Flags {
  readonly quiet?: true;
  readonly probe?: true;
  readonly acceptLayout?: true;
}

export function doctorCommand(): KvCommand {
  return new KvCommand('doctor', 'diagnose cluster problems and suggest fixes')
    .option('--quiet', 'print nothing if there are no findings (useful in cron)')
    .option('--probe', 'also write, read and delete a hidden key through every node')
    .option('--accept-layout', 'suppress findings about the zone layout and replication factor')
    .details(
      '\nExit codes: 0 no findings, 1 a problem needs attention, 5 something is failing now.',
    )
    .run(async (settings, options: Flags, command: KvCommand) => {
      const { output, timeoutMs } = settings;
      const isDefault = command.getOptionValueSourceWithGlobals('timeout') === 'default';
      // `performance.now()` is the time since this process started.
      const scaledMs = Math.min(Math.round(START_TIMES * performance.now()), MAX_TIMEOUT_MS);
      const statusTimeoutMs = isDefault ? Math.max(ANSWER_WITHIN_MS, scaledMs) : timeoutMs;
      const found = await diagnose({ ...settings, statusTimeoutMs }, options.probe);
      const findings = found.findings.filter(
        (each) => !(options.acceptLayout && isAboutLayout(each)),
      );
      const diagnosis = { ...found, findings };
      if (findings.length > 0) {
        process.exitCode = findings.some(({ fails }) => fails) ? EXIT.unavailable : EXIT.error;
      } else if (options.quiet) return;
      await printView(output, diagnosis, diagnosisText(diagnosis));
      if (!isJson(output)) for (const line of diagnosis.notes) note(printable(line));
    });
}

/**
 * Samples all members twice, a second apart, and derives the findings. Rejects with UNAVAILABLE if
 * no endpoint responds.
 */
export async function diagnose(given: Settings, probes = false): Promise<Diagnosis> {
  const settings = { ...given, timeoutMs: Math.max(given.timeoutMs, given.statusTimeoutMs) };
  const told = new Map<string, Pick<SeenMember, 'welcome' | 'slow'>>();
  const slowErrors: KvError[] = [];
  const keepError = (error: unknown) => void slowErrors.push(asKvError(error));
  const probed = new Map<string, KvError | undefined>();
  const { cluster, nodes } = await reportNodes(settings, async (client, { nodeId, load }) => {
    const pause = sleep(BETWEEN_LOOKS_MS);
    const welcome = await client.describe();
    told.set(nodeId, { welcome, slow: load && (await client.slow().catch(keepError)) });
    if (load && probes) probed.set(nodeId, await probe(client, nodeId).catch(asKvError));
    await pause;
  }).catch((cause: unknown) => {
    if (!(cause instanceof KvError) || cause.code !== 'TIMED_OUT') throw cause;
    throw new KvError('UNAVAILABLE', cause.message, { cause });
  });
  const look = { cluster, nodes: nodes.map((node) => ({ ...node, ...told.get(node.id) })) };
  const notes = running(look)
    .filter(({ report }) => !report.load)
    .map(({ id, report }) => `${id} runs ${report.release}, which cannot tell about its load.`);
  for (const { id, reason, isOutOfReach } of nodes)
    if (isOutOfReach) notes.push(`${id} was not examined: ${reason}.`);
  if (isLocalCluster(look) && running(look).some(({ report }) => report.conditions?.unsafeFaults))
    notes.push('This local cluster runs with --unsafe-faults, so that you can try failures.');
  if (slowErrors.some(({ code }) => code === 'FORBIDDEN')) {
    notes.push('Hot keys and the addresses of clients are left out: they need the role admin.');
  }
  notes.push(...describeTradeOffs(look), ...describeOutdatedSettings(look));
  const findings = [...findingsOf(look), ...failedProbes(probed)].map((each) => ({
    ...each,
    fails: each.fails ?? false,
  }));
  return { verdict: verdictOf(look), findings, notes, faultTolerance: reportLiveTolerance(look) };
}

export function diagnosisText({ verdict, findings }: Omit<Diagnosis, 'faultTolerance'>): string {
  const lines = findings.flatMap(({ sentence, advice, because }) => {
    const indent = because === undefined ? '  ' : '    ';
    return [`${indent}${sentence}`, `${indent}  -> ${advice}`];
  });
  if (lines.length === 0) lines.push('Nothing found.');
  return `${[verdict, ...lines].map(printable).join('\n')}\n`;
}

function failedProbes(probed: Map<string, KvError | undefined>): Finding[] {
  return [...probed].flatMap(([node, error]) => {
    if (error === undefined) return [];
    if (error.code === 'FORBIDDEN')
      throw new KvError('FORBIDDEN', '--probe needs the right to write all keys');
    const sentence = `A request through ${node} failed: ${error.message}`;
    return { trouble: 'probe-failed', node, fails: true, sentence, advice: error.advice };
  });
}

/**
 * Writes, reads and deletes a reserved key through one node. A concurrent probe may overwrite the
 * key, so the read also accepts a later version.
 */
async function probe(client: UnaryClient, nodeId: string): Promise<undefined> {
  const key = reservedKey(`probe/${nodeId}`);
  const { version } = await client.put(key, Buffer.from('probe'), { ttlMs: 60_000 });
  await client.get(key, version && { minVersion: version });
  await client.delete(key);
}
