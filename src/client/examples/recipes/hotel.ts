// A saga that reserves a room, takes payment and books a flight. If a step fails, the earlier ones
// are undone. Changes made through `tx` commit with their step, or not at all. A call to a partner
// can fail and still take effect, so `undoOnFailure` undoes the failed step as well.

import { json, SagaAbort, type Kv } from 'quorate';

/** Another company's service. It books an id at most once, and never after it was cancelled. */
export interface Partner {
  book(id: string, guest: string): Promise<void>;
  cancel(id: string): Promise<void>;
}

export function hotel(kv: Kv<string>, bank: Partner, airline: Partner) {
  return kv.withCodec(json<number>()).saga<{ guest: string; nights: string[] }>('trip', [
    {
      name: 'room',
      run({ input, tx }) {
        for (const night of input.nights) {
          tx.update(`free/${night}`, (free = 0) => {
            if (free === 0) throw new SagaAbort(`no room is free on ${night}`);
            return free - 1;
          });
        }
      },
      undo({ input, tx }) {
        for (const night of input.nights) tx.update(`free/${night}`, (free = 0) => free + 1);
      },
    },
    {
      name: 'pay',
      run: ({ id, input }) => bank.book(id, input.guest),
      undo: ({ id }) => bank.cancel(id),
      undoOnFailure: true,
    },
    {
      name: 'flight',
      run: ({ id, input }) => airline.book(id, input.guest),
      undo: ({ id }) => airline.cancel(id),
      undoOnFailure: true,
    },
    {
      name: 'confirm',
      run: ({ input, tx }) => tx.update(`trips/${input.guest}`, (trips = 0) => trips + 1),
    },
  ]);
}
