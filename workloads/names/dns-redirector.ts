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
import type { DnsEndpoint } from '../../host/firewall/ruleset-input.ts';
import { errorFields } from '../../lib/core/errors.ts';
import { type Ip, isIpv6, parseIp } from '../../lib/core/ip.ts';
import { SerialQueue } from '../../lib/core/promises.ts';
import { openInetSocket } from '../../lib/sys/inet-socket.ts';
import { readPortListeners } from '../../lib/sys/netlink/port-listeners.ts';
import type { AddressService } from '../addresses/address-service.ts';
import type { RegistryContext } from '../registry/registry-runner.ts';
import { DnsFlowSweeper } from './dns-flow-sweeper.ts';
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
  /** The overlay endpoints at which every query is known to reach the router's server. */
  exclusive: readonly DnsEndpoint[] = [];
  readonly #context: RedirectorContext;
  readonly #server: Pick<DnsServer, 'addresses' | 'port' | 'refresh'>;
  readonly #queue = new SerialQueue();
  readonly #flows = new DnsFlowSweeper(
    (address) => !!this.#context.ipam?.client.findOwner(address),
  );
  #guard: OtherDnsServerGuard | null = null;
  /** The exclusive endpoints that the guard may still admit workers to. */
  #opened: readonly DnsEndpoint[] = [];
  /** The redirected endpoints on which another server listens. */
  #taken: readonly DnsEndpoint[] = [];
  #isStopped = false;

  constructor(
    context: RedirectorContext,
    server: Pick<DnsServer, 'addresses' | 'port' | 'refresh'>,
  ) {
    this.#context = context;
    this.#server = server;
  }

  async start(): Promise<void> {
    const { env, scope } = this.#context;
    await this.update();
    const stop = env.scheduler.every(CHECK_INTERVAL_MS, 'DNS redirect', () => this.#enqueue());
    scope.add('DNS redirect check', () => {
      this.#isStopped = true;
      stop();
    });
  }

  setGuard(guard: OtherDnsServerGuard): void {
    this.#guard = guard;
    void this.update();
  }

  /** Brings the kernel up to date now, instead of at the next check, which repeats a failure. */
  update(): Promise<void> {
    return this.#enqueue().catch((error: unknown) => {
      const text = 'failed to redirect DNS queries to the DNS server';
      this.#context.env.log.error(text, errorFields(error));
    });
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

  #enqueue(): Promise<void> {
    return this.#queue.run('', () => this.#update());
  }

  async #update(): Promise<void> {
    if (this.#isStopped) return;
    const { config, dns, host } = this.#context;
    const { addresses, port } = this.#server;
    const redirect = { addresses, port, clientPort: dns.listen.clientPort };
    this.#findOtherServers(listRedirectedAddresses(redirect));
    const onOverlay = listHostInterfaceAddresses().flatMap(({ interfaceName, address }) =>
      interfaceName === config.bridge && addresses.includes(address) ? address : [],
    );
    const taken = this.#taken.filter(({ address }) => onOverlay.includes(address));
    const yielded = taken.length > 0 && this.#guard?.mayYield() !== false ? taken : [];
    const exclusive = endpointsOf(onOverlay).filter((each) => !has(yielded, each));

    await this.#setExclusive(this.exclusive.filter((each) => has(exclusive, each)));
    if (this.#isStopped) return;
    host.facts.dnsRedirect.value = { ...redirect, yielded };
    await host.settleFirewall();
    const isInForce = host.redirectsDns;
    if (isInForce && port !== redirect.clientPort) this.#forgetFlows(onOverlay, yielded);
    await this.#setExclusive(isInForce ? exclusive : []);
  }

  #findOtherServers(redirected: readonly string[]): void {
    const before = this.#taken;
    this.#taken = (redirected.length === 0 ? [] : TRANSPORTS).flatMap((protocol) =>
      redirected
        .filter(readPortListeners(protocol, this.#context.dns.listen.clientPort))
        .map((address) => ({ address, protocol })),
    );
    // The other server may be one of the upstream resolvers.
    if (!isDeepStrictEqual(before, this.#taken)) void this.#server.refresh();
  }

  async #setExclusive(exclusive: readonly DnsEndpoint[]): Promise<void> {
    this.exclusive = exclusive;
    if (isDeepStrictEqual(exclusive, this.#opened) || this.#isStopped) return;
    // Until the guard has confirmed the change, either list may be in force.
    const isClosing = this.#opened.some((each) => !has(exclusive, each));
    const applied = this.#guard?.apply();
    if (isClosing) await applied;
    else applied?.catch(() => {});
    this.#opened = exclusive;
  }

  #forgetFlows(addresses: readonly string[], yielded: readonly DnsEndpoint[]): void {
    const { dns, env } = this.#context;
    const overUdp = yielded.flatMap(({ address, protocol }) => (protocol === 'udp' ? address : []));
    try {
      this.#flows.sweep({
        addresses,
        yielded: overUdp,
        port: this.#server.port,
        clientPort: dns.listen.clientPort,
        admissionVersion: overUdp.length === 0 ? 0 : (this.#guard?.admissionVersion() ?? 0),
      });
    } catch (error) {
      env.log.warn('failed to delete the conntrack entries of DNS clients', errorFields(error));
    }
  }
}
