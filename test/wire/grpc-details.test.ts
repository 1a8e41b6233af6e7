import { expect, test } from 'vitest';
import { plainDetails } from '../../src/wire/client/grpc-details.js';

test.each([
  ['5.002', '5'],
  ['0.301', '0.3'],
  ['0.021', '0.021'],
])('a wait of %s s is told as %s s', (waited, told) => {
  const details = `Deadline exceeded after ${waited}s,Waiting for LB pick`;
  expect(plainDetails(details)).toBe(`no answer within ${told} s`);
});
