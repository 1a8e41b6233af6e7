import { json, textCodec, type Kv } from 'quorate';

export function users(kv: Kv<string>) {
  const byId = kv.namespace('user/').withCodec(json<{ name: string; email: string }>());
  const idByEmail = kv.namespace('user-by-email/').withCodec(textCodec);
  const indexOf = (email: string) => [idByEmail, email] as const;
  return {
    register: (id: string, name: string, email: string) =>
      byId.atomic([id, indexOf(email)], ([user, owner = id]) => {
        if (owner !== id) throw new Error(`${email} is taken`);
        if (user !== undefined && user.email !== email) throw new Error(`${id} exists`);
        return [user ?? { name, email }, id];
      }),
    changeEmail: (id: string, from: string, to: string) =>
      byId.atomic([id, indexOf(from), indexOf(to)], ([user, , owner]) => {
        if (user?.email !== from) throw new Error(`${id} does not have ${from}`);
        if (owner !== undefined) throw new Error(`${to} is taken`);
        return [{ ...user, email: to }, undefined, id];
      }),
    async find(email: string) {
      const id = await idByEmail.get(email);
      const user = id === undefined ? undefined : await byId.get(id);
      // The address may have changed between the two reads.
      return user?.email === email ? user : undefined;
    },
  };
}
