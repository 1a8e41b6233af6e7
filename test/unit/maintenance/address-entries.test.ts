// Which address n1 uses for its peer n2 at startup. Each case combines what n1's folder has stored,
// whether n1 has moved, and the address that its settings give for n2. The addresses are named
// after their source: `listed` in the member list, `stored` in the folder, and `old` or `new` in
// the settings of the last or this start. The expected flags are:
//
// - unconfirmed: n2 has not accepted n1 since n1's address changed.
// - was X: n2 was at X before n1 moved.
// - replaces X: the settings have replaced n2's address X, which remains a seed.
// - apart: n1 and all its peers got their addresses at once, as in a copy of a whole cluster.
// - self unconfirmed: n1 listens at a new address, advertises the old one, and is not accepted yet.

import { expect, test } from 'vitest';
import { NO_ADDRESS } from '../../../src/core/members/addresses.js';
import { buildStartEntries } from '../../../src/maintenance/members/address-entries.js';

const member = (id: string, address: string) => ({ id, address, zone: 'default' });
const NODES = [member('n1', 'home'), member('n2', 'listed')];
const SELF = { listed: 'home', address: 'home', listensAt: 'home' };
const PEER = { listed: 'listed', address: 'stored', given: 'old' };

/** The entries that n1's folder has stored, by the name of the scenario. */
const FOLDERS = {
  empty: {},
  // Release 0.4.0 stored no settings, and nothing about the node itself.
  '0.4.0': { n2: { listed: 'listed', address: 'stored' } },
  'outdated 0.4.0': { n2: { listed: 'earlier', address: 'stored' } },
  accepted: { n1: SELF, n2: PEER },
  unaccepted: { n1: SELF, n2: { ...PEER, isUnconfirmed: true, formerAddress: 'former' } },
  apart: { n1: { ...SELF, isApart: true }, n2: PEER },
};
/** How n1's own address and listening address differ from the stored ones. */
const MOVES = {
  stays: { address: 'home', listensAt: 'home' },
  moves: { address: 'away', listensAt: 'away' },
  rebinds: { address: 'home', listensAt: 'away' },
};

test.each([
  { folder: 'empty', move: 'stays', given: undefined, address: 'listed', flags: '' },
  { folder: 'empty', move: 'stays', given: 'listed', address: 'listed', flags: 'apart' },
  { folder: '0.4.0', move: 'stays', given: 'new', address: 'stored', flags: 'apart' },
  { folder: '0.4.0', move: 'rebinds', given: undefined, address: 'stored', flags: '' },
  {
    folder: '0.4.0',
    move: 'moves',
    given: 'new',
    address: 'new',
    flags: 'unconfirmed, was stored, apart',
  },
  { folder: 'outdated 0.4.0', move: 'stays', given: undefined, address: 'listed', flags: '' },
  { folder: 'accepted', move: 'stays', given: undefined, address: 'stored', flags: '' },
  { folder: 'accepted', move: 'stays', given: 'old', address: 'stored', flags: '' },
  { folder: 'accepted', move: 'stays', given: 'new', address: 'new', flags: 'replaces stored' },
  {
    folder: 'accepted',
    move: 'moves',
    given: undefined,
    address: NO_ADDRESS,
    flags: 'unconfirmed, was stored',
  },
  {
    folder: 'accepted',
    move: 'moves',
    given: 'old',
    address: 'stored',
    flags: 'unconfirmed, was stored',
  },
  {
    folder: 'accepted',
    move: 'moves',
    given: 'new',
    address: 'new',
    flags: 'unconfirmed, was stored, apart',
  },
  {
    folder: 'accepted',
    move: 'rebinds',
    given: 'old',
    address: 'stored',
    flags: 'unconfirmed, was stored, self unconfirmed',
  },
  {
    folder: 'unaccepted',
    move: 'stays',
    given: 'old',
    address: 'stored',
    flags: 'unconfirmed, was former',
  },
  {
    folder: 'unaccepted',
    move: 'stays',
    given: 'new',
    address: 'new',
    flags: 'unconfirmed, was former, apart',
  },
  {
    folder: 'unaccepted',
    move: 'moves',
    given: undefined,
    address: NO_ADDRESS,
    flags: 'unconfirmed, was former',
  },
  { folder: 'apart', move: 'stays', given: 'old', address: 'stored', flags: 'apart' },
  {
    folder: 'apart',
    move: 'moves',
    given: 'old',
    address: 'stored',
    flags: 'unconfirmed, was stored',
  },
] as const)(
  'with the folder $folder, a node that $move and is given $given looks for its peer at $address',
  ({ folder, move, given, address, flags }) => {
    const json = JSON.stringify(Object.entries(FOLDERS[folder]));
    const settings = { node: 'n1', ...MOVES[move], given: given ? [member('n2', given)] : [] };
    const { self, peers, replacedAddresses } = buildStartEntries(
      json,
      NODES,
      settings,
      /* hasNewIncarnation */ false,
    );
    const peer = peers.get('n2');
    const found = [
      peer?.isUnconfirmed && 'unconfirmed',
      peer?.formerAddress && `was ${peer.formerAddress}`,
      ...replacedAddresses.map((replaced) => `replaces ${replaced}`),
      self.isApart && 'apart',
      self.isUnconfirmed && 'self unconfirmed',
    ];
    expect([peer?.address, found.filter(Boolean).join(', ')]).toEqual([address, flags]);

    // After a data loss, the result is the same, except that the former address is forgotten.
    const afterDataLoss = buildStartEntries(
      json,
      NODES,
      settings,
      /* hasNewIncarnation */ true,
    ).peers.get('n2');
    expect(afterDataLoss).toEqual({ ...peer, formerAddress: undefined });
  },
);
