/** Castagnoli's polynomial with its bits reversed, as in iSCSI (RFC 3720) and LevelDB. */
const POLYNOMIAL = 0x82f63b78;

/**
 * Eight tables, to process eight bytes at a time. Table n has the remainder of each byte when n
 * zero bytes follow it.
 */
const TABLES = makeTables();
type Four = [Uint32Array, Uint32Array, Uint32Array, Uint32Array];

function makeTables(): readonly Uint32Array[] {
  const first = Uint32Array.from({ length: 256 }, (_, byte) => {
    let rest = byte;
    for (let bit = 0; bit < 8; bit++) rest = (rest >>> 1) ^ (rest & 1 ? POLYNOMIAL : 0);
    return rest;
  });
  const tables = [first];
  for (let zeros = 1; zeros < 8; zeros++) {
    const before = tables[zeros - 1] as Uint32Array;
    tables.push(before.map((rest) => (rest >>> 8) ^ (first[rest & 0xff] as number)));
  }
  return tables;
}

/** The CRC32C of `bytes` from `start` up to `end`, unsigned. */
export function crc32c(bytes: Uint8Array, start = 0, end = bytes.length): number {
  const [t0, t1, t2, t3, t4, t5, t6, t7] = TABLES as [...Four, ...Four];
  const at = (i: number): number => bytes[i] as number;
  let crc = 0xffffffff;
  let i = start;
  for (; i + 8 <= end; i += 8) {
    const low = crc ^ (at(i) | (at(i + 1) << 8) | (at(i + 2) << 16) | (at(i + 3) << 24));
    crc =
      (t7[low & 0xff] as number) ^
      (t6[(low >>> 8) & 0xff] as number) ^
      (t5[(low >>> 16) & 0xff] as number) ^
      (t4[low >>> 24] as number) ^
      (t3[at(i + 4)] as number) ^
      (t2[at(i + 5)] as number) ^
      (t1[at(i + 6)] as number) ^
      (t0[at(i + 7)] as number);
  }
  for (; i < end; i++) crc = (crc >>> 8) ^ (t0[(crc ^ at(i)) & 0xff] as number);
  return (crc ^ 0xffffffff) >>> 0;
}

/** LevelDB stores a CRC rotated and shifted, because its data may contain CRCs itself. */
const MASK_DELTA = 0xa282ead8;

export function masked(crc: number): number {
  return (((crc >>> 15) | (crc << 17)) + MASK_DELTA) >>> 0;
}

/**
 * Each way in which one wrong byte explains why `data` does not have the `stored` (masked) CRC: its
 * place, and its wrong bits. The four bytes of the CRC count as following the data.
 *
 * Wider damage passes for one byte by chance: in 4 KiB, once in 4,000 times. Up to 256 MiB, two
 * wrong bits never pass for one.
 */
export function wrongBytes(data: Uint8Array, stored: number): [at: number, bits: number][] {
  const found: [number, number][] = [];
  const crc = crc32c(data);
  for (let i = 0, wrong = masked(crc) ^ stored; i < 4; i++)
    if ((wrong & ~(0xff << (8 * i))) === 0) found.push([data.length + i, wrong >>> (8 * i)]);
  const rotated = (stored - MASK_DELTA) >>> 0;
  // A CRC is linear. Run backwards, the difference shrinks to the wrong bits where they came in.
  let rest = crc ^ ((rotated >>> 17) | (rotated << 15));
  for (let at = data.length - 1; at >= 0 && rest !== 0; at--) {
    for (let bit = 0; bit < 8; bit++) rest = rest < 0 ? ((rest ^ POLYNOMIAL) << 1) | 1 : rest << 1;
    if (rest >>> 8 === 0) found.push([at, rest]);
  }
  return found;
}
