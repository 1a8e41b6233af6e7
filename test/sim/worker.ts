import { parentPort } from 'node:worker_threads';
import { runAndSummarize, type Job } from './simulate.js';

/** A worker thread. It does the runs that it is sent, one after another. */
if (parentPort === null) throw new Error('this runs in a worker thread');
const port = parentPort;

async function answer(job: Job): Promise<void> {
  port.postMessage(await runAndSummarize(job));
}

port.on('message', (job: Job) => void answer(job));
