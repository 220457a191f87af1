/**
 * Answers the allocator's questions from the `weave-net` ConfigMap: who creates the first ring, and
 * whether this node's ranges are still its own. A node without an open question sends no requests.
 * README.md explains why this is safe.
 */

import type { IpamClient } from '../../../ipam/io/ipam-client.ts';
import { errorText } from '../../../lib/core/errors.ts';
import { OwnedFact } from '../../../lib/core/facts.ts';
import { joinLabels } from '../../../lib/core/untrusted-text.ts';
import type { StoredClusterRecord } from './address-range-reclaimer.ts';
import {
  type Annotations,
  adviseStartingOver,
  decodeClusterRecord,
  isFoundingOpen,
  listCurrentPeers,
  NETWORK,
  NEW_CLUSTER,
  REFUSES_LEGACY,
  START_OVER,
} from './cluster-record.ts';
import type { IdentityDeps, NetworkIdentity } from './network-identity.ts';

/** How long a node that reaches no other node leaves the founding to one that does. */
const ISOLATED_FOUNDER_DELAY_MS = 10_000;
/** How long a reachable node may take to send its ring, if it has one. */
const RING_WAIT_MS = 3_000;
/** The identity of a network that predates identities. It sorts before every other. */
const UNNAMED_NETWORK = '0';
/** Maximum number of node names in one message. */
const MAX_NAMED_NODES = 5;

type Allocator = Pick<IpamClient, 'rangeState' | 'handleVerdict'>;

/** The parts of the running router that the founding needs. */
export interface FoundingRouter {
  /** The allocator, or null if IPAM is disabled. */
  readonly allocator: Allocator | null;
  /** Reports whether messages reach a peer, whose name is formatted as a MAC address. */
  readonly canReach: (peer: string) => boolean;
  readonly isAlone: () => boolean;
  readonly exit: (fault: string) => void;
}

export class NetworkFounding {
  readonly #identity: NetworkIdentity;
  readonly #deps: IdentityDeps;
  readonly #router: FoundingRouter;
  /** Whether the API server picks the founder, which it does unless the user has chosen peers. */
  readonly #isAutomatic: boolean;
  /** Whether the ConfigMap is to be read even if the allocator has no question. */
  readonly #isDue = new OwnedFact(false);
  /** The time since which node setup has been waiting for a ring. Infinity before that step. */
  #joiningSinceMs = Infinity;
  /** The last time at which a Ready node was unreachable while this node wanted to start over. */
  #unreachedAtMs = -Infinity;
  #waitReason = 'the weave-net ConfigMap has not been read yet';

  constructor(identity: NetworkIdentity, router: FoundingRouter) {
    this.#identity = identity;
    this.#deps = identity.deps;
    this.#router = router;
    const { kubernetes, processEnv } = identity.deps;
    this.#isAutomatic = kubernetes.connectsToNodes && !processEnv['IPALLOC_INIT'];
  }

