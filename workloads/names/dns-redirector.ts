/**
 * Shares port 53 with the host's other DNS servers, such as Pi-hole. Local clients always reach the
 * router's server. Other hosts reach the other server, for as long as it listens on this host's
 * overlay address. host/firewall/dns-redirect-rules.ts has the rules.
 *
 * Every worker may reach an *exclusive* endpoint, so the steps have a fixed order:
 *
 *   a server starts    no longer exclusive ─▶ the guard closes it ─▶ nftables yields it
 *   the server stops   nftables redirects it ─▶ its flows are forgotten ─▶ exclusive
 */

import { isDeepStrictEqual } from 'node:util';
import { listHostInterfaceAddresses } from '../../dns/io/client-allowlist.ts';
import type { DnsServer } from '../../dns/io/dns-server.ts';
import type { DnsTransport } from '../../dns/io/query-upstream.ts';
import { listRedirectedAddresses } from '../../host/firewall/dns-redirect-rules.ts';
import { MARKS } from '../../host/firewall/layout.ts';
import type { DnsEndpoint, DnsRedirect } from '../../host/firewall/ruleset-input.ts';
import { errorFields } from '../../lib/core/errors.ts';
import { announce, dependOn, derive, OwnedFact, untracked } from '../../lib/core/facts.ts';
import type { Follower } from '../../lib/core/io/follower.ts';
import { type Ip, isIpv6, parseIp } from '../../lib/core/ip.ts';
import { openInetSocket } from '../../lib/sys/inet-socket.ts';
import { PortListenerReader } from '../../lib/sys/netlink/port-listeners.ts';
import type { AddressService } from '../addresses/address-service.ts';
import type { RegistryContext } from '../registry/registry-runner.ts';
import { type DnsFlowRouting, DnsFlowSweeper } from './dns-flow-sweeper.ts';
import type { DnsConfig } from './options.ts';

/** The kernel does not announce new sockets, so they are polled. */
const CHECK_INTERVAL_MS = 2000;
const TRANSPORTS = ['udp', 'tcp'] as const;
const ANY_SOURCE = { ip: parseIp('0.0.0.0'), port: 0 };

interface RedirectorContext extends RegistryContext {
  readonly dns: DnsConfig;
  readonly ipam: AddressService | null;
}

/** The access control that keeps workers away from another DNS server. */
export interface OtherDnsServerGuard {
  /** Returns whether other hosts may be sent to another server now. */
  mayYield(): boolean;
  /** Returns a number that grows after each change to the clients that may reach that server. */
  admissionVersion(): number;
  /** Resolves once workers are admitted only to the endpoints in `exclusive`. */
  apply(): Promise<void>;
}

const has = (list: readonly DnsEndpoint[], { address, protocol }: DnsEndpoint): boolean =>
  list.some((each) => each.address === address && each.protocol === protocol);

const endpointsOf = (addresses: readonly string[]): DnsEndpoint[] =>
  addresses.flatMap((address) => TRANSPORTS.map((protocol) => ({ address, protocol })));

