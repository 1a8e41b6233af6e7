// Reads a dump of callgrind (https://valgrind.org/docs/manual/cl-format.html). Callgrind names
// native functions. It knows JavaScript only by its address, which V8's map of generated code
// resolves.

interface Code {
  readonly start: number;
  readonly end: number;
  readonly name: string;
}

const PAGE_BYTES = 4_096;

/** The instructions per operation that each function ran itself, or in code that V8 inlined. */
export function instructionsByFunction(
  dump: string,
  codeMap: string,
  operations: number,
): Map<string, number> {
  const findCode = indexCode(codeMap);
  const names = new Map<string, string>();
  const totals = new Map<string, number>();
  let [nativeName, isCall] = ['', false];
  for (const line of dump.split('\n')) {
    // `fn=(ID) NAME`, or `cfn=` for the target of a call. Later lines leave out the name.
    const [, callee, id, name] = /^(c?)fn=\((\d+)\) ?(.*)/.exec(line) ?? [];
    if (id !== undefined && name) names.set(id, shortenNative(name));
    if (id !== undefined && !callee) nativeName = names.get(id) ?? '';
    // `ADDRESS INSTRUCTIONS`. After `calls=`, these are the instructions of the function called.
    if (line.startsWith('0x') && !isCall) {
      const [address = 0, instructions = 0] = line.split(' ').map(Number);
      const owner = nativeName.startsWith('0x') ? (findCode(address) ?? '(no name)') : nativeName;
      totals.set(owner, (totals.get(owner) ?? 0) + instructions / operations);
    }
    isCall = line.startsWith('calls=');
  }
  return totals;
}

/** The map's lines are `START SIZE NAME`. Later code may reuse the address of earlier code. */
function indexCode(codeMap: string): (address: number) => string | undefined {
  const pages = new Map<number, Code[]>();
  for (const [, at = '', size = '', name = ''] of codeMap.matchAll(/^(\w+) (\w+) (.*)/gm)) {
    const start = Number.parseInt(at, 16);
    const code = { start, end: start + Number.parseInt(size, 16), name: shortenScript(name) };
    for (let page = Math.floor(start / PAGE_BYTES); page * PAGE_BYTES < code.end; page++)
      pages.set(page, [code, ...(pages.get(page) ?? [])]);
  }
  return (address) =>
    pages
      .get(Math.floor(address / PAGE_BYTES))
      ?.find(({ start, end }) => start <= address && address < end)?.name;
}

/** Drops the parameters, and the depth of a recursion. */
function shortenNative(name: string): string {
  return name.replaceAll('(anonymous namespace)::', '').replace(/[(<'].*/, '');
}

/** Drops what differs between two builds of one function: its tier, its folder and its line. */
function shortenScript(name: string): string {
  return name
    .replace(/^JS:[*^~+']*/, '')
    .replace(/^ /, '(anonymous) ')
    .replace(/ \S*\/(?:dist|node_modules)\//, ' ')
    .replace(/(?:\?node)?:\d+:\d+$/, '')
    .replace(/\?sdk$/, ' (SDK)');
}
