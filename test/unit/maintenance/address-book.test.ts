// Where n1 looks for the other members after it has moved, and whom it trusts. A node at a new
// address may run on a copy of another cluster's data folder, and must not disturb that cluster.
//
// `whyDistrusted(seed, updates)` returns why n1 distrusts a seed that sent this gossip, or
// undefined. `fallbackSeeds` are former addresses of members, at which a moved n1 asks. `whyCutOff`
// returns why n1 must not serve yet, with the setting that would help. `isAcceptedBy(id)` is false
// until that member has accepted n1 at its new address.

import { expect, test } from 'vitest';
import type { GossipUpdate } from '../../../src/core/cluster/membership.js';
import { NO_ADDRESS } from '../../../src/core/members/addresses.js';
import { Layout } from '../../../src/core/members/layout.js';
import { createInitialList } from '../../../src/core/members/member-list.js';
import { AddressBook } from '../../../src/maintenance/members/address-book.js';
import type { LocalReplica } from '../../../src/replica/local-replica.js';

type Addresses = Readonly<Record<string, string>>;

const OLD = { n1: 'old-1:7101', n2: 'old-2:7101', n3: 'old-3:7101' };
const NEW = { n1: 'new-1:7101', n2: 'new-2:7101', n3: 'new-3:7101' };

const membersAt = (addresses: Addresses) =>
  Object.entries(addresses).map(([id, address]) => ({ id, address, zone: 'default' }));
const updatesOf = (addresses: Addresses): GossipUpdate[] =>
  membersAt(addresses).map(({ id, address }) => ({
    nodeId: id,
    address,
    generation: 1,
    status: 'alive',
  }));

/**
 * Creates a data folder for n1, whose member list has the old addresses. Returns a function that
 * starts n1 on that folder, with the addresses that its settings give. A `trusted` folder is
 * started with --trust-folder, and a `damaged` one is being rebuilt.
 */
function createFolder(
  onSave?: () => void,
): (
  given: Addresses,
  listensAt?: string,
  seeds?: string[],
  condition?: 'intact' | 'trusted' | 'damaged',
) => Promise<AddressBook> {
  const layout = new Layout(createInitialList({ members: membersAt(OLD), replication: 3 }));
  let stored: Uint8Array | undefined;
  const replica = {
    memberList: { layout },
    loadMeta: async () => stored,
    async saveMeta(_key: Uint8Array, value: Uint8Array) {
      stored = value;
      onSave?.();
    },
  } as unknown as LocalReplica;
  return async (given, listensAt = given['n1'] ?? '', seeds = Object.values(OLD), condition) => {
    Object.assign(replica, {
      servingState: { state: condition === 'damaged' ? 'refilling' : 'waiting' },
    });
    const address = given['n1'] ?? listensAt;
    const settings = { node: 'n1', address, listensAt, seeds, given: membersAt(given) };
    const book = await AddressBook.load(replica, {
      ...settings,
      trustFolder: condition === 'trusted',
    });
    book.applyLayout(layout);
    return book;
  };
}

test('an address that has changed in the settings overrides the stored one, and an unchanged setting does not', async () => {
  const start = createFolder();
  (await start(OLD)).recordMove('n2', NEW.n2);
  const book = await start({ ...OLD, n3: NEW.n3 });
  expect([book.addressOf('n2'), book.addressOf('n3')]).toEqual([NEW.n2, NEW.n3]);
});

test('a node with only new addresses ignores seeds that know only the old ones, also after a restart', async () => {
  const start = createFolder();
  await start(OLD);
  for (const book of [await start(NEW), await start(NEW)]) {
    expect(book.whyDistrusted(OLD.n2, updatesOf(OLD))).toContain('may be a copy');
    expect(book.whyDistrusted(OLD.n2, updatesOf({ ...OLD, n3: NEW.n3 }))).toBeUndefined();
  }
});

test('a node that has only seeds trusts them, even after it has found a member that has moved', async () => {
  const start = createFolder();
  await start({}, OLD.n1);
  const book = await start({}, NEW.n1);
  expect(book.addressOf('n3')).toBe(NO_ADDRESS);
  book.recordMove('n2', NEW.n2);
  expect(book.whyDistrusted(OLD.n3, updatesOf(OLD))).toBeUndefined();
});

test('a node that listens elsewhere withholds its unchanged address until a member accepts it', async () => {
  const start = createFolder();
  await start(OLD);
  // For n1's own id, `isAcceptedBy` tells whether n1 may pass on its own address.
  expect((await start(OLD, NEW.n1)).isAcceptedBy('n1')).toBe(false);
  const restarted = await start(OLD, NEW.n1);
  expect(restarted.isAcceptedBy('n1')).toBe(false);
  restarted.recordAcceptance('n2');
  expect(Object.keys(OLD).filter((id) => restarted.isAcceptedBy(id))).toEqual(['n1', 'n2']);
});

