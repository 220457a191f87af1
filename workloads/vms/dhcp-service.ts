/**
 * Runs the DHCP server for VMs on the bridge. The protocol logic is in dhcp-server.ts. This file
 * performs the I/O, calls the allocator and probes for other DHCP servers. Another server only
 * causes a warning, because any workload can imitate one.
 *
 * Messages arrive in two ways. `PortFrameReader` delivers the requests of local VMs with their
 * ingress port, and only those requests can change a VM's name or addresses. A packet socket on the
 * bridge delivers the replies of other DHCP servers, and the requests of VMs that have moved to
 * another host.
 */

import { setTimeout as delay } from 'node:timers/promises';
import { LRUCache } from 'lru-cache';
import { DHCP_NFLOG_GROUP } from '../../lib/api/host-resource-names.ts';
import { toDnsLabel } from '../../lib/core/domain-name.ts';
import { errorText } from '../../lib/core/errors.ts';
import { hasPassed } from '../../lib/core/io/deadlines.ts';
import { FairQueue } from '../../lib/core/io/fair-queue.ts';
import { cidrContains, type Ip, parseCidr } from '../../lib/core/ip.ts';
import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.ts';
import { BROADCAST_MAC, type Mac, parseMac } from '../../lib/core/mac.ts';
import { fixByRunning, formatProblem, type Problem } from '../../lib/core/problem.ts';
import { randomIntBelow } from '../../lib/core/random.ts';
import { DhcpSocket } from '../../lib/sys/ethernet/dhcp-socket.ts';
import { injectIngressFrame } from '../../lib/sys/ethernet/inject-packet.ts';
import type { WorkloadRules } from '../names/name-service.ts';
import type { WorkloadNetworkConfig } from '../registry/desired-network-config.ts';
import type { WorkloadReconciler } from '../registry/reconciler.ts';
import {
  buildDhcpPortProbe,
  buildDhcpReply,
  buildDhcpServerProbe,
  DHCP_PROBE_MAC,
  type DhcpMessage,
  DhcpMessageType,
  parseDhcp,
  readFrameMacs,
} from './dhcp-message.ts';
import { type DhcpAction, DhcpServer } from './dhcp-server.ts';
import { PortFrameReader } from './port-frame-reader.ts';
import { DHCP_UNAVAILABLE, OTHER_DHCP_SERVER, VM_LEASE_OUTDATED } from './problems.ts';
import { vmIdForMac } from './vm-registry.ts';
import { includesAddress, type VmContext, type VmService } from './vm-service.ts';

interface DhcpContext extends VmContext {
  readonly vms: VmService;
  readonly reconciler: WorkloadReconciler;
  readonly rules: WorkloadRules;
}

const READ_MS = 200;
/** The first byte of an IPv4 header without options. */
const PLAIN_IPV4 = 0x45;
const SEARCH_MS = 10 * 60_000;
/** The interval between probes while another DHCP server answers them. */
const RECHECK_MS = 30_000;
/**
 * How long after startup to keep probing for other DHCP servers. After a power failure, another
 * server may need this long to start.
 */
const SETTLING_MS = 30_000;
/** How long after startup to wait for other hosts to connect before allocating addresses. */
const CONNECT_MS = 4_000;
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
/** How many read intervals to wait for a request that was injected into a bridge port. */
const PORT_PROBE_READS = 5;
/** Maximum number of entries in each of the maps that clients can add to. */
const MAX_REMEMBERED = 1000;
/** The message types with which a client introduces itself. */
const INTRODUCTIONS: readonly number[] = [
  DhcpMessageType.discover,
  DhcpMessageType.request,
  DhcpMessageType.inform,
];

