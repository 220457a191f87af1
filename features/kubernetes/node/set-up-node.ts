/**
 * Sets up a node for pods. The steps run in order: wait until the router is ready and enforcing
 * network policies, register in the cluster record, give the bridge an address, install the CNI
 * plugin and its configuration, and clear the node's NetworkUnavailable condition.
 *
 * A failed step is retried until it succeeds. Meanwhile, running pods keep their network and new
 * pods wait.
 */
import type { IpamStatusReport } from '../../../lib/api/status-report.js';
import { nextBackoffMs } from '../../../lib/core/backoff.js';
import { errorCode, errorText } from '../../../lib/core/errors.js';
import type { Logger } from '../../../lib/core/log.js';
import { formatProblem, type Problem } from '../../../lib/core/problem.js';

export interface NodeSetupOptions {
  readonly nodeName: string;
  /** The bridge address in CIDR notation, or null to allocate one. */
  readonly exposeCidr: string | null;
}

export interface NodeSetupDeps {
  readonly router: {
    /**
     * Checks whether the router is ready and is enforcing network policies. Returns null if so, or
     * otherwise a message that explains why not.
     */
    notReadyReason(): Promise<string | null>;
    /**
     * Gives the bridge an address, allocating one if `cidr` is null, and returns its addresses.
     * This is idempotent.
     */
    expose(cidr: string | null): Promise<readonly string[]>;
  };
  readonly host: {
    /** Installs the CNI plugin. This is idempotent. */
    installPlugin(): Promise<void>;
    /**
     * Creates or updates the CNI configuration, unless it has been edited. Returns whether the file
     * was written.
     */
    writeConflist(): Promise<boolean>;
    /** Returns a problem if the container runtime will not attach new pods to Weave Net. */
    precedenceProblem(): Promise<Problem | null>;
  };
  readonly cluster: {
    /**
     * Checks whether this node has been added to the peer list in the `weave-net` ConfigMap.
     * Returns null if it has, or otherwise a message that explains why not.
     */
    notListedReason(): string | null;
    /**
     * Checks whether another node has the same peer name as this node. Returns an error message if
     * so, or null otherwise.
     */
    nameConflict(): string | null;
    /** Clears the node's NetworkUnavailable condition and publishes its bridge address. */
    networkAvailable(bridgeAddress: string): Promise<void>;
  };
  readonly log: Logger;
  readonly sleep: (ms: number) => Promise<void>;
  /** Called with a description of what the setup is currently waiting for. */
  readonly onWait?: (description: string) => void;
}

/** Backoff for a failed setup step. It is short, because new pods are waiting. */
const RETRY_BACKOFF = { firstMs: 250, maxMs: 5_000 };
const CONDITION_WAIT_MS = 500;
/**
 * Maximum number of times to check whether this node has been added to the `weave-net` ConfigMap.
 * After that, setup continues without the entry, but still waits for the check of the peer name.
 */
const REGISTRATION_ATTEMPTS = 60;

/** Runs all setup steps, and returns the bridge's addresses in CIDR notation. */
export async function setUpNode(
  options: NodeSetupOptions,
  deps: NodeSetupDeps,
): Promise<readonly string[]> {
  const { router, host, cluster, log } = deps;
  await waitUntilSafeToAllocate(deps);
  const exposed = await retryStep('assign an address to the bridge', deps, () =>
    router.expose(options.exposeCidr),
  );
  log.info('assigned an address to the bridge', { addresses: exposed.join(' ') });
  const [bridgeAddress = ''] = exposed[0]?.split('/') ?? [];
  await retryStep('install the CNI plugin', deps, () => host.installPlugin());
  const isWritten = await retryStep('write the CNI configuration', deps, () =>
    host.writeConflist(),
  );
  log.info('CNI plugin installed', { configuration: isWritten ? 'written' : 'kept' });
  await waitForCondition('new pods use Weave Net', deps, () =>
    host.precedenceProblem().then((problem) => problem && formatProblem(problem)),
  );
  await retryStep('clear the NetworkUnavailable condition', deps, () =>
    cluster.networkAvailable(bridgeAddress),
  );
  log.info('node network is ready', { node: options.nodeName });
  return exposed;
}

