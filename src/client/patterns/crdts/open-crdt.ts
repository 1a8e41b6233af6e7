// The setup that `kv.mergingCounter`, `kv.mergingSet` and `kv.mergingMap` share.

import type { KvDefaults } from '../../api/types/options.js';
import { checkNoExtra } from '../../api/unknown-options.js';
import type { View } from '../../keys/view.js';
import {
  type PatternContext,
  createPatternContext,
  allowContextWhileClosing,
} from '../pattern-context.js';
import { checkOutsideCallback } from '../../api/running-callback.js';

/** For each method of Kv, the first segment of its keys, as in `counter/NAME/`. */
const KINDS = { mergingCounter: 'counter', mergingSet: 'set', mergingMap: 'map' };
const WRITES = new Set(['add', 'set', 'delete']);

/**
 * Builds an object of async methods that take no options, and wraps each method so that `close`
 * waits for it and an unexpected extra argument is refused. The methods' parameters must have no
 * defaults, because `Function.length` does not count those.
 */
export function openCrdt<T extends object>(
  view: View<unknown>,
  type: keyof typeof KINDS,
  name: string,
  defaults: KvDefaults | undefined,
  build: (context: PatternContext) => T,
): T {
  const context = createPatternContext(view.withDefaults(type, defaults), KINDS[type], name);
  const { connection } = context;
  const calls = Object.entries(build(allowContextWhileClosing(context))).map(
    ([key, method]: [string, (...args: unknown[]) => Promise<unknown>]) => [
      key,
      async (...args: unknown[]) => {
        // `args[method.length]` is the first argument beyond the method's parameters.
        checkNoExtra(`${type}.${key}`, args[method.length]);
        if (WRITES.has(key)) checkOutsideCallback(`${type}.${key}`);
        return connection.call(() => method(...args));
      },
    ],
  );
  return Object.fromEntries(calls) as T;
}
