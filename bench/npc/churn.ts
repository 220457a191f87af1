/**
 * Stress-tests network policy enforcement on one node with real pods. Policies, labels and pods are
 * continuously created, updated and deleted while probes open connections. The test checks that:
 *
 * - A probe succeeds only if the policies allowed it at some point between `graceMs` before it
 *   started and the time at which it ended.
 * - A probe that was allowed throughout that period succeeds.
 * - After each period of changes, the nftables table matches a freshly compiled ruleset.
 * - Connections that were established before the first policy was created stay open.
 */
import { setTimeout as delay, setImmediate as nextTurn } from 'node:timers/promises';
import { ClusterState } from '../../features/kubernetes/network-policy/compiler/cluster-state.ts';
import {
  compileNodeRuleset,
  PolicyCompiler,
} from '../../features/kubernetes/network-policy/compiler/compiler.ts';
import { evaluateConnection } from '../../features/kubernetes/network-policy/compiler/evaluate-connection.ts';
import {
  parseNamespace,
  parsePod,
  parsePolicy,
} from '../../features/kubernetes/network-policy/compiler/parse-objects.ts';
import type { Ruleset } from '../../features/kubernetes/network-policy/compiler/ruleset.ts';
import type { ConnectionAttempt } from '../../host/filter/filter-rule.ts';
import { parseIp } from '../../lib/core/ip.ts';
import type { PolicyKind } from '../../test/support/fakes/kubernetes-api.ts';
import type { Lab } from '../../test/support/lab/lab.ts';
import { PolicyBridges } from '../../test/support/policies/kernel/bridges.ts';
import { SeededNumbers } from '../../test/support/traffic/garbage.ts';
import { PolicyControllerHarness } from './controller.ts';
import {
  BENCH_NAMESPACE_COUNT,
  BENCH_NODE_NAME,
  benchPodAddress,
  buildBenchNamespace,
  buildBenchPod,
  generatePodLabels,
  generateRandomNetworkPolicy,
  POD_PORTS,
  type RawKubernetesObject,
} from './world.ts';

export interface PolicyChurnOptions {
  readonly netnsCount: number;
  readonly podsPerNetns: number;
  readonly policies: number;
  readonly changesPerSecond: number;
  /**
   * The interval between comparisons of the kernel's rules with the expected rules. Changes are
   * applied during this interval.
   */
  readonly compareIntervalSeconds: number;
  readonly seconds: number;
  readonly longLivedConnections: number;
  /** The maximum allowed delay between a change and its enforcement. */
  readonly graceMs: number;
  readonly seed: number;
}

export interface PolicyChurnResult {
  readonly changes: number;
  readonly tries: number;
  readonly succeeded: number;
  /**
   * The test connections that succeeded although they should have been blocked. The policies had
   * denied each of them for longer than `graceMs`.
   */
  readonly late: readonly string[];
  /**
   * The number of test connections that the network policies allowed, and that should therefore
   * have succeeded. `refused` is the number of these connections that failed.
   */
  readonly allowed: number;
  readonly refused: number;
  readonly comparisons: number;
  /** Descriptions of differences between the nftables table and a freshly compiled ruleset. */
  readonly differences: readonly string[];
  readonly holdsOpened: number;
  readonly holdsOpen: number;
  readonly residentMb: number;
  readonly failures: number;
}

const SETTLE_LIMIT_MS = 60_000;
const PROBES = 16;
/**
 * The timeout for one test connection. It is below the kernel's initial SYN retransmission timeout
 * of one second, so that each attempt sends exactly one SYN.
 */
const TRY_TIMEOUT_MS = 900;
const HOLD_TIMEOUT_MS = 20_000;
/**
 * A long-lived connection counts as stalled if it receives no echo for this long. Normally, each
 * connection echoes a byte every 100 ms.
 */
const ECHO_LIMIT_MS = 2_000;
const OPTIONS = { allowMulticast: false } as const;

