// A startup check that the installed LevelDB packages still have the private methods on which the
// store relies. A node refuses to start without them.

import { createRequire } from 'node:module';

type ExportedClasses = Record<string, { readonly prototype: Record<string, unknown> } | undefined>;

/** The methods that level-batch.ts calls and level-cursor.ts replaces, with their parameter counts. */
const REQUIRED_METHODS = [
  {
    module: './chained-batch.js',
    name: 'ChainedBatch',
    methods: { _put: 2, _del: 1, _clear: 0, _write: 1 },
  },
  { module: 'abstract-level', name: 'AbstractSnapshot', methods: { ref: 0, unref: 0 } },
];

/** Throws if the packages behind `level` lack a private method that the store relies on. */
export function checkLevelInternals(): void {
  // An application may have several copies of these packages, so follow the chain that `level`
  // itself uses: from `level` to `classic-level`, and from there to the modules above.
  const level = createRequire(import.meta.url).resolve('level');
  const load = createRequire(createRequire(level).resolve('classic-level'));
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
