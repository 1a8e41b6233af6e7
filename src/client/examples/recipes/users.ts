// A unique secondary index. Each transaction updates the user and the index by email address
// together, which keeps them consistent and makes addresses unique.

import { json, textCodec, type Kv } from 'quorate';

export function users(kv: Kv<string>) {
  const byId = kv.namespace('user/').withCodec(json<{ name: string; email: string }>());
  const idByEmail = kv.namespace('user-by-email/').withCodec(textCodec);
  return {
    register: (id: string, name: string, email: string) =>
      byId.transaction(async (tx) => {
        const owner = await tx.in(idByEmail).get(email);
        if (owner === id) return; // already registered, so the call is safe to repeat
        if (owner !== undefined) throw new Error(`${email} is taken`);
        if ((await tx.get(id)) !== undefined) throw new Error(`${id} exists`);
        tx.put(id, { name, email });
        tx.in(idByEmail).put(email, id);
      }),
    changeEmail: (id: string, from: string, to: string) =>
      byId.transaction(async (tx) => {
        const [user, owner] = await Promise.all([tx.get(id), tx.in(idByEmail).get(to)]);
        if (user?.email !== from) throw new Error(`${id} does not have ${from}`);
        if (owner !== undefined) throw new Error(`${to} is taken`);
        tx.put(id, { ...user, email: to });
        tx.in(idByEmail).delete(from);
        tx.in(idByEmail).put(to, id);
      }),
    remove: (id: string) =>
      byId.transaction(async (tx) => {
        const user = await tx.get(id);
        if (user === undefined) return;
        tx.delete(id);
        tx.in(idByEmail).delete(user.email);
      }),
    find: (email: string) =>
      byId.transaction(async (tx) => {
        const id = await tx.in(idByEmail).get(email);
        return id === undefined ? undefined : tx.get(id);
      }),
  };
}
