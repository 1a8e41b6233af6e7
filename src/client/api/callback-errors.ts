// Handles errors thrown by application code, such as job handlers, callbacks and abort listeners.
// It formats them as text, and keeps them from crashing the SDK or the process.

import { inspect } from 'node:util';
import { isError } from '../../core/realms.js';

/** The maximum length of a chain of causes. It also stops a circular chain. */
const MAX_CAUSES = 4;

/**
 * Formats a thrown value and its causes in at most `maxLength` characters. If `withName` is false,
 * the outermost error contributes only its message. Never throws.
 */
export function formatThrown(thrown: unknown, maxLength: number, withName = true): string {
  const chain: string[] = [];
  try {
    for (let link = thrown; chain.length < MAX_CAUSES;) {
      chain.push(formatValue(link, withName || chain.length > 0));
      if (!isError(link)) break;
      link =
        link.cause ??
        (link.name === 'AggregateError' ? (link as AggregateError).errors[0] : undefined);
      if (link === undefined) break;
    }
  } catch {
    chain.push('a value that cannot be shown');
  }
  const links = chain.map((text, index) => (index === 0 ? text : `; caused by ${text}`));
  const fullText = links.join('');
  if (fullText.length <= maxLength) return fullText;
  // Truncate each error separately, so that a long message does not push out its cause.
  return links.map((text) => text.slice(0, maxLength / links.length)).join('');
}

/**
 * Calls an application's callback without waiting for it. If it throws or rejects, emits a process
 * warning that refers to it as `label`.
 */
export function callGuarded(call: () => unknown, label = 'A callback'): void {
  new Promise((resolve) => resolve(call())).catch((thrown: unknown) =>
    process.emitWarning(`${label} passed to Quorate failed: ${formatThrown(thrown, 1_000)}`),
  );
}

type Listener = Parameters<EventTarget['addEventListener']>[1];
/** Maps each listener to its wrapper, so that `removeEventListener` can find the wrapper. */
const guardedListeners = new WeakMap<Listener, Listener>();

/** Replacements for a signal's listener methods, which run each listener through `callGuarded`. */
const GUARDED_LISTENERS: Pick<EventTarget, 'addEventListener' | 'removeEventListener'> = {
  addEventListener(type, listener, options) {
    if (listener && !guardedListeners.has(listener)) {
      guardedListeners.set(listener, function (this: EventTarget, event) {
        const call = () =>
          typeof listener === 'function' ? listener.call(this, event) : listener.handleEvent(event);
        callGuarded(call, 'A listener');
      });
    }
    prototypeOf(this).addEventListener.call(
      this,
      type,
      guardedListeners.get(listener) ?? listener,
      options,
    );
  },
  removeEventListener(type, listener, options) {
    const added = guardedListeners.get(listener) ?? listener;
    prototypeOf(this).removeEventListener.call(this, type, added, options);
  },
};

/**
 * Returns the signal's prototype. Under jsdom, the global EventTarget may not be the class that
 * signals extend.
 */
function prototypeOf(signal: object): EventTarget {
  return Object.getPrototypeOf(signal) as EventTarget;
}

/**
 * Creates a controller for a signal that is passed to the application. A failing listener causes a
 * warning, whereas Node.js would normally terminate the process.
 */
export function createGuardedController(): AbortController {
  const controller = new AbortController();
  Object.assign(controller.signal, GUARDED_LISTENERS);
  return controller;
}

function formatValue(value: unknown, withName: boolean): string {
  if (typeof value === 'string') return value;
  if (!isError(value)) return inspect(value, { breakLength: Infinity, compact: true });
  return !withName && typeof value.message === 'string' && value.message
    ? value.message
    : String(value);
}
