/**
 * Gives virtual machines on the bridge their addresses by DHCP. dhcp-server.ts decides; here are
 * the frames, the allocator, and the search for other servers, which go first.
 */
import type { Env } from '../../core/env.js';
import { errorText } from '../../core/errors.js';
import { type Cidr, cidrContains, type Ip, parseCidr } from '../../core/ip.js';
import { formatIpv4, type Ipv4 } from '../../core/ipv4.js';
import { type Mac, parseMac } from '../../core/mac.js';
import { randomBelow } from '../../core/random.js';
import type { HostNetwork } from '../../host/host-network.js';
import type { HostModules } from '../../host/linux/host-modules.js';
import type { IpamRunner } from '../../ipam/io/runner.js';
import type { MeshRunner } from '../../mesh/io/runner.js';
import { DhcpSocket } from '../../sys/ethernet/dhcp-socket.js';
import { sendFrame } from '../../sys/ethernet/packet-socket.js';
import { hostLabel } from '../names/host-names.js';
import type { Configuration } from '../registry/wanted-configuration.js';
import {
  type DhcpMessage,
  DhcpType,
  dhcpReply,
  dhcpSearch,
  parseDhcp,
  SEARCH_CARD,
} from './dhcp-message.js';
import { type DhcpAction, DhcpServer } from './dhcp-server.js';
import type { MachineService } from './machine-service.js';
import { machineId } from './machines.js';

export interface DhcpServiceOptions {
  readonly bridge: string;
  /** Out of which addresses are allocated. */
  readonly range: Cidr;
}

export interface DhcpServiceDeps {
  readonly env: Env;
  readonly machines: Pick<MachineService, 'beside' | 'admit' | 'isNeeded' | 'note' | 'present'>;
  /** Lays the rules for a machine, before it has its address. */
  readonly protect: (id: string) => Promise<void>;
  readonly runner: IpamRunner;
  readonly mesh: Pick<MeshRunner, 'status'>;
  readonly host: Pick<HostNetwork, 'exposures'>;
  readonly hostModules: Pick<HostModules, 'ip' | 'netns'>;
  /** Gateway and name server of a workload with this address. */
  readonly configurationOf: (cidr: Cidr) => Promise<Configuration>;
}

const READ_MS = 200;
const SEARCH_MS = 10 * 60_000;
/** After the start one search follows the other: the server's host may just be restarting. */
const SETTLING_MS = 30_000;
/** A server may ping an address before it offers it: dnsmasq took 3.2 s. */
const ANSWER_MS = 4_000;
/** Another server has ended if it is silent so often. */
const MAX_UNANSWERED = 5;
const OBTAIN_MS = 10_000;

export class DhcpService {
  readonly #options: DhcpServiceOptions;
  readonly #deps: DhcpServiceDeps;
  readonly #server: DhcpServer;
  #socket: DhcpSocket | null = null;
  #search = { number: 0, atMs: Number.NEGATIVE_INFINITY, ports: '', reach: 0 };
  /** When the first search is over that has reached as many hosts as the last one. */
  #certainMs = Number.POSITIVE_INFINITY;
  /** Another server, which has answered the last question. */
  #other: { readonly address: Ip; readonly search: number } | null = null;
  /** Searches in a row. */
  #unanswered = 0;
  /** Nobody is answered before the first search is over. */
  #readyMs = Number.POSITIVE_INFINITY;
  #settledMs = Number.POSITIVE_INFINITY;
  /** As of the last frames: see `MachineService.beside`. */
  #beside: ReadonlyMap<Mac, number> = new Map();
  #isUsed = false;
  #malformed = 0;

