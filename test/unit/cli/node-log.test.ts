import { describe, expect, test } from 'vitest';
import { LogOutput } from '../../../cli/monitoring/node-log.js';

/** A log on a fake disk, which accepts `disk.room` more characters and then fails. */
function smallDisk() {
  const disk = { written: '', room: 0, lost: [] as string[] };
  const output = new LogOutput(
    (bytes) => {
      if (disk.room === 0) throw new Error('ENOSPC: no space left on device, write');
      const taken = Buffer.from(bytes).toString().slice(0, disk.room);
      disk.room -= taken.length;
      disk.written += taken;
      return taken.length;
    },
    // Called with the number of dropped lines, once the log can be written again.
    (lines, reason) => disk.lost.push(`${lines}: ${reason}`),
  );
  return { disk, output };
}

describe('the log of a node on a full disk', () => {
  test('keeps its lines until there is space, and completes the line that was cut', () => {
    const { disk, output } = smallDisk();
    disk.room = 10;
    output.write('first\n');
    output.write('second\n');
    expect(disk.written).toBe('first\nseco');
    disk.room = 1_000;
    output.write('third\n');
    expect(disk.written).toBe('first\nsecond\nthird\n');
    expect(disk.lost).toEqual([]);
  });

  test('drops lines beyond a limit, and then logs how many are missing', () => {
    const { disk, output } = smallDisk();
    // The buffer of 256 KiB holds two of these lines, so the other three and `short` are dropped.
    const long = `${'x'.repeat(99_999)}\n`;
    for (let i = 0; i < 5; i++) output.write(long);
    output.write('short\n');
    disk.room = 1_000_000;
    output.write('when there is room\n');
    expect(disk.written).toBe(`${long}${long}when there is room\n`);
    expect(disk.lost).toEqual(['4: ENOSPC: no space left on device, write']);
  });
});
