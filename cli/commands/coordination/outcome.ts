// `kvctl outcome` looks up a LINEARIZABLE write by its request id, to find out whether it took
// effect although it timed out or failed with an unknown outcome.

import { KvError } from '../../../src/core/errors.js';
import { parseRequestId } from '../../../src/core/paxos/request-id.js';
import { formatVersion } from '../../../src/core/records/version.js';
import { withKv } from '../../options/connection.js';
import { EXIT, markIfPartial, usageError } from '../../output/failure.js';
import { printFields } from '../../output/output.js';
import { KvCommand } from '../../options/kv-command.js';

/** The exit code of each result, and what it means. */
const RESULTS = {
  applied: [EXIT.ok, 'it took effect'],
  lost: [EXIT.conflict, 'the key did not hold what was expected, so nothing was written'],
  never: [EXIT.notFound, 'it has not taken effect, and never will'],
  forgotten: [EXIT.error, 'too old to know whether it took effect; if it has not, it never will'],
} as const;

export function outcomeCommand(): KvCommand {
  return new KvCommand('outcome', 'find out whether a LINEARIZABLE write took effect')
    .argument('<id>', "request id from the write's result or error: VERSION@KEY")
    .details(
      `
Use this after a write fails with an unknown outcome. The exit code gives the result:
  0  the write took effect
  4  the write was a compare-and-set whose condition failed, so nothing was written
  3  the write did not take effect, and is now guaranteed never to
  1  the write is too old for its outcome to be known

A key forgets a request after about a minute, or when it is written at another consistency level.
It also forgets it once the same connection has written the key again and the key has received 127
newer LINEARIZABLE requests. Other clients' requests alone displace it only under extreme
contention.

Example:
  kvctl outcome 01a204b392e8-0000-0424f10091728777@stock/7`,
    )
    .run(async (settings, id: string) => {
      if (parseRequestId(id) === undefined) throw usageError(`"${id}" is not a request id`);
      const outcome = await withKv(settings, (kv) => kv.outcome(id)).catch((error: unknown) => {
        // The report of a failed lookup normally says "It had no effect", which the user would take
        // for the outcome of the write. Marking the error as partial omits that sentence.
        throw markIfPartial(error, error instanceof KvError && error.retryable);
      });
      const version = 'version' in outcome ? outcome.version : undefined;
      const versionField = version === undefined ? {} : { version: formatVersion(version) };
      const [exitCode, meaning] = RESULTS[outcome.result];
      const view = { result: outcome.result, ...versionField };
      const fields = Object.entries({ ...view, means: meaning });
      await printFields(settings.output, fields, { requestId: id, ...view });
      process.exitCode = exitCode;
    });
}
