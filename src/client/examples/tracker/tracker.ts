// An event-sourced issue tracker. Each issue is a stream, and a consumer maintains the list of each
// person's open issues. Any number of instances can run at once.

import { StreamTrimmedError, type ConsumedEvent, type Kv, type TransactionContext } from 'quorate';
import * as v from 'valibot';

const schema = v.variant('type', [
  v.object({ type: v.literal('opened'), title: v.pipe(v.string(), v.nonEmpty()) }),
  v.object({ type: v.literal('assigned'), to: v.pipe(v.string(), v.slug()) }),
  v.object({ type: v.literal('commented'), by: v.string(), text: v.string() }),
  v.object({ type: v.literal('closed'), atMs: v.number() }),
]);
type IssueEvent = v.InferOutput<typeof schema>;

export function startTracker(kv: Kv<string>) {
  const issues = kv.streams('issue/', { schema });
  const open = (name: string) => kv.stream(name, { schema });

  async function readLast(name: string) {
    for await (const last of open(name).read({ reverse: true, limit: 1 })) return last;
    return undefined;
  }

  /** Appends to an open issue. If another event gets there first, the callback runs again. */
  function record(name: string, event: IssueEvent): Promise<void> {
    return kv.transaction(async (tx) => {
      const last = await readLast(name);
      if (!last || last.event.type === 'closed') throw new Error(`${name} is not open`);
      tx.append(open(name), [event], { expected: last.position + 1 });
    });
  }

  const consumer = issues.consume('by-assignee', {
    apply: updateAssignees,
    onError(error, at) {
      // Only closed issues are trimmed, and the read model needs none of their earlier events.
      if (!(error instanceof StreamTrimmedError)) console.error(at, error);
    },
  });

  return {
    consumer,
    create: (title: string) =>
      kv.transaction(async (tx) => {
        const number = Number((await tx.get('last-issue')) ?? 0) + 1;
        tx.put('last-issue', `${number}`);
        tx.append(open(`issue/${number}`), [{ type: 'opened', title }], { expected: 0 });
        return `issue/${number}`;
      }),
    assign: (name: string, to: string) => record(name, { type: 'assigned', to }),
    comment: (name: string, by: string, text: string) =>
      record(name, { type: 'commented', by, text }),
    close: (name: string) => record(name, { type: 'closed', atMs: Date.now() }),
    history: (name: string) => open(name).read(),

    async *assignedTo(person: string) {
      for await (const { value } of kv.scan({ prefix: `by-assignee/${person}/` })) yield value;
    },

    async eraseCommentsBy(person: string) {
      const erased = { type: 'commented', by: '', text: '[erased]' } as const;
      for await (const { name } of issues.list())
        for await (const { position, event } of open(name).read())
          if (event.type === 'commented' && event.by === person)
            await open(name).redact(position, erased);
    },

    /** Keeps only the last event of issues that were closed long enough ago. Run it nightly. */
    async forgetClosed(keepMs: number) {
      for await (const { name } of issues.list()) {
        const last = await readLast(name);
        if (last?.event.type === 'closed' && last.event.atMs <= Date.now() - keepMs)
          await open(name).trim({ keepLast: 1 });
      }
    },
  };
}

async function updateAssignees(
  { stream, event }: ConsumedEvent<IssueEvent>,
  tx: TransactionContext<string>,
): Promise<void> {
  if (event.type !== 'assigned' && event.type !== 'closed') return;
  const previous = await tx.get(`assignee/${stream}`);
  if (previous !== undefined) tx.delete(`by-assignee/${previous}/${stream}`);
  if (event.type === 'closed') return tx.delete(`assignee/${stream}`);
  tx.put(`assignee/${stream}`, event.to);
  tx.put(`by-assignee/${event.to}/${stream}`, stream);
}
