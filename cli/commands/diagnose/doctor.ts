// `kvctl doctor` samples the status of every node twice, and applies the rules in `admin/findings`
// to the result. It prints a one-line verdict on the cluster's health, and then each finding (a
// problem, with advice).

import { setTimeout as sleep } from 'node:timers/promises';
import { ACCESS_KEY, decodeAccessIfValid } from '../../../src/core/access/access-record.js';
import { KvError } from '../../../src/core/errors.js';
import { MAX_TIMEOUT_MS } from '../../../src/core/limits.js';
import { reservedKey } from '../../../src/core/reserved-keys.js';
import type { UnaryClient } from '../../../src/wire/client/unary-client.js';
import { printable } from '../../output/byte-text.js';
import { fetchClusterStatus } from '../../admin/node-reports.js';
import { describeDatedRevocations } from '../../admin/access/dated-revocations.js';
import { describeUpgrade } from '../../admin/upgrade-view.js';
import { isJson, note, printView } from '../../output/output.js';
import type { Settings } from '../../options/settings.js';
import { collectFindings } from '../../admin/findings/findings.js';
import { suggestLoopbackCause } from '../../admin/findings/loopback-findings.js';
import { fetchGroupNotes, listPartitionNotes } from '../../admin/findings/partition-findings.js';
import { listResponding, type ObservedMember } from '../../admin/cluster-status.js';
import { describeOutdatedSettings, isLocalCluster } from '../../admin/findings/setting-findings.js';
import { computeVerdict, type Finding } from '../../admin/verdict.js';
import { requireKvError, EXIT } from '../../output/failure.js';
import { KvCommand } from '../../options/kv-command.js';
import { describeTradeOffs, isAboutLayout } from '../../admin/findings/layout-risks.js';
import { describeWaitingStops } from '../../admin/tolerance/stop-turn.js';
import { reportLiveTolerance, type LiveTolerance } from '../../admin/tolerance/availability.js';

const SAMPLE_INTERVAL_MS = 1_000;
/** The minimum time that a node gets to return its status, unless --timeout is given. */
const MIN_STATUS_TIMEOUT_MS = 3_000;
/**
 * On a machine that is short of CPU, handshakes are slow too. So the default timeout is at least
 * this many times what kvctl took to start.
 */
const STARTUP_TIME_FACTOR = 4;

interface Diagnosis {
  readonly verdict: string;
  readonly findings: readonly Finding[];
  /** What could not be examined, or is harmless here. */
  readonly notes: readonly string[];
  readonly faultTolerance: readonly LiveTolerance[];
}

interface DoctorFlags {
  readonly quiet?: true;
  readonly probe?: true;
  readonly acceptLayout?: true;
}

export function doctorCommand(): KvCommand {
  return new KvCommand('doctor', 'diagnose cluster problems and suggest fixes')
    .option('--quiet', 'print nothing if there are no findings (useful in cron)')
    .option('--probe', 'also write, read and delete a hidden key through every node')
    .option(
      '--accept-layout',
      'suppress findings about zones, cells, replicas and uneven partitions',
    )
    .details(
      '\nExit codes: 0 no findings, 1 a problem needs attention, 5 something is failing now.',
    )
    .run(async (settings, options: DoctorFlags, command: KvCommand) => {
      const { output, timeoutMs } = settings;
      const isDefaultTimeout = command.getOptionValueSourceWithGlobals('timeout') === 'default';
      // `performance.now()` is the time since this process started.
      const scaledMs = Math.min(
        Math.round(STARTUP_TIME_FACTOR * performance.now()),
        MAX_TIMEOUT_MS,
      );
      const statusTimeoutMs = isDefaultTimeout
        ? Math.max(MIN_STATUS_TIMEOUT_MS, scaledMs)
        : timeoutMs;
      const unfiltered = await diagnose({ ...settings, statusTimeoutMs }, options.probe);
      const findings = unfiltered.findings.filter(
        (each) => !(options.acceptLayout && isAboutLayout(each)),
      );
      const diagnosis = { ...unfiltered, findings };
      if (findings.length > 0) {
        process.exitCode = findings.some(({ fails }) => fails) ? EXIT.unavailable : EXIT.error;
      } else if (options.quiet) return;
      await printView(output, diagnosis, formatDiagnosis(diagnosis));
      if (!isJson(output)) for (const line of diagnosis.notes) note(printable(line));
    });
}

/**
 * Samples all members twice, a second apart, and derives the findings. Rejects with UNAVAILABLE if
 * no endpoint responds.
 */
