// Usage: node dist/test/released/record.js CHECKOUT [application]
//
// Records the files of a release's folder (README.md). CHECKOUT is the repository at the release's
// commit, installed and built.
import { copyFileSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { stableAnswerFactsOf } from './answer-facts.js';
import { apiFactsOf } from './api-facts.js';
import { examplesOf, writeExchanges } from './exchanges.js';
import { gatewayFactsOf } from './gateway-facts.js';
import { PLACEMENT_FLAGS } from './placements.js';
import { recordApplication } from './record-application.js';
import { recordFolders } from './record-folders.js';
import { rareExchanges } from './rare-exchanges.js';
import { recordPlacement } from './record-placements.js';
import { recordSecured } from './record-secured.js';
import { recordStages } from './record-stages.js';
import { tapRelease } from './record-wire.js';
import { createReleasedCluster } from './released-cluster.js';
import { FIXTURES } from './releases.js';
import { surfaceOf } from './surface.js';
import { ReleasedWire } from './wire-form.js';

/** A recording's clocks start at this time, so no stored version is in a test machine's future. */
const RECORDED_AT_MS = Date.UTC(2025, 0, 1);
const { now } = Date;
const aheadMs = now() - RECORDED_AT_MS;
Date.now = () => now() - aheadMs;
const clock = `const { now } = Date; Date.now = () => now() - ${aheadMs};`;
process.env['NODE_OPTIONS'] = `--import=data:text/javascript,${encodeURIComponent(clock)}`;

const checkout = resolve(process.argv[2] ?? '.');
const { version } = JSON.parse(readFileSync(join(checkout, 'package.json'), 'utf8')) as {
  version: string;
};
const folder = join(FIXTURES, version);
mkdirSync(folder, { recursive: true });

await recordApplication(checkout, folder);
if (process.argv[3] === 'application') process.exit();

await recordSecured(checkout, folder);
await recordStages(checkout, folder);
for (const flag of PLACEMENT_FLAGS) await recordPlacement(checkout, folder, flag);

const proto = join(checkout, 'proto', 'quorate.proto');
copyFileSync(proto, join(folder, 'quorate.proto'));
writeFileSync(join(folder, 'surface.txt'), `${(await surfaceOf(checkout)).join('\n')}\n`);
writeFileSync(join(folder, 'api.txt'), `${apiFactsOf(checkout).join('\n')}\n`);

const wire = new ReleasedWire(readFileSync(proto, 'utf8'));
{
  await using cluster = await createReleasedCluster(checkout, 3);
  await cluster.launch();
  const answers = await stableAnswerFactsOf(checkout, wire, cluster.endpoints.join());
  writeFileSync(join(folder, 'answers.txt'), `${answers.join('\n')}\n`);
  const gateway = await gatewayFactsOf(checkout, cluster.endpoints);
  writeFileSync(join(folder, 'gateway.txt'), `${gateway.join('\n')}\n`);
}

// Each takes some minutes, because it waits until tombstones are dropped.
const [streams] = await Promise.all([tapRelease(checkout), recordFolders(checkout, folder)]);
const exchanges = [...examplesOf(wire, streams), ...rareExchanges(wire)];
writeFileSync(join(folder, 'wire.txt'), writeExchanges(exchanges));
