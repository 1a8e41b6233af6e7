// The private parts of the LevelDB packages on which the store relies, and a startup check that the
// installed versions still have them. A node refuses to start without them.

import { createRequire } from 'node:module';

type ExportedClasses = Record<string, { readonly prototype: Record<string, unknown> } | undefined>;

export interface IteratorOptions {
  readonly gte: Uint8Array;
  readonly lt?: Uint8Array;
  readonly lte?: Uint8Array;
  readonly reverse?: boolean;
  readonly keys?: boolean;
  readonly values?: boolean;
  readonly keyEncoding: 'utf8' | 'view';
  readonly valueEncoding: 'utf8' | 'view';
  /** A read ends once its entries exceed this size. */
  readonly highWaterMarkBytes?: number;
  readonly fillCache?: boolean;
}

/** A key and its value, each in its encoding. What was not requested is empty. */
export type RawEntry = [key: Uint8Array | string, value: Uint8Array | string];

/** The native functions behind an iterator. Misusing a handle aborts the process. */
interface IteratorBinding {
  snapshot_init(database: object): object;
  /** Must be called once, before the database is closed. */
  snapshot_close(snapshot: object): void;
  /**
   * `state` is one byte, in which the binding sets a flag when the iterator reaches the end of its
   * range.
   */
  iterator_init(
    database: object,
    state: Uint8Array,
    options: IteratorOptions,
    snapshot: object,
  ): object;
  iterator_nextv(iterator: object, count: number): Promise<RawEntry[]>;
  iterator_seek(iterator: object, key: Uint8Array): void;
  /** Later reads reject with the iterator's pending error, or else with `LEVEL_ABORTED`. */
  iterator_abort(iterator: object): void;
  /** Must be called once, while no read is running, and before the database is closed. */
  iterator_close(iterator: object): void;
}

const REQUIRED_FUNCTIONS: readonly (keyof IteratorBinding)[] = [
  'snapshot_init',
  'snapshot_close',
  'iterator_init',
  'iterator_nextv',
  'iterator_seek',
  'iterator_abort',
  'iterator_close',
];

/** The methods that level-batch.ts calls, with their parameter counts. */
const REQUIRED_METHODS = [
  {
    module: './chained-batch.js',
    name: 'ChainedBatch',
    methods: { _put: 2, _del: 1, _clear: 0, _write: 1 },
  },
];

const BINDING_MODULE = './binding.js';
let binding: IteratorBinding | undefined;

export function loadIteratorBinding(): IteratorBinding {
  return (binding ??= load(BINDING_MODULE) as IteratorBinding);
}

/** Returns the native handle of a database, which classic-level keeps under a private symbol. */
export function nativeHandleOf(owner: object): object {
  const key = Object.getOwnPropertySymbols(owner).find(
    ({ description }) => description === 'context',
  );
  if (key === undefined) throw new Error('classic-level has no native handle in this object');
  return Reflect.get(owner, key) as object;
}

/** Throws if the packages behind `level` lack a private method that the store relies on. */
export function checkLevelInternals(): void {
  for (const name of REQUIRED_FUNCTIONS)
    if (!(name in loadIteratorBinding())) throw new Error(`the binding lacks ${name}`);
  for (const { module, name, methods } of REQUIRED_METHODS) {
    const prototype = (load(module) as ExportedClasses)[name]?.prototype ?? {};
    for (const [method, parameters] of Object.entries(methods)) {
      // An inherited method is no substitute: the `_write` of the base class silently does nothing.
      const found = Object.hasOwn(prototype, method) ? prototype[method] : undefined;
      if (typeof found !== 'function' || found.length !== parameters)
        throw new Error(`${name}.${method} is missing or takes different parameters`);
    }
  }
}

/**
 * Loads a module from the copy of `classic-level` that `level` uses. An application may have
 * several copies installed.
 */
function load(module: string): unknown {
  const level = createRequire(import.meta.url).resolve('level');
  return createRequire(createRequire(level).resolve('classic-level'))(module);
}
