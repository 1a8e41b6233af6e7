/** The states of a job. The SDK's own list is out of reach for kvctl's start-up and the browser. */
export const JOB_STATES = ['waiting', 'delayed', 'running', 'dead'] as const;

export type JobStateName = (typeof JOB_STATES)[number];
