import { expect, test } from 'vitest';
import {
  DEFAULT_IN_FLIGHT,
  InFlight,
  InFlightRequest,
} from '../../../src/coordinator/in-flight.js';
import { createVirtualTime } from '../../support/virtual-time.js';

test('one timer serves all requests, also those that begin during a sweep', async () => {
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
    serves = () => false;
  }
  inFlight.add(new Request());
  await time.advance(100);
  expect(time.waiting).toBe(1);
});
