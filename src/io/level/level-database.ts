import { Level } from 'level';

/**
 * A LevelDB database from the `level` package. That package's types declare only what also works in
 * browsers. In Node.js it is backed by LevelDB, so this adds the extra methods that the store uses.
 */
export interface Database extends Level<Uint8Array, Uint8Array> {
  getProperty(name: 'leveldb.sstables'): string;
  approximateSize(first: Uint8Array, end: Uint8Array): Promise<number>;
  compactRange(first: Uint8Array, last: Uint8Array): Promise<void>;
}

/** The `Level` class, typed as it is in Node.js. */
export const LevelDB = Level as unknown as {
  new (...parameters: ConstructorParameters<typeof Level<Uint8Array, Uint8Array>>): Database;
  repair(folder: string): Promise<void>;
};
