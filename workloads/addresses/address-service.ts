/**
 * Connects the allocator (ipam/) with the rest of the router. It starts before the mesh and stops
 * after it.
 *
 *   mesh ── gossip, reachable peers ──> allocator <── attach, control API
 *   book of workloads ── ended ─────────────┘
 */

import { isDeepStrictEqual } from 'node:util';
import type { Env } from '../../core/env.js';
import { errorCode, RequestError } from '../../core/errors.js';
import { type Cidr, formatCidr } from '../../core/ip.js';
import { formatIpv4, type Ipv4, toCidr, toIpv4Cidr } from '../../core/ipv4.js';
import type { PeerName } from '../../core/peer-name.js';
import type { StoredState } from '../../core/stored-state.js';
import type { HostNetwork } from '../../host/host-network.js';
import type { HostModules } from '../../host/linux/host-modules.js';
import { Allocator } from '../../ipam/allocator.js';
import { EXPOSE_IDENT, type IpamMeshView, type StrandedStatus } from '../../ipam/interfaces.js';
import { IpamRunner } from '../../ipam/io/runner.js';
import { readClocks } from '../../ipam/io/standstill.js';
import type { KeyBook } from '../../mesh/members/key-book.js';
import type { Mesh } from '../../mesh/mesh.js';
import type { BookRunner } from '../registry/book-runner.js';
import type { WorkloadStore } from '../registry/workload-store.js';
import type { AddressesState } from '../state.js';
import type { AddressProbes } from './address-probes.js';
import { filedHolders, findPreClaims, findUsed, leftAddresses } from './addresses-in-use.js';
import type { IpamControl } from './ipam-control.js';
import { IpamFileStore } from './ipam-store.js';
import { keptRange } from './kept-range.js';
import type { IpamConfig } from './options.js';
import { formatRenumbered, type Renumbering } from './renumber.js';
import type { IpamReportInput } from './report.js';

/** Those who use addresses that no allocator gave out are asked whether they still do. */
const STRANGERS_INTERVAL_MS = 30_000;

export interface AddressServiceOptions {
  readonly config: IpamConfig;
  readonly localPeer: PeerName;
  readonly nickname: string;
  readonly dbPrefix: string;
  /** Traffic from outside to workloads of this host keeps its source address. */
  readonly keepSources: boolean;
}

export interface AddressServiceDeps {
  readonly env: Env;
  readonly mesh: Mesh;
  /** null: the network has no password. */
  readonly members: KeyBook | null;
  readonly host: HostNetwork;
  readonly hostModules: HostModules;
  readonly workloads: BookRunner;
  readonly workloadStore: Pick<WorkloadStore, 'leasedAddresses'>;
  readonly store: StoredState<AddressesState>;
  readonly probes: AddressProbes;
  /** Number of targets, including those whose names do not resolve yet. */
  readonly targetCount: () => number;
}

export class AddressService implements IpamControl {
  readonly defaultSubnet;
  /** All addresses that it gives out. */
  readonly universe;
  readonly runner: IpamRunner;
  readonly workloads: BookRunner;
  readonly #deps: AddressServiceDeps;
  readonly #store: IpamFileStore;
  readonly #localPeer: PeerName;
  readonly #config: IpamConfig;
  #endChecks: () => void = () => {};
  #lookedMs = 0;
  /** Addresses in use here that others own, until their workloads have others. */
  #strays: readonly StrandedStatus[] = [];
  #renumbering: Renumbering | null = null;
  #isRenumbering = false;
  /** Traffic from outside to workloads of this host keeps its source address. */
  readonly keepsSources: boolean;

  constructor(options: AddressServiceOptions, deps: AddressServiceDeps) {
    const { config, localPeer, nickname, dbPrefix } = options;
    const { mesh, workloads } = deps;
    const { clock, random, log } = deps.env;
    this.#deps = deps;
    this.#localPeer = localPeer;
    this.#config = config;
    this.keepsSources = options.keepSources;
    this.defaultSubnet = config.defaultSubnet;
    this.universe = config.universe;
    this.#store = new IpamFileStore({ dbPrefix }, { log });
    const view: IpamMeshView = {
      peers: () => mesh.topology.peers.values(),
      uidOf: (peer) => mesh.topology.peers.get(peer)?.uid ?? 0n,
      isReachable: (peer) => mesh.canReach(peer),
      targetCount: deps.targetCount,
      isCloned: () => mesh.isNameInDoubt(clock.nowMs()),
      isExcused: (peer) => mesh.isExcused(peer),
      admitsOriginals: () => mesh.admitsOriginals(),
    };
    const { universe, defaultSubnet, init, reclaimAfterMs } = config;
    const uid = random.uint64() || 1n;
    const machine = new Allocator(
      {
        localPeer,
        nickname,
        uid,
        init,
        reclaimAfterMs,
        universe: toIpv4Cidr(universe),
        defaultSubnet: toIpv4Cidr(defaultSubnet),
      },
      {
        random,
        mesh: view,
        keys: deps.members,
        hasEnded: (ident) => workloads.book.isResting(ident),
      },
    );
    this.runner = new IpamRunner({
      machine,
      store: this.#store,
      clock,
      log,
      readClocks,
      prober: deps.probes,
      twins: deps.hostModules.twins,
    });
    this.runner.onArrived = (strays) => {
      this.#strays = strays;
      if (strays.length === 0) mesh.onPending();
      else void this.#renumber();
    };
    mesh.dataHold = () => this.#dataHold();
    deps.probes.onLateAnswer = (answer) => this.runner.noteStranger(answer);
    this.workloads = workloads;
  }

