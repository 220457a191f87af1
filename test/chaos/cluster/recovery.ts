/** How long the cluster may take to match the model after each step. */
import { underLoad } from '../../support/wait.ts';
import { TIMERS as HOST_TIMERS } from '../recovery.ts';

const { gossip, redial, pathTimeout, pathProbe } = HOST_TIMERS;

/**
 * The timers that a recovery can wait for, each with its seconds. Those of Weave Net also have
 * their source, and a unit test checks that it still contains the quoted words.
 */
export const TIMERS = {
  ...{ gossip, redial, pathTimeout, pathProbe },
  holdDown: [5, 'features/kubernetes/network-policy/README.md', '5 s after the address was'],
  watchRetry: [2, 'features/kubernetes/client/reflector.ts', '{ firstMs: 200, maxMs: 2_000 }'],
  keepalive: [10, 'features/kubernetes/client/client.ts', 'SILENCE_TIMEOUT_MS = 10_000'],
  apiConnect: [3, 'features/kubernetes/client/client.ts', 'CONNECT_TIMEOUT_MS = 3_000'],
  admission: [15, 'features/kubernetes/network-policy/README.md', 'It fails after 15 s.'],
  // A replacement polls until another node has given up its reservation of the old ranges.
  reclaimRetry: [10, 'features/kubernetes/node/address-range-reclaimer.ts', 'maxMs: 10_000'],
  // Each of the three nodes waits for it in turn.
  minReady: [15, 'deploy/kubernetes/base/weave-net.yaml', 'minReadySeconds: 5'],
  // A stall must last this long, and is checked this often.
  rolloutReminder: [20, 'features/kubernetes/node/rollout-coordinator.ts', 'REMINDER_MS = 10_000'],
  readinessProbe: [10, 'deploy/kubernetes/base/weave-net.yaml', 'periodSeconds: 10'],
  // The kubelet retries a failed sandbox after 10 to 15 s.
  sandboxRetry: [15],
  // The kubelet restarts a container after 10 s, and after 20 s the next time.
  containerBackoff: [20],
  // The kubelet corrects the status of pods that the node controller marked as not ready.
  podStatus: [10],
  // The watches of the kubelet, kube-proxy and the controllers back off for 30 to 60 s.
  informerRetry: [60],
} as const;

export type Timer = keyof typeof TIMERS;

/** The time within which a router that hangs must have been ended. */
export const HUNG_ROUTER_MS = 60_000;
/** The time allowed for the work itself on an idle machine. Unlike a timer, it grows with load. */
const WORK_MS = 6000;

/** Returns how long a check may keep failing, at the current load. */
export const recoveryLimitMs = (timers: readonly Timer[]): number =>
  timers.reduce((sum, timer) => sum + TIMERS[timer][0] * 1000, underLoad(WORK_MS));
