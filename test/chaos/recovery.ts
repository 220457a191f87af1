/** How long the network may take to match the model after each operation. */
import { underLoad } from '../support/wait.ts';
import type { Environment } from './environment.ts';

/**
 * The timers that a recovery can wait for, each with its seconds and its source. A unit
 * test checks that each source still contains the quoted words.
 */
export const TIMERS = {
  gossip: [1, 'spec/protocol.md', 'One second after a change, it also compares digests'],
  reconcile: [5, 'host/README.md', 'after a second, but at most every five'],
  pathTimeout: [5, 'spec/protocol.md', 'but at least 750 ms and at most 5 seconds'],
  pathProbe: [5, 'spec/protocol.md', 'Path probes continue at least every 5 seconds.'],
  nameRemoval: [5, 'dns/README.md', '5 s after it leaves the topology'],
  failover: [8, 'spec/behaviour/routes.md', 'cut off from the LAN for eight seconds'],
  redial: [10, 'mesh/README.md', 'The retry interval grows to 10 s for unreachable hosts'],
  vmName: [20, 'spec/behaviour/workloads.md', 'if that becomes free within 20 seconds'],
  idleLink: [50, 'spec/protocol.md', 'every 25 to 40 seconds on an idle link'],
  // An expired host presents its token this often.
  rejoin: [15, 'spec/behaviour/hosts.md', 'It tries every 15 seconds'],
  lanSurvey: [30, 'features/gateway/lan/offer-prober.ts', '{ firstMs: 1000, maxMs: 30_000 }'],
  publicationTest: [60, 'spec/behaviour/publish.md', 'The home repeats the test every minute'],
  vpnHandshake: [15, 'test/chaos/README.md', 'shakes hands again after 15 seconds of silence'],
  addressRelease: [30, 'workloads/README.md', 'and addresses after 30 s'],
} as const;

export type Timer = keyof typeof TIMERS;

/** The time allowed for the work itself on an idle machine. Unlike a timer, it grows with load. */
const WORK_MS = 8000;

/** The kinds of recovery, each with the timers that can run one after another. */
const RECOVERIES: readonly { timers: readonly Timer[]; operations: readonly string[] }[] = [
  {
    // The router has to notice a change on its own host.
    timers: ['reconcile', 'gossip'],
    operations: [
      ...['flush-routing-rules', 'delete-bridge', 'set-bridge-down'],
      ...['set-port-down', 'set-port-up', 'fill-disk', 'free-disk', 'block-internet'],
      ...['delete-workload', 'recreate-workload', 'flap-workload-link'],
      ...['create-vm', 'start-vm', 'stop-vm', 'start-neighbour', 'stop-neighbour'],
    ],
  },
  { timers: ['vmName', 'gossip'], operations: ['recreate-vm'] },
  { timers: ['pathTimeout', 'pathProbe'], operations: ['block-udp', 'unblock-udp', 'flap-link'] },
  {
    // The other hosts lose a host, and then its names and routes.
    timers: ['pathTimeout', 'nameRemoval', 'failover'],
    operations: [
      ...['stop', 'kill', 'lose-power', 'lose-other-hosts', 'partition', 'isolate-admin'],
      ...['reset', 'scale-down', 'remove', 'remove-dead-hosts', 'expire'],
      ...['lose-host', 'lose-site', 'cut-sites', 'remove-from-fleet', 'start-over'],
    ],
  },
  {
    // Hosts have to connect to each other.
    timers: ['redial', 'pathProbe', 'gossip'],
    operations: [
      ...['join', 'join-with-token', 'join-before-admin', 'join-again', 'reinstall', 'promote'],
      ...['launch', 'reboot', 'crash-and-restart', 'damage-state'],
      ...['upgrade', 'launch-with-option', 'rotate-password', 'change-address'],
      ...['join-fleet', 'empty-state', 'hand-over', 'join-without-grants'],
      ...['flush-nat', 'reboot-gateway', 'change-prefix', 'restart-in-outage'],
    ],
  },
  // A host connects, learns that it has expired, joins again, and reconnects to the others.
  {
    timers: ['redial', 'rejoin', 'pathProbe', 'gossip'],
    operations: ['end-outage', 'end-partition', 'power-on'],
  },
  // A LAN's port may already be broken when the LAN is offered.
  { timers: ['failover', 'gossip'], operations: ['break-lan-port', 'offer-lan', 'approve-route'] },
  { timers: ['lanSurvey', 'gossip'], operations: ['repair-lan-port'] },
];

/** The operations that may wait for more than gossip. */
export const SLOW_OPERATIONS = RECOVERIES.flatMap(({ operations }) => operations);

/** Returns whether an operation can interrupt an existing link, which a first join cannot. */
export const mayInterruptLinks = (operation: string): boolean =>
  !['join', 'join-with-token', 'join-fleet', 'join-without-grants'].includes(operation) &&
  RECOVERIES.some(
    ({ operations, timers }) =>
      operations.includes(operation) &&
      (timers.includes('pathTimeout') || timers.includes('redial')),
  );

export function timersOf(operation: string, { usesKernelPath }: Environment): readonly Timer[] {
  const recovery = RECOVERIES.find(({ operations }) => operations.includes(operation));
  const timers = recovery?.timers ?? ['gossip'];
  // Frames that the kernel forwards bypass the router, so it probes the link as an idle one.
  return usesKernelPath && timers.includes('pathTimeout') ? ['idleLink', ...timers] : timers;
}

/** Returns how long a check may keep failing, at the current load. */
export const recoveryLimitMs = (timers: readonly Timer[]): number =>
  timers.reduce((sum, timer) => sum + TIMERS[timer][0] * 1000, underLoad(WORK_MS));
