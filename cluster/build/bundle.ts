// The last step of the build: bundles kvctl and the web console's page. Loading hundreds of modules
// would dominate the run time of a short command, so kvctl and its libraries are combined into one
// file, which cli/run-bundle.ts runs. In that file, comments name the module that each line comes
// from.

import { copyFileSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join, relative } from 'node:path';
import { fileURLToPath } from 'node:url';
import { build, type Plugin } from 'rolldown';
import { chooseShippedFiles } from './shipped.js';

const DIST = fileURLToPath(new URL('../..', import.meta.url));
const BUNDLE_FOLDER = join(DIST, 'bundle');
const PAGE_FOLDER = join(DIST, '..', 'cli', 'ui', 'page');

/**
 * Modules to exclude from the bundle, because only long-running commands need them, or they load
 * LevelDB. List only modules that are imported lazily: a static import of an excluded module would
 * run at every start.
 * grpc-js loads proto-loader only for channelz and load reports, which no command uses.
 */
const EXCLUDED_MODULES = [
  /\/(node-log|file-lock|folder-lock|ca-folder|start-console|serve-gateway|csv-header|csv-rows)\.js$/,
  '@grpc/proto-loader',
];

/** Rewrites `import.meta.url` to each module's original URL, so that relative paths still work. */
const preserveModuleUrls: Plugin = {
  name: 'own-urls',
  transform: {
    filter: { code: 'import.meta.url' },
    handler(code, id) {
      const url = `new URL(${JSON.stringify(relative(BUNDLE_FOLDER, id))}, bundleUrl).href`;
      return { code: code.replaceAll('import.meta.url', url), map: null };
    },
  },
};

const { output } = await build({
  input: join(DIST, 'cli', 'command-line.js'),
  platform: 'node',
  external: EXCLUDED_MODULES,
  plugins: [preserveModuleUrls],
  write: false,
  output: {
    format: 'cjs',
    strict: true,
    codeSplitting: false,
    dynamicImportInCjs: false,
    comments: false,
  },
});
const [{ code, moduleIds }] = output;
rmSync(BUNDLE_FOLDER, { recursive: true, force: true });
mkdirSync(BUNDLE_FOLDER);
writeFileSync(
  join(BUNDLE_FOLDER, 'LICENSES'),
  collectLicenses([...moduleIds, ...(await bundlePage()), ...(await bundleStringWidth())]),
);
// Writes dist/.npmignore, which selects the files of the npm package.
chooseShippedFiles(DIST);
// The bundle is a function expression. cli/run-bundle.ts calls it with `require` and the bundle's
// own URL, which `preserveModuleUrls` relies on.
writeFileSync(
  join(BUNDLE_FOLDER, 'kvctl.js'),
  `(function (require, bundleUrl) {${escapeNonAscii(code)}\n})`,
);

/** Writes the files that cli/ui/server.ts serves, and returns the paths of the bundled modules. */
async function bundlePage(): Promise<string[]> {
  const dir = join(BUNDLE_FOLDER, 'ui');
  const page = await build({
    input: join(PAGE_FOLDER, 'main.tsx'),
    tsconfig: join(PAGE_FOLDER, 'tsconfig.json'),
    output: {
      dir,
      minify: true,
      postBanner: '/*! With Preact and uPlot (MIT): see ../LICENSES */',
    },
  });
  const styles = [
    new URL(import.meta.resolve('uplot/dist/uPlot.min.css')),
    join(PAGE_FOLDER, 'style.css'),
  ];
  writeFileSync(join(dir, 'style.css'), styles.map((file) => readFileSync(file)).join('\n'));
  for (const name of ['index.html', 'icon.svg'])
    copyFileSync(join(PAGE_FOLDER, name), join(dir, name));
  return page.output[0].moduleIds;
}

/**
 * Converts string-width to one CommonJS file, so that cli/output/text-width.ts can load it on demand
 * in every installation. Returns the paths of the bundled modules.
 */
async function bundleStringWidth(): Promise<string[]> {
  const library = await build({
    input: fileURLToPath(import.meta.resolve('string-width')),
    output: { file: join(BUNDLE_FOLDER, 'string-width.cjs'), format: 'cjs', comments: false },
  });
  return library.output[0].moduleIds;
}

/** Escapes non-ASCII characters. ASCII source needs no decoding, and takes half the memory. */
function escapeNonAscii(text: string): string {
  return text.replaceAll(/[^\t-~]/g, (c) => `\\u${c.charCodeAt(0).toString(16).padStart(4, '0')}`);
}

/** Concatenates the license files of the npm packages that the given modules belong to. */
function collectLicenses(files: readonly string[]): string {
  const packageFolder = /^.*\/node_modules\/(?:@[^/]+\/)?[^/]+/;
  const folders = files
    .map((file) => relative(dirname(DIST), file).replaceAll('\\', '/'))
    .flatMap((file) => packageFolder.exec(`./${file}`) ?? []);
  return [...new Set(folders)]
    .toSorted()
    .flatMap((folder) =>
      readdirSync(join(DIST, '..', folder))
        .filter((name) => /^(licen[cs]e|notice)/i.test(name))
        .map((name) => `${folder}\n\n${readFileSync(join(DIST, '..', folder, name), 'utf8')}`),
    )
    .join('\n\n');
}
