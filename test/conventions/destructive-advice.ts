// Some messages advise the operator to take a step that destroys data. Wrong advice would lose
// data, so each source file with such a message must be listed here, with a test that takes the
// step.

import { place, walk, type SourceFile } from './source-tree.js';

/** A step that deletes, expires or overwrites data, and the files whose messages may name it. */
interface Advice {
  readonly words: RegExp;
  /** For each such file, a test that takes this step: the test's file, and a part of its name. */
  readonly tests: Readonly<Record<string, readonly [string, string]>>;
}

const keys = (name: string) => ['features/advice/keys.slow', name] as const;
const folders = (name: string) => ['features/advice/folders.slow', name] as const;
const roles = (name: string) => ['features/advice/roles.slow', name] as const;

const ACCEPT_LOSS = ['system/integration/repair.slow', 'accepts the loss'] as const;
const FULL_DISK = ['system/disk/full-disk', 'are freed by deletes'] as const;
const DEAD_LETTER = ['features/apps/queue-faults', 'is moved away and reported'] as const;
const WIPE = ['system/integration/cluster.slow', 'the wipe that it advises'] as const;
const STREAM_REPAIR = ['features/streams/commands', 'repairs the stream'] as const;
const SHRINK = folders('the steps that shrink a cluster');
const LOAD = roles('role load is said to replace all roles');