/**
 * Returns an error message if IP allocation is blocked because too few nodes run Weave Net, or null
 * otherwise. Before the first allocation, a majority of all nodes must agree on how to divide the
 * address range. That majority may never be reached if the cluster still has Node objects for
 * machines that no longer exist.
 */
export function explainMissingQuorum(ipam: IpamStatusReport | null): string | null {
  const election = ipam?.Paxos ?? null;
  if (election?.Elector === false)
    return 'cannot allocate addresses until this node has reached a node that already runs Weave Net; open TCP port 6783 between them. If those nodes no longer exist, delete them with "kubectl delete node", and then delete this pod';
  if (election === null || election.KnownNodes >= election.Quorum) return null;
  return `cannot allocate addresses until Weave Net is running on a majority of nodes (${election.KnownNodes} running, ${election.Quorum} required). If the other nodes no longer exist, delete them with "kubectl delete node", and then delete this pod`;
}

/** Waits until it is safe for the router to allocate addresses to pods. */
export async function waitUntilSafeToAllocate(
  deps: Pick<NodeSetupDeps, 'log' | 'sleep' | 'onWait'> & {
    readonly router: Pick<NodeSetupDeps['router'], 'notReadyReason'>;
    readonly cluster: Pick<NodeSetupDeps['cluster'], 'notListedReason' | 'nameConflict'>;
  },
): Promise<void> {
  const { router, cluster, log, sleep } = deps;
  // A router that is not ready reports that problem itself.
  await waitForCondition('the router is ready', { log, sleep }, () => router.notReadyReason());
  // Wait until this node is listed in the `weave-net` ConfigMap. Other nodes need that entry in
  // order to reclaim this node's addresses if it is deleted.
  await waitForCondition(
    'this node is listed in the weave-net ConfigMap',
    deps,
    async () => cluster.notListedReason(),
    {
      attempts: REGISTRATION_ATTEMPTS,
    },
  );
  // Two nodes with the same peer name would allocate the same addresses to their pods.
  await waitForCondition('this node has a unique peer name', deps, async () =>
    cluster.nameConflict(),
  );
}

/**
 * Waits for a condition by calling `probe` repeatedly. `probe` returns null when the condition is
 * met, or otherwise a message that explains what is missing. Each new message is logged. If
 * `attempts` is given, this function also returns after that many calls.
 */
export async function waitForCondition(
  description: string,
  { log, sleep, onWait }: Pick<NodeSetupDeps, 'log' | 'sleep' | 'onWait'>,
  probe: () => Promise<string | null>,
  { attempts }: { readonly attempts: number } = { attempts: Number.POSITIVE_INFINITY },
): Promise<void> {
  let last: string | null = '';
  for (let attempt = 0; attempt < attempts; attempt++) {
    const reason = await probe().catch(errorText);
    if (reason === null) return;
    if (reason !== last) log.info('waiting', { until: description, reason });
    onWait?.(`waiting until ${description}: ${reason}`);
    last = reason;
    await sleep(CONDITION_WAIT_MS);
  }
}

async function retryStep<T>(
  description: string,
  { log, sleep, onWait }: NodeSetupDeps,
  step: () => Promise<T>,
): Promise<T> {
  let last = '';
  onWait?.(`trying to ${description}`);
  for (let waitMs = RETRY_BACKOFF.firstMs; ; waitMs = nextBackoffMs(RETRY_BACKOFF, waitMs)) {
    try {
      return await step();
    } catch (error) {
      const text = errorText(error);
      const fields = { step: description, code: errorCode(error), error: text };
      if (text !== last) log.warn('node setup step failed; retrying', fields);
      onWait?.(`failed to ${description}: ${text}`);
      last = text;
      await sleep(waitMs);
    }
  }
}