export class DhcpService {
  readonly #context: DhcpContext;
  readonly #server: DhcpServer;
  #socket: DhcpSocket | null = null;
  #serverProbe = { number: 0, atMs: Number.NEGATIVE_INFINITY, ports: '' };
  /**
   * The other DHCP server that was detected, or null if there is none. `search` is the transaction
   * ID of the last probe that it answered.
   */
  #otherServer: { readonly address: Ip; readonly search: number } | null = null;
  /** The number of consecutive probes that no other DHCP server has answered. */
  #unansweredProbeCount = 0;
  #startedMs = 0;
  readonly #requestReader = new PortFrameReader(DHCP_NFLOG_GROUP);
  /** The transaction ID of each client's last DHCPREQUEST for an address that was unavailable. */
  readonly #failedRequests = new LRUCache<Mac, number>({ max: MAX_REMEMBERED });
  /** The MAC address that was most recently rejected on each bridge port, keyed by port index. */
  readonly #rejectedMacs = new LRUCache<number, Mac>({ max: MAX_REMEMBERED });
  /** The transaction IDs of the port probes that have not arrived yet. */
  readonly #portProbes = new Set<number>();
  readonly #queue = new FairQueue();
  /**
   * The clients for which an address is being obtained. The allocator lists that address before it
   * has been saved and probed with ARP, so a retransmitted request must not be answered with it.
   */
  readonly #obtainingClients = new Set<Mac>();
  #isUsed = false;

