// The web console's guided tour, shown for a local cluster of three nodes. The user isolates a
// node, writes a key on both sides of the network partition, heals it, and watches the replicas
// converge.

import { useEffect, useState } from 'preact/hooks';
import type { Fault, NodeRow } from '../api.js';
import { fromDisplayKey } from '../key-text.js';
import { buildUrl, currentRoute, type RouteParams, type ViewProps } from './router.js';
import { actionListeners, useAction, type UserAction } from './calls.js';

const TOUR_KEY = 'demo/greeting';
/** The indexes of the first and the last step that need the network partition. */
const FIRST_WRITE_STEP = 1;
const HEAL_STEP = 4;
const CLOSED = HEAL_STEP + 2;

interface Step {
  readonly title: string;
  readonly text: string;
  readonly button: string;
  /** What the button does: a fault to inject, or a URL to open. */
  readonly action: Fault | string;
  /** Whether the page already shows that URL. If so, `instruction` replaces the button. */
  readonly isAtTarget?: (params: RouteParams) => boolean;
  readonly instruction?: string;
  /**
   * Whether a user action completes this step. An action is a finished call to the console's
   * server, with its `name`, its `input`, and its `data` or `failure`. The steps that cut and heal
   * the network end when the cluster shows that instead.
   */
  readonly isCompletedBy?: (act: UserAction) => boolean;
}

/** The URL of the tour's key. `via` selects the coordinator, and `draft` prefills the editor. */
const tourKeyUrl = (params: RouteParams) =>
  buildUrl('keys', { prefix: 'demo/', key: TOUR_KEY, ...params });

/** Takes the ids of a node on the majority side and of the node to isolate. */
function buildSteps(majorityNode: string, isolatedNode: string): readonly Step[] {
  const writeStep = (via: string, title: string, text: string): Step => ({
    title,
    text,
    instruction: 'Press “Save at ONE” below.',
    button: `Write through ${via}`,
    action: tourKeyUrl({ via, level: 'ONE', draft: fromDisplayKey(`Hello from ${via}`) }),
    isAtTarget: (params) => params.key === TOUR_KEY && params.via === via,
    isCompletedBy: ({ name, data }) => name === 'put' && data?.via === via && !data.failure,
  });
  return [
    {
      title: 'See replicas drift apart and heal',
      text: 'This takes a minute and runs on your real nodes.',
      button: `Cut ${isolatedNode} off`,
      action: { kind: 'cut', node: isolatedNode },
    },
    writeStep(majorityNode, `${isolatedNode} is cut off`, 'Write a key on the majority side.'),
    writeStep(
      isolatedNode,
      'Now the other side',
      `At ONE, ${isolatedNode} accepts a write on its own. Write a different value.`,
    ),
    {
      title: 'The replicas differ',
      text: `${isolatedNode} has no majority. Read through it at QUORUM.`,
      instruction: 'Press “Get” below.',
      button: `Choose QUORUM through ${isolatedNode}`,
      action: tourKeyUrl({ via: isolatedNode, level: 'QUORUM' }),
      isAtTarget: (params) => params.via === isolatedNode && params.level === 'QUORUM',
      isCompletedBy: ({ name, data }) => name === 'get' && data?.failure !== undefined,
    },
    {
      title: 'QUORUM fails on the minority side',
      text: 'Remove the network partition and watch the replicas.',
      button: 'Heal the network',
      action: { kind: 'heal' },
    },
    {
      title: 'The higher version wins',
      text: 'The nodes exchange the writes that they missed, and the map turns green.',
      button: 'Show the map',
      action: buildUrl('cluster'),
      isAtTarget: () => currentRoute().view === 'cluster',
      isCompletedBy: (act) => act.name !== 'fault' || act.input.fault.kind !== 'heal',
    },
  ];
}

/**
 * Returns the step that fits both the user's progress and the cluster, which can also be changed
 * elsewhere. Returns undefined if a node is down, or another one than the last is cut off.
 */
function findFittingStep(progress: number, nodes: readonly NodeRow[]): number | undefined {
  if (!nodes.every(({ isResponding }) => isResponding)) return undefined;
  const cutCounts = nodes.map(({ cutFrom }) => cutFrom.length).join();
  if (cutCounts === '1,1,2') return Math.min(Math.max(progress, FIRST_WRITE_STEP), HEAL_STEP);
  if (cutCounts === '0,0,0') return progress >= HEAL_STEP ? HEAL_STEP + 1 : 0;
  return undefined;
}

/** Shows the current step. The tour only suggests actions that the views offer anyway. */
export function Tour({ cluster, params }: ViewProps) {
  // The progress survives a reload. Nothing stored gives step 0.
  const [progress, setProgress] = useState(() => Number(sessionStorage.getItem('tour')));
  const { act, isBusy, failure } = useAction();
  const [first, , third] = cluster.nodes;
  const isApplicable = cluster.local && !cluster.readOnly && cluster.nodes.length === 3;
  const isOpen = isApplicable && first && third && progress < CLOSED;
  const steps = isOpen ? buildSteps(first.id, third.id) : [];
  const stepIndex = isOpen ? findFittingStep(progress, cluster.nodes) : undefined;
  const step = steps[stepIndex ?? -1];
  const goToStep = (to: number) => {
    sessionStorage.setItem('tour', String(to));
    setProgress(to);
  };
  useEffect(() => {
    if (stepIndex === undefined) return undefined;
    if (stepIndex !== progress) goToStep(stepIndex);
    const onAction = (done: UserAction) => step?.isCompletedBy?.(done) && goToStep(stepIndex + 1);
    actionListeners.add(onAction);
    return () => void actionListeners.delete(onAction);
  });
  if (!isOpen) return null;
  const closeButton = (
    <button class="quiet" onClick={() => goToStep(CLOSED)}>
      Close
    </button>
  );
  if (stepIndex === undefined || step === undefined) {
    return (
      <aside class="tour" aria-label="Tour">
        <p>
          <strong>The tour is paused.</strong> It continues when all nodes are running and the
          network is healed.
        </p>
        {closeButton}
      </aside>
    );
  }
  const { action } = step;
  const isAtTarget = step.isAtTarget?.(params);
  const runStep = () =>
    typeof action === 'string' ? (location.hash = action) : void act('fault', { fault: action });
  return (
    <aside class="tour" aria-label="Tour">
      <span class="chip">
        {stepIndex + 1} of {steps.length}
      </span>
      <p aria-live="polite">
        <strong>{step.title}.</strong> {failure?.message ?? step.text}{' '}
        {isAtTarget && step.instruction}
      </p>
      {!isAtTarget && (
        <button class="primary" disabled={isBusy} onClick={runStep}>
          {step.button}
        </button>
      )}
      {closeButton}
    </aside>
  );
}