export const ADVICE: readonly Advice[] = [
  { words: / --(?:force|overwrite|accept-data-loss)\b|\brm -/, tests: {} },
  {
    words: /\bpurge\b/,
    tests: {
      'cli/commands/coordination/stream.ts': ['features/streams/commands', 'kvctl stream purge'],
      'src/client/patterns/streams/stream-set.ts': [
        'features/streams/purge',
        'a later one removes its keys',
      ],
    },
  },
  {
    words: /kvctl stream repair|--keep \$/,
    tests: {
      'cli/commands/coordination/stream.ts': STREAM_REPAIR,
      'cli/gateway/problem.ts': STREAM_REPAIR,
      'cli/commands/coordination/stream-repair.ts': STREAM_REPAIR,
      'src/client/patterns/streams/commit-log.ts': STREAM_REPAIR,
    },
  },
  {
    words: /(?:with|give|add) --(?:lease-)?ttl\b(?!-)/i,
    tests: {
      'cli/commands/import/import.ts': keys('expires the permanent keys too'),
      'cli/commands/import/import-check.ts': keys('expire only the leased keys'),
    },
  },
  {
    words: /give --allow-duplicates/,
    tests: {
      'cli/commands/import/import-check.ts': keys('names the flag that accepts it'),
      'cli/commands/import/seen-keys.ts': keys('names the flag that accepts it'),
    },
  },
  {
    words: /with --restart|import again with /,
    tests: {
      'cli/commands/import/import.ts': keys('expires the permanent keys too'),
      'cli/input/foreign-export.ts': keys('the flags of Consul'),
      'cli/commands/import/import-run.ts': keys('advises --restart'),
      'cli/commands/import/resume-point.ts': keys('advises --restart'),
    },
  },
  {
    words: /--replace\b(?!-)/,
    tests: {
      'cli/commands/backup/restore-conflicts.ts': keys('options that each do what they say'),
      'cli/commands/backup/restore-consumers.ts': [
        'features/streams/restores',
        'an interrupted --replace',
      ],
      'cli/commands/backup/restore.ts': keys('a way to set a key back'),
      'cli/commands/coordination/queue-add.ts': [
        'features/apps/queue-jobs-command.slow',
        'advises --replace',
      ],
      'cli/commands/backup/restore-run.ts': keys('options that each do what they say'),
    },
  },
  {
    words: /kvctl role (?:load|set)/,
    tests: {
      'cli/admin/access/change-access.ts': LOAD,
      'cli/commands/access/role.ts': LOAD,
      'cli/commands/backup/restore-access.ts': roles('a writer could not restore'),
      'cli/commands/backup/restore.ts': roles('a writer could not restore'),
      'cli/options/path-arguments.ts': LOAD,
      'src/maintenance/access-watch.ts': LOAD,
    },
  },
  {
    words: /--accept-loss/,
    tests: {
      'cli/commands/repair/repair.ts': ACCEPT_LOSS,
      'cli/admin/findings/findings.ts': ACCEPT_LOSS,
      'cli/admin/repair-view.ts': ACCEPT_LOSS,
      'src/core/errors.ts': ACCEPT_LOSS,
      'src/maintenance/record-repair.ts': ACCEPT_LOSS,
    },
  },
  {
    words: /once with --trust-folder/,
    tests: {
      'src/maintenance/bootstrap/bootstrap.ts': [
        'unit/maintenance/bootstrap',
        'if one never comes',
      ],
      'src/maintenance/bootstrap/rebuild-messages.ts': folders('whose volume is not mounted'),
      'src/replica/folder/damaged-folder.ts': ['system/long/operating', 'recover readable records'],
    },
  },
  {
    words: /kvctl cluster (?:rescue|remove|replace)|with --absent \$|add --yes/,
    tests: {
      'cli/commands/cluster/run-change.ts': folders('without an absent node'),
      'cli/commands/cluster/cell-preview.ts': ['system/long/cells', 'added cells survive restarts'],
      'cli/admin/findings/cell-findings.ts': [
        'features/fault-tolerance/cells',
        'makes the cells whole',
      ],
      'cli/admin/recovery-advice.ts': SHRINK,
      'cluster/commands.ts': WIPE,
      'src/core/members/member-change.ts': SHRINK,
      'src/maintenance/members/address-book.ts': [
        'system/long/moved-nodes',
        'is rescued at a new address',
      ],
      'src/maintenance/members/change-progress.ts': SHRINK,
      'src/maintenance/members/change-requests.ts': SHRINK,
    },
  },
  {
    words:
      /\bempty (?:its|the) (?:data )?folder|start \S+ with an empty|folder can be deleted|neither is its data/i,
    tests: {
      'cli/commands/cluster/run-change.ts': SHRINK,
      'src/core/rebuild-advice.ts': folders('is emptied only if'),
      'src/io/observations.ts': ['system/long/copies', 'a replaced machine stays refused'],
      'src/maintenance/members/reconfiguration.ts': SHRINK,
    },
  },
  {
    words:
      /\b(?:delete|remove|move) (?:that file|its file|the (?:damaged )?(?:file|folder)s?|\$\{folder|it (?:first|to))/i,
    tests: {
      'cli/commands/backup/backup-run.ts': keys('a file from a later time'),
      'cli/commands/cert/ca-folder.ts': keys('the files that cert renew names'),
      'cli/commands/cert/renew.ts': keys('the files that cert renew names'),
      'cli/commands/cluster/status.ts': folders('a damaged store is offered'),
      'cli/commands/repair/verify.ts': folders('the file that verify names'),
      'cluster/lifecycle.ts': WIPE,
      'cluster/state/state.ts': ['system/integration/cluster.slow', 'a damaged state file'],
    },
  },
  {
    words: /kvctl del\b|\bdelete (?:keys,|the keys|its value)|remove the dead letter/i,
    tests: {
      'cli/commands/backup/restore-run.ts': keys('a del --prefix that was interrupted'),
      'cli/commands/keys/del.ts': keys('a del --prefix that was interrupted'),
      'cli/admin/findings/findings.ts': FULL_DISK,
      'cli/admin/findings/load-findings.ts': FULL_DISK,
      'cli/commands/cluster/change-preview.ts': FULL_DISK,
      'src/client/patterns/queues/job-record.ts': DEAD_LETTER,
      'src/client/patterns/queues/queue.ts': DEAD_LETTER,
      'src/client/api/entry.ts': keys('cannot be decoded'),
      'src/client/patterns/sagas/run-log.ts': keys('an unreadable saga run'),
      'src/core/errors.ts': FULL_DISK,
      'src/io/level/level-store.ts': FULL_DISK,
      'src/maintenance/members/reconfiguration.ts': FULL_DISK,
    },
  },
];

/** The strings of a file that name a destructive step for which that file has no test. */
export function untestedAdvice(file: SourceFile): string[] {
  const unlisted = ADVICE.filter(({ words, tests }) => !tests[file.path] && words.test(file.text));
  const found: string[] = [];
  if (unlisted.length === 0) return found;
  walk(file.program, (node) => {
    if (node.type !== 'Literal' && node.type !== 'TemplateLiteral') return;
    for (const { words } of unlisted) {
      const [step] = words.exec(file.text.slice(node.start, node.end)) ?? [];
      if (step === undefined) continue;
      found.push(
        `${place(file, node)}: "${step}" needs a test that follows it. Name one in test/conventions/destructive-advice.ts`,
      );
    }
  });
  return found;
}
