import { expect, test } from 'vitest';
import { NO_ADDRESS } from '../../../src/core/members/addresses.js';
import { buildStartEntries } from '../../../src/maintenance/members/address-entries.js';

const member = (id: string, address: string) => ({ id, address, zone: 'default' });
const NODES = [member('n1', 'home'), member('n2', 'listed')];
const SELF = { listed: 'home', address: 'home', listensAt: 'home' };
const PEER = { listed: 'listed', address: 'stored', given: 'old' };

/** What n1 has stored. */
const FOLDERS = {
  empty: {},
  '0.4.0': { n2: { listed: 'listed', address: 'stored' } },
  'outdated 0.4.0': { n2: { listed: 'earlier', address: 'stored' } },
  accepted: { n1: SELF, n2: PEER },
  unaccepted: { n1: SELF, n2: { ...PEER, isUnconfirmed: true, formerAddress: 'former' } },
  apart: { n1: { ...SELF, isApart: true }, n2: PEER },
};
const PLACES = {
  stays: { address: 'home', listensAt: 'home' },
  moves: { address: 'away', listensAt: 'away' },
  rebinds: { address: 'home', listensAt: 'away' },
};

test.each([
  ['empty', 'stays', undefined, 'listed', ''],
  ['empty', 'stays', 'listed', 'listed', 'apart'],
  ['0.4.0', 'stays', 'new', 'stored', 'apart'],
  ['0.4.0', 'rebinds', undefined, 'stored', ''],
  ['0.4.0', 'moves', 'new', 'new', 'unconfirmed, was stored, apart'],
  ['outdated 0.4.0', 'stays', undefined, 'listed', ''],
  ['accepted', 'stays', undefined, 'stored', ''],
  ['accepted', 'stays', 'old', 'stored', ''],
  ['accepted', 'stays', 'new', 'new', 'replaces stored'],
  ['accepted', 'moves', undefined, NO_ADDRESS, 'unconfirmed, was stored'],
  ['accepted', 'moves', 'old', 'stored', 'unconfirmed, was stored'],
  ['accepted', 'moves', 'new', 'new', 'unconfirmed, was stored, apart'],
  ['accepted', 'rebinds', 'old', 'stored', 'unconfirmed, was stored, self unconfirmed'],
  ['unaccepted', 'stays', 'old', 'stored', 'unconfirmed, was former'],
  ['unaccepted', 'stays', 'new', 'new', 'unconfirmed, was former, apart'],
  ['unaccepted', 'moves', undefined, NO_ADDRESS, 'unconfirmed, was former'],
  ['apart', 'stays', 'old', 'stored', 'apart'],
  ['apart', 'moves', 'old', 'stored', 'unconfirmed, was stored'],
] as const)(
  'on the folder "%s", a node that %s and is given %s looks for its peer at %s',
  (folder, place, given, address, marks) => {
    const json = JSON.stringify(Object.entries(FOLDERS[folder]));
    const settings = { node: 'n1', ...PLACES[place], given: given ? [member('n2', given)] : [] };
    const { self, peers, replacedAddresses } = buildStartEntries(json, NODES, settings, false);
    const peer = peers.get('n2');
    const found = [
      peer?.isUnconfirmed && 'unconfirmed',
      peer?.formerAddress && `was ${peer.formerAddress}`,
      ...replacedAddresses.map((replaced) => `replaces ${replaced}`),
      self.isApart && 'apart',
      self.isUnconfirmed && 'self unconfirmed',
    ];
    expect([peer?.address, found.filter(Boolean).join(', ')]).toEqual([address, marks]);

    const afterDataLoss = buildStartEntries(json, NODES, settings, true).peers.get('n2');
    expect(afterDataLoss).toEqual({ ...peer, formerAddress: undefined });
  },
);