/**
 * Creates the folder of a node that its cluster has accepted, and whose settings had only these
 * seeds.
 */
async function createUsedFolder(seeds: string[]) {
  const start = createFolder();
  (await start({}, OLD.n1, seeds)).recordAcceptance('n2');
  return start;
}

const updateAboutSelf = (status: GossipUpdate['status'], generation: number): GossipUpdate[] => [
  { nodeId: 'n1', address: OLD.n1, status, generation },
];

test.each([
  ['no seeds', { seeds: [], asked: [OLD.n2, OLD.n3] }],
  ['a member as its seed', { seeds: [OLD.n2], asked: [OLD.n3] }],
  ['an alias as its seed', { seeds: ['seed:7101'], asked: [OLD.n2, OLD.n3] }],
])(
  'a moved node with %s asks the former addresses, also after a restart',
  async (_, { seeds, asked }) => {
    const start = await createUsedFolder(seeds);
    for (let starts = 0; starts < 2; starts++) {
      const book = await start({}, NEW.n1, seeds);
      expect(book.fallbackSeeds).toEqual(asked);
      expect(book.whyCutOff()).toContain(`--seeds ${OLD.n2},${OLD.n3} `);
    }
  },
);

test('a moved node trusts a former member only if that member has seen it go down', async () => {
  const book = await (await createUsedFolder([]))({ n1: NEW.n1 }, NEW.n1, []);
  expect(book.whyDistrusted(OLD.n2, updateAboutSelf('dead', 5))).toBeUndefined();
  expect(book.whyDistrusted(OLD.n2, updateAboutSelf('alive', 5))).toContain('may be a copy');
  // Generation 0 means that the member has never heard from n1.
  expect(book.whyDistrusted(OLD.n2, updateAboutSelf('dead', 0))).toContain('may be a copy');
});

test.each([
  ['seeds', { given: {}, seeds: [NEW.n2], setting: `--seeds ${OLD.n2},${OLD.n3} ` }],
  [
    'members',
    {
      given: { n2: NEW.n2 },
      seeds: [],
      setting: `--members n1=${NEW.n1},n2=${OLD.n2},n3=${OLD.n3} `,
    },
  ],
])('a clone with new %s never asks the original cluster', async (_, { given, seeds, setting }) => {
  const start = await createUsedFolder([]);
  for (let starts = 0; starts < 2; starts++) {
    const book = await start(given, NEW.n1, seeds);
    expect(book.fallbackSeeds).toEqual([]);
    expect(book.whyCutOff()).toContain(setting);
  }
});

test.each(['trusted', 'damaged'] as const)(
  'a %s folder at a new address never asks the former addresses',
  async (condition) => {
    const start = await createUsedFolder([]);
    await start({}, NEW.n1, []);
    expect((await start({}, NEW.n1, [], condition)).fallbackSeeds).toEqual([]);
    expect((await start({}, NEW.n1, [], 'intact')).fallbackSeeds).toEqual([]);
  },
);

test('a copy that another copy has accepted forgets the original, and ignores its late answer', async () => {
  const start = await createUsedFolder([]);
  const book = await start({}, NEW.n1, []);
  book.recordMove('n2', NEW.n2);
  book.recordAcceptance('n2');
  // n3 of the original cluster answers only now.
  expect(book.whyDistrusted(OLD.n3, updateAboutSelf('dead', 5))).toBeDefined();
  expect(book.whyCutOff()).toBeUndefined();
  expect((await start({}, NEW.n1, [])).fallbackSeeds).toEqual([]);
});

test('a member list supplies the addresses of new members, unless it lists this node at another address', async () => {
  const findN4 = async (listed: Addresses) => {
    const book = await createFolder()(OLD);
    book.applyLayout(
      new Layout(
        createInitialList({ members: membersAt({ ...listed, n4: 'four:1' }), replication: 3 }),
      ),
    );
    return [book.addressOf('n4'), book.isAcceptedBy('n4')];
  };
  expect(await findN4(OLD)).toEqual(['four:1', true]);
  expect(await findN4({ n2: OLD.n2 })).toEqual(['four:1', true]);
  // n1 is not at its listed address, so it may be a clone, and n4 a member of the original cluster.
  expect(await findN4(NEW)).toEqual([NO_ADDRESS, false]);
});

test('a restart that changes no address writes nothing', async () => {
  let saves = 0;
  const start = createFolder(() => saves++);
  await start(OLD);
  await start(OLD);
  saves = 0;
  await start(OLD);
  expect(saves).toBe(0);
});
