// Pure helpers for the local cluster's fault injection. They compute the fault settings for network
// partitions, and parse the arguments of `skew` and `delay`. network.ts applies the settings.

import { EXIT } from '../cli/output/failure.js';
import { parseDurationMs } from '../cli/output/format.js';
import type { FaultSettings } from '../src/wire/messages/reports.js';
import { Problem } from './problem.js';

/** The peers to and from which one node drops messages during a network partition. */
export type DropRules = Pick<FaultSettings, 'dropTo' | 'dropFrom'>;

const MAX_SKEW_MS = 24 * 60 * 60 * 1_000;
const MAX_DELAY_MS = 60_000;

/**
 * Computes each node's drop rules for a network partition that cuts the `isolated` nodes off from
 * the `others`. If it is one-way, only messages to the `isolated` nodes are lost. Both sides get
 * rules, so that the partition persists if one node restarts and forgets its faults.
 */
export function computeDropRules(
  isolated: readonly string[],
  others: readonly string[],
  oneWay: boolean,
): ReadonlyMap<string, DropRules> {
  const rulesByNode = new Map<string, DropRules>();
  for (const id of isolated)
    rulesByNode.set(id, { dropTo: oneWay ? [] : others, dropFrom: others });
  for (const id of others)
    rulesByNode.set(id, { dropTo: isolated, dropFrom: oneWay ? [] : isolated });
  return rulesByNode;
}

export function withDropRules(faults: FaultSettings, rules: DropRules): FaultSettings {
  return {
    ...faults,
    dropTo: [...new Set([...faults.dropTo, ...rules.dropTo])],
    dropFrom: [...new Set([...faults.dropFrom, ...rules.dropFrom])],
  };
}

/** Removes partitions and delays. Clock skew is not a network fault, so it remains. */
export function withoutNetworkFaults(faults: FaultSettings): FaultSettings {
  return { ...faults, dropTo: [], dropFrom: [], delayMs: 0 };
}

/** Parses `+800ms`, `-2s`, `0ms` or `0`. The limit is a day in both directions. */
export function parseSkewMs(text: string): number {
  const match = /^([+-]?)(.+)$/.exec(text);
  const amountMs = match?.[2] === '0' ? 0 : parseDurationMs(match?.[2] ?? '');
  if (amountMs === undefined || amountMs > MAX_SKEW_MS) {
    throw new Problem(
      `skew: "${text}" must be an offset such as +800ms, -2s or 0ms, at most 24h.`,
      EXIT.usage,
    );
  }
  return match?.[1] === '-' && amountMs > 0 ? -amountMs : amountMs;
}

/** Parses `50ms`, `1s` or `0`. The limit is a minute, because no request waits longer. */
export function parseDelayMs(text: string): number {
  const amountMs = text === '0' ? 0 : parseDurationMs(text);
  if (amountMs === undefined || amountMs > MAX_DELAY_MS) {
    throw new Problem(
      `delay: "${text}" must be a duration such as 50ms or 1s, at most 60s; 0ms removes the delay.`,
      EXIT.usage,
    );
  }
  return amountMs;
}

export function formatSkew(skewMs: number): string {
  return `${skewMs < 0 ? '-' : '+'}${Math.abs(skewMs)} ms`;
}