  /**
   * Returns why this node cannot allocate addresses yet, or null if it can. The first call makes it
   * a candidate for founder, so call this only once the node is otherwise ready for pods.
   */
  join(): string | null {
    this.#joiningSinceMs = Math.min(this.#joiningSinceMs, this.#deps.env.clock.nowMs());
    const state = this.#router.allocator?.rangeState;
    if (state === undefined) return null;
    const isHeld = state.isUnverified && state.pauseReason !== null;
    return (state.hasRing ? isHeld : this.#isAutomatic) ? this.#waitReason : null;
  }

  /** Returns why a new pod would wait long for an address, or null if it would not. */
  explainPause(): string | null {
    const state = this.#router.allocator?.rangeState;
    if (state?.pauseReason === 'starting')
      return 'the router has restarted or was suspended, and is waiting for another node or the API server to confirm its IP ranges';
    return this.#joiningSinceMs === Infinity ? null : this.join();
  }

  /** Notices a takeover of this node's ranges, before it registers again and erases the evidence. */
  async handleRecord(stored: StoredClusterRecord | null): Promise<void> {
    this.#isDue.value = true;
    // The caller reports a corrupt record, and the allocator a disk that fails.
    await this.#doubtIfTakenOver(stored).catch(() => {});
  }

  /**
   * Checks that this node may take over another peer's ranges. That peer may have transferred some
   * of them to a node that is cut off, which no reachable node need know.
   * @throws {Error} If this node has no ring, or does not reach every Ready node.
   */
  async assertRingIsComplete(): Promise<void> {
    if (this.#router.allocator?.rangeState.hasRing === false) throw new Error(this.#waitReason);
    const reason = this.#explainUnreachedNodes(await this.#deps.api.peekRecord());
    if (reason !== null) throw new Error(reason);
  }

  /** A fact: whether `poll` has a reason to read the ConfigMap. */
  get hasQuestion(): boolean {
    const state = this.#router.allocator?.rangeState;
    if (state === undefined) return false;
    return this.#isDue.value || state.isUnverified || state.pauseReason === 'starting';
  }

  /** Reads the ConfigMap if a question is open, and acts on it. Calls must not overlap. */
  async poll(): Promise<void> {
    const { allocator } = this.#router;
    if (allocator === null || !this.hasQuestion) return;
    try {
      this.#isDue.value = !(await this.#reconcile(allocator));
    } catch (error) {
      this.#waitReason = errorText(error);
    }
  }

  /** Returns false if the ConfigMap must be read again. */
  async #reconcile(allocator: Allocator): Promise<boolean> {
    const identity = this.#identity;
    const { api, env } = this.#deps;
    // A founder writes its identity before it creates its ring. So the ConfigMap names the network
    // of any ring that this node had before the request.
    const { hasRing, isUnverified } = allocator.rangeState;
    const asOfMs = env.clock.nowMs();
    const stored = await api.readRecord();
    const annotations = stored?.annotations ?? {};
    const { [NETWORK]: id, [START_OVER]: _, ...others } = annotations;
    if (!isUnverified && identity.isSupersededIn(annotations)) {
      identity.save({ isAbandoned: true });
      this.#router.exit("the cluster has started a new network; discarding this node's state");
      return true;
    }
    identity.saveLegacyRefusal(annotations);
    if (isUnverified) this.#adopt(id, hasRing);
    else if (identity.saved.networkId === undefined)
      identity.save({ networkId: id ?? UNNAMED_NETWORK });
    if (!hasRing) return await this.#foundOrWait(allocator, annotations);
    const { networkId, isFounder, refusesLegacy } = identity.saved;
    // Wait until the ring is on disk. After that, this node must never create it again.
    if (isFounder) {
      await allocator.handleVerdict('founder');
      identity.save({ isFounder: false });
    }
    if (networkId !== id || isFoundingOpen(annotations)) {
      // The network exists, whatever a deleted or restored ConfigMap says.
      await api.writeRecord({
        ...others,
        ...(networkId && { [NETWORK]: networkId }),
        ...(refusesLegacy && { [REFUSES_LEGACY]: 'true' }),
      });
      return false;
    }
    if (await this.#doubtIfTakenOver(stored))
      this.#waitReason =
        "another node is taking over this node's IP ranges; if it is down, start it or delete its Node";
    else if (!isUnverified) await allocator.handleVerdict('not-taken-over', asOfMs);
    else {
      const { pauseReason } = allocator.rangeState;
      const reason = pauseReason === null ? null : this.#explainUnreachedNodes(annotations);
      this.#waitReason = reason ?? "the other nodes have not confirmed this node's IP ranges yet";
      if (reason === null && (pauseReason === null || pauseReason === 'unverified'))
        await allocator.handleVerdict('verified');
    }
    return true;
  }

  /** Makes the recorded network this node's own, unless it has the ring of a later one. */
  #adopt(id: string | undefined, hasRing: boolean): void {
    const identity = this.#identity;
    const { networkId = '', isFounder } = identity.saved;
    // A node without a ring keeps an identity only as its founder, and only while it is recorded.
    const isReplaced =
      id !== undefined && (hasRing && !isFounder ? id > networkId : id !== networkId);
    if (isReplaced) identity.save({ networkId: id, isFounder: false });
  }

  async #foundOrWait(allocator: Allocator, annotations: Annotations): Promise<boolean> {
    const identity = this.#identity;
    const { api, membership, env } = this.#deps;
    const { networkId, isFounder } = identity.saved;
    const { [START_OVER]: abandoned, ...others } = annotations;
    if (!isFoundingOpen(annotations)) {
      // This node has won, but was interrupted or did not get the answer.
      if (isFounder && networkId === annotations[NETWORK]) await allocator.handleVerdict('founder');
      const cause =
        this.#explainUnreachedNodes(annotations) ??
        'it is on a node that is down, or was lost with the disks or a change of IPALLOC_RANGE';
      this.#waitReason = `no node that has the network's state is reachable; ${cause}. ${adviseStartingOver(annotations)}`;
      return true;
    }
    // An unreachable node may have the network, and would discard it in favour of a new one.
    const unreached = abandoned === NEW_CLUSTER ? null : this.#explainUnreachedNodes(annotations);
    const nowMs = env.clock.nowMs();
    if (unreached !== null) this.#unreachedAtMs = nowMs;
    this.#waitReason = unreached ?? 'no node has founded the network yet';
    const isIsolated = this.#router.isAlone() && membership.nodes.count > 1;
    const dueMs = Math.max(
      this.#joiningSinceMs + (isIsolated ? ISOLATED_FOUNDER_DELAY_MS : 0),
      this.#unreachedAtMs + RING_WAIT_MS,
    );
    if (!this.#isAutomatic || nowMs < dueMs || allocator.rangeState.hasRing) return true;
    // The new identity must sort after the old one, even if that founder's clock was ahead.
    const previousMs = Date.parse(annotations[NETWORK]?.split('/')[0] ?? '') || 0;
    const time = new Date(Math.max(env.clock.wallMs(), previousMs + 1));
    const id = `${time.toISOString()}/${env.random.uint64()}`;
    identity.save({ networkId: id, isFounder: true });
    if ((await api.writeRecord({ ...others, [NETWORK]: id })) === null) return false;
    env.log.info('founded the network', { id });
    await allocator.handleVerdict('founder');
    identity.save({ isFounder: false });
    // After starting over, the other nodes still have pods, whose addresses this node must learn.
    if (abandoned === NEW_CLUSTER) await allocator.handleVerdict('verified');
    return true;
  }

  /** Returns whether another node has taken over this node's ranges, or has reserved them. */
  async #doubtIfTakenOver(stored: StoredClusterRecord | null): Promise<boolean> {
    const identity = this.#identity;
    const { allocator } = this.#router;
    const { reclaimers } = decodeClusterRecord(stored?.annotations ?? {});
    if (!identity.isRemovedFrom(stored) && !reclaimers.has(identity.saved.peerName ?? ''))
      return false;
    if (allocator?.rangeState.isUnverified === false) await allocator.handleVerdict('doubtful');
    return true;
  }

  /** Names the Ready nodes that have run a router and are unreachable. Returns null for none. */
  #explainUnreachedNodes(annotations: Annotations): string | null {
    const { membership, kubernetes } = this.#deps;
    const { states, uids } = membership.nodes;
    if (states === null) return 'the nodes have not been listed yet';
    const peers = listCurrentPeers(decodeClusterRecord(annotations), uids);
    const unreached = [...states].flatMap(([name, { isReady, isSetUp }]) => {
      const peer = peers.get(name)?.peer;
      const isMissing = peer === undefined ? isSetUp : !this.#router.canReach(peer);
      return isReady && isMissing && name !== kubernetes.nodeName ? name : [];
    });
    if (unreached.length === 0) return null;
    return `these nodes are unreachable, and may use addresses that this node does not know of: ${joinLabels(unreached, MAX_NAMED_NODES)}; open TCP and UDP port 6783 to them`;
  }
}
