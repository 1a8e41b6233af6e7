// The layering rules: which folders and packages each part of the source tree may import.

import { posix } from 'node:path';
import { requestOf } from './imports.js';
import { place, walk, type SourceFile } from './source-tree.js';

interface Layer {
  /** The folders and files it may import. */
  readonly imports: readonly string[];
  /** The external packages and Node.js modules that it may import. */
  readonly packages: RegExp;
}

// Pure code may use Node's buffers, hashes and utilities. The determinism rule bans the random part
// of node:crypto.
const PURE = /^node:(buffer|crypto|util)$/;
const GRPC = /^(@grpc\/|protobufjs|grpc-health-check(\/|$)|@protobufjs\/)/;
const NO_GRPC = /^(?!@grpc\/|protobufjs|grpc-health-check|@protobufjs\/)/;
const ANY = /^/;

const SDK_PACKAGES = /^(node:(async_hooks|buffer|crypto|util)|croner)$/;
/** The layers of the SDK, lowest first. Each may import those before it. The last two are files. */
const SDK_LAYERS = [
  'api/',
  'connection/',
  'requests/',
  'keys/',
  'transactions/',
  'patterns/',
  'keyspace.',
  'connect-through.',
].map((name) => `src/client/${name}`);

/** The layers of kvctl, lowest first. Each may import those before it. */
const CLI_FOLDERS = [
  'output',
  'process',
  'input',
  'options',
  'operations',
  'monitoring',
  'gateway',
  'admin',
  'ui',
  'commands',
].map((name) => `cli/${name}/`);
/** What the gateway may import of `src/`. Of the SDK, that is only its two entry points. */
const GATEWAY_SOURCES = [
  'index.',
  'client/internal.',
  'core/',
  'io/',
  'wire/',
  'observe/',
  'release.',
].map((name) => `src/${name}`);
/** The only files at the top of `cli/`: the entry point, and the setup of the program. */
const CLI_SETUP = ['kvctl', 'command-line', 'run-command', 'program', 'run-bundle'];

/** The layers of `src/wire/README.md`, lowest first. */
const WIRE_LAYERS = [
  'generated',
  'messages',
  'tls',
  'connection',
  'channel',
  'links',
  'client',
  'access',
  'server',
].map((name) => `src/wire/${name}/`);
/** These run in the simulation, so they may use neither sockets nor gRPC. */
const SIMULATED_WIRE = /\/(channel|links)\//;

/**
 * The layers of `src/replica/README.md`, lowest first, as the starts of their paths. The stages in
 * memory lie below the group commit, and the code that writes them is a part of it.
 */
const REPLICA_LAYERS = [
  'failure.',
  'rpc-dispatcher.',
  'store/',
  'merkle/',
  'paxos/',
  ['stages/stage.', 'stages/stage-table.', 'stages/lost-stages.'],
  'folder/',
  'cache/',
  ['commit/', 'stages/'],
  'reads/',
  'hints/',
  'tombstones/',
  'snapshots/',
  'repair/',
  'membership/',
  'replica-options.',
  'replica-parts.',
  'replica-validation.',
  'replica-calls.',
  'local-replica.',
].map((layer) => [layer].flat().map((name) => `src/replica/${name}`));

/**
 * The tables of `src/README.md` and `cli/internals.md`. A file belongs to the first entry that its
 * path starts with.
 */