  constructor(context: DhcpContext) {
    this.#context = context;
    this.#server = new DhcpServer({
      serverAddress: () => this.#serverAddress(),
      allocatedAddresses: (clientMac) => context.vms.addressesOf(clientMac),
      isAddressLost: (address) => this.#isAddressLost(address),
    });
  }

  /** Starts answering requests. Call this once the router has dialled its peers. */
  start(): void {
    const { env, scope, vms } = this.#context;
    this.#startedMs = env.clock.nowMs();
    scope.add('DHCP', () => {
      this.#requestReader.close();
      this.#closeSocket();
    });
    // The first polls open the sockets, which then keep the first request of the first VM.
    const isNeeded = (): boolean =>
      vms.isNeeded || !hasPassed(env.clock, this.#startedMs + SETTLING_MS);
    env.scheduler.everyWhile(isNeeded, READ_MS, 'DHCP server', () => this.#poll());
    env.scheduler.follow('the other DHCP server', () => {
      if (!vms.isNeeded) this.#otherServer = null;
    });
    env.health.watch(() => this.#findOutdatedLeases());
    env.health.watch(() => {
      if (this.#otherServer === null) return null;
      const text = `another DHCP server answers at ${this.#otherServer.address}, so VMs may get their settings from either server`;
      return OTHER_DHCP_SERVER.create('DHCP', text);
    });
  }

  /** The DHCP server's state as shown by `weave status`, or null if no local VM needs DHCP. */
  get state(): string | null {
    if (!this.#isUsed && this.#receiveError === null) return null;
    const { obstacle } = this;
    return obstacle === null ? 'on' : `off: ${formatProblem(obstacle)}`;
  }

  /** The reason why the server cannot serve any VM, or null. */
  get obstacle(): Problem | null {
    if (this.#receiveError !== null)
      return DHCP_UNAVAILABLE.create(
        'DHCP',
        `cannot receive requests from VMs: ${this.#receiveError}`,
      );
    if (this.#serverAddress() !== null) return null;
    const text = 'VMs get no addresses by DHCP, because this host has no overlay address';
    return DHCP_UNAVAILABLE.create('DHCP', text, fixByRunning('weave expose --closed'));
  }

  get #receiveError(): string | null {
    const { error } = this.#requestReader;
    return error !== null && this.#context.vms.isNeeded ? error : null;
  }

  /** Returns the MAC address of another VM that a bridge port last tried to use, or null. */
  rejectedMacOn(port: number): Mac | null {
    return this.#rejectedMacs.get(port) ?? null;
  }

  /**
   * Injects a DHCP request into a bridge port, and returns whether this server received it.
   * @throws {SysError} If the kernel does not allow the injection, as in an unprivileged container.
   */
  async probePort(name: string): Promise<boolean> {
    const transaction = 1 + randomIntBelow(this.#context.env.random, 0xffff_fffe);
    injectIngressFrame(name, buildDhcpPortProbe(parseMac(this.#bridge().mac), transaction));
    this.#portProbes.add(transaction);
    for (let reads = 0; reads < PORT_PROBE_READS && this.#portProbes.has(transaction); reads++) {
      await delay(READ_MS);
    }
    return !this.#portProbes.delete(transaction);
  }

  #closeSocket(): void {
    this.#socket?.close();
    this.#socket = null;
  }

  #poll(): void {
    const { clock } = this.#context.env;
    const nowMs = clock.nowMs();
    this.#readMessages(nowMs);
    if (this.#server.nextTimeoutMs() !== Infinity && this.#mayAllocate(nowMs)) {
      this.#server.handleTimeout(nowMs);
    }
    for (
      let action = this.#server.pollAction();
      action !== null;
      action = this.#server.pollAction()
    ) {
      void this.#perform(action).catch((error: unknown) => {
        this.#context.env.log.info('failed to assign a DHCP address to a VM', {
          error: errorText(error),
        });
      });
    }
    this.#watchOtherServers(nowMs);
  }

  /** Probes for other DHCP servers while this host has VMs. */
  #watchOtherServers(nowMs: number): void {
    const { vms } = this.#context;
    const { atMs, number, ports } = this.#serverProbe;
    if (!vms.isNeeded || nowMs - atMs < PROBE_TIMEOUT_MS) return;
    this.#unansweredProbeCount =
      this.#otherServer?.search === number ? 0 : this.#unansweredProbeCount + 1;
    if (this.#otherServer !== null && this.#unansweredProbeCount > 0) {
      // The other DHCP server did not answer. Probe again, because it may just have been busy.
      if (this.#unansweredProbeCount >= MAX_UNANSWERED) this.#otherServer = null;
      this.#probeForServers(nowMs);
      return;
    }
    const isDue = nowMs - atMs >= (this.#otherServer === null ? SEARCH_MS : RECHECK_MS);
    const isNew = nowMs - this.#startedMs < SETTLING_MS && this.#otherServer === null;
    if (isDue || isNew || ports !== vms.externalPortNames) this.#probeForServers(nowMs);
  }

  /**
   * Returns whether new addresses may be allocated. Allocation waits briefly after startup, because
   * a host that is still connecting may hold the VM's lease.
   */
  #mayAllocate(nowMs: number): boolean {
    const uptimeMs = nowMs - this.#startedMs;
    if (uptimeMs >= SETTLING_MS) return true;
    const { connections } = this.#context.runner.status();
    return uptimeMs >= CONNECT_MS && connections.every(({ state }) => state !== 'pending');
  }

  #readMessages(nowMs: number): void {
    // A local VM's request arrives through both sockets. Read the bridge first and handle its
    // frames last, so that the VM is known to be running here when the second copy is handled.
    const bridgeFrames = this.#receive();
    const portFrames = this.#requestReader.receive();
    if (bridgeFrames.length + portFrames.length === 0) return;
    const ports = [...this.#context.vms.refreshPorts().values()];
    const vmPorts = new Set(ports.flatMap(({ index, isVm }) => (isVm ? index : [])));
    const vmFrames = portFrames.filter(
      ({ portIndex, frame }) =>
        vmPorts.has(portIndex) && frame[ETHERNET_HEADER_BYTES] === PLAIN_IPV4,
    );
    const bridgeMac = vmFrames.length === 0 ? null : parseMac(this.#bridge().mac);
    for (const { frame, portIndex } of vmFrames) {
      const message = this.#parse(frame);
      if (message === null || message.isReply) continue;
      const { from, to } = readFrameMacs(frame);
      // Leave unicast renewals to the server that they are addressed to.
      const isForThisHost =
        to === BROADCAST_MAC || to === bridgeMac || message.type === DhcpMessageType.release;
      if (message.clientMac === DHCP_PROBE_MAC) this.#portProbes.delete(message.transactionId);
      else if (from === message.clientMac && isForThisHost)
        this.#handleLocal(message, portIndex, nowMs);
    }
    for (const frame of bridgeFrames) {
      const message = this.#parse(frame);
      if (message !== null) this.#handleUnverified(message, readFrameMacs(frame).from, nowMs);
    }
  }

  #parse(frame: Uint8Array): DhcpMessage | null {
    try {
      return parseDhcp(frame);
    } catch {
      return null;
    }
  }

  /** Handles a request that arrived on the VM port with the interface index `port`. */
  #handleLocal(message: DhcpMessage, port: number, nowMs: number): void {
    const { vms } = this.#context;
    const { clientMac, type, hostName } = message;
    this.#isUsed = true;
    if (!vms.mayUsePort(clientMac, port)) {
      this.#rejectedMacs.set(port, clientMac);
      return;
    }
    if (INTRODUCTIONS.includes(type) && !vms.admit(clientMac, port, toDnsLabel(hostName))) return;
    if (vms.portOf(clientMac) === port) this.#server.handleMessage(message, true, nowMs);
  }

  /** Handles a message whose ingress port is unknown, so that any workload may have sent it. */
  #handleUnverified(message: DhcpMessage, sourceMac: Mac, nowMs: number): void {
    const { isReply, serverId, clientMac, transactionId } = message;
    if (isReply && serverId !== null && transactionId === this.#serverProbe.number) {
      this.#otherServer = { address: serverId, search: this.#serverProbe.number };
    }
    if (clientMac === DHCP_PROBE_MAC || isReply || sourceMac !== clientMac) return;
    if (this.#context.vms.isRunning(clientMac)) return;
    this.#server.handleMessage(message, false, nowMs);
  }

  /**
   * Reads the pending DHCP frames from the bridge. After an error, the socket is closed so that the
   * next call reopens it. This is needed if the bridge has been recreated.
   */
  #receive(): readonly Uint8Array[] {
    try {
      this.#socket ??= new DhcpSocket(this.#context.config.bridge);
      return this.#socket.receive();
    } catch (error) {
      this.#closeSocket();
      throw error;
    }
  }

  #probeForServers(nowMs: number): void {
    const number = 1 + randomIntBelow(this.#context.env.random, 0xffff_fffe);
    this.#serverProbe = { number, atMs: nowMs, ports: this.#context.vms.externalPortNames };
    this.#socket?.send(buildDhcpServerProbe(parseMac(this.#bridge().mac), number));
  }

  async #perform(action: DhcpAction): Promise<void> {
    const { ipam, vms } = this.#context;
    if (action.type === 'declined') {
      await ipam.client.free(vmIdForMac(action.clientMac), action.address);
      return;
    }
    if (action.type === 'released') {
      await vms.handleReleased(action.clientMac, action.address);
      return;
    }
    const { message } = action;
    const { clientMac, type } = message;
    if (!(await this.#queue.waitForTurn(vmIdForMac(clientMac)))) return;
    if (this.#obtainingClients.has(clientMac)) return;
    if (action.type === 'obtain') this.#obtainingClients.add(clientMac);
    const address =
      action.type === 'answer'
        ? action.address
        : await this.#obtain(action).finally(() => this.#obtainingClients.delete(clientMac));
    if (address === 'no reply') return;
    if (address !== null && vms.isRunning(clientMac)) {
      if (type !== DhcpMessageType.inform) vms.handleLeased(clientMac);
      await this.#context.rules.admitWorkload(vmIdForMac(clientMac));
    }
    await this.#reply(message, address);
  }

  /** Allocates an address for a client. Returns null if the client must get a DHCPNAK. */
  async #obtain({
    message,
    wanted,
  }: DhcpAction & { type: 'obtain' }): Promise<Ip | null | 'no reply'> {
    const { ipam, vms } = this.#context;
    const { clientMac, type } = message;
    const ident = vmIdForMac(clientMac);
    if (!vms.isRunning(clientMac)) return 'no reply';
    for (const { address } of vms.allocatedAddresses(ident)) {
      // The VM may have started to use an address from its previous host during the delay.
      if (address === wanted && !this.#isAddressLost(address)) return address;
      await ipam.client.free(ident, address);
    }
    const signal = AbortSignal.timeout(OBTAIN_MS);
    const preferred = wanted ?? vms.releasedAddressOf(clientMac);
    if (preferred !== null && (await this.#claim(ident, preferred, signal))) return preferred;
    if (type === DhcpMessageType.request) {
      return wanted !== null && !signal.aborted && this.#shouldNak(message, wanted)
        ? null
        : 'no reply';
    }
    const request = { ident, subnet: null, watched: false };
    return (await ipam.client.allocate(request, { signal })).cidr.address;
  }

  /**
   * Decides whether to send a DHCPNAK for an address that this host could not claim. If the address
   * may belong to another host, that host may just have acknowledged the request of a migrated VM.
   * In that case, the NAK is only sent if the client repeats its request.
   */
  #shouldNak({ clientMac, transactionId }: DhcpMessage, address: Ip): boolean {
    if (!cidrContains(this.#context.ipam.universe, address)) return true;
    if (this.#context.ipam.client.findOwner(address) !== null) return true;
    const isRepeated = this.#failedRequests.get(clientMac) === transactionId;
    this.#failedRequests.set(clientMac, transactionId);
    return isRepeated;
  }

  /**
   * Claims the address that a DHCP client requested. Returns false if the address is unavailable.
   * No ARP probe is sent, because the client would mistake the probe for an address conflict.
   */
  async #claim(ident: string, address: Ip, signal: AbortSignal): Promise<boolean> {
    const { universe } = this.#context.ipam;
    if (!cidrContains(universe, address)) return false;
    const cidr = this.#context.vms.cidrOf(address);
    // The claim is optimistic so that a VM keeps its address when it is restarted here after its
    // previous host has failed.
    const claimRequest = { ident, cidr, watched: false, optimistic: true };
    return await this.#context.ipam.client.claim(claimRequest, { signal }).then(
      () => true,
      () => false,
    );
  }

  async #reply(message: DhcpMessage, address: Ip | null): Promise<void> {
    const { reconciler, vms } = this.#context;
    const hostAddress = this.#serverAddress();
    const { universe } = this.#context.ipam;
    const held = vms
      .allocatedAddresses(vmIdForMac(message.clientMac))
      .find((cidr) => cidr.address === address);
    // A client that sends DHCPINFORM has a static address, which may not have been reserved yet.
    const isStatic =
      message.type === DhcpMessageType.inform &&
      address !== null &&
      cidrContains(universe, address);
    const cidr = held ?? (isStatic ? this.#context.vms.cidrOf(address) : undefined);
    if (hostAddress === null || (address !== null && cidr === undefined)) return;
    const config = cidr ? await reconciler.prepareLease(cidr) : EMPTY_CONFIGURATION;
    const servers = serversOf(config);
    const { mac, mtu } = this.#bridge();
    const frame = buildDhcpReply(message, { mac: parseMac(mac), address: hostAddress }, address, {
      prefixLength: cidr?.prefixLength ?? 0,
      ...servers,
      domain: config.resolver?.searchDomain.replace(/\.$/, '') ?? null,
      mtuBytes: mtu,
    });
    this.#socket?.send(frame);
    if (held !== undefined && message.type === DhcpMessageType.request)
      vms.handleAcknowledged(message.clientMac, servers);
  }

  /** Finds the VMs that a renewal would help. A DHCP server cannot make its clients renew. */
  #findOutdatedLeases(): Problem[] {
    const { reconciler, vms } = this.#context;
    return vms.listRunning().flatMap(({ id, label, lease }) => {
      const [cidr] = vms.allocatedAddresses(id);
      if (lease === null || cidr === undefined) return [];
      const { gateway, nameServer } = serversOf(reconciler.leaseSettingsFor(cidr));
      const lacks = (setting: string): Problem =>
        VM_LEASE_OUTDATED.create(
          `DHCP/${cidr.address}`,
          `the lease of the VM ${label ?? cidr.address} lacks ${setting}`,
        );
      if (gateway !== null && gateway !== lease.gateway)
        return lacks(`the default route through ${gateway}`);
      return nameServer !== null && nameServer !== lease.nameServer
        ? lacks(`the DNS server ${nameServer}`)
        : [];
    });
  }

  /** Returns whether the address is in another host's range and that host has allocated it too. */
  #isAddressLost(address: Ip): boolean {
    const { stranded, duplicates } = this.#context.ipam.client.localConflicts();
    return includesAddress(stranded, address) && includesAddress(duplicates, address);
  }

  #serverAddress(): Ip | null {
    const exposed = this.#context.host.exposures().map(({ cidr }) => parseCidr(cidr).address);
    return exposed.find((address) => cidrContains(this.#context.ipam.universe, address)) ?? null;
  }

  #bridge() {
    const { ip, netns } = this.#context.hostDeps;
    const bridge = ip.link(netns.host, this.#context.config.bridge);
    if (bridge === null)
      throw new Error(`the bridge ${this.#context.config.bridge} does not exist`);
    return bridge;
  }
}

const serversOf = ({ routes, resolver }: WorkloadNetworkConfig) => ({
  gateway: (routes.flatMap(({ gateway }) => gateway ?? [])[0] ?? null) as Ip | null,
  nameServer: (resolver?.nameserver ?? null) as Ip | null,
});

const EMPTY_CONFIGURATION: WorkloadNetworkConfig = { routes: [], resolver: null };
