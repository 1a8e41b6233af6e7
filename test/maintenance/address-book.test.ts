import { expect, test } from 'vitest';
import type { Rumour } from '../../src/core/cluster/membership.js';
import { NO_ADDRESS } from '../../src/core/members/addresses.js';
import { Layout } from '../../src/core/members/layout.js';
import { firstList } from '../../src/core/members/member-list.js';
import { AddressBook } from '../../src/maintenance/members/address-book.js';
import type { LocalReplica } from '../../src/replica/local-replica.js';

type Addresses = Readonly<Record<string, string>>;

const OLD = { n1: 'old-1:7101', n2: 'old-2:7101', n3: 'old-3:7101' };
const NEW = { n1: 'new-1:7101', n2: 'new-2:7101', n3: 'new-3:7101' };

const membersAt = (addresses: Addresses) =>
  Object.entries(addresses).map(([id, address]) => ({ id, address, zone: 'default' }));
const rumoursOf = (addresses: Addresses): Rumour[] =>
  membersAt(addresses).map(({ id, address }) => ({
    nodeId: id,
    address,
    generation: 1,
    status: 'alive',
  }));

/** The folder of n1, with the old addresses in its member list. Returns what starts n1 on it. */
function folder(): (given: Addresses, listensAt?: string) => Promise<AddressBook> {
  const layout = new Layout(firstList({ members: membersAt(OLD), replication: 3 }));
  let stored: Uint8Array | undefined;
  const replica = {
    list: { layout },
    loadMeta: async () => stored,
    async saveMeta(_key: Uint8Array, value: Uint8Array) {
      stored = value;
    },
  } as unknown as LocalReplica;
  return async (given, listensAt = given['n1'] ?? '') => {
    const address = given['n1'] ?? listensAt;
    const settings = { node: 'n1', address, listensAt, given: membersAt(given) };
    const book = await AddressBook.load(replica, settings);
    book.follow(layout);
    return book;
  };
}

test('a changed setting wins over the folder, and one that is only stale does not', async () => {
  const start = folder();
  (await start(OLD)).moved('n2', NEW.n2);
  const book = await start({ ...OLD, n3: NEW.n3 });
  expect([book.addressOf('n2'), book.addressOf('n3')]).toEqual([NEW.n2, NEW.n3]);
});

test('a node with only new addresses ignores seeds that know only the old ones, also after a restart', async () => {
  const start = folder();
  await start(OLD);
  for (const book of [await start(NEW), await start(NEW)]) {
    expect(book.distrusts(OLD.n2, rumoursOf(OLD))).toBe(true);
    expect(book.distrusts(OLD.n2, rumoursOf({ ...OLD, n3: NEW.n3 }))).toBe(false);
  }
});

test('a node that has only seeds believes them, also after it has found another one that has moved', async () => {
  const start = folder();
  await start({}, OLD.n1);
  const book = await start({}, NEW.n1);
  expect(book.addressOf('n3')).toBe(NO_ADDRESS);
  book.moved('n2', NEW.n2);
  expect(book.distrusts(OLD.n3, rumoursOf(OLD))).toBe(false);
});

test('a node that listens elsewhere withholds its unchanged address until a member accepts it', async () => {
  const start = folder();
  await start(OLD);
  expect((await start(OLD, NEW.n1)).isConfirmed('n1')).toBe(false);
  const restarted = await start(OLD, NEW.n1);
  expect(restarted.isConfirmed('n1')).toBe(false);
  restarted.confirm('n2');
  expect(Object.keys(OLD).filter((id) => restarted.isConfirmed(id))).toEqual(['n1', 'n2']);
});