export class DnsRedirector {
  readonly #exclusive = new OwnedFact<readonly DnsEndpoint[]>([]);
  readonly #context: RedirectorContext;
  readonly #server: Pick<DnsServer, 'addresses' | 'port' | 'refresh'>;
  readonly #overlayAddresses = derive(() => {
    const { addresses } = this.#server;
    return listHostInterfaceAddresses().flatMap(({ interfaceName, address }) =>
      interfaceName === this.#context.config.bridge && addresses.includes(address) ? address : [],
    );
  });
  /** The firewall drops a redirect that the kernel rejects, and tries it again later. */
  readonly #isInForce = derive(() => this.#context.host.redirectsDns);
  #follower: Follower | null = null;
  readonly #flows = new DnsFlowSweeper(
    (address) => !!this.#context.ipam?.client.findOwner(address),
  );
  readonly #listeners = new PortListenerReader();
  #guard: OtherDnsServerGuard | null = null;
  /** The exclusive endpoints that the guard may still admit workers to. */
  #opened: readonly DnsEndpoint[] = [];
  /** The redirected endpoints on which another server listens. */
  #taken: readonly DnsEndpoint[] = [];
  /** How the kernel routes new flows, or null if it does not redirect them. */
  #routing: DnsFlowRouting | null = null;

  constructor(
    context: RedirectorContext,
    server: Pick<DnsServer, 'addresses' | 'port' | 'refresh'>,
  ) {
    this.#context = context;
    this.#server = server;
  }

  /** The overlay endpoints at which every query is known to reach the router's server. A fact. */
  get exclusive(): readonly DnsEndpoint[] {
    return this.#exclusive.value;
  }

  async start(): Promise<void> {
    const { env, scope } = this.#context;
    const follower = env.scheduler.follow('the DNS redirect', () => this.#update());
    this.#follower = follower;
    const stop = env.scheduler.every(CHECK_INTERVAL_MS, 'other DNS servers', () => this.#poll());
    scope.add('DNS redirect check', () => {
      void follower.stop();
      stop();
      this.#listeners.close();
    });
    await this.settle();
  }

  setGuard(guard: OtherDnsServerGuard): void {
    this.#guard = guard;
    announce(this);
  }

  /** Looks for other servers now, and waits for the kernel. A failure is retried and reported. */
  async settle(): Promise<void> {
    announce(this);
    await this.#follower?.settle().catch(() => {});
  }

  /** Returns whether `connect` reaches another DNS server at one of the redirected addresses. */
  hasOtherServer(address: string): boolean {
    return !isIpv6(address as Ip) && has(this.#taken, { address, protocol: 'udp' });
  }

  /** Opens a socket whose queries skip the redirect, and returns its descriptor. */
  connect(address: string, transport: DnsTransport): number {
    const remote = { ip: parseIp(address), port: this.#context.dns.listen.clientPort };
    const mark = MARKS.unredirectedDns;
    return openInetSocket(transport, ANY_SOURCE, transport === 'tcp' ? remote : undefined, mark);
  }

  #poll(): void {
    const hasChanged = this.#findOtherServers();
    if (this.#follower?.isSettled) this.#forgetFlows();
    // The guard reads the kernel's tables, so its answers can change without an event.
    if (hasChanged || this.#taken.length > 0) announce(this);
  }

  async #update(): Promise<void> {
    const { host } = this.#context;
    dependOn(this);
    void this.#isInForce.value;
    this.#findOtherServers();
    const redirect = this.#redirect;
    const onOverlay = this.#overlayAddresses.value;
    const taken = this.#taken.filter(({ address }) => onOverlay.includes(address));
    const yielded = taken.length > 0 && this.#guard?.mayYield() !== false ? taken : [];
    const exclusive = endpointsOf(onOverlay).filter((each) => !has(yielded, each));

    const kept = untracked(() => this.exclusive).filter((each) => has(exclusive, each));
    await untracked(() => this.#setExclusive(kept));
    if (this.#isStopped) return;
    host.facts.dnsRedirect.value = { ...redirect, yielded };
    await host.settleFirewall();
    const isInForce = this.#isInForce.value;
    const isRedirected = isInForce && redirect.port !== redirect.clientPort;
    const before = this.#routing;
    this.#routing = isRedirected ? this.#describeRouting(redirect, onOverlay, yielded) : null;
    if (!isDeepStrictEqual(before, this.#routing)) this.#forgetFlows();
    await this.#setExclusive(isInForce ? exclusive : []);
  }

  get #isStopped(): boolean {
    return this.#follower?.isStopped === true;
  }

  get #redirect(): Omit<DnsRedirect, 'yielded'> {
    const { addresses, port } = this.#server;
    return { addresses, port, clientPort: this.#context.dns.listen.clientPort };
  }

  /** Returns whether they have changed. */
  #findOtherServers(): boolean {
    const redirected = listRedirectedAddresses(this.#redirect);
    const before = this.#taken;
    this.#taken = (redirected.length === 0 ? [] : TRANSPORTS).flatMap((protocol) =>
      redirected
        .filter(this.#listeners.read(protocol, this.#context.dns.listen.clientPort))
        .map((address) => ({ address, protocol })),
    );
    if (isDeepStrictEqual(before, this.#taken)) return false;
    // The other server may be one of the upstream resolvers.
    untracked(() => void this.#server.refresh());
    return true;
  }

  async #setExclusive(exclusive: readonly DnsEndpoint[]): Promise<void> {
    this.#exclusive.value = exclusive;
    if (isDeepStrictEqual(exclusive, this.#opened) || this.#isStopped) return;
    // Until the guard has confirmed the change, either list may be in force.
    const isClosing = this.#opened.some((each) => !has(exclusive, each));
    const applied = this.#guard?.apply();
    if (isClosing) await applied;
    else applied?.catch(() => {});
    this.#opened = exclusive;
  }

  #describeRouting(
    { port, clientPort }: DnsRedirect,
    addresses: readonly string[],
    endpoints: readonly DnsEndpoint[],
  ): DnsFlowRouting {
    const yielded = endpoints.flatMap(({ address, protocol }) =>
      protocol === 'udp' ? address : [],
    );
    const admissionVersion = yielded.length === 0 ? 0 : (this.#guard?.admissionVersion() ?? 0);
    return { addresses, yielded, port, clientPort, admissionVersion };
  }

  #forgetFlows(): void {
    try {
      if (this.#routing !== null) this.#flows.sweep(this.#routing);
    } catch (error) {
      const text = 'failed to delete the conntrack entries of DNS clients';
      this.#context.env.log.warn(text, errorFields(error));
    }
  }
}
