// The fault injection controls in the web console's Cluster view. They are shown only for the local
// development cluster.

import type { ClusterOverview, Fault, NodeRow } from '../../api.js';
import { useAction } from '../calls.js';
import { FailureNotice } from '../components.js';

const DELAYS_MS = [0, 10, 50, 200, 1_000];
const SKEWS_MS = [-2_000, -300, 0, 300, 2_000];

const hasExited = ({ state }: NodeRow) =>
  ['killed', 'died', 'stopped', 'never started'].includes(state);

/** Provides helpers that inject faults, and a toast that shows the last error. */
function useFaults() {
  const { act, isBusy, failure, setFailure } = useAction();
  const inject = (fault: Fault) => void act('fault', { fault });
  const button = (label: string, fault: Fault, isEnabled = true) => (
    <button disabled={!isEnabled || isBusy} aria-busy={isBusy} onClick={() => inject(fault)}>
      {label}
    </button>
  );
  const errorToast = failure && (
    <div class="toast">
      <FailureNotice failure={failure}>
        <button onClick={() => setFailure(undefined)}>Dismiss</button>
      </FailureNotice>
    </div>
  );
  return { act, inject, button, errorToast };
}

/** The cluster-wide controls: demo traffic, starting all nodes, and ending cuts, delays and skews. */
export function ClusterFaults({ cluster: { local, nodes } }: { cluster: ClusterOverview }) {
  const { act, button, errorToast } = useFaults();
  // Whether the demo traffic is on.
  const isLoaded = local?.isLoaded === true;
  return (
    <div class="row">
      <label class="check" title="50 gets and puts per second, on keys under demo/load/">
        <input
          type="checkbox"
          checked={isLoaded}
          onChange={() => void act('load', { on: !isLoaded })}
        />
        Light load
      </label>
      {nodes.filter(hasExited).length > 1 && button('Start all', { kind: 'up' })}
      {button('Heal', { kind: 'heal' })}
      {errorToast}
    </div>
  );
}

/** The controls for the selected node: isolate, pause, kill, network delay and clock skew. */
export function NodeFaults(props: { node: NodeRow }) {
  const { id: node, state, isResponding, faults } = props.node;
  const { inject, button, errorToast } = useFaults();
  const isPaused = state === 'paused';
  const hasProcess = !hasExited(props.node);
  const menu = (label: string, kind: 'delay' | 'skew', amounts: readonly number[]) => (
    <select
      aria-label={label}
      disabled={!isResponding}
      value=""
      onChange={({ currentTarget: select }) => {
        inject({ kind, node, ms: Number(select.value) });
        select.value = '';
      }}
    >
      <option value="" hidden>
        {label}
      </option>
      {amounts.map((ms) => (
        <option key={ms} value={ms}>
          {ms === 0 ? 'None' : `${ms > 0 ? '+' : '−'}${Math.abs(ms)} ms`}
        </option>
      ))}
    </select>
  );
  return (
    <div class="row wrap" role="group" aria-label={`Faults of ${node}`}>
      <p class="grow">
        <strong>{node}</strong>{' '}
        <span class="muted">
          {isResponding ? (faults.length > 0 ? `is ${faults.join(', ')}` : 'has no faults') : state}
        </span>
      </p>
      {button('Cut off', { kind: 'cut', node }, isResponding)}
      {button(
        isPaused ? 'Resume' : 'Pause',
        { kind: isPaused ? 'resume' : 'pause', node },
        hasProcess,
      )}
      {/* These are two buttons, so that a second click cannot undo the first. */}
      {button('Kill', { kind: 'kill', node }, hasProcess)}
      {button(state === 'starting' ? 'Starting' : 'Start', { kind: 'start', node }, !hasProcess)}
      {menu('Delay', 'delay', DELAYS_MS)}
      {menu('Skew', 'skew', SKEWS_MS)}
      {errorToast}
    </div>
  );
}
