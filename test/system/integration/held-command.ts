// Usage: node dist/test/system/integration/held-command.js GRACE_MS LOST_AFTER_MS COMMAND...
// Runs a command as `kvctl lock` does, with a fake lock that is lost after LOST_AFTER_MS. 0: never.
import { runWhileHeld } from '../../../cli/process/run-while.js';

const [graceMs, lostAfterMs, ...words] = process.argv.slice(2);
const lost = new AbortController();
if (Number(lostAfterMs) > 0) {
  setTimeout(() => lost.abort(new Error('The lock is lost.')), Number(lostAfterMs));
}
const held = {
  what: 'lock x',
  token: '',
  signal: lost.signal,
  isHeld: () => !lost.signal.aborted,
  release: () => {
    console.log('released');
    return Promise.resolve(true);
  },
};
process.exitCode = await runWhileHeld(held, words, {}, Number(graceMs));
// As kvctl does.
process.exit();
