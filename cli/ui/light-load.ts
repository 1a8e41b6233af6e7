import { randomInt } from 'node:crypto';
import { listResponding } from '../admin/cluster-status.js';
import { withNode } from '../admin/node-reports.js';
import type { ClusterPoller } from './cluster-poller.js';

const SEND_INTERVAL_MS = 20;
const MAX_IN_FLIGHT = 100;
const KEY_COUNT = 200;
const TTL_MS = 600_000;

/**
 * Generates demo traffic so that the web console's charts have something to show: 50 gets and puts
 * per second at QUORUM, spread over the nodes. It sends nothing unless a page is polling.
 */
export class LightLoad {
  #timer: NodeJS.Timeout | undefined;
  #inFlight = 0;
  #requestNumber = 0;

  constructor(private readonly poller: ClusterPoller) {}

  get isOn(): boolean {
    return this.#timer !== undefined;
  }

  setEnabled(on: boolean): void {
    clearInterval(this.#timer);
    this.#timer = on ? setInterval(() => this.#send(), SEND_INTERVAL_MS) : undefined;
  }

  #send(): void {
    // There is no status if no page has polled recently.
    const { current: status, settings } = this.poller;
    const nodes = status ? listResponding(status) : [];
    const node = nodes[++this.#requestNumber % nodes.length];
    if (node === undefined || this.#inFlight >= MAX_IN_FLIGHT) return;
    const key = Buffer.from(`demo/load/${String(randomInt(KEY_COUNT)).padStart(3, '0')}`);
    const value = Buffer.from(JSON.stringify({ request: this.#requestNumber, through: node.id }));
    this.#inFlight++;
    withNode<unknown>(node.endpoint, settings, (client) =>
      randomInt(2) === 0 ? client.get(key) : client.put(key, value, { ttlMs: TTL_MS }),
    )
      // The nodes count failures, and the page shows them.
      .catch(() => {})
      .finally(() => this.#inFlight--);
  }
}
