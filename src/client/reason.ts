import { inspect } from 'node:util';
import { isError } from '../core/realms.js';

/** Also ends a chain of causes that is a circle. */
const MAX_CAUSES = 4;

/**
 * What a user's function has thrown, with its causes, in at most `maxLength` characters. Without
 * `withName` the outermost error gives only its message. Never throws.
 */
export function reasonOf(thrown: unknown, maxLength: number, withName = true): string {
  const chain: string[] = [];
  try {
    for (let link = thrown; chain.length < MAX_CAUSES;) {
      chain.push(describe(link, withName || chain.length > 0));
      if (!isError(link)) break;
      link =
        link.cause ??
        (link.name === 'AggregateError' ? (link as AggregateError).errors[0] : undefined);
      if (link === undefined) break;
    }
  } catch {
    chain.push('a value that cannot be shown');
  }
  const links = chain.map((text, at) => (at === 0 ? text : `; caused by ${text}`));
  const whole = links.join('');
  if (whole.length <= maxLength) return whole;
  // A long message must not push out its cause.
  return links.map((text) => text.slice(0, maxLength / links.length)).join('');
}

/**
 * Calls a user's callback. If that throws or rejects, the process gets a warning that names it as
 * `what`, and the work that called it goes on.
 */
export function callGuarded(call: () => unknown, what = 'A callback'): void {
  new Promise((resolve) => resolve(call())).catch((thrown: unknown) =>
    process.emitWarning(`${what} given to Quorate has failed: ${reasonOf(thrown, 1_000)}`),
  );
}

type Listener = Parameters<EventTarget['addEventListener']>[1];
const guards = new WeakMap<Listener, Listener>();

const GUARDED_LISTENERS: Pick<EventTarget, 'addEventListener' | 'removeEventListener'> = {
  addEventListener(type, listener, options) {
    if (listener && !guards.has(listener)) {
      guards.set(listener, function (this: EventTarget, event) {
        const call = () =>
          typeof listener === 'function' ? listener.call(this, event) : listener.handleEvent(event);
        callGuarded(call, 'A listener');
      });
    }
    inheritedBy(this).addEventListener.call(this, type, guards.get(listener) ?? listener, options);
  },
  removeEventListener(type, listener, options) {
    const added = guards.get(listener) ?? listener;
    inheritedBy(this).removeEventListener.call(this, type, added, options);
  },
};

/** Under jsdom, the global EventTarget may not be the one that signals extend. */
function inheritedBy(signal: object): EventTarget {
  return Object.getPrototypeOf(signal) as EventTarget;
}

/** For a signal that users get. Node.js would end the process if one of their listeners failed. */
export function guardedController(): AbortController {
  const controller = new AbortController();
  Object.assign(controller.signal, GUARDED_LISTENERS);
  return controller;
}

function describe(value: unknown, withName: boolean): string {
  if (typeof value === 'string') return value;
  if (!isError(value)) return inspect(value, { breakLength: Infinity, compact: true });
  return !withName && typeof value.message === 'string' && value.message
    ? value.message
    : String(value);
}
