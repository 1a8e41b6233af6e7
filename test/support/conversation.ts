interface Message {
  readonly from: readonly string[];
  readonly to: readonly string[];
  readonly text: string;
}

/**
 * Prints messages line by line: `n1 -> n2, n3: prepare ballot 1`. Equal messages in a row share a
 * line if they have the same sender or receiver.
 */
export class Conversation {
  #last: Message | undefined;

  constructor(private readonly lines: string[]) {}

  say(from: string, to: string, text: string): void {
    const last = this.#last;
    const joined =
      last !== undefined && last.text === text && this.lines.at(-1) === lineOf(last)
        ? join(last, from, to)
        : undefined;
    if (joined !== undefined) this.lines.pop();
    this.#last = joined ?? { from: [from], to: [to], text };
    this.lines.push(lineOf(this.#last));
  }
}

/** Joins two messages. Undefined if they share neither sender nor receiver. */
function join({ from, to, text }: Message, sender: string, receiver: string): Message | undefined {
  if (from.length === 1 && from[0] === sender) {
    return { from, to: [...new Set([...to, receiver])], text };
  }
  if (to.length === 1 && to[0] === receiver) {
    return { from: [...new Set([...from, sender])], to, text };
  }
  return undefined;
}

function lineOf({ from, to, text }: Message): string {
  return `${from.join(', ')} -> ${to.join(', ')}: ${text}`;
}