  constructor(options: DhcpServiceOptions, deps: DhcpServiceDeps) {
    this.#options = options;
    this.#deps = deps;
    this.#server = new DhcpServer({
      ownAddress: () => this.#ownAddress(),
      held: (card) => this.#held(machineId(card)).map(({ address }) => address),
      isLost: (address) => this.#isLost(address),
    });
    deps.env.scheduler.every(READ_MS, 'questions of virtual machines', () => this.#take());
  }

  /** For the status; null: no machine of this host needs it. */
  get state(): string | null {
    const isServed = this.#other !== null && this.#deps.machines.isNeeded;
    if (!this.#isUsed && !isServed) return null;
    if (this.#other !== null) return `off: the DHCP server ${this.#other.address} answers`;
    return this.#ownAddress() === null ? "off: this host has no address; run 'weave expose'" : 'on';
  }

  get counters(): Readonly<Record<string, number>> {
    return { 'dhcp-malformed': this.#malformed };
  }

  close(): void {
    this.#socket?.close();
    this.#socket = null;
  }

  #take(): void {
    const { machines } = this.#deps;
    const { clock } = this.#deps.env;
    const nowMs = clock.nowMs();
    const frames = this.#receive();
    if (frames.length > 0) this.#beside = machines.beside();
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
        this.#deps.env.log.info('a virtual machine got no address', { error: errorText(error) });
      });
    }
    const { atMs, number, ports } = this.#search;
    if (nowMs - atMs < ANSWER_MS) return;
    this.#unanswered = this.#other?.search === number ? 0 : this.#unanswered + 1;
    if (this.#other !== null && this.#unanswered > 0) {
      // It may have been busy.
      if (this.#unanswered >= MAX_UNANSWERED) this.#other = null;
      this.#searchOthers(nowMs);
      return;
    }
    const isDue = nowMs - atMs >= SEARCH_MS && machines.isNeeded;
    const isNew = nowMs < this.#settledMs && this.#other === null;
    if (isDue || isNew || ports !== machines.present) this.#searchOthers(nowMs);
  }

  /**
   * Whether the search for other servers has covered the network: after a reboot, machines may ask
   * before this host is connected. Those without an address wait until it has.
   */
  #isCertain(nowMs: number): boolean {
    const { reach, isPending } = this.#reach();
    if (reach > this.#search.reach) this.#searchOthers(nowMs);
    return nowMs >= this.#certainMs && !(isPending && nowMs < this.#settledMs);
  }

  /** @returns a number that grows with hosts and with connections that carry frames. */
  #reach(): { readonly reach: number; readonly isPending: boolean } {
    const { peers, connections } = this.#deps.mesh.status();
    const states = connections.map(({ state }) => state);
    const reach = peers.length + states.filter((state) => state === 'established').length;
    return { reach, isPending: states.includes('pending') };
  }

  #handle(message: DhcpMessage, nowMs: number): void {
    const { isReply, server, card } = message;
    // Also a late answer, or one to another router.
    if (card === SEARCH_CARD && isReply && server !== null) {
      this.#other = { address: server, search: this.#search.number };
    }
    if (card === SEARCH_CARD || isReply) return;
    const isBeside = this.#beside.has(card);
    this.#isUsed ||= isBeside;
    if (this.#other !== null || nowMs < this.#readyMs) return;
    this.#server.handleMessage(message, isBeside, nowMs);
  }

  /** The bridge may have been replaced. */
  #receive(): readonly Uint8Array[] {
    try {
      this.#socket ??= new DhcpSocket(this.#options.bridge);
      return this.#socket.receive();
    } catch (error) {
      this.close();
      throw error;
    }
  }

  #searchOthers(nowMs: number): void {
    const number = 1 + randomBelow(this.#deps.env.random, 0xffff_fffe);
    const { reach } = this.#reach();
    if (reach > this.#search.reach) this.#certainMs = nowMs + ANSWER_MS;
    this.#search = { number, atMs: nowMs, ports: this.#deps.machines.present, reach };
    this.#readyMs = Math.min(this.#readyMs, nowMs + ANSWER_MS);
    this.#settledMs = Math.min(this.#settledMs, nowMs + SETTLING_MS);
    sendFrame(this.#options.bridge, dhcpSearch(parseMac(this.#bridge().mac), number));
  }

  async #perform(action: DhcpAction): Promise<void> {
    const { runner, machines } = this.#deps;
    if (action.type === 'declined') {
      await runner.free(machineId(action.card), action.address);
      return;
    }
    const { message } = action;
    const address = action.type === 'answer' ? action.address : await this.#obtain(action);
    if (address === null && action.type === 'obtain') return;
    machines.note(message.card, hostLabel(message.hostName));
    await this.#deps.protect(machineId(message.card));
    await this.#answer(message, address);
  }

  /** @returns null: the machine can't have it, and gets no answer. */
  async #obtain({ message, wanted }: DhcpAction & { type: 'obtain' }): Promise<Ip | null> {
    const { runner, machines } = this.#deps;
    const { card, type } = message;
    const ident = machineId(card);
    const port = this.#beside.get(card);
    if (this.#other !== null || port === undefined || !machines.admit(card, port)) return null;
    for (const { address } of this.#held(ident)) await runner.free(ident, address);
    const signal = AbortSignal.timeout(OBTAIN_MS);
    if (wanted !== null && (await this.#claim(ident, wanted, signal))) return wanted;
    if (type === DhcpType.request) return null;
    const request = { ident, subnet: null, watched: false };
    return (await runner.allocate(request, { signal })).cidr.address;
  }

  /**
   * No ARP probe: a machine that is about to use the address would take that for a claim of ours.
   * @returns false: others have it.
   */
  async #claim(ident: string, address: Ip, signal: AbortSignal): Promise<boolean> {
    const { range } = this.#options;
    if (!cidrContains(range, address)) return false;
    const cidr = { address, prefixLength: range.prefixLength };
    const wish = { ident, cidr, watched: false, optimistic: true };
    return await this.#deps.runner.claim(wish, { signal }).then(
      () => true,
      () => false,
    );
  }

  async #answer(message: DhcpMessage, address: Ip | null): Promise<void> {
    const { configurationOf } = this.#deps;
    const own = this.#ownAddress();
    const cidr = this.#held(machineId(message.card)).find((one) => one.address === address);
    if (own === null || (address !== null && cidr === undefined)) return;
    const { routes, resolver } = cidr ? await configurationOf(cidr) : NOTHING;
    const { mac, mtu } = this.#bridge();
    const frame = dhcpReply(message, { mac: parseMac(mac), address: own }, address, {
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

  /** The host that owns its range knows of another user. */
  #isLost(address: Ip): boolean {
    const { stranded, duplicates } = this.#deps.runner.status();
    const isIt = ({ cidr }: { readonly cidr: { readonly address: number } }): boolean =>
      formatIpv4(cidr.address as Ipv4) === address;
    return stranded.some(isIt) && duplicates.some(isIt);
  }

  #ownAddress(): Ip | null {
    const own = this.#deps.host.exposures().map(({ cidr }) => parseCidr(cidr).address);
    return own.find((address) => cidrContains(this.#options.range, address)) ?? null;
  }

  #bridge() {
    const { ip, netns } = this.#deps.hostModules;
    const bridge = ip.links(netns.host).find(({ name }) => name === this.#options.bridge);
    if (bridge === undefined) throw new Error(`there is no bridge ${this.#options.bridge}`);
    return bridge;
  }
}

const NOTHING: Configuration = { routes: [], resolver: null };
