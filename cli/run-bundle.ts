// `getBuiltinModule` is used because an `import` would also load the lazily loaded parts of these
// modules, which takes milliseconds.
const fs = process.getBuiltinModule('node:fs');
const { createRequire } = process.getBuiltinModule('node:module');
const { Script } = process.getBuiltinModule('node:vm');

/**
 * Runs kvctl from its single-file bundle, which cluster/build/bundle.ts builds. The entry point
 * uses this for short commands, so that they start quickly.
 *
 * Resolving and compiling some 300 modules takes several times as long as a request. They are
 * therefore bundled, and V8's compiled code is cached next to the bundle for the next run. Anyone
 * who can write to that directory can also change the code, so the cache needs no more trust than
 * the bundle.
 */
export function runBundle(bundle: URL): void {
  // V8 validates a cache only against the length of the source, so the file name must identify the
  // build.
  const builtAtMs = fs.statSync(bundle).mtimeMs;
  const cacheUrl = new URL(`${process.version}-${process.arch}-${builtAtMs}.cache`, bundle);
  const cachedData = ignoreErrors(() => fs.readFileSync(cacheUrl));
  const script = new Script(fs.readFileSync(bundle, 'latin1'), {
    filename: bundle.href,
    ...(cachedData && { cachedData }),
  });
  let hasConnected = false;
  // `cachedDataRejected` is false only if a cache was used. It is undefined if there was none, and
  // true if V8 rejected it. In those two cases, save a new cache.
  if (script.cachedDataRejected !== false) {
    // V8 compiles a function on its first call. The cache is therefore saved only after a run that
    // has made a request, because other runs compile too little.
    process.once('exit', (code) => {
      if (code === 0 && hasConnected) ignoreErrors(() => saveCodeCache(cacheUrl, script));
    });
  }
  const load = createRequire(bundle);
  // The bundle evaluates to a function that takes `require` and its own URL. A run that loads
  // http2, the transport of gRPC, is taken to have made a request.
  const main = script.runInThisContext() as (load: (id: string) => unknown, url: URL) => void;
  main((id) => {
    hasConnected ||= id.endsWith('http2');
    return load(id);
  }, bundle);
}

/**
 * Writes the cache atomically through a temporary file, because V8 may crash on a partial cache.
 */
function saveCodeCache(cacheUrl: URL, script: InstanceType<typeof Script>): void {
  // In a read-only directory, throw before spending time on creating the cache.
  fs.accessSync(new URL('.', cacheUrl), fs.constants.W_OK);
  const tempUrl = new URL(`${cacheUrl.href}.${process.pid}`);
  try {
    fs.writeFileSync(tempUrl, script.createCachedData(), { flush: true });
    fs.renameSync(tempUrl, cacheUrl);
  } finally {
    fs.rmSync(tempUrl, { force: true });
  }
}

/**
 * Cache errors are harmless: without a cache, as in a read-only directory, kvctl just starts more
 * slowly.
 */
function ignoreErrors<T>(action: () => T): T | undefined {
  try {
    return action();
  } catch {
    return undefined;
  }
}
