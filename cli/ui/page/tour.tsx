// The web console's guided tour, shown for a local cluster of three nodes. The user isolates a
// node, writes a key on both sides of the network partition, heals it, and watches the replicas
// converge.

import { useEffect, useState } from 'preact/hooks';
import type { Fault } from '../api.js';
import { fromTyped } from '../key-text.js';
import { addressOf, here, type Params, type ViewProps } from './address.js';
import { actListeners, useAct, type Act } from './calls.js';

const KEY = 'demo/greeting';

interface Step {
  readonly title: string;
  readonly text: string;
  readonly button: string;
  /** What the button does: a fault to inject, or a URL to open. */
  readonly does: Fault | string;
  /** Whether the page already shows that URL. If so, `instruction` replaces the button. */
  readonly isThere?: (params: Params) => boolean;
  readonly there?: string;
  /** Whether a user action completes this step. */
  readonly isDoneBy: (act: Act) => boolean;
}

const atKey = (params: Params) => addressOf('keys', { prefix: 'demo/', key: KEY, ...params });

const faulted = (kind: Fault['kind']) => (act: Act) =>
  act.name === 'fault' && act.input.fault.kind === kind && !act.failure;

/** Takes the ids of a node on the majority side and of the node to isolate. */
function stepsOf(majority: string, alone: string): readonly Step[] {
  const write = (via: string, title: string, text: string): Step => ({
    title,
    text,
    there: 'Press “Save at ONE” below.',
    button: `Write through ${via}`,
    does: atKey({ via, level: 'ONE', draft: fromTyped(`Hello from ${via}`) }),
    isThere: (params) => params.key === KEY && params.via === via,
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
    write(majority, `${alone} is cut off`, 'Write a key on the side of the majority.'),
    write(
      alone,
      'Now the other side',
      `At ONE, ${alone} takes a write alone. Give it another value.`,
    ),
    {
      title: 'The replicas differ',
      text: `${alone} has no majority. Read through it at QUORUM.`,
      there: 'Press “Get” below.',
      button: `Choose QUORUM through ${alone}`,
      does: atKey({ via: alone, level: 'QUORUM' }),
      isThere: (params) => params.via === alone && params.level === 'QUORUM',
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
      isThere: () => here().view === 'cluster',
      isDoneBy: () => true,
    },
  ];
}

/** Shows the current step. The tour only suggests actions that the views offer anyway. */
export function Tour({ cluster, params }: ViewProps) {
  const [at, setAt] = useState(() => Number(sessionStorage.getItem('tour')));
  const { act, isBusy, failure } = useAct();
  const [first, , third] = cluster.nodes;
  const fits = cluster.local && !cluster.readOnly && cluster.nodes.length === 3;
  const steps = fits && first && third ? stepsOf(first.id, third.id) : [];
  const step = steps[at];
  const go = (to: number) => {
    sessionStorage.setItem('tour', String(to));
    setAt(to);
  };
  useEffect(() => {
    const follow = (done: Act) => step?.isDoneBy(done) && go(at + 1);
    actListeners.add(follow);
    return () => void actListeners.delete(follow);
  });
  if (step === undefined) return null;
  const { does } = step;
  const isThere = step.isThere?.(params);
  const press = () =>
    typeof does === 'string' ? (location.hash = does) : void act('fault', { fault: does });
  return (
    <aside class="tour" aria-label="Tour">
      <span class="chip">
        {at + 1} of {steps.length}
      </span>
      <p aria-live="polite">
        <strong>{step.title}.</strong> {failure?.message ?? step.text} {isThere && step.there}
      </p>
      {!isThere && (
        <button class="primary" disabled={isBusy} onClick={press}>
          {step.button}
        </button>
      )}
      <button class="quiet" onClick={() => go(steps.length)}>
        Close
      </button>
    </aside>
  );
}
