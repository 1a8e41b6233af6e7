// The rules of `kvctl doctor` for a node that listens only on a loopback address, because its host
// name resolves to that address on its own machine. A kvctl on that machine reaches the node, and
// reads the problem from its status (`checkLoopback`). From any other machine, the node seems not
// to be running, so kvctl can only suggest the cause (`suggestLoopbackCause`).

import { isMachineName, parseHostPort } from '../../../src/core/cluster/host-port.js';
import type { RespondingMember } from '../cluster-status.js';
import type { Finding } from '../verdict.js';

export function* checkLoopback({ id, report }: RespondingMember): Iterable<Finding> {
  const address = parseHostPort(report.conditions.loopbackAddress);
  if (address === undefined) return;
  yield {
    trouble: 'loopback-only',
    node: id,
    fails: true,
    sentence: `${id} listens only on ${address.host}:${address.port}, because its host name resolves to that loopback address on its machine. Other machines cannot connect.`,
    advice: `${formatRemedy(address.port)}, or correct the name in /etc/hosts first.`,
  };
}

/**
 * Returns advice for an address that refuses connections, if its host name could resolve to a
 * loopback address on the node's machine.
 */
export function suggestLoopbackCause(refusingAddress: string): string | undefined {
  const address = parseHostPort(refusingAddress);
  if (address === undefined || !isMachineName(address.host)) return undefined;
  return `If it is running, look for node.loopback-only in its log: its /etc/hosts may map ${address.host} to a loopback address such as 127.0.1.1. ${formatRemedy(address.port)}.`;
}

function formatRemedy(port: number): string {
  return `Restart it with --listen IP:${port}, where IP is its machine's network address`;
}
