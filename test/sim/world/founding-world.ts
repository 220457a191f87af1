/**
 * Simulates a Kubernetes cluster around the IPAM simulator. Each node runs the real identity check,
 * founding and reclaimer against an API server whose requests take time, so that they interleave,
 * and whose answers can be lost. Every version of etcd is kept, so that any can be restored.
 */
import { setImmediate } from 'node:timers/promises';
import {
  AddressRangeReclaimer,
  type AddressReclaimAction,
  type StoredClusterRecord,
} from '../../../features/kubernetes/node/address-range-reclaimer.ts';
import type { ClusterApi } from '../../../features/kubernetes/node/cluster-api.ts';
import {
  type Annotations,
  isFoundingOpen,
  NETWORK,
} from '../../../features/kubernetes/node/cluster-record.ts';
import { NetworkFounding } from '../../../features/kubernetes/node/network-founding.ts';
import {
  type IdentityDeps,
  NetworkIdentity,
  type SavedIdentity,
} from '../../../features/kubernetes/node/network-identity.ts';
import { NodeList } from '../../../features/kubernetes/node/node-list.ts';
import { errorText } from '../../../lib/core/errors.ts';
import { silentLogger } from '../../../lib/core/log.ts';
import { formatIpv4, parseIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../../lib/core/peer-name.ts';
import { fake } from '../../support/context.ts';
import type { IpamHost } from './ipam-host.ts';
import { IpamWorld } from './ipam-world.ts';
import type { SeededRandom } from './seeded-random.ts';

const STEP_MS = 250;
const POLL_MS = 1_000;
const MAX_REQUEST_MS = 400;
/** The interval at which a node that is set up restores its Node's condition. */
const MAINTENANCE_MS = 30_000;
const FIRST_DAY_MS = Date.UTC(2027, 0, 1);

/** The part of etcd that Weave Net uses. */
export interface EtcdState {
  readonly configMap: StoredClusterRecord | null;
  /** The names of the Nodes that have the condition `WeaveIsUp`. */
  readonly setUpNodes: readonly string[];
}

/** Returns whether a state of etcd lets a blank node found a network. */
export const permitsFounding = ({ configMap, setUpNodes }: EtcdState): boolean =>
  isFoundingOpen(configMap?.annotations ?? {}) ||
  (setUpNodes.length === 0 && Object.keys(configMap?.annotations ?? {}).length === 0);

export class FoundingWorld {
  readonly ipam: IpamWorld;
  readonly nodes: SimulatedNode[];
  readonly random: SeededRandom;
  /** Every state that etcd has had, oldest first. The last is the current one. */
  readonly history: EtcdState[] = [{ configMap: null, setUpNodes: [] }];
  /** The fraction of writes whose answer is lost. */
  lostAnswers = 0;
  isApiDown = false;
  /** Whether Weave Net is a second network, which sets no condition on the Nodes. */
  isSecondNetwork = false;
  /** How far the nodes' wall clocks are ahead. */
  clockErrorMs = 0;
  requestCount = 0;
  #version = 0;

  /** Creates a cluster without a network. No router is running. */
  constructor(nodeCount: number, random: SeededRandom) {
    this.random = random;
    this.ipam = new IpamWorld(
      {
        // The spare hosts stand for the new peer names of reinstalled machines.
        hosts: 8 * nodeCount,
        apart: true,
        universe: parseIpv4Cidr('10.32.0.0/23'),
        init: () => ({ mode: 'observer' }),
        hasAuthority: true,
        reclaimAfterMs: null,
        loss: 0,
        maxDelayMs: 50,
        ordersMessages: true,
      },
      random,
    );
    this.ipam.heal();
    this.nodes = Array.from({ length: nodeCount }, (_, index) => new SimulatedNode(this, index));
  }

  get etcd(): EtcdState {
    return this.history.at(-1) as EtcdState;
  }

  get annotations(): Annotations {
    return this.etcd.configMap?.annotations ?? {};
  }

  /** The identities of all networks that have been recorded. */
  get networks(): Set<string> {
    return new Set(this.history.flatMap(({ configMap }) => configMap?.annotations[NETWORK] ?? []));
  }

  change(fields: Partial<EtcdState>): void {
    this.history.push({ ...this.etcd, ...fields });
    this.publishNodes();
  }

  writeConfigMap(annotations: Annotations): StoredClusterRecord {
    const resourceVersion = `${++this.#version}`;
    const uid = this.etcd.configMap?.uid ?? `uid-${resourceVersion}`;
    this.change({ configMap: { annotations, resourceVersion, uid } });
    return { annotations, resourceVersion, uid };
  }

  /** Runs the `kubectl annotate` command in a message, and fails if there is none. */
  followAdvice(message: string): void {
    const [, key = '', value = ''] = /configmap weave-net ([^=]+)=([^']+)'/.exec(message) ?? [];
    if (key === '' || this.etcd.configMap === null) throw new Error(`unusable advice: ${message}`);
    this.writeConfigMap({ ...this.annotations, [key]: value });
  }

  /** Puts the nodes for which `isInside` is true on one side of a partition of the mesh. */
  split(isInside: (node: SimulatedNode) => boolean): void {
    const sides = this.nodes.map((node) => Number(isInside(node)));
    this.ipam.split(2, (peer) => sides[(peer - 1) % sides.length] ?? 0);
  }

  /** Sends the Nodes to every node's watch. */
  publishNodes(): void {
    const objects = this.nodes.map(({ name, isPoweredOn }) => ({
      metadata: { name, uid: name },
      status: {
        conditions: [
          { type: 'Ready', status: isPoweredOn ? 'True' : 'Unknown' },
          ...(this.etcd.setUpNodes.includes(name)
            ? [{ type: 'NetworkUnavailable', status: 'False', reason: 'WeaveIsUp' }]
            : []),
        ],
      },
    }));
    for (const node of this.nodes) node.nodeList.replaceAll(objects);
  }

  /** Returns the addresses that pods on two nodes have. */
  listDuplicates(): string[] {
    const addresses = this.nodes.flatMap(({ host }) => [...host.workloads.keys()]);
    return addresses.filter((address, i) => addresses.indexOf(address) !== i).map(formatIpv4);
  }

  /** Advances time, and calls `afterStep` several times per second. */
  async run(durationMs: number, afterStep = (): void => {}): Promise<void> {
    for (let elapsedMs = 0; elapsedMs < durationMs; elapsedMs += STEP_MS) {
      this.ipam.advance(Math.min(STEP_MS, durationMs));
      await setImmediate();
      afterStep();
    }
  }
}

export class SimulatedNode {
  readonly name: string;
  readonly nodeList = new NodeList(() => {});
  host: IpamHost;
  isPoweredOn = true;
  /** Why node setup is waiting, or null if the node starts pods. */
  waitReason: string | null = 'the router is not running';
  /** The node's `cluster.json`. */
  saved: SavedIdentity | null = null;
  /** The founding of the router that was started last. */
  founding: NetworkFounding | null = null;
  readonly #world: FoundingWorld;
  #hasStateFile = false;
  /** Counts the router's stops. The requests and timers of an earlier process never complete. */
  #generation = 0;

  constructor(world: FoundingWorld, index: number) {
    this.#world = world;
    this.name = `node-${index + 1}`;
    this.host = world.ipam.hosts[index] as IpamHost;
  }

  /** Starts the router, as the node's Weave Net pod does. */
  start(): void {
    this.isPoweredOn = true;
    this.#world.publishNodes();
    void this.#run(this.#generation);
  }

  /** Kills the router. The pods keep running. */
  stop(): void {
    this.#generation += 1;
    this.waitReason = 'the router is not running';
    this.#world.ipam.stop(this.host);
  }

  powerOff(): void {
    this.stop();
    this.host.workloads.clear();
    this.isPoweredOn = false;
    this.#world.publishNodes();
  }

  /** Kills the router, and empties its state directory. The pods keep running. */
  loseDisk(): void {
    this.stop();
    this.#deleteState();
  }

  /** Installs a new system under the same node name, and perhaps with a new peer name. */
  reinstall(hasNewPeerName: boolean): void {
    this.loseDisk();
    this.host.workloads.clear();
    const { ipam, nodes } = this.#world;
    const next = ipam.hosts[this.host.name - 1 + nodes.length];
    if (hasNewPeerName && next !== undefined) this.host = next;
  }

  /** Requests an address for a pod, if the node is set up. */
  addPod(): void {
    if (this.waitReason === null) this.host.allocate();
  }

  #deleteState(): void {
    this.host.disk = null;
    this.saved = null;
    this.#hasStateFile = false;
  }

  #sleep(generation: number, ms: number): Promise<void> {
    return new Promise((resolve) =>
      this.#world.ipam.after(ms, () => {
        if (generation === this.#generation) resolve();
      }),
    );
  }

  /** Returns a client of the API server, which replaces the ConfigMap that it has last read. */
  #connect(generation: number): ClusterApi {
    const world = this.#world;
    let last: StoredClusterRecord | null = null;
    const request = async <T>(serve: () => T): Promise<T> => {
      await this.#sleep(generation, world.random.float() * MAX_REQUEST_MS);
      if (world.isApiDown) throw new Error('the API server is down');
      world.requestCount += 1;
      const answer = serve();
      await this.#sleep(generation, world.random.float() * MAX_REQUEST_MS);
      return answer;
    };
    return fake<ClusterApi>({
      hasReadyRouter: () =>
        request(
          () => world.isSecondNetwork && world.nodes.some((node) => node.waitReason === null),
        ),
      clusterId: async () => 'cluster',
      peekRecord: () => request(() => world.annotations),
      readRecord: async () => {
        last = await request(() => world.etcd.configMap);
        return last;
      },
      writeRecord: async (annotations) => {
        const stored = await request(() => {
          const { configMap } = world.etcd;
          const isBlank = last === null && Object.keys(world.annotations).length === 0;
          const isCurrent = isBlank || configMap?.resourceVersion === last?.resourceVersion;
          return isCurrent ? world.writeConfigMap(annotations) : null;
        });
        if (world.random.chance(world.lostAnswers)) throw new Error('the answer was lost');
        last = stored ?? last;
        return stored;
      },
    });
  }

  /** Follows the steps of prepare-node.ts, kubernetes-node.ts and set-up-node.ts. */
  async #run(generation: number): Promise<void> {
    const world = this.#world;
    const { ipam, random } = world;
    const { host } = this;
    const clock = {
      nowMs: () => ipam.nowMs,
      wallMs: () => FIRST_DAY_MS + ipam.nowMs + world.clockErrorMs,
    };
    const identity = new NetworkIdentity(
      fake<IdentityDeps>({
        kubernetes: { nodeName: this.name, connectsToNodes: true },
        processEnv: {},
        env: { clock, random, log: silentLogger },
        api: this.#connect(generation),
        membership: { nodes: this.nodeList, waitForNodes: async () => true },
        nodeFiles: Promise.resolve(
          fake({
            storedStateVersion: () => (this.#hasStateFile ? 3 : null),
            hasPods: () => true,
            removeInterfaces: () => host.workloads.clear(),
            clearBridge: () => {},
            deleteState: async () => this.#deleteState(),
          }),
        ),
      }),
      {
        load: () => this.saved,
        replaceSync: (saved) => {
          this.saved = saved;
        },
      },
    );
    await identity.discardStaleState();
    while (!this.#hasStateFile && !(await identity.createRecord().catch(() => null))) {}
    this.#hasStateFile = true;
    // A host that learns that its addresses belong to another gives them up, and Kubernetes then
    // recreates its pods.
    host.onArrived = (strays) => {
      const pods = strays.flatMap(({ cidr }) => host.workloads.get(cidr.address) ?? []);
      ipam.after(0, () => {
        for (const pod of pods) if (host.workloads.get(pod.address) === pod) host.release(pod);
      });
    };
    ipam.start(host);
    const { allocator } = host;
    if (allocator === null) return;
    const canReach = (peer: PeerName): boolean => ipam.canReach(host.name, peer);
    const founding = new NetworkFounding(identity, {
      allocator: {
        get rangeState() {
          return allocator.rangeState;
        },
        handleVerdict: async (verdict, asOfMs = 0) => {
          allocator.handleVerdict(verdict, asOfMs, ipam.nowMs);
          host.drain();
          await this.#sleep(generation, 1);
        },
      },
      canReach: (peer) => canReach(parsePeerName(peer)),
      isAlone: () => !ipam.up.some(({ name }) => name !== host.name && canReach(name)),
      exit: () => {
        this.stop();
        this.start();
      },
    });
    this.founding = founding;
    const self = { peer: formatPeerName(host.name), node: this.name };
    const reclaimer = new AddressRangeReclaimer(self, { random: () => random.float() }, ipam.nowMs);
    reclaimer.handleNodes(this.nodeList.uids, ipam.nowMs);
    void this.#reclaim(generation, reclaimer, identity, founding);
    for (let markedMs = -Infinity; ; await this.#sleep(generation, POLL_MS)) {
      await founding.poll();
      if (this.waitReason !== null && reclaimer.listedInClusterUid !== null)
        this.waitReason = founding.join();
      if (this.waitReason !== null || ipam.nowMs < markedMs + MAINTENANCE_MS) continue;
      markedMs = ipam.nowMs;
      const { setUpNodes } = world.etcd;
      if (!world.isSecondNetwork && !setUpNodes.includes(this.name))
        world.change({ setUpNodes: [...setUpNodes, this.name] });
    }
  }

  /** Performs the reclaimer's actions, as membership-controller.ts does. */
  async #reclaim(
    generation: number,
    reclaimer: AddressRangeReclaimer,
    identity: NetworkIdentity,
    founding: NetworkFounding,
  ): Promise<void> {
    const { ipam } = this.#world;
    const api = this.#connect(generation);
    const perform = async (action: AddressReclaimAction): Promise<void> => {
      if (action.kind === 'read') {
        const stored = await api.readRecord();
        await founding.handleRecord(stored);
        reclaimer.handleRecord(stored, ipam.nowMs);
      } else if (action.kind === 'write') {
        const stored = await api.writeRecord(action.annotations);
        if (stored === null) reclaimer.handleConflict(ipam.nowMs);
        else reclaimer.handleRecord(stored, ipam.nowMs);
      } else if (action.kind === 'look-up') {
        reclaimer.handleNodeLookup(action.node, ipam.nowMs);
      } else {
        await founding.assertRingIsComplete();
        const refusal = await new Promise<string | null>((resolve) =>
          this.host.takeOver(parsePeerName(action.peer), action.kind === 'remove', resolve),
        );
        if (refusal !== null) throw new Error(refusal);
        if (action.kind === 'remove') reclaimer.handleRemoved();
        else reclaimer.handleCleared();
      }
    };
    for (let listedUid: string | null = null; ; await this.#sleep(generation, POLL_MS)) {
      reclaimer.handleTimeout(ipam.nowMs);
      for (let action = reclaimer.pollAction(); action !== null; action = reclaimer.pollAction())
        await perform(action).catch((error) =>
          reclaimer.handleFailure(errorText(error), ipam.nowMs),
        );
      if (reclaimer.listedInClusterUid === null || reclaimer.listedInClusterUid === listedUid)
        continue;
      listedUid = reclaimer.listedInClusterUid;
      await identity.saveRegistration(reclaimer.self.peer, listedUid);
    }
  }
}
