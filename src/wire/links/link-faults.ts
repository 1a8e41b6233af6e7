import { NO_FAULT_SETTINGS, type FaultSettings } from '../messages/reports.js';

/**
 * Faults injected by an operator: a cut or slow network, or a wrong clock. They are checked for
 * every call, so that they can change at any time.
 */
export class InjectedFaults {
  settings: FaultSettings = NO_FAULT_SETTINGS;

  /** The delay before every answer and every call to another node. */
  get delayMs(): number {
    return this.settings.delayMs;
  }

  /** Whether to drop all calls and answers to this node. */
  dropsTo(nodeId: string): boolean {
    return this.settings.dropTo.includes(nodeId);
  }

  /** Whether to drop all calls and answers from this node. */
  dropsFrom(nodeId: string): boolean {
    return this.settings.dropFrom.includes(nodeId);
  }

  /** The faults in words, for `status`. */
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
