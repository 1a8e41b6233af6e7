// Starts two instances of the tracker, and stops one while both are in use.
// Usage: node dist/src/client/examples/tracker/demo.js [ENDPOINTS]
import { randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from 'quorate';
import { startTracker } from './tracker.js';

await using root = await connect(process.argv[2] ?? '127.0.0.1:7101');
const kv = root.namespace(`example-tracker/${randomUUID()}/`);
const [first, second] = [startTracker(kv), startTracker(kv)];

async function showAssigned(person: string): Promise<void> {
  // A read model follows the events after a few milliseconds.
  while ((await second.consumer.status()).lag > 0) await sleep(10);
  for await (const name of second.assignedTo(person)) console.log(`${person} has ${name}`);
}

async function showHistory(name: string): Promise<void> {
  for await (const { position, event } of second.history(name))
    console.log(`${name} at ${position}:`, event.type === 'commented' ? event.text : event.type);
}

const lamp = await first.create('The lamp flickers');
const desk = await second.create('The desk wobbles');
await Promise.all([first.assign(lamp, 'ada'), second.assign(desk, 'ada')]);
await first.comment(desk, 'grace', 'Call me at home');
await showAssigned('ada');

await first.consumer.stop();
console.log(`The first instance has stopped. The second one closes ${lamp}.`);
await second.close(lamp);
await second.assign(lamp, 'grace').catch((error: Error) => console.log(error.message));
await showAssigned('ada');

console.log('After erasing a user, and trimming closed issues:');
await second.eraseCommentsBy('grace');
await second.forgetClosed(0);
await showHistory(lamp);
await showHistory(desk);

await second.consumer.stop();
await kv.deletePrefix('');
