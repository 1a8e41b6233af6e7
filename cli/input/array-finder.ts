// Finds an array in a streamed JSON object, such as `users` in `{"count":2,"users":[...]}`, for
// `kvctl import --array`.

import { quoteShellWord } from '../../src/core/shell-word.js';
import { printable } from '../output/byte-text.js';
import { tryOrUndefined } from '../process/system.js';
import { UnreadableInputError } from './unreadable-input-error.js';

/** These limits bound memory use for any input. */
const MAX_DEPTH = 1_000;
const MAX_NAME_BYTES = 4_096;
const MAX_LISTED_ARRAYS = 10;

const WHITE_SPACE = ' \t\r\n';
const PUNCTUATION = '{}[],:"';
/** The bytes of the UTF-8 byte order mark, as Latin-1. */
const BYTE_ORDER_MARK = '\u00ef\u00bb\u00bf';

/** `separator` is a comma or a closing bracket. `scalar` is the rest of a number or literal. */
type Expecting = 'value' | 'name' | 'colon' | 'separator' | 'scalar';

/** An object or array that is not closed yet. */
interface Container {
  readonly closer: '}' | ']';
  /** The dotted path. Undefined for the outermost object, and within an array. */
  readonly path: string | undefined;
  /** The name of the current member of an object. */
  name?: string | undefined;
}

/**
 * Scans the text around the array, one byte at a time, and checks its structure. The input may
 * have several objects in a row, such as the pages of an API. Each must have the array once.
 */
export class ArrayFinder {
  /** The paths of the first few other arrays that begin with an object. */
  readonly otherArrays = new Set<string>();
  readonly #containers: Container[] = [];
  #expecting: Expecting = 'value';
  /** Whether the last token was an opening bracket. */
  #isContainerEmpty = false;
  #isInString = false;
  #isEscaped = false;
  /** The source text so far of a member's name, as Latin-1. */
  #nameText = '';
  /**
   * Whether the array has been found in the current outermost object, or in the one just closed.
   */
  #hasFound = false;

  /**
   * `path` is the array's name, with dots between nested names. If it is undefined, the scan only
   * collects `otherArrays`. `fail` reports a syntax error.
   */
  constructor(
    private readonly path: string | undefined,
    private readonly fail: (problem: string, advice?: string) => never,
  ) {}

  /**
   * Returns true if this byte opens the array. The caller then reads the array, and continues with
   * the byte after its closing bracket.
   */
  scan(byte: number): boolean {
    const character = String.fromCharCode(byte);
    if (this.#isInString) {
      this.#scanString(character);
      return false;
    }
    const isSpace = WHITE_SPACE.includes(character);
    if (this.#expecting === 'scalar') {
      if (!isSpace && !PUNCTUATION.includes(character)) return false;
      this.#expecting = 'separator';
    }
    if (isSpace) return false;
    const container = this.#containers.at(-1);
    if (container !== undefined) return this.#scanToken(character, container);
    this.#beginOutermostObject(character);
    return false;
  }

