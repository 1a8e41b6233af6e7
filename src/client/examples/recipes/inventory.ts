// An inventory that never oversells. The stock count and the reservations share one key, so they
// change atomically. Reserving again for the same order changes nothing, which makes retries safe.

import { json, type Kv } from 'quorate';

export function inventory(kv: Kv<string>) {
  const stock = kv.namespace('stock/').withCodec(json<{ left: number; orders: string[] }>());
  return {
    create: (item: string, left: number) =>
      stock.cas(item, { expect: 'absent' }, { left, orders: [] }),
    async reserve(item: string, order: string) {
      const { value } = await stock.atomic(item, (held) => {
        if (held === undefined || held.left === 0 || held.orders.includes(order)) return held;
        return { left: held.left - 1, orders: [...held.orders, order] };
      });
      return value?.orders.includes(order) ?? false;
    },
  };
}