  /** Before the mesh starts, with the bridge in place. @throws {WeaveError} e.g. `state-newer` */
  async start(): Promise<void> {
    const { mesh, host, hostModules, workloads } = this.#deps;
    const { scheduler } = this.#deps.env;
    const snapshot = this.#store.load();
    const filed = filedHolders(snapshot, this.#deps.workloadStore.leasedAddresses());
    const { claims, ports } = await findPreClaims(host, filed, hostModules.twins);
    this.runner.start(snapshot, claims, mesh.registerChannel(this.runner.channel));
    workloads.use({ addresses: this.runner });
    const watched = this.runner.list().filter((holder) => holder.watched);
    await workloads.begin(new Map(watched.map(({ ident }) => [ident, ports.get(ident) ?? null])));
    // Deferred, since the mesh calls this while it is changing its own state.
    mesh.onPeersChanged(() => setImmediate(() => this.runner.handlePeersChanged()));
    this.#endChecks = scheduler.every(5000, 'addresses in use', () => this.#check());
  }

  /** If a container seems dead, its engine is asked: news of its start may come a moment late. */
  async expectRunning(ident: string): Promise<void> {
    const { workloads } = this;
    const { engines } = this.#deps.hostModules;
    const isRunning = (): Promise<boolean> =>
      engines.find(ident).then(
        (found) => found !== null,
        (error) => errorCode(error) !== 'container-not-running',
      );
    if (!workloads.book.mayRun(ident) && !(await isRunning())) {
      throw new RequestError('ipam-cancelled', `${ident} is not running`);
    }
    workloads.expect(ident);
  }

  /** Once workloads can be changed; what waits for it is done now. */
  async renumberWith(renumbering: Renumbering): Promise<void> {
    this.#renumbering = renumbering;
    await this.#renumber();
  }

  report(): IpamReportInput {
    const { range } = this.#deps.hostModules.twins;
    return {
      ipv6Range: range && formatCidr(range),
      renumbered: (this.#renumbering?.recent ?? []).map(formatRenumbered),
      status: this.runner.status(),
      findings: this.runner.explain(),
      store: this.runner.storeStatus(),
      counters: this.runner.counters(),
    };
  }

  async stop(): Promise<void> {
    this.#endChecks();
    this.#keepRange();
    await this.runner.stop();
    await this.#store.close();
  }

  #dataHold(): string | null {
    // Others may have arrived meanwhile, without any: the last one still has its old address.
    const isBusy = this.#isRenumbering || this.#strays.length > 0;
    if (isBusy) return 'workloads here get other addresses first';
    return this.runner.isArriving ? 'addresses are compared first' : null;
  }

  async #renumber(): Promise<void> {
    if (this.#renumbering === null || this.#isRenumbering) return;
    this.#isRenumbering = true;
    // Others may come meanwhile, if this host is alone again and meets somebody else.
    while (this.#strays.length > 0) {
      const strays = this.#strays;
      const { duplicates } = this.runner.status();
      const taken = new Set(duplicates.map(({ cidr }) => formatIpv4(cidr.address)));
      await this.#renumbering.replace(strays, taken);
      if (this.#strays === strays) this.#strays = [];
    }
    this.#isRenumbering = false;
    this.#deps.mesh.onPending();
  }

  /**
   * At a start, addresses are allocated to whoever has them. One that was set by hand, as that of a
   * virtual router, may since have moved to another host, where it was found in the same way.
   */
  async #releaseMoved(): Promise<void> {
    const { duplicates } = this.runner.status();
    if (duplicates.length === 0) return;
    const { host, hostModules } = this.#deps;
    const { log } = this.#deps.env;
    const held = duplicates.map(({ ident, cidr }) => ({ ident, cidr: toCidr(cidr) }));
    const used = await findUsed(host, hostModules.twins);
    for (const { ident, address } of leftAddresses(held, used)) {
      if (this.runner.holderOf(address) !== ident) continue;
      log.info('released an address that moved to another host', {
        address: address,
        holder: ident,
      });
      await this.runner.free(ident, address);
    }
  }

  async #lookForStrangers(): Promise<void> {
    const { probes } = this.#deps;
    const { clock } = this.#deps.env;
    probes.collect();
    if (clock.nowMs() - this.#lookedMs < STRANGERS_INTERVAL_MS) return;
    this.#lookedMs = clock.nowMs();
    await this.runner.lookForStrangers((address) => probes.usersOf(address));
  }

  #keepRange(): void {
    const { store } = this.#deps;
    const isUsed = this.runner.list().some(({ ident }) => ident !== EXPOSE_IDENT);
    const range = keptRange(this.#config, isUsed);
    if (!isDeepStrictEqual(range, store.state.range)) store.update({ range });
  }

  async #check(): Promise<void> {
    this.#keepRange();
    await this.#releaseMoved();
    await this.#lookForStrangers();
    if (!this.keepsSources) return;
    const own = this.runner.status().entries.filter(({ peer }) => peer === this.#localPeer);
    // No entry wraps around the end of the address space: such a range has two entries.
    const { host, hostModules } = this.#deps;
    const ranges = own.flatMap(({ token, size }) => {
      const ends = [token, token + size - 1].map((end) => {
        return { address: formatIpv4(end as Ipv4), prefixLength: 32 };
      });
      const twins = ends.flatMap((end) => hostModules.twins.of(end) ?? []);
      return [ends, twins].filter(({ length }) => length > 0).map(rangeText);
    });
    await host.keepSourcesTo(ranges);
  }
}

const rangeText = (ends: readonly Cidr[]): string => ends.map(({ address }) => address).join('-');