  /** Call this at the end of the input. Throws if an object is not complete. */
  end(): void {
    if (this.#containers.length > 0) this.fail('the input ends in the middle of its object');
    if (!this.#hasFound) this.fail('expected a JSON object, but the input is empty');
  }

  #beginOutermostObject(character: string): void {
    if (character === '{') {
      this.#hasFound = false;
      this.#open('}', undefined);
    } else if (this.#hasFound) {
      this.fail('unexpected data after the end of the object');
    } else if (!BYTE_ORDER_MARK.includes(character)) {
      const advice = character === '[' ? 'Leave out --array.' : 'Remove any text before the {.';
      this.fail('the input is not a JSON object', advice);
    }
  }

  /** Handles the first character of a token. Returns true if it opens the wanted array. */
  #scanToken(character: string, container: Container): boolean {
    const expecting = this.#expecting;
    const wasEmpty = this.#isContainerEmpty;
    this.#isContainerEmpty = false;
    if (character === container.closer && (wasEmpty || expecting === 'separator')) {
      this.#close();
    } else if (expecting === 'separator' && character === ',') {
      this.#expecting = container.closer === '}' ? 'name' : 'value';
    } else if (expecting === 'colon' && character === ':') {
      this.#expecting = 'value';
    } else if ((expecting === 'name' || expecting === 'value') && character === '"') {
      this.#isInString = true;
    } else if (expecting === 'value' && character === '{') {
      // An object can be a container's first token only in an array.
      if (wasEmpty && container.path !== undefined && this.otherArrays.size < MAX_LISTED_ARRAYS)
        this.otherArrays.add(container.path);
      this.#open('}', this.#pathOfMember(container));
    } else if (expecting === 'value' && character === '[') {
      return this.#beginArray(this.#pathOfMember(container));
    } else if (expecting === 'value' && !PUNCTUATION.includes(character)) {
      this.#expecting = 'scalar';
    } else {
      this.fail(`unexpected ${printable(character)} outside the array`);
    }
    return false;
  }

  #scanString(character: string): void {
    const isName = this.#expecting === 'name';
    if (character !== '"' || this.#isEscaped) {
      this.#isEscaped = character === '\\' && !this.#isEscaped;
      if (isName && this.#nameText.length <= MAX_NAME_BYTES) this.#nameText += character;
      return;
    }
    this.#isInString = false;
    this.#expecting = isName ? 'colon' : 'separator';
    if (isName) (this.#containers.at(-1) as Container).name = decodeName(this.#nameText);
    this.#nameText = '';
  }

  #pathOfMember({ path, name }: Container): string | undefined {
    if (this.#containers.length === 1) return name;
    return path === undefined || name === undefined ? undefined : `${path}.${name}`;
  }

  #beginArray(path: string | undefined): boolean {
    if (path === undefined || path !== this.path) {
      this.#open(']', path);
      return false;
    }
    if (this.#hasFound) this.fail(`the object has the array "${printable(path)}" twice`);
    this.#hasFound = true;
    this.#expecting = 'separator';
    return true;
  }

  #open(closer: Container['closer'], path: string | undefined): void {
    if (this.#containers.push({ closer, path }) > MAX_DEPTH)
      this.fail(`the text outside the array is nested more than ${MAX_DEPTH} deep`);
    this.#expecting = closer === '}' ? 'name' : 'value';
    this.#isContainerEmpty = true;
  }

  #close(): void {
    this.#containers.pop();
    this.#expecting = 'separator';
    if (this.#containers.length > 0 || this.#hasFound) return;
    this.fail(
      `the object has no array "${printable(this.path ?? '')}"`,
      formatArrayAdvice(this.otherArrays) ?? 'Check the name in --array, or leave the option out.',
    );
  }
}

/** Returns advice to use `--array` if `start` begins an object that has an array of objects. */
export function suggestArrayOption(start: Uint8Array): string | undefined {
  const finder = new ArrayFinder(undefined, (problem) => {
    throw new UnreadableInputError(problem);
  });
  // The scan fails at the end of the first object, or earlier. The arrays up to there still count.
  tryOrUndefined(() => start.forEach((byte) => finder.scan(byte)));
  return formatArrayAdvice(finder.otherArrays);
}

function formatArrayAdvice(paths: ReadonlySet<string>): string | undefined {
  if (paths.size === 0) return undefined;
  const options = Array.from(paths, (path) => `--array ${quoteShellWord(printable(path))}`);
  return `To import the elements of an array inside the object, give ${options.join(' or ')}`;
}

/** Returns undefined if the name is too long or malformed. */
function decodeName(text: string): string | undefined {
  if (text.length > MAX_NAME_BYTES) return undefined;
  return tryOrUndefined(() => JSON.parse(`"${Buffer.from(text, 'latin1').toString()}"`) as string);
}
