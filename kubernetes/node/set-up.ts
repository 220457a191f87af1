/**
 * Sets up a node for pods. The steps run in order: wait until the router is ready and enforcing
 * network policies, register in the cluster record, give the bridge an address, install the CNI
 * plugin and its configuration, and clear the node's NetworkUnavailable condition.
 *
 * A failed step is retried until it succeeds. Meanwhile, running pods keep their network and new
 * pods wait.
 */
import type { IpamStatusReport } from '../../api/report.js';
import { errorCode, errorText } from '../../core/errors.js';
import type { Logger } from '../../core/log.js';

export interface NodeSetupOptions {
  readonly nodeName: string;
  /** The bridge address in CIDR notation, or null to allocate one. */
  readonly exposeCidr: string | null;
}

export interface NodeSetupDeps {
  readonly router: {
    /**
     * Returns the reason why the router is not ready or not yet enforcing network policies, or null
     * once it is.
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
     * Writes the CNI configuration unless it already exists. Returns whether a new file was
     * written.
     */
    writeConflist(): Promise<boolean>;
    /** Returns the reason why new pods would not use Weave Net, or null if they would. */
    overruled(): Promise<string | null>;
  };
  readonly cluster: {
    /** Returns the reason why this node is not in the cluster record yet, or null if it is. */
    notListed(): string | null;
    /**
     * Describes a conflict with another node that has the same peer name, or returns null if there
     * is none.
     */
    clash(): string | null;
    /** Clears the node's NetworkUnavailable condition and publishes its bridge address. */
    networkAvailable(bridgeAddress: string): Promise<void>;
  };
  readonly log: Logger;
  readonly sleep: (ms: number) => Promise<void>;
}

const FIRST_WAIT_MS = 250;
/**
 * Maximum retry delay for a failed setup step. It limits a node whose setup keeps failing to two
 * API server requests per minute.
 */
const MAX_WAIT_MS = 30_000;
const CONDITION_WAIT_MS = 500;
/**
 * Maximum number of times to check for this node's entry in the cluster record. After that, setup
 * continues without the entry, because the node can work without the API server.
 */
const REGISTRATION_ATTEMPTS = 60;

/** Runs all setup steps, and returns the bridge's addresses in CIDR notation. */
export async function setUpNode(
  options: NodeSetupOptions,
  deps: NodeSetupDeps,
): Promise<readonly string[]> {
  const { router, host, cluster, log } = deps;
  await waitUntilSafeToAllocate(deps);
  const exposed = await retryStep('give the bridge an address', deps, () =>
    router.expose(options.exposeCidr),
  );
  log.info('assigned an address to the bridge', { addresses: exposed.join(' ') });
  const [bridgeAddress = ''] = exposed[0]?.split('/') ?? [];
  await retryStep('install the CNI plugin', deps, () => host.installPlugin());
  const isNew = await retryStep('write the CNI configuration', deps, () => host.writeConflist());
  log.info('CNI plugin installed', { configuration: isNew ? 'written' : 'kept' });
  await waitForCondition('new pods use Weave Net', deps, () => host.overruled());
  await retryStep('clear the NetworkUnavailable condition', deps, () =>
    cluster.networkAvailable(bridgeAddress),
  );
  log.info('node network is ready', { node: options.nodeName });
  return exposed;
}

/**
 * Resolves when pods may get addresses on the second network. This mode changes nothing on the
 * node.
 */
export async function setUpSecondNetwork(
  deps: Pick<NodeSetupDeps, 'log' | 'sleep'> & {
    readonly router: Pick<NodeSetupDeps['router'], 'notReadyReason'>;
    readonly cluster: Pick<NodeSetupDeps['cluster'], 'notListed' | 'clash'>;
  },
): Promise<void> {
  await waitUntilSafeToAllocate(deps);
  deps.log.info('the second network is ready for pods');
}

/**
 * Explains that address allocation is waiting for a quorum, or returns null if it is not. The
 * initial split of the range needs a majority of all nodes, which may never be reached if Node
 * objects remain for machines that no longer exist.
 */
export function explainMissingQuorum(ipam: IpamStatusReport | null): string | null {
  const election = ipam?.Paxos ?? null;
  if (election === null || election.KnownNodes >= election.Quorum) return null;
  return `cannot allocate addresses until Weave Net runs on ${election.Quorum} nodes, a majority of the cluster; it runs on ${election.KnownNodes}. If the other nodes no longer exist, delete them with "kubectl delete node", and then delete this pod`;
}

/** Waits until it is safe for the router to allocate addresses to pods. */
async function waitUntilSafeToAllocate(
  deps: Parameters<typeof setUpSecondNetwork>[0],
): Promise<void> {
  const { router, cluster } = deps;
  await waitForCondition('the router is ready', deps, () => router.notReadyReason());
  // Wait for this node's entry in the cluster record. Without it, the node's addresses could not be
  // reclaimed after the node is deleted.
  await waitForCondition(
    'this node is listed in the weave-net ConfigMap',
    deps,
    async () => cluster.notListed(),
    {
      attempts: REGISTRATION_ATTEMPTS,
    },
  );
  // Two nodes with the same peer name would allocate the same addresses to their pods.
  await waitForCondition('this node has a unique peer name', deps, async () => cluster.clash());
}

/**
 * Polls until `probe` returns null, or until the attempts run out. Any other result is the reason
 * for waiting, and is logged when it changes.
 */
export async function waitForCondition(
  description: string,
  { log, sleep }: Pick<NodeSetupDeps, 'log' | 'sleep'>,
  probe: () => Promise<string | null>,
  { attempts }: { readonly attempts: number } = { attempts: Number.POSITIVE_INFINITY },
): Promise<void> {
  let last: string | null = '';
  for (let attempt = 0; attempt < attempts; attempt++) {
    const reason = await probe().catch(errorText);
    if (reason === null) return;
    if (reason !== last) log.info('waiting', { until: description, reason });
    last = reason;
    await sleep(CONDITION_WAIT_MS);
  }
}

async function retryStep<T>(
  description: string,
  { log, sleep }: NodeSetupDeps,
  step: () => Promise<T>,
): Promise<T> {
  let last = '';
  for (let waitMs = FIRST_WAIT_MS; ; waitMs = Math.min(waitMs * 2, MAX_WAIT_MS)) {
    try {
      return await step();
    } catch (error) {
      const text = errorText(error);
      const fields = { step: description, code: errorCode(error), error: text };
      if (text !== last) log.warn('node setup step failed; retrying', fields);
      last = text;
      await sleep(waitMs);
    }
  }
}
