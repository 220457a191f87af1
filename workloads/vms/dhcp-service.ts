/**
 * Runs the DHCP server for VMs on the bridge. The protocol logic is in dhcp-server.ts. This file
 * performs the I/O, calls the allocator and probes for other DHCP servers. If another server is
 * found, this server does not answer clients.
 */
import type { Env } from '../../core/env.js';
import { errorText } from '../../core/errors.js';
import { type Cidr, cidrContains, type Ip, parseCidr } from '../../core/ip.js';
import { formatIpv4, type Ipv4 } from '../../core/ipv4.js';
import { type Mac, parseMac } from '../../core/mac.js';
import { randomIntBelow } from '../../core/random.js';
import type { HostNetwork } from '../../host/host-network.js';
import type { HostDeps } from '../../host/linux/host-deps.js';
import type { IpamRunner } from '../../ipam/io/runner.js';
import type { MeshRunner } from '../../mesh/io/runner.js';
import { DhcpSocket } from '../../sys/ethernet/dhcp-socket.js';
import { sendFrame } from '../../sys/ethernet/packet-socket.js';
import { toDnsLabel } from '../names/host-names.js';
import type { WorkloadNetworkConfig } from '../registry/desired-config.js';
import {
  buildDhcpReply,
  buildDhcpServerProbe,
  DHCP_PROBE_MAC,
  type DhcpMessage,
  DhcpMessageType,
  parseDhcp,
} from './dhcp-message.js';
import { type DhcpAction, DhcpServer } from './dhcp-server.js';
import { vmIdForMac } from './vm-registry.js';
import type { VmService } from './vm-service.js';

export interface DhcpServiceOptions {
  readonly bridge: string;
  /** The allocation range. */
  readonly range: Cidr;
}

export interface DhcpServiceDeps {
  readonly env: Env;
  readonly vms: Pick<
    VmService,
    'localVmPorts' | 'admit' | 'isNeeded' | 'note' | 'externalPortNames'
  >;
  /** Applies a VM's access rules. This is called before the VM receives its address. */
  readonly protect: (id: string) => Promise<void>;
  readonly runner: IpamRunner;
  readonly mesh: Pick<MeshRunner, 'status'>;
  readonly host: Pick<HostNetwork, 'exposures'>;
  readonly hostDeps: Pick<HostDeps, 'ip' | 'netns'>;
  /** Returns the gateway and DNS settings for a workload with this address. */
  readonly configurationOf: (cidr: Cidr) => Promise<WorkloadNetworkConfig>;
}

const READ_MS = 200;
const SEARCH_MS = 10 * 60_000;
/**
 * How long after startup to keep probing for other DHCP servers. After a power failure, another
 * server may need this long to start.
 */
const SETTLING_MS = 30_000;
/**
 * How long to wait for another DHCP server to answer a probe. A server may ping an address before
 * offering it, which takes dnsmasq about 3.2 s.
 */
const PROBE_TIMEOUT_MS = 4_000;
/**
 * Number of consecutive unanswered probes after which a previously detected DHCP server is assumed
 * to have stopped.
 */
const MAX_UNANSWERED = 5;
const OBTAIN_MS = 10_000;

export class DhcpService {
  readonly #options: DhcpServiceOptions;
  readonly #deps: DhcpServiceDeps;
  readonly #server: DhcpServer;
  #socket: DhcpSocket | null = null;
  #search = { number: 0, atMs: Number.NEGATIVE_INFINITY, ports: '', reach: 0 };
  /**
   * The time until which the DHCP server waits for other DHCP servers to answer its probe. No new
   * addresses are allocated before then. The wait is extended when more hosts connect, because
   * another DHCP server may be attached to one of them.
   */
  #certainMs = Number.POSITIVE_INFINITY;
  /**
   * The other DHCP server that was detected, or null if there is none. `search` is the transaction
   * ID of the last probe that it answered.
   */
  #other: { readonly address: Ip; readonly search: number } | null = null;
  /** The number of consecutive probes that no other DHCP server has answered. */
  #unanswered = 0;
  /**
   * The time at which the first probe for other DHCP servers completes. No client is served before
   * then.
   */
  #readyMs = Number.POSITIVE_INFINITY;
  #settledMs = Number.POSITIVE_INFINITY;
  /**
   * The bridge port index of each local VM, keyed by MAC address. It is refreshed whenever DHCP
   * frames arrive.
   */
  #localVms: ReadonlyMap<Mac, number> = new Map();
  #isUsed = false;
  #malformed = 0;

