/** Defines the network policy status report, and formats it for `weave status npc`. */
import type { WatchFailure } from '../client/resource-watcher.ts';
import type { BlockedConnectionCount } from './drop-log.ts';

export interface NetworkPolicyReport {
  readonly version: string;
  readonly node: string;
  readonly phase: 'starting' | 'waiting' | 'enforcing';
  /** Whether the rules in the kernel match the current cluster state. */
  readonly settled: boolean;
  /**
   * Why some packets bypass the current policies on this host, such as a failed nftables
   * transaction. Null if there is no such problem.
   */
  readonly error: string | null;
  /**
   * The number of pods on this node whose bridge port is still blocked. A new pod is blocked until
   * the API server has reported it and its policies have been applied.
   */
  readonly closedPorts: number;
  readonly objects: {
    readonly pods: number;
    readonly localPods: number;
    readonly namespaces: number;
    readonly policies: number;
  };
  readonly api: {
    readonly server: string;
    /** The Kubernetes resource kinds that currently cannot be listed or watched. */
    readonly failing: readonly WatchFailure[];
    readonly failures: number;
  };
  readonly rules: {
    readonly fullApplies: number;
    readonly changeApplies: number;
    readonly repairs: number;
    readonly failures: Readonly<Record<string, number>>;
  };
  /** The invalid Kubernetes objects that are currently being skipped or used with corrections. */
  readonly problems: readonly InvalidKubernetesObjectReport[];
  readonly problemsSinceStart: number;
  /** A message for each policy of a kind that Weave Net does not enforce. */
  readonly unenforced: readonly string[];
  readonly blocked: readonly BlockedConnectionCount[];
  /** The number of dropped connections that were not logged because of rate limiting. */
  readonly linesSuppressed: number;
  /**
   * Counters for errors in reading the kernel's log of dropped packets (NFLOG). `packets` counts
   * queue overflows, and `malformed` counts messages that could not be parsed.
   */
  readonly lost: {
    readonly packets: number;
    readonly malformed: number;
  };
}

export interface InvalidKubernetesObjectReport {
  readonly kind: string;
  /** The object's `namespace/name`. */
  readonly name: string;
  readonly code: string;
  readonly reason: string;
  /** Whether the object is ignored entirely, as opposed to being used with corrections. */
  readonly skipped: boolean;
}

const MAX_SHOWN = 20;

export function formatNetworkPolicyReport(report: NetworkPolicyReport): string {
  const { objects, api, rules, problems, lost } = report;
  const blocked = report.blocked.reduce((sum, { count }) => sum + count, 0);
  const rows: [string, string][] = [
    ['Version', report.version],
    ['Node', report.node],
    ['Status', statusText(report)],
    [
      'Objects',
      `${objects.policies} policies, ${objects.namespaces} namespaces, ` +
        `${objects.pods} pods (${objects.localPods} on this node)`,
    ],
    ['API', apiText(api)],
    [
      'Transactions',
      `${rules.changeApplies} incremental, ${rules.fullApplies} full, ${sum(rules.failures)} failed`,
    ],
    ['Repairs', `${rules.repairs}`],
    ['Blocked', `${blocked} (${report.linesSuppressed} not logged)`],
  ];
  if (report.closedPorts > 0) {
    rows.push([
      'Closed',
      `${report.closedPorts} local pods that the API server has not reported yet`,
    ]);
  }
  if (lost.packets + lost.malformed > 0) {
    rows.push(['Lost', `${lost.packets} packets, ${lost.malformed} malformed messages`]);
  }
  const width = Math.max(...rows.map(([name]) => name.length));
  const lines = rows.map(([name, value]) => `${name.padStart(width + 2)}: ${value}\n`);
  const all = [...report.unenforced.map((text) => `${text}\n`), ...problems.map(problemText)];
  const shown = all.slice(0, MAX_SHOWN);
  if (all.length > MAX_SHOWN) shown.push(`… and ${all.length - MAX_SHOWN} more\n`);
  const heading = all.length === 0 ? '' : '\nObjects with problems:\n';
  return lines.join('') + heading + shown.map((line) => `  ${line}`).join('');
}

function statusText({ phase, settled, error }: NetworkPolicyReport): string {
  if (error !== null) return `NOT ENFORCING: ${error}`;
  if (phase === 'enforcing') return settled ? 'enforcing' : 'enforcing, update pending';
  return 'waiting for the cluster state to sync; the previous rules remain in force';
}

function apiText({ server, failing, failures }: NetworkPolicyReport['api']): string {
  if (failing.length === 0) return `${server}, connected (${failures} failures so far)`;
  const reasons = failing.map(({ kind, reason }) => `${kind}: ${reason}`).join('; ');
  return `${server}, FAILING: ${reasons}; the current rules remain in force`;
}

const sum = (counts: Readonly<Record<string, number>>): number =>
  Object.values(counts).reduce((total, count) => total + count, 0);

function problemText({ kind, name, code, reason, skipped }: InvalidKubernetesObjectReport): string {
  return `${kind} ${name} ${skipped ? 'skipped' : 'corrected'}: ${reason} (${code})\n`;
}
