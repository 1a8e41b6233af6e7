// `InFlight` tracks a coordinator's requests, and calls their `expire` at their deadline.

import { expect, test } from 'vitest';
import {
  DEFAULT_IN_FLIGHT,
  InFlight,
  InFlightRequest,
} from '../../../src/coordinator/in-flight.js';
import { createVirtualTime } from '../../support/virtual-time.js';

test('one timer serves all requests, including those that start while it expires others', async () => {
  const time = createVirtualTime();
  const inFlight = new InFlight(time.clock, time.timers, DEFAULT_IN_FLIGHT);
  class Request extends InFlightRequest {
    readonly bytes = 0;
    readonly deadlineMs = time.clock.monotonicMs() + 10;
    expire(): void {
      inFlight.remove(this);
      inFlight.add(new Request());
    }
    cancel(): void {}
  }
  // Each request starts another when it expires, so the wait below spans about ten requests.
  inFlight.add(new Request());
  await time.advance(100);
  // The number of timers.
  expect(time.waiting).toBe(1);
});
