/**
 * Makes the overlay's names resolve on this host. The names of hosts go to /etc/hosts, and
 * systemd-resolved sends queries for the overlay's domain to the router's DNS server.
 */

import type { HostNetwork } from '../../host/host-network.js';
import type { Env } from '../../lib/core/env.js';
import { formatHostsLine } from '../../lib/core/etc-hosts/host-entries.js';
import { cidrContains, formatCidr, networkOf, parseCidr, parseIp } from '../../lib/core/ip.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import type { HostDnsNameEntry } from './dns-report.js';
import type { HostDnsNameRegistrar } from './host-name-registrar.js';
import { HostsFile } from './hosts-file.js';
import type { NameServer } from './name-server.js';
import type { DnsConfig } from './options.js';
import { SplitDns, type SystemResolver } from './split-dns.js';

export interface HostDnsConfiguratorOptions {
  readonly config: Pick<DnsConfig, 'domain'>;
  readonly localPeer: PeerName;
  readonly bridge: string;
  /**
   * The root directory under which `etc/hosts` is located. The router writes the names of the
   * overlay's hosts to that file. If this is null, no file is written.
   */
  readonly hostsRoot: string | null;
  /** The resolver in which to configure split DNS, or null to leave the host's resolver alone. */
  readonly systemResolver: SystemResolver | null;
}

interface HostResolverDeps {
  readonly env: Env;
  readonly host: Pick<HostNetwork, 'exposures'>;
  readonly server: Pick<NameServer, 'addressForHostResolver'>;
  /** The source of the hosts' names, or null if this host has no DNS name (`--no-expose`). */
  readonly hostNames: Pick<HostDnsNameRegistrar, 'list'> | null;
}

export class HostDnsConfigurator {
  readonly #localPeer: PeerName;
  readonly #deps: HostResolverDeps;
  readonly #hostsFile: HostsFile | null;
  readonly #splitDns: SplitDns | null;
  #stopTimer: () => void = () => {};
  /** The cached lines for /etc/hosts, and the hosts and exposed networks that they came from. */
  #hostsLines: { hosts: readonly HostDnsNameEntry[]; networks: string; lines: string[] } | null =
    null;

  constructor(options: HostDnsConfiguratorOptions, deps: HostResolverDeps) {
    const { config, bridge, hostsRoot, systemResolver } = options;
    this.#localPeer = options.localPeer;
    this.#deps = deps;
    this.#hostsFile = hostsRoot === null ? null : new HostsFile(hostsRoot, deps.env.health);
    this.#splitDns =
      systemResolver && new SplitDns({ bridge, domain: config.domain }, systemResolver, deps.env);
  }

  start(): void {
    const { env, hostNames } = this.#deps;
    // Remove any /etc/hosts entries that the router added before it restarted with `--no-expose`.
    let needsCleanup = hostNames === null && this.#hostsFile?.write([]) === false;
    this.#stopTimer = env.scheduler.every(500, "the host's resolver", () => {
      this.#updateSplitDns();
      if (hostNames !== null) this.#updateHostsFile(hostNames.list());
      if (needsCleanup) needsCleanup = this.#hostsFile?.write([]) === false;
    });
  }

  /**
   * Removes the overlay's names from /etc/hosts and from systemd-resolved. Call this when the
   * router is stopping and will not restart, because the overlay then becomes unreachable.
   */
  withdraw(): void {
    void this.#splitDns?.withdraw();
    this.#stopTimer();
    this.#hostsFile?.write([]);
  }

  /** Stops updating the host's settings, and leaves them in place for the next router. */
  async stop(): Promise<void> {
    this.#stopTimer();
    await this.#splitDns?.settled();
  }

  #updateSplitDns(): void {
    if (this.#splitDns === null) return;
    const address = this.#deps.server.addressForHostResolver();
    if (address !== null) void this.#splitDns.check(address);
  }

  #updateHostsFile(hosts: readonly HostDnsNameEntry[]): void {
    if (this.#hostsFile === null) return;
    const exposed = this.#deps.host.exposures().map(({ cidr }) => networkOf(parseCidr(cidr)));
    const isNamed = hosts.some(({ peer }) => peer === this.#localPeer);
    // Do not rewrite /etc/hosts until this host has registered its own DNS name. Shortly after a
    // restart, the list of hosts is still incomplete.
    if (exposed.length > 0 && !isNamed) return;
    const networks = exposed.map(formatCidr).join();
    if (this.#hostsLines?.hosts !== hosts || this.#hostsLines.networks !== networks) {
      const lines = hosts
        .filter(({ address }) => exposed.some((network) => cidrContains(network, parseIp(address))))
        .map(({ address, hostname }) => formatHostsLine(address, hostname));
      this.#hostsLines = { hosts, networks, lines };
    }
    this.#hostsFile.write(this.#hostsLines.lines);
  }
}
