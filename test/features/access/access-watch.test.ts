// An `AccessWatch` reads the access record every second, applies its roles and revocations, and
// saves it for the next start. `watch.roles` is undefined while the node does not know the roles.
// `admin` is built in, so `roles.has('admin')` shows only that they are known.

import { expect, test } from 'vitest';
import { ACCESS_KEY } from '../../../src/core/access/access-record.js';
import { Revocations } from '../../../src/core/access/revocations.js';
import { encodeRecord } from '../../../src/core/records/record.js';
import { SUCCESS_RESPONSE, type NodeResponse } from '../../../src/io/messages/link.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { AccessWatch } from '../../../src/maintenance/access-watch.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import { text, version } from '../../support/fake-node.js';

const NO_RECORD = SUCCESS_RESPONSE;
const NO_QUORUM: NodeResponse = { ...SUCCESS_RESPONSE, code: 'NO_QUORUM' };

/**
 * A read that finds a record whose version has the time `wallMs`. An empty value is a tombstone.
 */
function found(wallMs: number, value: string): NodeResponse {
  const fields = { version: version(wallMs), tombstone: value === '', value: text(value) };
  return { ...SUCCESS_RESPONSE, record: encodeRecord(ACCESS_KEY, fields) };
}

/** A read that finds a record which revokes only `name`. */
function revoking(wallMs: number, name: string): NodeResponse {
  return found(wallMs, `{"format":1,"revoked":{"${name}":"2020-01-01T00:00:00Z"}}`);
}

/** A node with an `AccessWatch`, a fake disk and virtual time. */
class Machine {
  readonly time = createVirtualTime();
  readonly replica = { incarnation: Uint8Array.of(1) };
  disk: 'works' | 'fails' | 'hangs' = 'works';
  #answer = NO_QUORUM;
  #saved: Uint8Array | undefined;
  #revocations = new Revocations();
  watch = this.#start();

  get revoked(): string[] {
    return ['a', 'b'].filter((name) =>
      this.#revocations.findRejectionReason({ name, notBeforeMs: 0 }),
    );
  }

  /** Lets the watch read the record once more, with this response. */
  reads(answer: NodeResponse): Promise<void> {
    this.#answer = answer;
    return this.time.advance(1_000);
  }

  async restart(): Promise<void> {
    await this.watch.stop();
    this.#revocations = new Revocations();
    this.watch = this.#start();
  }

  #start(): AccessWatch {
    const watch = new AccessWatch({
      read: async () => this.#answer,
      saved: this.#saved,
      save: async (bytes) => {
        if (this.disk === 'fails') throw new Error('full');
        if (this.disk === 'hangs') await new Promise(() => {});
        this.#saved = bytes;
      },
      replica: this.replica,
      revocations: this.#revocations,
      timers: this.time.timers,
      log: silentLog,
    });
    watch.start();
    return watch;
  }
}

test('a record that is absent, older, deleted or invalid never replaces the rules', async () => {
  const node = new Machine();
  await node.reads(revoking(5, 'a'));
  for (const answer of [NO_QUORUM, NO_RECORD, revoking(4, 'b'), found(6, ''), found(7, '{')]) {
    await node.reads(answer);
    await node.restart();
    expect([node.revoked, node.watch.roles?.has('admin')]).toEqual([['a'], true]);
  }
  await node.reads(revoking(8, 'b'));
  expect(node.revoked).toEqual(['b']);
});

test.each([
  ['no record', NO_RECORD],
  ['an invalid record, which an admin must be able to replace', found(1, '{')],
])('a new node has roles once a quorum has shown it %s', async (_, answer) => {
  const node = new Machine();
  await node.reads(NO_QUORUM);
  expect(node.watch.roles).toBeUndefined();
  await node.reads(answer);
  await node.restart();
  expect(node.watch.roles?.has('admin')).toBe(true);
});

test('a node that has lost data has no roles until it has read the record again', async () => {
  const node = new Machine();
  await node.reads(revoking(5, 'a'));
  // A node gets a new incarnation when it loses data.
  node.replica.incarnation = Uint8Array.of(2);
  expect(node.watch.roles).toBeUndefined();
  await node.reads(NO_QUORUM);
  await node.restart();
  expect([node.revoked, node.watch.roles]).toEqual([['a'], undefined]);
  await node.reads(revoking(5, 'a'));
  expect(node.watch.roles?.has('admin')).toBe(true);
});

test.each(['fails', 'hangs'] as const)('a disk that %s holds up no revocation', async (disk) => {
  const node = new Machine();
  node.disk = disk;
  await node.reads(revoking(5, 'a'));
  await node.reads(revoking(6, 'b'));
  // The second record is in force, although no record has been saved.
  expect([node.revoked, node.watch.savedVersion]).toEqual([['b'], '']);
});

test('a record that could not be saved is saved later', async () => {
  const node = new Machine();
  node.disk = 'fails';
  await node.reads(revoking(5, 'a'));
  node.disk = 'works';
  await node.reads(NO_QUORUM);
  await node.restart();
  expect(node.revoked).toEqual(['a']);
});
