import type { NodeStatusReport } from '../../src/wire/messages/reports.js';
import { eventually } from './eventually.js';

/** The fields that both the Admin service and an embedded node report. */
interface Status {
  readonly state: string;
  readonly reason: string;
  readonly peers: readonly { readonly nodeId: string; readonly state: string }[];
  readonly conditions?: { readonly awaitsInit: boolean };
}

/** A real node, in this process or in another. */
export interface ObservedNode {
  readonly id: string;
  status(): Promise<Status>;
  /** Calls `Cluster.Init` as an admin. */
  initialize?(): Promise<void>;
  /** A wait fails at once if the node's process has exited. */
  readonly hasExited?: boolean;
  /** Shown if a wait fails. */
  readonly log?: string;
}

/**
 * Waits until the nodes are ready: each one serves, and sends requests to all of `peers`. They may
 * be only a part of their cluster. If it is new, this initializes it, as an operator would.
 */
export function untilReady(nodes: readonly ObservedNode[], peers = nodes): Promise<void> {
  return untilAll(nodes, async (report, node) => {
    const { id } = node;
    // The call is refused while a member is missing, and the next poll repeats it.
    if (report.conditions?.awaitsInit && node === nodes[0])
      return node.initialize?.().then(() => 'is initialized', String) ?? describeState(report);
    if (report.state !== 'serving') return describeState(report);
    const connected = report.peers.filter(({ state }) => state === 'connected');
    const missing = peers.filter(
      (other) => other.id !== id && !connected.some(({ nodeId }) => nodeId === other.id),
    );
    if (missing.length === 0) return undefined;
    return `is not connected to ${missing.map((other) => other.id).join(', ')}`;
  });
}

/** Waits until all the nodes report this state, for tests of nodes that cannot become ready. */
export function untilState(
  nodes: readonly ObservedNode[],
  state: NodeStatusReport['state'],
): Promise<void> {
  return untilAll(nodes, (report) => (report.state === state ? undefined : describeState(report)));
}

function describeState({ state, reason }: Status): string {
  return reason === '' ? `is ${state}` : `is ${state}: ${reason}`;
}

/** Polls until no node has a problem. Fails with the last problems, and the logs of those nodes. */
async function untilAll(
  nodes: readonly ObservedNode[],
  findProblem: (
    report: Status,
    node: ObservedNode,
  ) => Promise<string | undefined> | string | undefined,
): Promise<void> {
  const check = async (node: ObservedNode): Promise<string[]> => {
    const problem = await node.status().then(
      (report) => findProblem(report, node),
      (error: unknown) => `does not respond: ${String(error)}`,
    );
    return problem === undefined ? [] : [`${node.id} ${problem}\n${node.log ?? ''}`];
  };
  let problems: string[] = [];
  const isOver = async (): Promise<boolean> => {
    const hasExited = nodes.some((node) => node.hasExited);
    problems = (await Promise.all(nodes.map(check))).flat();
    return problems.length === 0 || hasExited;
  };
  // After a timeout, the problems say more than its error.
  await eventually('the nodes are as expected', isOver).catch(() => {});
  if (problems.length > 0) throw new Error(problems.join('\n'));
}
