// LevelDB maps a limited number of tables into memory, and reads further ones through file handles.
// `useUpMemoryMaps` exhausts that limit with temporary files, in a scratch folder or the data
// folder, so that no real table is mapped.

import { execFileSync } from 'node:child_process';
import { readdirSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { builtUrl } from '../../support/paths.js';
import { tempFolder } from '../../support/temp-folder.js';

const HANDLE_LIMIT = 128;
const TABLES = 40;
const UNWRITABLE = '/proc';

/**
 * The limit on memory maps is per process, so this starts a new process. It calls
 * `useUpMemoryMaps`, writes and reads one key per table, and reports how the tables were opened.
 */
function readTablesAfterUsingUpMaps(scratch: string, data: string): unknown {
  const script = `
    import { readdirSync, readFileSync, readlinkSync, existsSync } from 'node:fs';
    import { LevelDB } from '${builtUrl('src/io/level/level-database.js')}';
    import { useUpMemoryMaps } from '${builtUrl('src/io/level/reads/memory-maps.js')}';
    const [scratch, data, store] = process.argv.slice(1);
    const warnings = [];
    await useUpMemoryMaps(data, { warn: ({ event }) => warnings.push(event) }, [scratch]);
    gc();
    const database = new LevelDB(store);
    for (let i = 0; i < ${TABLES}; i++) {
      await database.put(String(i), 'value');
      await database.compactRange('~', '~');
    }
    const keys = (await database.keys().all()).length;
    const isTable = (path) => path.includes(store) && path.endsWith('.ldb');
    const mapped = readFileSync('/proc/self/maps', 'utf8').split('\\n').filter(isTable).length;
    const open = readdirSync('/proc/self/fd')
      .map((fd) => '/proc/self/fd/' + fd)
      .filter((link) => existsSync(link) && isTable(readlinkSync(link))).length;
    console.log(JSON.stringify({ keys, mapped, open, warnings }));`;
  const node = [process.execPath, '--expose-gc', '--input-type=module', '-e', script];
  const shell = ['-c', `ulimit -n ${HANDLE_LIMIT}; exec "$@"`, 'sh'];
  const args = [...shell, ...node, scratch, data, join(tempFolder(), 'store')];
  return JSON.parse(execFileSync('sh', args, { encoding: 'utf8' }));
}

describe.runIf(process.platform === 'linux')('using up the memory maps of LevelDB', () => {
  const unmapped = { keys: TABLES, mapped: 0, open: Math.floor(HANDLE_LIMIT / 5), warnings: [] };

  test.each(['scratch', 'data'])(
    'in the %s folder leaves no file, maps no table, and lets tables hold a fifth of the handles',
    (writable) => {
      const folder = tempFolder();
      const [scratch, data] = writable === 'data' ? [UNWRITABLE, folder] : [folder, UNWRITABLE];
      expect(readTablesAfterUsingUpMaps(scratch, data)).toEqual(unmapped);
      expect(readdirSync(folder)).toEqual([]);
    },
  );

  test('logs a warning if no folder is writable, and tables are then mapped', () => {
    const mapped = { keys: TABLES, mapped: TABLES, open: 0, warnings: ['disk.mapped'] };
    expect(readTablesAfterUsingUpMaps(UNWRITABLE, UNWRITABLE)).toEqual(mapped);
  });
});
