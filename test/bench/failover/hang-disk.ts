// Loaded into a node with --import. SIGUSR2 makes its disk hang, and the next one ends that.
//
// LevelDB works in the thread pool of Node.js. A hung disk blocks these threads, and so does
// opening a named pipe that has no writer. The event loop and the sockets go on.
import { closeSync, open, openSync } from 'node:fs';

const MORE_THAN_THREADS = 64;
const pipe = process.env['HANG_PIPE'] as string;
let blocked = 0;
let writer: number | undefined;

process.on('SIGUSR2', () => {
  if (blocked > 0) {
    writer ??= openSync(pipe, 'r+');
    return;
  }
  for (; blocked < MORE_THAN_THREADS; blocked++) {
    open(pipe, 'r', (error, reader) => {
      if (error !== null) throw error;
      closeSync(reader);
      if (--blocked > 0) return;
      closeSync(writer as number);
      writer = undefined;
    });
  }
});