const LAYERS: readonly (readonly [prefix: string, layer: Layer])[] = [
  ['src/core/', { imports: ['src/core/'], packages: PURE }],
  ['src/io/', { imports: ['src/core/', 'src/io/'], packages: NO_GRPC }],
  ...WIRE_LAYERS.map((prefix, index): [string, Layer] => [
    prefix,
    {
      imports: ['src/core/', 'src/io/', ...WIRE_LAYERS.slice(0, index + 1)],
      packages: SIMULATED_WIRE.test(prefix) ? PURE : ANY,
    },
  ]),
  ...REPLICA_LAYERS.flatMap((prefixes, index) => {
    const imports = ['src/core/', 'src/io/', ...REPLICA_LAYERS.slice(0, index + 1).flat()];
    return prefixes.map((prefix): [string, Layer] => [prefix, { imports, packages: PURE }]);
  }),
  [
    'src/coordinator/',
    { imports: ['src/core/', 'src/io/', 'src/replica/', 'src/coordinator/'], packages: PURE },
  ],
  [
    'src/maintenance/',
    { imports: ['src/core/', 'src/io/', 'src/replica/', 'src/maintenance/'], packages: PURE },
  ],
  // The examples are applications, so they reach the SDK only through the package's exports.
  ['src/client/examples/', { imports: ['src/client/examples/'], packages: NO_GRPC }],
  ...SDK_LAYERS.map((prefix, index): [string, Layer] => [
    prefix,
    {
      imports: ['src/core/', 'src/io/', ...SDK_LAYERS.slice(0, index + 1)],
      packages: SDK_PACKAGES,
    },
  ]),
  ['src/client/internal.ts', { imports: SDK_LAYERS, packages: SDK_PACKAGES }],
  // Only this file knows the real network.
  [
    'src/client/connect.ts',
    { imports: ['src/core/', 'src/io/', 'src/wire/', ...SDK_LAYERS], packages: SDK_PACKAGES },
  ],
  [
    'src/observe/',
    { imports: ['src/core/', 'src/io/', 'src/wire/', 'src/observe/'], packages: PURE },
  ],
  ['src/index.ts', { imports: ['src/client/', 'src/core/'], packages: /^(?!)/ }],
  // createNode does not import src/wire. Its caller adds the network.
  [
    'src/node/create-node.ts',
    {
      imports: ['src/core/', 'src/io/', 'src/replica/', 'src/coordinator/', 'src/maintenance/'],
      packages: PURE,
    },
  ],
  [
    'src/adapters/',
    { imports: ['src/core/', 'src/io/ports/', 'src/client/', 'src/adapters/'], packages: PURE },
  ],
  ['src/testing/', { imports: ['src/'], packages: NO_GRPC }],
  // The rest of src/node binds a node to the wire, the disk and the real clock.
  ['src/node/', { imports: ['src/'], packages: NO_GRPC }],
  ['src/release.ts', { imports: [], packages: NO_GRPC }],
  ...CLI_FOLDERS.map((folder, index): [string, Layer] => [
    folder,
    {
      imports: [
        ...(folder === 'cli/gateway/' ? GATEWAY_SOURCES : ['src/']),
        ...CLI_FOLDERS.slice(0, index + 1),
      ],
      packages: NO_GRPC,
    },
  ]),
  ...CLI_SETUP.map((file): [string, Layer] => [
    `cli/${file}.ts`,
    { imports: ['src/', 'cli/'], packages: NO_GRPC },
  ]),
  ['cluster/', { imports: ['src/', 'cli/', 'cluster/'], packages: NO_GRPC }],
];

/**
 * Reports the file's imports that its layer does not allow, and those whose target is not a
 * literal.
 */
export function layerViolations(file: SourceFile): string[] {
  const layer = LAYERS.find(([prefix]) => file.path.startsWith(prefix))?.[1];
  if (layer === undefined) return [`${file.path}: belongs to no layer`];
  const complaints = [...file.unreadable];
  walk(file.program, (node) => {
    const request = requestOf(node);
    if (request === undefined) return;
    const complaint =
      request === null ? 'imports what cannot be read' : problemWith(request, file.path, layer);
    if (complaint !== undefined) complaints.push(`${place(file, node)}: ${complaint}`);
  });
  return complaints;
}

function problemWith(request: string, from: string, layer: Layer): string | undefined {
  if (!request.startsWith('.')) {
    if (layer.packages.test(request)) return undefined;
    return GRPC.test(request)
      ? `imports ${request}, and only src/wire knows gRPC and protobuf`
      : `imports ${request}, which has no place in this layer`;
  }
  const target = posix.join(posix.dirname(from), request);
  if (layer.imports.some((prefix) => target.startsWith(prefix))) {
    return undefined;
  }
  // Any layer may import package.json.
  return target === 'package.json'
    ? undefined
    : `imports ${target}, but its layer may import only ${layer.imports.join(', ')}`;
}

/** Pairs of folders that import each other. A folder and its own subfolders do not count. */
export function mutualFolderImports(files: readonly SourceFile[]): string[] {
  const imports = new Set<string>();
  for (const { path, program } of files) {
    const from = `${posix.dirname(path)}/`;
    walk(program, (node) => {
      const request = requestOf(node);
      if (!request?.startsWith('.')) return;
      const to = `${posix.dirname(posix.join(from, request))}/`;
      if (!from.startsWith(to) && !to.startsWith(from)) imports.add(`${from} ${to}`);
    });
  }
  return [...imports].filter((pair) => imports.has(pair.split(' ').reverse().join(' ')));
}