interface RulesetSnapshot {
  /** The time at which the ruleset took effect, in milliseconds since the Unix epoch. */
  readonly fromMs: number;
  readonly ruleset: Ruleset;
}

export class PolicyChurnTest {
  readonly #options: PolicyChurnOptions;
  readonly #bridges: PolicyBridges;
  readonly #controller: PolicyControllerHarness;
  readonly #random: SeededNumbers;
  /** A reference model of the cluster, kept independently of the controller under test. */
  readonly #cluster = new ClusterState();
  readonly #compiler = new PolicyCompiler(this.#cluster, BENCH_NODE_NAME, OPTIONS);
  /**
   * The expected rulesets from the last few seconds, oldest first. They are used to decide whether
   * a test connection should have succeeded. A ruleset is dropped once it is too old to apply to
   * any pending connection attempt.
   */
  #history: RulesetSnapshot[] = [];
  #changes = 0;
  #tries = 0;
  #succeeded = 0;
  #allowed = 0;
  #refused = 0;
  readonly #late: string[] = [];
  #ended = false;

  private constructor(options: PolicyChurnOptions, bridges: PolicyBridges) {
    this.#options = options;
    this.#bridges = bridges;
    this.#controller = new PolicyControllerHarness(bridges);
    this.#random = new SeededNumbers(options.seed);
  }

  static async start(lab: Lab, options: PolicyChurnOptions): Promise<PolicyChurnTest> {
    const bridges = new PolicyBridges(lab, 1, POD_PORTS);
    for (let netnsIndex = 0; netnsIndex < options.netnsCount; netnsIndex++) {
      const pods = Array.from({ length: options.podsPerNetns }, (_, pod) =>
        benchPodAddress(netnsIndex, pod),
      );
      bridges.addPods(pods, 0);
    }
    await bridges.ready();
    const churn = new PolicyChurnTest(options, bridges);
    for (let index = 0; index < BENCH_NAMESPACE_COUNT; index++) {
      churn.#put('namespaces', buildBenchNamespace(index));
    }
    for (let index = 0; index < options.netnsCount * options.podsPerNetns; index++)
      churn.#putPod(index);
    await churn.#controller.start();
    return churn;
  }

