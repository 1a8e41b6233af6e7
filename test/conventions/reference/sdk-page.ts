// Generates src/client/docs/reference.md from the declarations and doc comments of the package.

import { readFileSync } from 'node:fs';
import { membersOf, Module, type Declaration } from './declarations.js';
import { anchorOf, table, unwrapped } from './markdown.js';

const INTRODUCTION = `# SDK reference

This page lists every export of the package. For an introduction, see the [SDK guide](guide.md). The page is generated from the
doc comments in the source.

- Options marked \`?\` can be omitted or \`undefined\`. Numeric options are integers, and those ending in \`Ms\` are in milliseconds.
- **Every method** fails with \`INVALID_ARGUMENT\` if an argument is out of range, or if the codec cannot encode or decode a value.
- **Every method that sends a request** may reject with \`UNAVAILABLE\`, \`NO_QUORUM\`, \`TIMED_OUT\` or \`OVERLOADED\` after retrying, with \`CANCELLED\` if its
  \`signal\` is aborted, and with \`UNAUTHENTICATED\` or \`FORBIDDEN\` if access is denied. A write may also reject with \`DISK_FULL\`.
- The **Errors** note under a method lists only additional codes. See [Errors](guide.md#errors) for all codes, including rare node faults.`;

/** The chapters of the main entry, by the files that declare their parts. */
const CHAPTERS: Readonly<Record<string, RegExp>> = {
  Connecting: /client\/connect\.ts/,
  'Key-value operations': /types\/kv\.ts/,
  'Options and results': /types\/options\.ts/,
  'Compare-and-set, counters, locks and elections': /linearizable|delete\.ts/,
  Watches: /watches\.ts/,
  Transactions: /transactions\.ts/,
  Sagas: /sagas\.ts/,
  Queues: /queues\.ts/,
  'Event streams': /streams\.ts/,
  'Prefixes and sessions': /patterns\.ts/,
  CRDTs: /crdts\.ts/,
  'Health checks': /health\.ts/,
  Codecs: /codec\.ts|json\.ts/,
  'Errors, versions and receipts': /core\//,
};

/** All its members are listed under Kv. */
const PART_OF_KV = 'Patterns';

const KINDS: Readonly<Record<string, string>> = {
  TSInterfaceDeclaration: 'interface',
  TSTypeAliasDeclaration: 'type',
  ClassDeclaration: 'class',
  VariableDeclarator: 'constant',
};

/** All declarations of one name: more than one for overloads. */
type Overloads = readonly [Declaration, ...Declaration[]];

function byName(declarations: readonly Declaration[]): Overloads[] {
  const names = new Set(declarations.map(({ name }) => name));
  return [...names].map(
    (name) => declarations.filter((each) => each.name === name) as unknown as Overloads,
  );
}

/** The public exports, under the title of their chapter. */
export function readChapters(): Map<string, Overloads[]> {
  const { exports } = JSON.parse(readFileSync('package.json', 'utf8')) as {
    exports: Record<string, { default: string }>;
  };
  const chapters = new Map<string, Overloads[]>(Object.keys(CHAPTERS).map((title) => [title, []]));
  for (const [entry, target] of Object.entries(exports)) {
    const source = target.default.replace(/^\.\/dist\/(.*)\.js$/, '$1.ts');
    const inSourceOrder = Module.of(source)
      .exports()
      .sort((a, b) => a.module.path.localeCompare(b.module.path) || a.node.start - b.node.start);
    for (const overloads of byName(inSourceOrder)) {
      const [{ name, module }] = overloads;
      const title =
        entry === '.'
          ? Object.keys(CHAPTERS).find((each) => CHAPTERS[each]?.test(module.path))
          : `quorate${entry.slice(1)}`;
      if (title === undefined) throw new Error(`${module.path} needs a chapter`);
      if (name !== PART_OF_KV) chapters.set(title, [...(chapters.get(title) ?? []), overloads]);
    }
  }
  return chapters;
}

export function isMethod({ node }: Declaration): boolean {
  return (
    node.type === 'TSMethodSignature' || (node.type === 'MethodDefinition' && node.kind !== 'get')
  );
}

export function isOptional({ node }: Declaration): boolean {
  return 'optional' in node && node.optional === true;
}

function declares(item: Declaration, { node, module }: Declaration): boolean {
  return module === item.module && node.start > item.node.start && node.end <= item.node.end;
}

const labelOf = (field: Declaration) => `\`${field.name}${isOptional(field) ? '?' : ''}\``;

const headingOf = ({ name, node }: Declaration) => `${name} ${KINDS[node.type] ?? 'function'}`;

/** The declaration without its body or value. */
function signatureOf({ node, module }: Declaration): string {
  const holder = node.type === 'MethodDefinition' ? node.value : node;
  let { end } = node;
  if ('body' in holder && holder.body && 'start' in holder.body) end = holder.body.start;
  if (node.type === 'VariableDeclarator' && node.init?.type !== 'TSAsExpression') end = node.id.end;
  const text = module.text(node.start, end).trim().replace(/;$/, '');
  return node.type === 'TSMethodSignature' || node.type === 'MethodDefinition'
    ? text.replaceAll(/^ {2}/gm, '')
    : text;
}

