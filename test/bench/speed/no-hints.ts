// Preloaded into a node, so that only anti-entropy repairs the writes that another node has missed.

import { Hints } from '../../../src/replica/hints/hints.js';

Hints.prototype.mark = () => {};
Hints.prototype.markDurably = async () => {};
