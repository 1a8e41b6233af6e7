// Identities from a company's own chain of CAs. `TestCa.ofCompany(issuer, validity, renewed)`
// creates a CA: a root without an issuer, and with `renewed`, one with the key and name of that CA.
// `days(from, until)` is a validity period in days from now, and `ca.own` is a CA's own identity.
import { expect, test } from 'vitest';
import { parseIdentity, findIdentityProblem } from '../../../src/wire/tls/identity.js';
import { days, TestCa } from '../../support/identities.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { askAs } from '../../support/unary-calls.js';

test('identities of different intermediate CAs accept each other while their chain is valid', async () => {
  const root = await TestCa.ofCompany();
  await using cluster = await InProcessCluster.start(1, { tls: true });
  const forNodes = await TestCa.ofCompany(root, days(-100, 5));
  cluster.write('n1', await forNodes.identity('node', 'n1'));
  await cluster.node().start();
  const statusAs = async (ca: TestCa) =>
    askAs(
      await ca.identity('writer', 'shop', { alsoTrusts: root }),
      cluster.node().endpoint,
      (n1) => n1.status(),
    );

  const { identity } = await statusAs(await TestCa.ofCompany(await TestCa.ofCompany(root)));
  // The status warns that the node's intermediate CA, with five days left, expires soon.
  expect(identity?.certificates[0]).toMatchObject({ role: 'ca', soon: true });

  const expired = await TestCa.ofCompany(root, days(-100, -1));
  await expect(statusAs(expired)).rejects.toThrow(/n1 refused.*CERT_HAS_EXPIRED/);
  const foreign = await TestCa.ofCompany(await TestCa.ofCompany());
  await expect(statusAs(foreign)).rejects.toThrow(/n1 refused.*not signed by a trusted/);
});

test('an identity needs every certificate of its chain', async () => {
  const root = await TestCa.ofCompany();
  const intermediate = await TestCa.ofCompany(root);
  const pem = await intermediate.identity('writer', 'shop');
  for (const { own } of [root, intermediate]) {
    expect(() => parseIdentity(pem.replace(String(own.certificate), ''))).toThrow(
      'does not chain to a root CA',
    );
  }
});

test('the expired certificate of a renewed CA does no harm in a bundle', async () => {
  const root = await TestCa.ofCompany();
  const expired = await TestCa.ofCompany(root, days(-100, -1));
  const renewed = await TestCa.ofCompany(root, days(-2, 100), expired);
  const parts = [String(expired.own.certificate), await renewed.identity('node', 'n1')];
  for (const bundle of [parts, parts.toReversed()]) {
    expect(findIdentityProblem(parseIdentity(bundle.join('')), Date.now())).toBeUndefined();
  }
});
