// `kvctl cluster init` creates a cluster from nodes with empty folders. The node that gets the call
// decides whether that is safe (src/maintenance/bootstrap/cluster-init.ts).

import { setTimeout as sleep } from 'node:timers/promises';
import { KvError } from '../../../src/core/errors.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import { createClusterExistsError } from '../../../src/core/cluster/init-messages.js';
import type { Welcome } from '../../../src/io/messages/link.js';
import { fetchClusterStatus, fetchWelcome, withNode } from '../../admin/node-reports.js';
import { KvCommand } from '../../options/kv-command.js';
import { waitArgument, type Settings } from '../../options/settings.js';
import { printable } from '../../output/byte-text.js';
import { CommandFailure, EXIT, markIfPartial, requireKvError } from '../../output/failure.js';
import { isJson, note, printView } from '../../output/output.js';

const DEFAULT_WAIT_MS = 60_000;
const POLL_MS = 250;
/** The node first queries its seeds, which takes 2 s if one is down. */
const MIN_CALL_TIMEOUT_MS = 10_000;

export function initCommand(): KvCommand {
  return new KvCommand('init', 'create a new, empty cluster from nodes that have no data')
    .option(
      '--wait <duration>',
      'wait up to this long for all initial members to start (default: 1m)',
      waitArgument,
    )
    .details(
      `
Run it once, after starting the nodes for the first time. Never put it in a script that runs at each
start: nodes whose volumes are not mounted look the same as new ones.

It returns when all members are serving. With TLS, it needs an admin identity. Nodes without TLS
whose members and seeds are all on loopback addresses initialize themselves.

Exit codes:
  0  the cluster was created
  4  the cluster already exists, and nothing was changed
  5  a member did not respond in time; it is safe to run the command again

Examples:
  kvctl cluster init --identity prod/admin.pem
  kvctl cluster init --endpoints db1:7101 --wait 10m`,
    )
    .run(async (settings, { wait = DEFAULT_WAIT_MS }: { readonly wait?: number }) => {
      await retryWhileUnavailable(settings, wait, () => initialize(settings)).catch(throwRefusal);
      const { clusterName, members } = await retryWhileUnavailable(settings, DEFAULT_WAIT_MS, () =>
        requireAllServing(settings),
      ).catch(throwNotServing);
      const view = { cluster: clusterName, members: idsOf(members) };
      const sentence = `Created the cluster ${clusterName} with ${view.members.join(', ')}.`;
      const text = settings.output === 'raw' ? clusterName : sentence;
      await printView(settings.output, view, `${printable(text)}\n`);
    });
}

/** Calls one of the endpoints, unless any of them belongs to a cluster already. */
async function initialize(settings: Settings): Promise<void> {
  const responses = await Promise.all(
    settings.endpoints.map(async (endpoint) => {
      const welcome = await withNode(endpoint, settings, (node) => node.describe()).catch(
        requireKvError,
      );
      return welcome instanceof KvError ? [] : [{ endpoint, welcome }];
    }),
  );
  const nodes = responses.flat();
  const existing = nodes.find(({ welcome }) => welcome.clusterIdentity)?.welcome;
  if (existing !== undefined) throw createClusterExistsError(`${existing.nodeId} belongs to it`);
  const [first] = nodes;
  if (first === undefined) {
    // This throws with each endpoint's reason, unless one has just started.
    await fetchWelcome(settings);
    return initialize(settings);
  }
  const timeoutMs = Math.max(settings.timeoutMs, MIN_CALL_TIMEOUT_MS);
  await withNode(first.endpoint, { ...settings, timeoutMs }, (node) => node.initialize());
}

async function requireAllServing(settings: Settings): Promise<Welcome> {
  const { cluster, nodes } = await fetchClusterStatus(settings);
  const waiting = nodes.find(({ report }) => report?.state !== 'serving');
  if (waiting === undefined) return cluster;
  const { id, report, reason } = waiting;
  throw new KvError('UNAVAILABLE', `${id} is not serving: ${report?.reason ?? reason}`);
}

/** Repeats `attempt` while it fails without effect. Prints each reason that lasts two attempts. */
async function retryWhileUnavailable<T>(
  settings: Settings,
  waitMs: number,
  attempt: () => Promise<T>,
): Promise<T> {
  const deadlineMs = performance.now() + waitMs;
  let [previous, printed] = ['', ''];
  for (;;) {
    const result = await attempt().catch(requireKvError);
    if (!(result instanceof KvError)) return result;
    if (!result.retryable || result.outcome !== 'none' || performance.now() >= deadlineMs)
      throw result;
    const reason = result.message.replaceAll(/\n\s*/g, '; ');
    if (reason === previous && reason !== printed && !isJson(settings.output))
      note(printable(`waiting: ${(printed = reason)}`));
    previous = reason;
    await sleep(POLL_MS);
  }
}

/** Gives the refusal of an existing cluster an exit code of its own. */
function throwRefusal(error: unknown): never {
  if (!(error instanceof KvError) || error.code !== 'REFUSED') throw error;
  throw new CommandFailure(EXIT.conflict, error.code, error.message, error.advice);
}

function throwNotServing(error: unknown): never {
  const failure = new CommandFailure(
    EXIT.unavailable,
    'UNAVAILABLE',
    `the cluster was created, but ${requireKvError(error).message}`,
    'There is no need to repeat the command. See `kvctl cluster status`.',
  );
  throw markIfPartial(failure, /* mayHaveWritten */ true);
}
