// Finds the methods of the public API in its declarations, and records which of them a program
// calls.

import { join } from 'node:path';
import { membersOf, Module, type Declaration } from '../../conventions/reference/declarations.js';
import { ROOT } from '../../support/paths.js';

/** The application implements these, and the SDK calls them. */
const CALLED_BY_THE_SDK = /^(Codec|JsonCodec|StandardSchema|SagaStep)$/;
/** These only restate methods of other interfaces, for the type checker. */
const RESTATED = /^(JsonKv|KvOf|StreamOf|Patterns|TransactionWrites)$/;

type Callable = (...args: unknown[]) => unknown;

export class ApiTrace {
  /** The methods of each public interface, with their overloads. */
  readonly #interfaces = new Map<string, Declaration[]>();
  readonly #called = new Set<string>();
  readonly #originals = new WeakMap<object, object>();

  constructor() {
    for (const declaration of Module.of(join(ROOT, 'src', 'index.ts')).exports()) {
      const { name } = declaration;
      const methods = membersOf(declaration).filter(
        ({ node }) => node.type === 'TSMethodSignature',
      );
      if (methods.length > 0 && !CALLED_BY_THE_SDK.test(name) && !RESTATED.test(name))
        this.#interfaces.set(name, methods);
    }
  }

  /** The public methods that were never called, in the form `Kv.get`. */
  uncalled(): string[] {
    const all = [...this.#interfaces].flatMap(([type, methods]) =>
      methods.map(({ name }) => `${type}.${name}`),
    );
    return [...new Set(all)].filter((method) => !this.#called.has(method));
  }

  /**
   * Records the calls on `value`, and on the objects that these return or pass to callbacks. An
   * object's interface is the largest among `types` whose methods the object has.
   */
  trace<T>(value: T, types = [...this.#interfaces.keys()]): T {
    if (typeof value !== 'object' || value === null) return value;
    if (value instanceof Promise) return value.then((result) => this.trace(result, types)) as T;
    const [type] = types
      .filter((each) => this.#methodsOf(each).every(({ name }) => name in value))
      .sort((a, b) => this.#methodsOf(b).length - this.#methodsOf(a).length);
    if (type === undefined) {
      // The context of a saga's step.
      return 'tx' in value
        ? (Object.create(value, { tx: { value: this.trace(value.tx) } }) as T)
        : value;
    }
    const proxy = new Proxy({}, { get: (_, name) => this.#member(value, type, name) });
    this.#originals.set(proxy, value);
    return proxy as T;
  }

  #methodsOf(type: string): Declaration[] {
    return this.#interfaces.get(type) ?? [];
  }

  #member(target: object, type: string, name: string | symbol): unknown {
    const member: unknown = Reflect.get(target, name);
    if (typeof member !== 'function') return member;
    const returned = this.#methodsOf(type)
      .filter((method) => method.name === name)
      .map(({ node, module }) =>
        'returnType' in node && node.returnType
          ? module.text(node.returnType.start, node.returnType.end)
          : '',
      )
      .flatMap((text) => text.replace('this', type).match(/\w+/g) ?? []);
    return (...args: unknown[]) => {
      this.#called.add(`${type}.${String(name)}`);
      const result = (member as Callable).apply(
        target,
        args.map((each) => this.#argument(each)),
      );
      return this.trace(
        result,
        returned.filter((each) => this.#interfaces.has(each)),
      );
    };
  }

  #argument(value: unknown): unknown {
    if (typeof value === 'function')
      return (...args: unknown[]) => (value as Callable)(...args.map((each) => this.trace(each)));
    if (typeof value !== 'object' || value === null) return value;
    const original = this.#originals.get(value);
    if (original) return original;
    if (Array.isArray(value)) return value.map((each) => this.#argument(each));
    if (Object.getPrototypeOf(value) !== Object.prototype) return value;
    return Object.fromEntries(
      Object.entries(value).map(([name, each]) => [name, this.#argument(each)]),
    );
  }
}
