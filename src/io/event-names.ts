/**
 * The event names that a node or a gateway puts in its log, grouped by subject. A full name joins
 * the two parts with a dot, as in disk.full. cluster/docs/log-events.md explains each event.
 * Operators filter by these names, so they must never change.
 */
interface Events {
  access: 'changed' | 'invalid';
  channel: 'refused';
  clock: 'right' | 'wrong';
  cluster:
    'initializing' | 'identified' | 'unidentified' | 'finalized' | 'not-finalized' | 'few-replicas';
  disk:
    | 'failed'
    | 'full'
    | 'recovered'
    | 'slow'
    | 'freed'
    | 'compacting'
    | 'checking'
    | 'mapped'
    | 'corrected'
    | 'damaged'
    | 'unreadable'
    | 'gone';
  gateway:
    | 'started'
    | 'stopping'
    | 'failed'
    | 'refused'
    | 'queue-error'
    | 'node-lost'
    | 'node-connected'
    | 'identity-rejected'
    | 'identity-accepted'
    | 'tokens'
    | 'certificate'
    | 'file-invalid'
    | 'signalled';
  hints: 'delivered' | 'dropped' | 'unreadable';
  horizon: 'moved' | 'waiting' | 'stalled';
  identity: 'exposed' | 'ending';
  log: 'lost';
  members: 'changed' | 'unrecorded' | 'seeking';
  node:
    | 'settings'
    | 'started'
    | 'listening'
    | 'stopping'
    | 'stopped'
    | 'signalled'
    | 'trusts-folder'
    | 'takes-faults'
    | 'insecure'
    | 'loopback-only'
    | 'few-threads'
    | 'memory-small'
    | 'files-low'
    | 'files-free'
    | 'blocked'
    | 'suspected';
  peer: 'connected' | 'lost' | 'moved' | 'suspected' | 'dead' | 'tripped' | 'recovered' | 'refused';
  record: 'repaired' | 'given-up' | 'unreadable';
  repair: 'done' | 'incomplete';
  replica: 'serving' | 'waiting' | 'forgot' | 'rebuilt' | 'stuck';
  request: 'defect';
  requests: 'slow' | 'failed' | 'shed';
  stage: 'waiting' | 'given-up';
  stop: 'waiting' | 'claimed' | 'abandoned';
  spans: 'dropped' | 'exported' | 'protocol' | 'setting' | 'warning';
  assertion: 'failed';
  task: 'failed';
  snapshot: 'not-released';
  trees: 'differ';
}

export type EventName = { [S in keyof Events]: `${S}.${Events[S]}` }[keyof Events] | 'audit';
