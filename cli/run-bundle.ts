// An `import` would also load all optional parts of these modules, which takes milliseconds.
const fs = process.getBuiltinModule('node:fs');
const { createRequire } = process.getBuiltinModule('node:module');
const { Script } = process.getBuiltinModule('node:vm');

/**
 * Runs kvctl from the one file that the build makes of it (cluster/build/bundle.ts).
 *
 * Finding and compiling some 300 modules takes several times as long as a request. So they are
 * joined, and what V8 has compiled is kept beside the bundle for the next run. Whoever can write
 * there can change the code as well, so the cache needs no more trust than the code.
 */
export function runBundle(bundle: URL): void {
  // V8 compares only the length of the source with the cache, so the name must tell builds apart.
  const built = fs.statSync(bundle).mtimeMs;
  const cache = new URL(`${process.version}-${process.arch}-${built}.cache`, bundle);
  const cachedData = ignoringErrors(() => fs.readFileSync(cache));
  const script = new Script(fs.readFileSync(bundle, 'latin1'), {
    filename: bundle.href,
    ...(cachedData && { cachedData }),
  });
  let hasConnected = false;
  if (script.cachedDataRejected !== false) {
    // V8 compiles a function at its first call. So the cache is saved only after a run that has
    // made a request: other runs compile too little.
    process.once('exit', (code) => {
      if (code === 0 && hasConnected) ignoringErrors(() => save(cache, script));
    });
  }
  const load = createRequire(bundle);
  const main = script.runInThisContext() as (load: (id: string) => unknown, url: URL) => void;
  main((id) => {
    hasConnected ||= id.endsWith('http2');
    return load(id);
  }, bundle);
}

/** V8 may crash on half a cache. So the file gets its name only when all of it is on disk. */
function save(cache: URL, script: InstanceType<typeof Script>): void {
  fs.accessSync(new URL('.', cache), fs.constants.W_OK);
  const draft = new URL(`${cache.href}.${process.pid}`);
  try {
    fs.writeFileSync(draft, script.createCachedData(), { flush: true });
    fs.renameSync(draft, cache);
  } finally {
    fs.rmSync(draft, { force: true });
  }
}

/** Without a cache, as in a read-only folder, kvctl only starts more slowly. */
function ignoringErrors<T>(action: () => T): T | undefined {
  try {
    return action();
  } catch {
    return undefined;
  }
}
