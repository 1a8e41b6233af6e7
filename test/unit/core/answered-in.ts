import type { DedupEntry } from '../../../src/core/paxos/dedup-table.js';
import { readVersion, type Version } from '../../../src/core/records/version.js';

/**
 * Returns the requests that a deduplication table lists, in order. This decodes the layout in
 * src/core/paxos/dedup-table.ts independently of the product's reader.
 */
export function answeredIn(dedupTable: Uint8Array): DedupEntry[] {
  const answered: DedupEntry[] = [];
  const writersAt = dedupTable.length - 8 * (dedupTable[17] as number);
  let at = 18;
  const varint = (): number => {
    let number = 0;
    for (let unit = 1; ; unit *= 128) {
      const byte = dedupTable[at++] as number;
      number += (byte % 128) * unit;
      if (byte < 128) return number;
    }
  };
  const signed = (): number => {
    const number = varint();
    return number % 2 === 0 ? number / 2 : -(number + 1) / 2;
  };
  const versionAfter = (wallMs: number): Version => {
    const wall = wallMs + signed();
    const logical = varint();
    const writer = Buffer.from(dedupTable).subarray(writersAt + 8 * (dedupTable[at++] as number));
    const [writerHi, writerLo] = [writer.readUInt32BE(0), writer.readUInt32BE(4)];
    return { wallMs: wall, logical, writerHi, writerLo };
  };
  let { wallMs } = readVersion(dedupTable, 0);
  for (let left = dedupTable[16] as number; left > 0; left--) {
    const id = versionAfter(wallMs);
    wallMs = id.wallMs;
    const result = dedupTable[at++] as number;
    answered.push({ id, result, version: versionAfter(wallMs) });
  }
  return answered;
}