function typeOf({ node, module }: Declaration): string {
  const isGetter = node.type === 'MethodDefinition';
  const type = isGetter ? node.value.returnType : 'typeAnnotation' in node && node.typeAnnotation;
  const text = type ? module.text(type.start + 1, type.end) : '';
  return text
    .replaceAll('readonly ', '')
    .replaceAll(/\s+/g, ' ')
    .replace(/^ (?:\| )?/, '');
}

class SdkPage {
  readonly #chapters = readChapters();
  /** The heading for each name that a comment or a type may mention. */
  readonly #headings = new Map<string, string>();
  /** The export that describes each member: its declarer, or else the first to inherit it. */
  readonly #owners = new Map<Declaration['node'], string>();

  constructor() {
    for (const [item] of [...this.#chapters.values()].flat()) {
      this.#headings.set(item.name, headingOf(item));
      for (const member of membersOf(item)) {
        const name = `${item.name}.${member.name}`;
        this.#headings.set(name, isMethod(member) ? `${name} method` : headingOf(item));
        if (declares(item, member) || !this.#owners.has(member.node))
          this.#owners.set(member.node, item.name);
      }
    }
  }

  text(): string {
    const contents = [...this.#chapters].map(([title, items]) => [
      `[${title}](#${anchorOf(title)})`,
      items.map(([{ name }]) => this.#link(name)).join(', '),
    ]);
    const chapters = [...this.#chapters].flatMap(([title, items]) => [
      `## ${title}`,
      ...items.flatMap((item) => this.#item(item)),
    ]);
    const blocks = [INTRODUCTION, table(['Section', 'Exports'], contents), ...chapters];
    return `${blocks.filter((block) => block !== '').join('\n\n')}\n`;
  }

  #link(name: string, shown = name): string {
    const heading = this.#headings.get(name);
    return heading === undefined ? `\`${shown}\`` : `[\`${shown}\`](#${anchorOf(heading)})`;
  }

  #prose(doc: string): string {
    return doc
      .replaceAll(/\{@link\s+([\w.]+)\}/g, (_, name: string) => this.#link(name))
      .replace(/\n*^@throws /m, '\n\n**Errors:** ')
      .replaceAll(/^@throws /gm, '')
      .trim();
  }

  /** Links to the exports that a piece of code names. */
  #mentions(code: string, self: string): string[] {
    const words = new Set(code.replaceAll(/\/\*[^]*?\*\//g, '').match(/\b[A-Z]\w+/g));
    return [...words].filter((word) => word !== self && this.#headings.has(word));
  }

  /** Renders overloads in groups: a documented signature, and the undocumented ones after it. */
  #described(overloads: readonly Declaration[], owner: string): string[] {
    const runs: Declaration[][] = [];
    for (const each of overloads) {
      if (each.node.type === 'FunctionDeclaration' && overloads.length > 1) continue;
      if (each.doc !== '' || runs.length === 0) runs.push([]);
      runs.at(-1)?.push(each);
    }
    return runs.flatMap((run) => {
      const code = run.map(signatureOf).join('\n');
      const links = this.#mentions(code, owner).map((name) => this.#link(name));
      const see = links.length > 0 ? `See ${links.join(', ')}.` : '';
      return [`\`\`\`ts\n${code}\n\`\`\``, this.#prose(run[0]?.doc ?? ''), see];
    });
  }

  #item(overloads: Overloads): string[] {
    const [item] = overloads;
    const members = membersOf(item);
    const methods = byName(members.filter(isMethod));
    const fields = members.filter((member) => !isMethod(member) && typeOf(member) !== '');
    const fieldsOf = (owner: string) =>
      fields.filter(({ node }) => this.#owners.get(node) === owner);
    const owners = new Set(fields.map(({ node }) => this.#owners.get(node) ?? item.name));
    owners.delete(item.name);
    const shared = [...owners].map((owner) => {
      const names = fieldsOf(owner).map(labelOf).join(', ');
      return `Fields as in ${this.#link(owner)}: ${names}.`;
    });
    const rows = fieldsOf(item.name).map((field) => {
      const type = isOptional(field) ? typeOf(field).replace(/ \| undefined$/, '') : typeOf(field);
      return [
        labelOf(field),
        this.#link(this.#mentions(type, item.name)[0] ?? '', type),
        unwrapped(this.#prose(field.doc)),
      ];
    });
    // An interface that refines another one lists only the methods that it declares itself.
    const own = item.name === 'Kv' ? methods : methods.filter(([method]) => declares(item, method));
    return [
      `### ${headingOf(item)}`,
      ...this.#described(overloads, item.name),
      table(['Field', 'Type', 'Description'], rows),
      ...shared,
      own.length > 8
        ? `Methods: ${own.map(([{ name }]) => this.#link(`${item.name}.${name}`, name)).join(', ')}.`
        : '',
      ...own.flatMap((method) => [
        `#### ${item.name}.${method[0].name} method`,
        ...this.#described(method, item.name),
      ]),
    ];
  }
}

export function sdkPage(): string {
  return new SdkPage().text();
}
