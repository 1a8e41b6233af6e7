// Handles errors thrown by application code, such as job handlers, callbacks and abort listeners.
// It keeps them from crashing the SDK or the process.

import { warnOfError, type WarningOwner } from './error-warnings.js';
import { runOutside } from './running-callback.js';

/**
 * Calls an application's callback without waiting for it. If it throws or rejects, emits a process
 * warning that refers to it as `label`.
 */
export function callGuarded(owner: WarningOwner, call: () => unknown, label = 'A callback'): void {
  new Promise((resolve) => resolve(runOutside(call))).catch((thrown: unknown) =>
    warnOfError(owner, `${label} passed to Quorate failed`, thrown),
  );
}

type Listener = Parameters<EventTarget['addEventListener']>[1];
/** Maps each listener to its wrapper, so that `removeEventListener` can find the wrapper. */
const guardedListeners = new WeakMap<Listener, Listener>();
const signalOwners = new WeakMap<EventTarget, WarningOwner>();

/** Replacements for a signal's listener methods, which run each listener through `callGuarded`. */
const GUARDED_LISTENERS: Pick<EventTarget, 'addEventListener' | 'removeEventListener'> = {
  addEventListener(type, listener, options) {
    if (listener && !guardedListeners.has(listener)) {
      guardedListeners.set(listener, function (this: EventTarget, event) {
        const call = () =>
          typeof listener === 'function' ? listener.call(this, event) : listener.handleEvent(event);
        callGuarded(signalOwners.get(this) as WarningOwner, call, 'A listener');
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
export function createGuardedController(owner: WarningOwner): AbortController {
  const controller = new AbortController();
  Object.assign(controller.signal, GUARDED_LISTENERS);
  signalOwners.set(controller.signal, owner);
  return controller;
}
