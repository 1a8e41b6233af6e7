/** Each law by its name, in the few words that a report gives. ../README.md has them in full. */
export const LAWS = {
  'no-lost-writes': 'no acknowledged write is lost',
  'no-erased-writes': 'a request that changes nothing erases no write',
  'fresh-reads': 'reads are fresh and never go backwards',
  'genuine-reads': 'nothing is read that was never written',
  'equal-replicas': 'after healing all replicas are equal',
  'unique-versions': 'no version is issued twice, and every clock is monotone',
  'retries-apply-once': 'a retry never applies twice',
  'failures-have-no-effect': 'what failed with outcome none never took effect',
  linearizable: 'LINEARIZABLE operations have one order that agrees with real time',
  'version-order': 'a version names one value, and versions rise in the order of the changes',
  'call-order': 'the calls of one connection for one key keep their order',
  'later-write-wins': 'a write wins over each write that its connection has seen succeed',
  expiry: 'what has expired is never served, and what has not is',
  'safe-tombstone-gc': 'no tombstone GC horizon passes a replica that is behind',
  'true-hash-trees': 'trees say what is on the disks',
  'monotonic-reads': 'reads of keys that rounds write never go backwards',
  'access-converges': 'each node reaches the newest access record, and none goes back',
  'one-majority': 'no request succeeds by an earlier member list than one before it',
  'one-member-list': 'of each version only one member list is chosen',
  'member-change-ends': 'a member change ends',
  'watch-complete': 'in the end a watcher has what a scan finds',
  'watch-monotonic': 'a watcher sees no version go back',
  'watch-resolved': 'at a resolved timestamp a watcher has all that was acknowledged before',
  'watch-genuine': 'nothing is delivered that was never written',
  'snapshot-complete': 'a snapshot has every acknowledged write up to its moment',
  'snapshot-not-later': 'a snapshot has nothing from after its moment',
  'snapshot-causal': 'with a write, a snapshot has all that its writer knew',
  'backup-chain': 'a chain equals its last snapshot',
  'restore-equal': 'a restored cluster equals the snapshot',
  serializable: 'transactions and LINEARIZABLE operations have one order over all keys',
  'atomic-commit': 'what was committed took effect once, and what was refused never',
  'commits-visible': 'a QUORUM read sees every transaction that was answered before it',
  'no-leftover-intents': 'no intent, stage or decision is left after healing',
  'atomic-backup': 'a backup has all of a transaction or nothing',
  'writable-after-skew': 'whatever clocks did, every key takes writes once they are right',
  'safe-finalize': 'nothing is final while a member can go back',
  'copies-apart': 'a copy of a folder neither works with its original nor sends clients there',
  'idle-start': 'a start on an empty folder that cannot be rebuilt changes nothing',
  'delivered-once': 'a channel delivers no call twice',
  'bytes-released': 'every byte that a channel charges is released',
  'no-pause': 'one silent node of three holds up no request for long',
  'survives-lost-write': 'a replica that loses its last write loses nothing that two others hold',
  'serves-when-cut-off': 'a node that is cut off serves reads and writes at ONE',
  'reads-without-disk': 'nodes whose disks refuse writes serve gets, scans and exports',
  'positions-unique': 'no position of a stream is acknowledged twice, even after it is removed',
  'appends-kept': 'an acknowledged append is readable, unless a later deletion or trim erased it',
  'deletions-final': 'no event, position or snapshot from before a deletion applies after it',
  'applied-once': 'a consumer applies each event once, in the order of its stream',
  'jobs-handled': 'each added job is handled or becomes a dead letter; without faults it runs once',
  'clean-run': 'nothing is thrown or hangs, locks exclude, and additions count once',
  /** No law of the store. The run fails, but that shows no defect. */
  undecided: 'the checker comes to a verdict about linearizability',
};

export type Law = keyof typeof LAWS;

export function describeLaw(law: Law): string {
  return `${law} (${LAWS[law]})`;
}

/** The laws that these violations break, each once, in alphabetical order. */
export function lawsOf(violations: readonly { readonly law: Law }[]): Law[] {
  return [...new Set(violations.map(({ law }) => law))].sort();
}
