/**
 * Makes a node usable for pods. Each step starts only after the one before: the router is ready and
 * enforces network policies, the cluster has recorded it, the bridge has an address, the CNI plugin
 * and its configuration are installed, and the node's condition says that it has a network.
 *
 * A failed step is retried until it succeeds. Meanwhile running pods keep their network, and new
 * ones wait.
 */
import type { ReportIpam } from '../../api/report.js';
import { errorCode, errorText } from '../../core/errors.js';
import type { Logger } from '../../core/log.js';

export interface SetUpOptions {
  readonly nodeName: string;
  /** Address of the bridge with prefix; null: allocated. */
  readonly exposeCidr: string | null;
}

export interface SetUpDeps {
  readonly router: {
    /** @returns null if it is ready and enforces network policies, else the reason why not. */
    notReady(): Promise<string | null>;
    /** Idempotent. @param cidr null: allocate one. @returns the addresses. */
    expose(cidr: string | null): Promise<readonly string[]>;
  };
  readonly host: {
    /** Idempotent. */
    installPlugin(): Promise<void>;
    /** Keeps an existing file. @returns whether a file was written. */
    writeConflist(): Promise<boolean>;
    /** @returns null if new pods get our network, else the reason why not. */
    overruled(): Promise<string | null>;
  };
  readonly cluster: {
    /** @returns null if the node is recorded or need not be, else the reason why not. */
    notListed(): string | null;
    /** @returns null unless another node takes itself for the same peer. */
    clash(): string | null;
    /** Clears the condition NetworkUnavailable, and tells the address of the bridge. */
    networkAvailable(bridgeAddress: string): Promise<void>;
  };
  readonly log: Logger;
  readonly sleep: (ms: number) => Promise<void>;
}

const FIRST_WAIT_MS = 250;
/** Limits the load on the API server to two requests a minute from each node. */
const MAX_WAIT_MS = 30_000;
const CONDITION_WAIT_MS = 500;
/** The node also works without the API server, so it does not wait longer for that. */
const PATIENT_ATTEMPTS = 60;

/** @returns the addresses of the bridge, with prefix. */
export async function setUpNode(
  options: SetUpOptions,
  deps: SetUpDeps,
): Promise<readonly string[]> {
  const { router, host, cluster, log } = deps;
  await untilMember(deps);
  const exposed = await retried('give the bridge an address', deps, () =>
    router.expose(options.exposeCidr),
  );
  log.info('bridge has an address', { addresses: exposed.join(' ') });
  const [bridgeAddress = ''] = exposed[0]?.split('/') ?? [];
  await retried('install the CNI plugin', deps, () => host.installPlugin());
  const isNew = await retried('write the CNI configuration', deps, () => host.writeConflist());
  log.info('CNI plugin installed', { configuration: isNew ? 'written' : 'kept' });
  await until('new pods get this network', deps, () => host.overruled());
  await retried('clear the condition NetworkUnavailable', deps, () =>
    cluster.networkAvailable(bridgeAddress),
  );
  log.info('node has a network', { node: options.nodeName });
  return exposed;
}

/** A second network changes nothing of the node. Resolves when its pods may get addresses. */
export async function setUpSecondNetwork(
  deps: Pick<SetUpDeps, 'log' | 'sleep'> & {
    readonly router: Pick<SetUpDeps['router'], 'notReady'>;
    readonly cluster: Pick<SetUpDeps['cluster'], 'notListed' | 'clash'>;
  },
): Promise<void> {
  await untilMember(deps);
  deps.log.info('pods can get an interface on the second network');
}

/**
 * The first nodes of a cluster agree on who gives out which addresses, and more than half of all
 * have to take part. Where machines have gone and left their Node objects, that never happens.
 * @returns why there are no addresses yet, and what to do; null: it has another reason.
 */
export function missingRouters(ipam: ReportIpam | null): string | null {
  const election = ipam?.Paxos ?? null;
  if (election === null || election.KnownNodes >= election.Quorum) return null;
  return (
    `there are no addresses until Weave Net runs on ${election.Quorum} nodes, more than half of ` +
    `all; it runs on ${election.KnownNodes}. If the others do not exist any more, delete them ` +
    '("kubectl delete node"), and then this pod'
  );
}

/** Before that the router must give no addresses to pods. */
async function untilMember(deps: Parameters<typeof setUpSecondNetwork>[0]): Promise<void> {
  const { router, cluster } = deps;
  await until('the router is ready', deps, () => router.notReady());
  // Addresses of an unrecorded node could not be recovered after its deletion.
  await until('the cluster has recorded this node', deps, async () => cluster.notListed(), {
    attempts: PATIENT_ATTEMPTS,
  });
  // Both would give the same addresses to their pods.
  await until('this node has a peer name of its own', deps, async () => cluster.clash());
}

/** Logs each new reason once. @param probe resolves to null once the condition is met. */
export async function until(
  what: string,
  { log, sleep }: Pick<SetUpDeps, 'log' | 'sleep'>,
  probe: () => Promise<string | null>,
  { attempts }: { readonly attempts: number } = { attempts: Number.POSITIVE_INFINITY },
): Promise<void> {
  let last: string | null = '';
  for (let attempt = 0; attempt < attempts; attempt++) {
    const reason = await probe().catch(errorText);
    if (reason === null) return;
    if (reason !== last) log.info('waiting', { until: what, reason });
    last = reason;
    await sleep(CONDITION_WAIT_MS);
  }
}

async function retried<T>(
  what: string,
  { log, sleep }: SetUpDeps,
  step: () => Promise<T>,
): Promise<T> {
  let last = '';
  for (let waitMs = FIRST_WAIT_MS; ; waitMs = Math.min(waitMs * 2, MAX_WAIT_MS)) {
    try {
      return await step();
    } catch (error) {
      const text = errorText(error);
      const fields = { step: what, code: errorCode(error), error: text };
      if (text !== last) log.warn('set-up step failed; retrying', fields);
      last = text;
      await sleep(waitMs);
    }
  }
}
