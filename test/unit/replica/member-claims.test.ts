// Two processes may claim the same node id, for example if one was started on a copy of the folder.
// n2 accepts a claim at once if it matches what n2 remembers. Otherwise it waits 2.5 s for the real
// member to reconnect, and it accepts an outdated folder only from the member's own address.

import { describe, expect, test } from 'vitest';
import type { Peer, PingResponse } from '../../../src/io/messages/peer.js';
import type { Introduction } from '../../../src/io/messages/peer-rpcs.js';
import { MemberClaims } from '../../../src/replica/membership/member-claims.js';
import { PeerMemory } from '../../../src/replica/membership/peer-memory.js';
import type { PeerClassifier } from '../../../src/replica/membership/peer-classifier.js';
import { createVirtualTime } from '../../support/virtual-time.js';

const incarnation = (wallMs: number): Uint8Array => {
  const bytes = Buffer.alloc(8);
  bytes.writeUIntBE(wallMs, 0, 6);
  return Uint8Array.from(bytes);
};

/**
 * Creates the `MemberClaims` of n2, which has served for a minute and remembers n1 with incarnation
 * 1 and commit counter 10. `claim` introduces a process as n1, and returns the reason if n2 refuses
 * it. `serve` makes a process answer pings at the address of n1.
 *
 * Both take an id for the start of the process, and the number of its incarnation.
 */
async function createJudgeOfN1() {
  const time = createVirtualTime();
  const memory = new PeerMemory('n2');
  memory.learn('n1', incarnation(1), 10);
  let answering: { readonly start: string; readonly incarnation: Uint8Array } | undefined;
  const raw = {
    get connected() {
      return answering !== undefined;
    },
    ping: async () => ({ kind: 'pong', ...answering }) as PingResponse,
  } as unknown as Peer;
  const claims = new MemberClaims({
    selfId: 'n2',
    rawPeerOf: () => raw,
    addressOf: () => 'n1:1',
    isSelfNew: () => false,
    classifier: { classify: () => 'member' } as unknown as PeerClassifier,
    memory,
    clock: time.clock,
    onCopy() {},
  });
  await time.advance(60_000);
  return {
    time,
    serve: (start: string, wallMs: number) => {
      answering = { start, incarnation: incarnation(wallMs) };
    },
    copies: () => claims.copies,
    async claim(start: string, wallMs: number, more: Partial<Introduction> = {}) {
      const claim: Introduction = {
        nodeId: 'n1',
        start,
        incarnation: incarnation(wallMs),
        commitCounter: 10,
        ...more,
      };
      return (await claims.check(claim))?.message;
    },
  };
}

const NOT_REACHED = expect.stringContaining('n2 has not reached n1 yet at n1:1') as string;

describe('a process that claims to be a member which cannot be reached', () => {
  test('is accepted at once if it has the folder of the member', async () => {
    const n1 = await createJudgeOfN1();
    expect(await n1.claim('again', 1)).toBeUndefined();
  });

  test('is accepted with a new folder only after the member has had time to reconnect', async () => {
    const n1 = await createJudgeOfN1();
    expect(await n1.claim('empty', 2)).toEqual(NOT_REACHED);
    await n1.time.advance(2_000);
    expect(await n1.claim('empty', 2)).toEqual(NOT_REACHED);
    await n1.time.advance(1_000);
    expect(await n1.claim('empty', 2)).toBeUndefined();
  });

  test('does not take the place of a member that has just restarted', async () => {
    const n1 = await createJudgeOfN1();
    expect(await n1.claim('second', 2)).toEqual(NOT_REACHED);
    n1.serve('again', 1);
    await n1.time.advance(3_000);
    expect(await n1.claim('second', 2)).toBe('n1 is already serving at n1:1');
    expect(await n1.claim('again', 1)).toBeUndefined();
  });
});

describe('a process with an old folder of a member', () => {
  const OLD_FOLDER = 'n1 was last at n1:1, with newer data than this folder has';

  test.each([
    ['an earlier incarnation', 0, {}],
    ['fewer commits', 1, { commitCounter: 9 }],
    [
      'a start before the last commit',
      1,
      // The folder had only 9 commits when it was started, and its counter then jumped to 99.
      { commitCounter: 99, starts: [{ found: 9, commitCounter: 99 }] },
    ],
  ])(
    'is accepted only at the address of the member if the folder has %s',
    async (_, wallMs, folder) => {
      const n1 = await createJudgeOfN1();
      expect(await n1.claim('copy', wallMs, folder)).toBe(OLD_FOLDER);
      await n1.time.advance(60_000);
      expect(await n1.claim('copy', wallMs, folder)).toBe(OLD_FOLDER);
      n1.serve('copy', wallMs);
      expect(await n1.claim('copy', wallMs, folder)).toBeUndefined();
    },
  );

  test('is reported as a copy while it keeps asking from another address', async () => {
    const n1 = await createJudgeOfN1();
    await n1.claim('restored', 0, { address: 'n1:1' });
    expect(n1.copies()).toEqual([]);
    await n1.claim('copy', 0, { address: 'old:1' });
    expect(n1.copies()).toEqual([{ nodeId: 'n1', address: 'old:1' }]);
    // A refused process retries within 5 s, so it counts as gone after that.
    await n1.time.advance(6_000);
    expect(n1.copies()).toEqual([]);
  });
});
