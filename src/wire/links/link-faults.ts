import { NO_FAULT_SETTINGS, type FaultSettings } from '../messages/reports.js';

/**
 * The faults that an operator has injected into this node for testing: a partitioned or slow
 * network, or a skewed clock. They are checked for every call, so they can change at any time.
 */
export class InjectedFaults {
  settings: FaultSettings = NO_FAULT_SETTINGS;

  /** The delay before every response, and before every call to another node. */
  get delayMs(): number {
    return this.settings.delayMs;
  }

  /** Returns whether to drop all calls and responses that are sent to the given node. */
  dropsTo(nodeId: string): boolean {
    return this.settings.dropTo.includes(nodeId);
  }

  /** Returns whether to drop all calls and responses that arrive from the given node. */
  dropsFrom(nodeId: string): boolean {
    return this.settings.dropFrom.includes(nodeId);
  }

  /** Describes each active fault, for the node's status report. Scripts match these labels. */
  describe(): string[] {
    const { dropTo, dropFrom, delayMs, skewMs } = this.settings;
    return [
      ...dropTo.map((node) => `sends nothing to ${node}`),
      ...dropFrom.map((node) => `hears nothing of ${node}`),
      ...(delayMs === 0 ? [] : [`delays by ${delayMs} ms`]),
      ...(skewMs === 0 ? [] : [`clock skewed by ${skewMs} ms`]),
    ];
  }
}

export type LinkFaults = Pick<InjectedFaults, 'delayMs' | 'dropsTo' | 'dropsFrom'>;

export const NO_FAULTS: LinkFaults = { delayMs: 0, dropsTo: () => false, dropsFrom: () => false };
