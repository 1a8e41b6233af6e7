import { Command } from 'commander';
import { KvError } from '../../src/core/errors.js';
import type { Span } from '../../src/io/observations.js';
import { casCommand } from '../commands/cas.js';
import { delCommand } from '../commands/del.js';
import { getCommand } from '../commands/get.js';
import { putCommand } from '../commands/put.js';
import { scanCommand } from '../commands/scan.js';
import { EXIT } from '../exit-code.js';
import { CommandFailure, usageError } from '../failure.js';
import { reportNodes } from '../output/node-reports.js';
import { jsonText, note, printRows, writeData } from '../output/output.js';
import { settingsOf, type Settings } from '../settings.js';
import { answersOf, type Look } from './look.js';
import { traceText } from './trace-view.js';

export function traceCommand(): Command {
  const trace = new Command('trace')
    .description('run one request, and draw where its time went on all nodes')
    .option('--all-spans', 'also show phases below 5 % of the whole')
    .addHelpText(
      'after',
      `
The request prints and exits as it does without trace. The drawing goes to stderr.

Example:
  kvctl trace put greeting hello --consistency ALL`,
    );
  const draw = (spans: readonly Span[]) => traceText(spans, trace.opts()['allSpans'] === true);
  for (const request of [getCommand(), putCommand(), delCommand(), casCommand(), scanCommand()]) {
    request.hook('preAction', async () => {
      request.setOptionValue('tracing', await tracingWith(draw));
    });
    trace.addCommand(request);
  }
  trace
    .command('show')
    .description('draw a trace that the nodes still remember')
    .argument('<id>', 'a trace id, from a log or from your tracing system')
    .action(async (id: string, _options: unknown, command: Command) => {
      if (!/^[\da-f]{32}$/i.test(id)) throw usageError('id: must be 32 hexadecimal digits');
      const settings = settingsOf(command);
      const { output } = settings;
      const spans = await readSpans(settings, id.toLowerCase());
      if (spans.length === 0) {
        const advice = 'A node keeps its last 8,192 spans, until it stops.';
        throw new CommandFailure(EXIT.notFound, 'NOT_FOUND', `no node has trace ${id}`, advice);
      }
      if (output === 'json' || output === 'jsonl')
        await printRows(output, [], spans, (span) => span);
      else await writeData(draw(spans));
    });
  return trace;
}

async function tracingWith(draw: (spans: readonly Span[]) => string): Promise<Settings['tracing']> {
  // Loaded late, so that other commands start fast.
  const { TraceRecorder } = await import('./trace-recorder.js');
  const api = new TraceRecorder();
  const { traceId, spans } = api;
  const show = async (settings: Settings): Promise<void> => {
    if (spans.length === 0) return;
    try {
      spans.push(...(await readSpans(settings, traceId)));
    } catch (error) {
      // The request may have taken effect, so its own result must decide the exit code.
      if (!(error instanceof KvError)) throw error;
      note(`warning: the spans of the nodes are left out: ${error.message}`);
    }
    const isJson = settings.output === 'json' || settings.output === 'jsonl';
    note(
      isJson ? jsonText('jsonl', { traceId, spans }).trimEnd() : `${draw(spans)}trace ${traceId}`,
    );
  };
  return { api, show };
}

export async function readSpans(
  settings: Settings,
  traceId: string,
  known?: Look,
): Promise<Span[]> {
  const look = known ?? (await reportNodes(settings));
  const answers = await answersOf(settings, look, (client) => client.trace(traceId));
  return [...answers.values()].flatMap(({ spans }) => spans);
}