  /** Runs the test, and calls `onProgress` with a status line after each comparison. */
  async run(onProgress: (line: string) => void): Promise<PolicyChurnResult> {
    const { seconds, compareIntervalSeconds, policies } = this.#options;
    const holdsOpened = await this.#openLongLivedConnections();
    for (let index = 0; index < policies; index++) this.#putPolicy(index);
    await this.#controller.settle(SETTLE_LIMIT_MS);
    const probes = Array.from({ length: PROBES }, () => this.#probe());
    const found: string[] = [];
    let comparisons = 0;
    const endMs = performance.now() + seconds * 1000;
    while (performance.now() < endMs) {
      await this.#changeFor(Math.min(compareIntervalSeconds * 1000, endMs - performance.now()));
      found.push(...(await this.#compare()));
      comparisons += 1;
      onProgress(`${this.#changes} changes, ${this.#tries} probes, ${found.length} mismatches`);
    }
    this.#ended = true;
    await Promise.all(probes);
    const holdsOpen = await this.#countLiveConnections();
    const { rules } = await this.#controller.report();
    return {
      changes: this.#changes,
      tries: this.#tries,
      succeeded: this.#succeeded,
      late: this.#late,
      allowed: this.#allowed,
      refused: this.#refused,
      comparisons,
      differences: found,
      holdsOpened,
      holdsOpen,
      residentMb: this.#controller.residentMb(),
      failures: Object.values(rules.failures).reduce((sum, count) => sum + count, 0),
    };
  }

  async #openLongLivedConnections(): Promise<number> {
    const made = await Promise.all(
      Array.from({ length: this.#options.longLivedConnections }, () => {
        const [from, to] = this.#pair();
        return this.#bridges.hold(from, to, POD_PORTS[0], HOLD_TIMEOUT_MS);
      }),
    );
    return made.filter(Boolean).length;
  }

  /**
   * Returns the number of long-lived test connections that are still open, or 0 if they have
   * stopped carrying data. Checking for data is necessary because a TCP connection stays open for a
   * long time even when its packets are dropped.
   */
  async #countLiveConnections(): Promise<number> {
    const endMs = performance.now() + HOLD_TIMEOUT_MS;
    for (;;) {
      const { open, quietMs } = await this.#bridges.holds();
      if (quietMs < ECHO_LIMIT_MS) return open;
      if (performance.now() > endMs) return 0;
      await delay(200);
    }
  }

  /**
   * Applies random cluster changes at the configured rate for `ms` milliseconds. If the changes
   * fall behind schedule, they are applied without pauses.
   */
  async #changeFor(ms: number): Promise<void> {
    const startedMs = performance.now();
    const wanted = Math.round((ms / 1000) * this.#options.changesPerSecond);
    for (let done = 0; done < wanted; done++) {
      const dueMs = startedMs + (done * 1000) / this.#options.changesPerSecond;
      const waitMs = dueMs - performance.now();
      if (waitMs > 0) await delay(waitMs);
      // Yield to the event loop even when behind schedule, so that I/O is still processed.
      else await nextTurn();
      this.#change();
      this.#changes += 1;
    }
  }

  #change(): void {
    const { netnsCount: namespaceCount, podsPerNetns, policies } = this.#options;
    const kind = this.#random.below(100);
    const pod = this.#random.below(namespaceCount * podsPerNetns);
    const policy = this.#random.below(policies);
    if (kind < 45) this.#putPolicy(policy);
    else if (kind < 60)
      this.#remove('networkpolicies', generateRandomNetworkPolicy(policy, this.#random));
    else if (kind < 90) this.#putPod(pod);
    else if (kind < 95) this.#remove('pods', this.#pod(pod));
    else {
      const labels = { team: `team-${this.#random.below(3)}` };
      this.#put(
        'namespaces',
        buildBenchNamespace(this.#random.below(BENCH_NAMESPACE_COUNT), labels),
      );
    }
  }

