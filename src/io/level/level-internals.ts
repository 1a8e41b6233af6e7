// The private parts of the LevelDB packages on which the store relies, and a startup check that the
// installed versions still have them. A node refuses to start without them.

import { createRequire } from 'node:module';

type ExportedClasses = Record<string, { readonly prototype: Record<string, unknown> } | undefined>;

/** The native functions behind an iterator. Misusing a handle aborts the process. */
interface IteratorBinding {
  /** The binding sets a flag in the one byte of `state` at the end of the range. */
  iterator_init(database: object, state: Uint8Array, options: object, snapshot: object): object;
  iterator_nextv(iterator: object, count: number): Promise<[key: unknown, value: Uint8Array][]>;
  /** Later reads reject with the iterator's pending error, or else with `LEVEL_ABORTED`. */
  iterator_abort(iterator: object): void;
  /** Must be called once, while no read is running, and before the database is closed. */
  iterator_close(iterator: object): void;
}

/** The methods that level-batch.ts calls and level-cursor.ts replaces, with their parameter counts. */
const REQUIRED_METHODS = [
  {
    module: './chained-batch.js',
    name: 'ChainedBatch',
    methods: { _put: 2, _del: 1, _clear: 0, _write: 1 },
  },
  { module: 'abstract-level', name: 'AbstractSnapshot', methods: { ref: 0, unref: 0 } },
];

const BINDING_MODULE = './binding.js';
let binding: IteratorBinding | undefined;

export function loadIteratorBinding(): IteratorBinding {
  return (binding ??= load(BINDING_MODULE) as IteratorBinding);
}

/** Returns the native handle of a database, snapshot or iterator. */
export function nativeHandleOf(owner: object): object {
  const key = Object.getOwnPropertySymbols(owner).find(
    ({ description }) => description === 'context',
  );
  if (key === undefined) throw new Error('classic-level has no native handle in this object');
  return Reflect.get(owner, key) as object;
}

/** Throws if the packages behind `level` lack a private method that the store relies on. */
export function checkLevelInternals(): void {
  for (const name of ['iterator_init', 'iterator_nextv', 'iterator_abort', 'iterator_close'])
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

/** Loads a module as `level`'s own `classic-level` does, since an application may have several copies. */
function load(module: string): unknown {
  const level = createRequire(import.meta.url).resolve('level');
  return createRequire(createRequire(level).resolve('classic-level'))(module);
}
