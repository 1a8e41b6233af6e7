// Tests the simulation's model of a TCP connection. `received` lists the chunks that have arrived,
// and `written` the words whose write has completed. `advance` lets virtual time pass.
import { describe, expect, test } from 'vitest';
import { ByteStream } from '../world/byte-stream.js';
import { Kernel } from '../world/kernel.js';
import { Network } from '../world/network.js';
import { MachineClock, SimProcess } from '../world/process.js';
import { createStream } from '../world/seed.js';

const WORDS = ['one ', 'two ', 'three ', 'four'];
const SEED = 1;
const SEEDS = Array.from({ length: 30 }, (_, i) => i + 1);

/** A stream from machine 0 to machine 1. */
function open(seed: number, windowBytes = Infinity) {
  const kernel = new Kernel();
  const network = new Network(kernel, createStream(seed, 'network'), /* hosts */ 2, {
    delayMs: 1,
    grainMs: 0,
    tailChance: 0.2,
  });
  const start = (name: string, host: number) =>
    new SimProcess(kernel, name, host, new MachineClock(kernel, 0), createStream(seed, name));
  const stream = new ByteStream(network, start('c1', 0), start('n1', 1), windowBytes);
  const received: string[] = [];
  const written: string[] = [];
  stream.onData = (chunk) => received.push(Buffer.from(chunk).toString());
  const writeAll = (): void => {
    for (const word of WORDS) stream.write([Buffer.from(word)], () => written.push(word));
  };
  const advance = (ms: number) => kernel.run(() => kernel.sleep(ms));
  return { network, stream, received, written, writeAll, advance };
}

describe('a simulated byte stream', () => {
  test('delivers each byte once and in order, however it is split and stalled', async () => {
    const chunkings = new Set<string>();
    let stalled = 0;
    for (const seed of SEEDS) {
      const { network, received, written, writeAll, advance } = open(seed);
      network.splitChance = 0.5;
      network.stallChance = 0.2;
      writeAll();
      await advance(100);
      if (received.join('') !== WORDS.join('')) stalled++;
      await advance(2_000);
      expect([received.join(''), written]).toEqual([WORDS.join(''), WORDS]);
      chunkings.add(received.join('|'));
    }
    // The seeds must really have produced splits and stalls.
    expect(Math.min(chunkings.size, stalled)).toBeGreaterThan(10);
  });

  test("blocks the sender once a paused receiver's window is full, but still delivers pings", async () => {
    // The first two words fill the window.
    const { stream, received, written, writeAll, advance } = open(SEED, /* windowBytes */ 8);
    stream.pause();
    writeAll();
    stream.signal(() => received.push('ping'));
    await advance(100);
    expect([received, written]).toEqual([['ping'], ['one ', 'two ']]);
    stream.resume();
    await advance(100);
    expect([received, written]).toEqual([['ping', ...WORDS], WORDS]);
  });

  test('holds its bytes while the link is cut, and delivers them afterwards', async () => {
    const { network, received, writeAll, advance } = open(SEED);
    network.cut(0, 1);
    writeAll();
    await advance(5_000);
    expect(received).toEqual([]);
    network.uncut(0, 1);
    await advance(500);
    expect(received).toEqual(WORDS);
  });

  test.each([0, 0.5, 1])(
    'delivers a prefix and then closes, if it breaks and loses the fraction %d of its chunks',
    async (share) => {
      const { stream, received, writeAll, advance } = open(SEED);
      writeAll();
      stream.break(share, () => received.push('closed'));
      writeAll();
      await advance(100);
      expect(received).toEqual([...WORDS.slice(0, WORDS.length * (1 - share)), 'closed']);
    },
  );
});