  #putPolicy(index: number): void {
    this.#put('networkpolicies', generateRandomNetworkPolicy(index, this.#random));
  }

  #putPod(index: number): void {
    this.#put('pods', this.#pod(index));
  }

  #pod(index: number): RawKubernetesObject {
    return buildBenchPod({
      index,
      address: this.#address(index),
      labels: generatePodLabels(this.#random),
    });
  }

  #address(index: number): string {
    const { podsPerNetns } = this.#options;
    return benchPodAddress(Math.floor(index / podsPerNetns), index % podsPerNetns);
  }

  #put(kind: PolicyKind, object: RawKubernetesObject): void {
    this.#controller.api.put(kind, object);
    putInto(this.#cluster, kind, object);
    this.#recordRuleset();
  }

  #remove(kind: PolicyKind, object: RawKubernetesObject): void {
    this.#controller.api.remove(kind, object);
    this.#cluster.delete(kind === 'networkpolicies' ? 'policies' : kind, object.metadata);
    this.#recordRuleset();
  }

  #recordRuleset(): void {
    const fromMs = Date.now();
    const ruleset = this.#compiler.compile();
    const oldestMs = fromMs - 2 * (this.#options.graceMs + TRY_TIMEOUT_MS) - 5000;
    // Drop old rulesets from the history. Keep the newest ruleset from before `oldestMs`, because
    // it was still in effect at that time.
    const first = this.#history.findLastIndex((snapshot) => snapshot.fromMs < oldestMs);
    if (first > 0) this.#history = this.#history.slice(first);
    this.#history.push({ fromMs, ruleset });
  }

  /** Picks two pods in different network namespaces, so that their traffic crosses the bridge. */
  #pair(): [string, string] {
    const { netnsCount: namespaceCount, podsPerNetns } = this.#options;
    const from = this.#random.below(namespaceCount);
    const to = (from + 1 + this.#random.below(namespaceCount - 1)) % namespaceCount;
    const pod = (netnsIndex: number): string =>
      benchPodAddress(netnsIndex, this.#random.below(podsPerNetns));
    return [pod(from), pod(to)];
  }

  async #probe(): Promise<void> {
    while (!this.#ended) {
      const [from, to] = this.#pair();
      const port = POD_PORTS[this.#random.below(POD_PORTS.length)] ?? POD_PORTS[0];
      const { ok, startedMs, endedMs } = await this.#bridges.connect(
        ...([from, to, port, TRY_TIMEOUT_MS] as const),
      );
      this.#checkProbe(
        { from: parseIp(from), to: parseIp(to), protocol: 'TCP', port },
        ok,
        startedMs,
        endedMs,
      );
    }
  }

  #checkProbe(attempt: ConnectionAttempt, ok: boolean, startedMs: number, endedMs: number): void {
    this.#tries += 1;
    const sinceMs = startedMs - this.#options.graceMs;
    const first = Math.max(
      0,
      this.#history.findLastIndex(({ fromMs }) => fromMs <= sinceMs),
    );
    const snapshots = this.#history.slice(first).filter(({ fromMs }) => fromMs <= endedMs);
    const allows = ({ ruleset }: RulesetSnapshot): boolean =>
      evaluateConnection(ruleset, 'egress', attempt).isAllowed &&
      evaluateConnection(ruleset, 'ingress', attempt).isAllowed;
    if (ok) this.#succeeded += 1;
    if (ok && !snapshots.some(allows)) {
      const { from, to, port } = attempt;
      this.#late.push(`${from} > ${to}:${port} at ${new Date(startedMs).toISOString()}`);
    }
    if (!snapshots.every(allows)) return;
    this.#allowed += 1;
    if (!ok) this.#refused += 1;
  }

  async #compare(): Promise<string[]> {
    await this.#controller.settle(SETTLE_LIMIT_MS);
    // The controller can report that it is idle while an update from the API server is still on its
    // way. So also wait until the controller knows the expected number of policies.
    const known = async (): Promise<boolean> => {
      const { objects } = await this.#controller.report();
      return objects.policies === this.#cluster.policies.size;
    };
    for (let waited = 0; waited < SETTLE_LIMIT_MS && !(await known()); waited += 100) {
      await delay(100);
    }
    const fresh = new ClusterState();
    fresh.setPorts([]);
    for (const kind of ['namespaces', 'pods', 'networkpolicies'] as const) {
      for (const object of this.#controller.api.list(kind)) putInto(fresh, kind, object);
    }
    const wanted = compileNodeRuleset(fresh, BENCH_NODE_NAME, OPTIONS);
    let found: string[] = [];
    for (let round = 0; round < 20; round++) {
      found = this.#bridges.differences(0, wanted);
      if (found.length === 0) break;
      await delay(100);
    }
    return found;
  }
}

function putInto(cluster: ClusterState, kind: PolicyKind, object: unknown): void {
  if (kind === 'pods') setParsed(parsePod(object), (pod) => cluster.set('pods', pod));
  else if (kind === 'namespaces') {
    setParsed(parseNamespace(object), (namespace) => cluster.set('namespaces', namespace));
  } else setParsed(parsePolicy(object), (policy) => cluster.set('policies', policy));
}

function setParsed<T>(
  parsed:
    | { readonly ok: true; readonly value: T }
    | { readonly ok: false; readonly reason: string },
  set: (value: T) => void,
): void {
  if (!parsed.ok) throw new Error(parsed.reason);
  set(parsed.value);
}
