// Preloaded into a node of any build since 0.4.0, so that it removes expired keys after seconds
// rather than minutes.

import { register } from 'node:module';
import { pathToFileURL } from 'node:url';
import type { Tempo } from '../../../src/core/tempo.js';

// Release 0.4.0 serves from a bundle with its own copy of the tempo. This loads its modules instead.
const UNBUNDLE = `export const resolve = (name, context, next) =>
  next(name.replace('../bundle/long/', './'), context);`;
register(`data:text/javascript,${encodeURIComponent(UNBUNDLE)}`);

const tempoOfNode = new URL('../src/core/tempo.js', pathToFileURL(process.argv[1] as string));
const { DEFAULT_TEMPO } = (await import(tempoOfNode.href)) as { DEFAULT_TEMPO: Tempo };
Object.assign(DEFAULT_TEMPO, {
  horizonEveryMs: 2_000,
  horizonLagMs: 3_000,
} satisfies Partial<Tempo>);
