import { below, someValue } from './draws.js';

/** Far more than a compressor looks back, so no document is compressed against its own copy. */
const POOL_BYTES = 8 * 1024 * 1024;
const STATES = ['ordered', 'packed', 'shipped', 'returned'];
const WORDS =
  `black blue bottle cable case charger classic compact cotton cover desk filter frame glass
  green holder jacket kitchen lamp large leather light medium outdoor paper portable red set shelf
  shirt small soft stand steel table towel travel white wireless wool`.split(/\s+/);

const pools = new Map<number, readonly Buffer[]>();

/** Orders in JSON, each of exactly this size. Snappy shrinks 4 KiB to 45 %, and 16 KiB to 35 %. */
export function documentsOf(bytes: number): readonly Buffer[] {
  let pool = pools.get(bytes);
  if (pool === undefined) {
    pool = Array.from({ length: Math.ceil(POOL_BYTES / bytes) }, () => drawOrder(bytes));
    pools.set(bytes, pool);
  }
  return pool;
}

function drawOrder(bytes: number): Buffer {
  const order = {
    id: someValue(18).toString('hex'),
    customer: { id: below(1e7), email: `${drawWords(2, '.')}@example.com` },
    createdAt: drawTime(),
    items: [] as object[],
    note: '',
  };
  let left = bytes - JSON.stringify(order).length;
  for (let item = drawItem(); JSON.stringify(item).length < left; item = drawItem()) {
    order.items.push(item);
    left -= JSON.stringify(item).length + 1;
  }
  order.note = drawWords(left + 1, ' ').slice(0, bytes - JSON.stringify(order).length);
  return Buffer.from(JSON.stringify(order));
}

function drawItem(): object {
  return {
    sku: below(2 ** 32).toString(16),
    name: drawWords(3, ' '),
    description: drawWords(8, ' '),
    quantity: 1 + below(5),
    price: { amount: below(50_000) / 100, currency: 'EUR' },
    state: STATES[below(STATES.length)],
    updatedAt: drawTime(),
  };
}

function drawWords(count: number, separator: string): string {
  return Array.from({ length: count }, () => WORDS[below(WORDS.length)]).join(separator);
}

function drawTime(): string {
  return new Date(Date.UTC(2025, 0) + below(365 * 86_400_000)).toISOString();
}
