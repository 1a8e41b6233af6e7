import type { Span } from '../../../src/wire/messages/reports.js';
import { casCommand } from '../keys/cas.js';
import { delCommand } from '../keys/del.js';
import { getCommand } from '../keys/get.js';
import { putCommand } from '../keys/put.js';
import { scanCommand } from '../keys/scan.js';
import { requireKvError, notFoundError, usageError } from '../../output/failure.js';
import { fetchClusterStatus } from '../../admin/node-reports.js';
import { isJson, note, printRows, writeData } from '../../output/output.js';
import type { Settings } from '../../options/settings.js';
import { renderTrace } from '../../admin/trace-view.js';
import { KvCommand } from '../../options/kv-command.js';
import { readSpans } from '../../admin/trace-spans.js';

/**
 * Defines `kvctl trace`. Its subcommands are the ordinary key commands with tracing turned on, plus
 * `show` for a trace that was recorded earlier.
 */
export function traceCommand(): KvCommand {
  const trace = new KvCommand(
    'trace',
    'run one request, and show its timeline across all nodes',
  ).option('--all-spans', 'include spans shorter than 5% of the total time').details(`
The timeline goes to stderr. The request's output and exit code are the same as without trace.

Example:
  kvctl trace put greeting hello --consistency ALL`);
  const draw = (spans: readonly Span[]) => renderTrace(spans, trace.opts()['allSpans'] === true);
  for (const request of [getCommand(), putCommand(), delCommand(), casCommand(), scanCommand()]) {
    request.hook('preAction', async () => {
      request.setOptionValue('tracing', await createTracing(draw));
    });
    trace.addCommand(request);
  }
  const show = new KvCommand('show', 'show a recent trace that the nodes still hold')
    .argument('<id>', 'a trace id, from a log or from your tracing system')
    .run(async (settings, id: string) => {
      if (!/^[\da-f]{32}$/i.test(id)) throw usageError('id: must be 32 hexadecimal digits');
      const { output } = settings;
      const spans = await readSpans(settings, await fetchClusterStatus(settings), id.toLowerCase());
      const advice = 'A node keeps its last 8,192 spans, until it stops.';
      if (spans.length === 0) throw notFoundError(`no node has trace ${id}`, advice);
      if (isJson(output)) await printRows(output, /* columns */ [], spans);
      else await writeData(draw(spans));
    });
  return trace.addCommand(show);
}

/**
 * Creates the `tracing` setting: a recorder for the client's spans, and a callback that adds the
 * nodes' spans after the request and prints the timeline.
 */
async function createTracing(
  draw: (spans: readonly Span[]) => string,
): Promise<Settings['tracing']> {
  // Loaded late, so that other commands start fast.
  const { TraceRecorder } = await import('./trace-recorder.js');
  const api = new TraceRecorder();
  const { traceId, spans } = api;
  const showSpans = async (settings: Settings): Promise<void> => {
    if (spans.length === 0) return;
    try {
      spans.push(...(await readSpans(settings, await fetchClusterStatus(settings), traceId)));
    } catch (error) {
      // The request may have taken effect, so its own result must decide the exit code.
      note(`warning: the spans from the nodes are omitted: ${requireKvError(error).message}`);
    }
    const json = JSON.stringify({ traceId, spans });
    note(isJson(settings.output) ? json : `${draw(spans)}trace ${traceId}`);
  };
  return { api, show: showSpans };
}