  constructor(options: DhcpServiceOptions, deps: DhcpServiceDeps) {
    this.#options = options;
    this.#deps = deps;
    this.#server = new DhcpServer({
      ownAddress: () => this.#ownAddress(),
      held: (clientMac) => this.#held(vmIdForMac(clientMac)).map(({ address }) => address),
      isLost: (address) => this.#isLost(address),
    });
    deps.env.scheduler.every(READ_MS, 'DHCP server', () => this.#poll());
  }

  /** The DHCP server's state as shown by `weave status`, or null if no local VM needs DHCP. */
  get state(): string | null {
    const isServed = this.#other !== null && this.#deps.vms.isNeeded;
    if (!this.#isUsed && !isServed) return null;
    if (this.#other !== null)
      return `off: another DHCP server is running at ${this.#other.address}`;
    return this.#ownAddress() === null ? "off: this host has no address; run 'weave expose'" : 'on';
  }

  get counters(): Readonly<Record<string, number>> {
    return { 'dhcp-malformed': this.#malformed };
  }

  close(): void {
    this.#socket?.close();
    this.#socket = null;
  }

  #poll(): void {
    const { vms } = this.#deps;
    const { clock } = this.#deps.env;
    const nowMs = clock.nowMs();
    const frames = this.#receive();
    if (frames.length > 0) this.#localVms = vms.localVmPorts();
    for (const frame of frames) {
      try {
        this.#handle(parseDhcp(frame), nowMs);
      } catch {
        this.#malformed += 1;
      }
    }
    if (this.#server.nextTimeout() !== null && this.#isCertain(nowMs)) {
      this.#server.handleTimeout(nowMs);
    }
    for (let one = this.#server.pollAction(); one !== null; one = this.#server.pollAction()) {
      void this.#perform(one).catch((error: unknown) => {
        this.#deps.env.log.info('failed to assign a DHCP address to a VM', {
          error: errorText(error),
        });
      });
    }
    const { atMs, number, ports } = this.#search;
    if (nowMs - atMs < PROBE_TIMEOUT_MS) return;
    this.#unanswered = this.#other?.search === number ? 0 : this.#unanswered + 1;
    if (this.#other !== null && this.#unanswered > 0) {
      // The other DHCP server did not answer. Probe again, because it may just have been busy.
      if (this.#unanswered >= MAX_UNANSWERED) this.#other = null;
      this.#probeForServers(nowMs);
      return;
    }
    const isDue = nowMs - atMs >= SEARCH_MS && vms.isNeeded;
    const isNew = nowMs < this.#settledMs && this.#other === null;
    if (isDue || isNew || ports !== vms.externalPortNames) this.#probeForServers(nowMs);
  }

  /**
   * Returns whether the probe for other DHCP servers has finished on all reachable hosts, so that
   * new addresses may be allocated. Sends a new probe if more hosts have connected since the last
   * one.
   */
  #isCertain(nowMs: number): boolean {
    const { reach, isPending } = this.#reach();
    if (reach > this.#search.reach) this.#probeForServers(nowMs);
    return nowMs >= this.#certainMs && !(isPending && nowMs < this.#settledMs);
  }

  /**
   * Measures how much of the mesh this host is connected to. `reach` is the number of known peers
   * plus the number of established connections. `isPending` is true if any connection is still
   * being set up.
   */
  #reach(): { readonly reach: number; readonly isPending: boolean } {
    const { peers, connections } = this.#deps.mesh.status();
    const states = connections.map(({ state }) => state);
    const reach = peers.length + states.filter((state) => state === 'established').length;
    return { reach, isPending: states.includes('pending') };
  }

  #handle(message: DhcpMessage, nowMs: number): void {
    const { isReply, server, clientMac } = message;
    // Any reply to a probe proves that another DHCP server exists, even if the reply is late or
    // answers another router's probe.
    if (clientMac === DHCP_PROBE_MAC && isReply && server !== null) {
      this.#other = { address: server, search: this.#search.number };
    }
    if (clientMac === DHCP_PROBE_MAC || isReply) return;
    const isLocal = this.#localVms.has(clientMac);
    this.#isUsed ||= isLocal;
    if (this.#other !== null || nowMs < this.#readyMs) return;
    this.#server.handleMessage(message, isLocal, nowMs);
  }

  /**
   * Reads the pending DHCP frames from the bridge. After an error, the socket is closed so that the
   * next call reopens it. This is needed if the bridge has been recreated.
   */
  #receive(): readonly Uint8Array[] {
    try {
      this.#socket ??= new DhcpSocket(this.#options.bridge);
      return this.#socket.receive();
    } catch (error) {
      this.close();
      throw error;
    }
  }

  #probeForServers(nowMs: number): void {
    const number = 1 + randomIntBelow(this.#deps.env.random, 0xffff_fffe);
    const { reach } = this.#reach();
    if (reach > this.#search.reach) this.#certainMs = nowMs + PROBE_TIMEOUT_MS;
    this.#search = { number, atMs: nowMs, ports: this.#deps.vms.externalPortNames, reach };
    this.#readyMs = Math.min(this.#readyMs, nowMs + PROBE_TIMEOUT_MS);
    this.#settledMs = Math.min(this.#settledMs, nowMs + SETTLING_MS);
    sendFrame(this.#options.bridge, buildDhcpServerProbe(parseMac(this.#bridge().mac), number));
  }

  async #perform(action: DhcpAction): Promise<void> {
    const { runner, vms } = this.#deps;
    if (action.type === 'declined') {
      await runner.free(vmIdForMac(action.clientMac), action.address);
      return;
    }
    const { message } = action;
    const address = action.type === 'answer' ? action.address : await this.#obtain(action);
    if (address === null && action.type === 'obtain') return;
    vms.note(message.clientMac, toDnsLabel(message.hostName));
    await this.#deps.protect(vmIdForMac(message.clientMac));
    await this.#reply(message, address);
  }

  /**
   * Allocates an address for a client. Returns null if the request cannot be granted, in which case
   * no reply is sent.
   */
  async #obtain({ message, wanted }: DhcpAction & { type: 'obtain' }): Promise<Ip | null> {
    const { runner, vms } = this.#deps;
    const { clientMac, type } = message;
    const ident = vmIdForMac(clientMac);
    const port = this.#localVms.get(clientMac);
    if (this.#other !== null || port === undefined || !vms.admit(clientMac, port)) return null;
    for (const { address } of this.#held(ident)) await runner.free(ident, address);
    const signal = AbortSignal.timeout(OBTAIN_MS);
    if (wanted !== null && (await this.#claim(ident, wanted, signal))) return wanted;
    if (type === DhcpMessageType.request) return null;
    const request = { ident, subnet: null, watched: false };
    return (await runner.allocate(request, { signal })).cidr.address;
  }

  /**
   * Claims the address that a DHCP client requested. Returns false if the address is unavailable.
   * No ARP probe is sent, because the client would mistake the probe for an address conflict.
   */
  async #claim(ident: string, address: Ip, signal: AbortSignal): Promise<boolean> {
    const { range } = this.#options;
    if (!cidrContains(range, address)) return false;
    const cidr = { address, prefixLength: range.prefixLength };
    const claimRequest = { ident, cidr, watched: false, optimistic: true };
    return await this.#deps.runner.claim(claimRequest, { signal }).then(
      () => true,
      () => false,
    );
  }

  async #reply(message: DhcpMessage, address: Ip | null): Promise<void> {
    const { configurationOf } = this.#deps;
    const hostAddress = this.#ownAddress();
    const cidr = this.#held(vmIdForMac(message.clientMac)).find((one) => one.address === address);
    if (hostAddress === null || (address !== null && cidr === undefined)) return;
    const { routes, resolver } = cidr ? await configurationOf(cidr) : EMPTY_CONFIGURATION;
    const { mac, mtu } = this.#bridge();
    const frame = buildDhcpReply(message, { mac: parseMac(mac), address: hostAddress }, address, {
      prefixLength: cidr?.prefixLength ?? 0,
      gateway: routes.flatMap(({ gateway }) => gateway ?? [])[0] as Ip | null,
      nameServer: (resolver?.address ?? null) as Ip | null,
      domain: resolver?.search.replace(/\.$/, '') ?? null,
      mtuBytes: mtu,
    });
    sendFrame(this.#options.bridge, frame);
  }

  #held(ident: string): readonly Cidr[] {
    return this.#deps.runner.lookup(ident, this.#options.range);
  }

  /** Returns whether the address is in another host's range and that host has allocated it too. */
  #isLost(address: Ip): boolean {
    const { stranded, duplicates } = this.#deps.runner.status();
    const isIt = ({ cidr }: { readonly cidr: { readonly address: number } }): boolean =>
      formatIpv4(cidr.address as Ipv4) === address;
    return stranded.some(isIt) && duplicates.some(isIt);
  }

  #ownAddress(): Ip | null {
    const exposed = this.#deps.host.exposures().map(({ cidr }) => parseCidr(cidr).address);
    return exposed.find((address) => cidrContains(this.#options.range, address)) ?? null;
  }

  #bridge() {
    const { ip, netns } = this.#deps.hostDeps;
    const bridge = ip.links(netns.host).find(({ name }) => name === this.#options.bridge);
    if (bridge === undefined) throw new Error(`the bridge ${this.#options.bridge} does not exist`);
    return bridge;
  }
}

const EMPTY_CONFIGURATION: WorkloadNetworkConfig = { routes: [], resolver: null };
