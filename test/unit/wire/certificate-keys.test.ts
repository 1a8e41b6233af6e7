import { createPrivateKey, generateKeyPairSync } from 'node:crypto';
import { expect, test } from 'vitest';
import { haveSameKey } from '../../../src/wire/tls/certificate.js';

// `KeyObject.equals` would leave an error in OpenSSL, which fails the next load of a private key.
test('comparing keys of different types leaves private keys readable', () => {
  const elliptic = generateKeyPairSync('ec', { namedCurve: 'P-256' });
  const rsa = generateKeyPairSync('rsa', { modulusLength: 1_024 });
  const pem = elliptic.privateKey.export({ type: 'pkcs8', format: 'pem' });
  expect([haveSameKey(elliptic, elliptic), haveSameKey(elliptic, rsa)]).toEqual([true, false]);
  expect(createPrivateKey(pem).asymmetricKeyType).toBe('ec');
});
