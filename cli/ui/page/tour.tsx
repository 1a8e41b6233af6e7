import { useEffect, useState } from 'preact/hooks';
import type { ClusterState, Fault } from '../api.js';
import { addressOf, encodeText, type Params } from './address.js';
import { actListeners, useAct, type Act } from './calls.js';

const KEY = 'demo/greeting';

interface Step {
  readonly title: string;
  readonly text: string;
  readonly button: string;
  /** A fault to inject, or where to go. */
  readonly does: Fault | string;
  readonly isDoneBy?: (act: Act) => boolean;
}

const atKey = (params: Params) => addressOf('keys', { prefix: 'demo/', key: KEY, ...params });

const faulted = (kind: Fault['kind']) => (act: Act) =>
  act.name === 'fault' && act.input.kind === kind && !act.failure;

function stepsOf(majority: string, alone: string): readonly Step[] {
  const write = (via: string, title: string, text: string): Step => ({
    title,
    text,
    button: `Write through ${via}`,
    does: atKey({ via, level: 'ONE', draft: encodeText(`Hello from ${via}`) }),
    isDoneBy: ({ name, data }) => name === 'put' && data?.via === via && !data.failure,
  });
  return [
    {
      title: 'See replicas drift apart and heal',
      text: 'It takes a minute, and happens on your real nodes.',
      button: `Cut ${alone} off`,
      does: { kind: 'cut', node: alone },
      isDoneBy: faulted('cut'),
    },
    write(majority, `${alone} is cut off`, 'Save a key at ONE on the side of the majority.'),
    write(alone, 'Now the other side', `At ONE, ${alone} takes a write alone. Save another value.`),
    {
      title: 'The replicas differ',
      text: `${alone} has no majority. Choose QUORUM through it, and press Get.`,
      button: `Choose QUORUM through ${alone}`,
      does: atKey({ via: alone, level: 'QUORUM' }),
      isDoneBy: ({ name, data }) => name === 'get' && data?.failure !== undefined,
    },
    {
      title: 'QUORUM fails on the minority',
      text: 'End the cut, and watch the replicas.',
      button: 'Heal the network',
      does: { kind: 'heal' },
      isDoneBy: faulted('heal'),
    },
    {
      title: 'The higher version wins',
      text: 'The nodes hand over what the others have missed, and the map turns green.',
      button: 'Show the map',
      does: addressOf('cluster'),
    },
  ];
}

/** A newcomer's first minute. It only suggests what the views can do anyway. */
export function Tour({ cluster }: { cluster: ClusterState }) {
  const [at, setAt] = useState(() => Number(sessionStorage.getItem('tour')));
  const [problem, setProblem] = useState<string>();
  const { act, isBusy } = useAct();
  const [first, , third] = cluster.nodes;
  const fits = cluster.local && !cluster.readOnly && cluster.nodes.length === 3;
  const steps = fits && first && third ? stepsOf(first.id, third.id) : [];
  const step = steps[at];
  const go = (to: number) => {
    sessionStorage.setItem('tour', String(to));
    setAt(to);
  };
  useEffect(() => {
    const follow = (done: Act) => step?.isDoneBy?.(done) && go(at + 1);
    actListeners.add(follow);
    return () => void actListeners.delete(follow);
  });
  if (step === undefined) return null;
  const press = async () => {
    if (typeof step.does === 'string') location.hash = step.does;
    else setProblem((await act('fault', step.does)).failure?.message);
    if (step.isDoneBy === undefined) go(at + 1);
  };
  return (
    <aside class="tour" aria-label="Tour">
      <span class="chip">
        {at + 1} of {steps.length}
      </span>
      <p aria-live="polite">
        <strong>{step.title}.</strong> {problem ?? step.text}
      </p>
      <button class="primary" disabled={isBusy} onClick={() => void press()}>
        {step.button}
      </button>
      <button class="quiet" onClick={() => go(steps.length)}>
        Close
      </button>
    </aside>
  );
}