export async function diagnose(baseSettings: Settings, shouldProbe = false): Promise<Diagnosis> {
  const settings = {
    ...baseSettings,
    timeoutMs: Math.max(baseSettings.timeoutMs, baseSettings.statusTimeoutMs),
  };
  const detailsByNode = new Map<string, Pick<ObservedMember, 'welcome' | 'slow'>>();
  // Errors of the `slow` call, which returns a node's slow requests, hot keys and busiest clients.
  const slowReportErrors: KvError[] = [];
  const recordSlowReportError = (error: unknown) =>
    void slowReportErrors.push(requireKvError(error));
  const probeErrors = new Map<string, KvError | undefined>();
  let revocationNotes: Promise<string[]> | undefined;
  const { cluster, nodes } = await fetchClusterStatus(
    settings,
    // Runs on each node between its two status calls.
    async (client, { nodeId, state, access }) => {
      const pause = sleep(SAMPLE_INTERVAL_MS);
      const welcome = await client.describe();
      detailsByNode.set(nodeId, {
        welcome,
        slow: await client.slow().catch(recordSlowReportError),
      });
      if (settings.identity !== undefined && state === 'serving' && access?.version)
        await (revocationNotes ??= fetchRevocationNotes(client));
      if (shouldProbe) probeErrors.set(nodeId, await probe(client, nodeId).catch(requireKvError));
      await pause;
    },
  ).catch((cause: unknown) => {
    throw cause instanceof KvError ? explainNoAnswer(cause, settings.endpoints) : cause;
  });
  const status = {
    cluster,
    nodes: nodes.map((node) => ({ ...node, ...detailsByNode.get(node.id) })),
    groupNotes: await fetchGroupNotes(settings, { cluster, nodes }),
  };
  const notes: string[] = [];
  if (
    isLocalCluster(status) &&
    listResponding(status).some(({ report }) => report.conditions.unsafeFaults)
  )
    notes.push('This local cluster runs with --unsafe-faults, so that you can inject faults.');
  if (slowReportErrors.some(({ code }) => code === 'FORBIDDEN')) {
    notes.push('Hot keys and client addresses are omitted: they require the admin role.');
  }
  // Add the next step of an unfinished upgrade. The first line, which only lists the supported
  // features, is dropped.
  notes.push(...describeUpgrade(nodes).slice(1));
  notes.push(
    ...describeWaitingStops(status),
    ...describeTradeOffs(status),
    ...listPartitionNotes(status),
    ...describeOutdatedSettings(status),
    ...((await revocationNotes) ?? []),
  );
  const findings = [...collectFindings(status), ...toProbeFindings(probeErrors)].map((each) => ({
    ...each,
    fails: each.fails ?? false,
  }));
  const faultTolerance = reportLiveTolerance(status);
  return { verdict: computeVerdict(status, faultTolerance), findings, notes, faultTolerance };
}

/** Reads at ONE, so that a lost quorum does not delay the diagnosis. */
async function fetchRevocationNotes(client: UnaryClient): Promise<string[]> {
  try {
    const { value } = await client.get(ACCESS_KEY, { consistency: 'ONE' });
    return describeDatedRevocations(decodeAccessIfValid(value)?.revoked ?? new Map());
  } catch (error) {
    return [`The revocations were not examined: ${requireKvError(error).message}`];
  }
}

/**
 * Adapts the error for the case that no endpoint responds. A node that refuses connections may be
 * running, but listen only on a loopback address, so the advice mentions that.
 */
function explainNoAnswer(cause: KvError, endpoints: readonly string[]): KvError {
  const { code, message, node } = cause;
  if (code === 'TIMED_OUT') return new KvError('UNAVAILABLE', message, { cause });
  const adviceIfRunning = endpoints.map(suggestLoopbackCause).find(Boolean);
  if (adviceIfRunning === undefined || !message.includes('connection refused')) return cause;
  const advice = `Check the address, and that the node has been started. ${adviceIfRunning} On that machine, use the IP in --endpoints too.`;
  return new KvError(code, message, { cause, advice, ...(node !== undefined && { node }) });
}

export function formatDiagnosis({ verdict, findings }: Omit<Diagnosis, 'faultTolerance'>): string {
  const lines = findings.flatMap(({ sentence, advice, because }) => {
    // A finding that another node's failure caused (`because`) is indented below its cause.
    const indent = because === undefined ? '  ' : '    ';
    return [`${indent}${sentence}`, `${indent}  -> ${advice}`];
  });
  if (lines.length === 0) lines.push('No problems found.');
  return `${[verdict, ...lines].map(printable).join('\n')}\n`;
}

function toProbeFindings(probeErrors: Map<string, KvError | undefined>): Finding[] {
  return [...probeErrors].flatMap(([node, error]) => {
    if (error === undefined) return [];
    if (error.code === 'FORBIDDEN')
      throw new KvError('FORBIDDEN', '--probe requires permission to write all keys');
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
  // The TTL removes the key if the delete is never reached.
  const { version } = await client.put(key, Buffer.from('probe'), { ttlMs: 60_000 });
  await client.get(key, version && { minVersion: version });
  await client.delete(key);
}
