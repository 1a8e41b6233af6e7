import { readFileSync } from 'node:fs';
import { posix } from 'node:path';
import { parseSync, type Node, type ParseResult } from 'oxc-parser';

// Finds what a module exports, with its source text and doc comments. TypeDoc needs TypeScript 6 or
// older. API Extractor runs, but its pages leave out the options that an interface inherits.

export class Module {
  static readonly #read = new Map<string, Module>();
  readonly #text: string;
  readonly #parsed: ParseResult;

  private constructor(readonly path: string) {
    this.#text = readFileSync(path, 'utf8');
    this.#parsed = parseSync(path, this.#text);
  }

  static of(path: string): Module {
    const module = Module.#read.get(path) ?? new Module(path);
    Module.#read.set(path, module);
    return module;
  }

  text(start: number, end: number): string {
    return this.#text.slice(start, end);
  }

  /** The doc comment directly before the node, without its stars. */
  docOf({ start }: { readonly start: number }): string {
    const comment = this.#parsed.comments.findLast(({ end }) => end <= start);
    if (!comment?.value.startsWith('*') || this.text(comment.end, start).trim() !== '') return '';
    return comment.value.replaceAll(/^ *\* ?/gm, '').trim();
  }

  exports(): Declaration[] {
    return this.#parsed.program.body.flatMap((node) => {
      if (node.type === 'ExportAllDeclaration') return this.#beside(node.source.value).exports();
      if (node.type !== 'ExportNamedDeclaration') return [];
      const from = node.source ? this.#beside(node.source.value) : this;
      const named = node.specifiers.flatMap(({ local }) => from.find(nameOf(local)));
      return [...this.#declaredBy(node), ...named];
    });
  }

  /** What a name stands for here: several declarations for overloads, none for a global. */
  find(name: string): Declaration[] {
    return this.#parsed.program.body.flatMap((node) => {
      if (node.type !== 'ImportDeclaration') {
        return this.#declaredBy(node).filter((each) => each.name === name);
      }
      const isHere = node.specifiers.some(({ local }) => local.name === name);
      return isHere && node.source.value.startsWith('.')
        ? this.#beside(node.source.value).find(name)
        : [];
    });
  }

  #beside(specifier: string): Module {
    return Module.of(posix.join(posix.dirname(this.path), specifier.replace(/\.js$/, '.ts')));
  }

  #declaredBy(statement: Node): Declaration[] {
    const inner = statement.type === 'ExportNamedDeclaration' ? statement.declaration : statement;
    const node = inner?.type === 'VariableDeclaration' ? inner.declarations[0] : inner;
    if (!node || !('id' in node) || !node.id) return [];
    return [{ name: nameOf(node.id), node, doc: this.docOf(statement), module: this }];
  }
}

export interface Declaration {
  readonly name: string;
  readonly node: Node;
  readonly doc: string;
  readonly module: Module;
}

function nameOf(node: Node): string {
  return node.type === 'Identifier' ? node.name : '';
}

/** The public members of an interface or class, with those that it inherits. */
export function membersOf({ node, module }: Declaration): Declaration[] {
  if (node.type === 'TSTypeAliasDeclaration') return membersOfType(node.typeAnnotation, module);
  if (node.type !== 'TSInterfaceDeclaration' && node.type !== 'ClassDeclaration') return [];
  const own = node.body.body.flatMap((member): Declaration[] => {
    const name = 'key' in member ? nameOf(member.key) : '';
    const isPrivate = 'accessibility' in member && member.accessibility === 'private';
    return name === '' || isPrivate
      ? []
      : [{ name, node: member, doc: module.docOf(member), module }];
  });
  const bases = node.type === 'TSInterfaceDeclaration' ? node.extends : [];
  const inherited = bases.flatMap((base) => membersOfType(base, module));
  return [...own, ...inherited.filter(({ name }) => !own.some((each) => each.name === name))];
}

/** Understands names, `Pick` and `Omit`. Any other type has no members here. */
function membersOfType(type: Node, module: Module): Declaration[] {
  if (type.type !== 'TSTypeReference' && type.type !== 'TSInterfaceHeritage') return [];
  const name = nameOf(type.type === 'TSTypeReference' ? type.typeName : type.expression);
  const [base, keys] = type.typeArguments?.params ?? [];
  if ((name !== 'Pick' && name !== 'Omit') || !base || !keys)
    return module.find(name).flatMap(membersOf);
  const isNamed = (key: string) => module.text(keys.start, keys.end).includes(`'${key}'`);
  return membersOfType(base, module).filter((member) => isNamed(member.name) === (name === 'Pick'));
}
