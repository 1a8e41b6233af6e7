import { Level } from 'level';
import { decodeStage } from '../../src/core/transactions/stages/stage-body.js';
import { ALL_STAGES } from '../../src/replica/store/layout.js';

/**
 * The transactions of `stages.tar.gz`, by name, with the nodes that hold their stages. The first of
 * those was the coordinator. Each changes all its keys from `old` to `new`.
 */
export const HOLDERS = { all: ['n1', 'n2', 'n3'], two: ['n2', 'n3'], one: ['n3'] } as const;

export function keysOf(transaction: string): string[] {
  return [`${transaction}/a`, `${transaction}/b`];
}

/**
 * Returns the staged keys in a stopped node's folder, sorted. Opening the store changes its files.
 */
export async function listStagedKeys(folder: string): Promise<string[]> {
  const store = new Level<Uint8Array, Uint8Array>(folder, {
    keyEncoding: 'view',
    valueEncoding: 'view',
  });
  const stages = await store.values(ALL_STAGES).all();
  await store.close();
  return stages
    .flatMap((stage) => decodeStage(stage)?.writes ?? [])
    .map(({ key }) => Buffer.from(key).toString())
    .sort();
}

/** What `listStagedKeys` finds in the recorded folder of a node. */
export function keysStagedOn(id: string): string[] {
  return Object.entries(HOLDERS)
    .flatMap(([name, holders]) => (holders.some((holder) => holder === id) ? keysOf(name) : []))
    .sort();
}
