import { createHash } from 'node:crypto';
import { bytesCodec, connect, formatVersion, type Consistency, type Entry } from 'quorate';
import { PATIENT } from '../support/patient.js';

/** Scans all keys, and returns a line for each: its key, version, expiry time and value hash. */
export async function contentsOf(endpoints: string): Promise<string[]> {
  await using kv = await connect({ endpoints, ...PATIENT, codec: bytesCodec });
  const lines: string[] = [];
  for await (const entry of kv.scan()) lines.push(lineOf(entry));
  return lines;
}

/** Like {@link contentsOf}, but reads each of `keys` with a get. */
export async function readOneByOne(
  endpoints: string,
  keys: readonly Uint8Array[],
  consistency: Consistency,
): Promise<string[]> {
  await using kv = await connect({ endpoints, ...PATIENT, codec: bytesCodec, consistency });
  const entries = await Promise.all(keys.map((key) => kv.getEntry(key)));
  return entries.filter((entry) => entry !== undefined).map(lineOf);
}

export function keyOfLine(line: string): Buffer {
  return Buffer.from(line.split(' ')[0] ?? '', 'hex');
}

function lineOf({ key, value, version, expiresAtMs = 0 }: Entry<Uint8Array>): string {
  const hash = createHash('sha256').update(value).digest('hex').slice(0, 16);
  return `${Buffer.from(key).toString('hex')} ${formatVersion(version)} ${expiresAtMs} ${hash}`;
}
