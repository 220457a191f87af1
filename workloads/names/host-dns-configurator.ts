/**
 * Makes the overlay's names resolve on this host. The names of hosts go to /etc/hosts, and
 * systemd-resolved sends queries for the overlay's domain to the router's DNS server.
 */

import { statSync } from 'node:fs';
import { errorCode } from '../../lib/core/errors.ts';
import {
  formatHostsLine,
  HOSTS_FILE,
  replaceManagedHostsLines,
} from '../../lib/core/etc-hosts/host-entries.ts';
import type { HealthTracker, WatchedOperation } from '../../lib/core/health-tracker.ts';
import { editFile } from '../../lib/core/io/edit-file.ts';
import { findHostRootForNetns, resolveHostPath } from '../../lib/core/io/netns-resolv-conf.ts';
import { cidrContains, formatCidr, networkOf, parseIp } from '../../lib/core/ip.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import type { HostDnsNameEntry } from './dns-report.ts';
import type { HostDnsNameRegistrar } from './host-name-registrar.ts';
import type { NameContext, NameServer } from './name-server.ts';
import { SplitDns, systemdResolved } from './split-dns.ts';

/** How often to look whether another program has rewritten /etc/hosts. */
const HOSTS_FILE_CHECK_MS = 10_000;

export class HostDnsConfigurator {
  readonly #context: NameContext;
  readonly #hostsFile: HostsFile | null;
  readonly #splitDns: SplitDns | null;
  #stopTimer: () => void = () => {};
  /** The cached lines for /etc/hosts, and the hosts and exposed networks that they came from. */
  #hostsLines: { hosts: readonly HostDnsNameEntry[]; networks: string; lines: string[] } | null =
    null;
  #nextHostsFileCheckMs = 0;

  constructor(context: NameContext) {
    const { config, dns, env } = context;
    this.#context = context;
    // This is null in a separate network namespace. The host's programs cannot reach the overlay
    // addresses there, and systemd-resolved does not know its interfaces.
    const ownRoot = findHostRootForNetns(statSync('/proc/self/ns/net').ino);
    const hostsRoot = config.hostRoot || ownRoot;
    this.#hostsFile = hostsRoot === null ? null : new HostsFile(hostsRoot, env.health);
    this.#splitDns =
      ownRoot === null
        ? null
        : new SplitDns({ bridge: config.bridge, domain: dns.domain }, systemdResolved, env);
  }

  /**
   * Keeps the host's settings up to date. They stay in place for the next router afterwards.
   * @param hostNames The source of the hosts' names, or null with `--no-expose`.
   */
  start(server: NameServer, hostNames: HostDnsNameRegistrar | null): void {
    const { env, scope } = this.#context;
    // Remove any /etc/hosts entries that the router added before it restarted with `--no-expose`.
    let needsCleanup = hostNames === null && this.#hostsFile?.write([]) === false;
    this.#stopTimer = env.scheduler.every(500, "the host's resolver", () => {
      this.#updateSplitDns(server);
      if (hostNames !== null) this.#updateHostsFile(hostNames.list());
      if (needsCleanup) needsCleanup = this.#hostsFile?.write([]) === false;
    });
    scope.add("the host's resolver", () => {
      this.#stopTimer();
      return this.#splitDns?.settled();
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

  #updateSplitDns(server: NameServer): void {
    if (this.#splitDns === null) return;
    const address = server.addressForHostResolver();
    if (address !== null) void this.#splitDns.check(address);
  }

  #updateHostsFile(hosts: readonly HostDnsNameEntry[]): void {
    if (this.#hostsFile === null) return;
    const exposed = this.#context.host.exposedCidrs().map(networkOf);
    const isNamed = hosts.some(({ peer }) => peer === this.#context.localPeer);
    // Do not rewrite /etc/hosts until this host has registered its own DNS name. Shortly after a
    // restart, the list of hosts is still incomplete.
    if (exposed.length > 0 && !isNamed) return;
    const networks = exposed.map(formatCidr).join();
    const nowMs = this.#context.env.clock.nowMs();
    if (this.#hostsLines?.hosts !== hosts || this.#hostsLines.networks !== networks) {
      const lines = hosts
        .filter(({ address }) => exposed.some((network) => cidrContains(network, parseIp(address))))
        .map(({ address, hostname }) => formatHostsLine(address, hostname));
      this.#hostsLines = { hosts, networks, lines };
    } else if (nowMs < this.#nextHostsFileCheckMs) return;
    const isWritten = this.#hostsFile.write(this.#hostsLines.lines);
    this.#nextHostsFileCheckMs = isWritten ? nowMs + HOSTS_FILE_CHECK_MS : 0;
  }
}

/** Returns a string that changes whenever the file is modified. */
function versionOf(path: string): string {
  const stat = statSync(path, { throwIfNoEntry: false });
  return `${stat?.ino} ${stat?.size} ${stat?.ctimeMs}`;
}

/**
 * Writes the names of the overlay's hosts to this host's /etc/hosts. Using /etc/hosts works with
 * any tool that manages the resolver, such as systemd-resolved or NetworkManager. Lookups of other
 * names are not affected.
 */
class HostsFile {
  readonly #root: string;
  readonly #writing: WatchedOperation;
  /**
   * The file's metadata and the overlay's entries at the time of the last write. The next write is
   * skipped if neither has changed.
   */
  #lastWriteKey = '';

  constructor(root: string, health: HealthTracker) {
    this.#root = root;
    this.#writing = health.watchOperation((reason) =>
      OPERATION_FAILED.create(
        'names/hosts file',
        `the overlay's host names in ${HOSTS_FILE} are out of date, because it cannot be written: ${reason}`,
      ),
    );
  }

  /**
   * Replaces the overlay's entries in /etc/hosts if they have changed or another program has
   * rewritten the file. Returns whether the file is up to date.
   */
  write(lines: readonly string[]): boolean {
    return this.#writing.attempt(() => this.#write(lines)) ?? false;
  }

  #write(lines: readonly string[]): true {
    try {
      const path = resolveHostPath(this.#root, HOSTS_FILE);
      const state = (): string => [versionOf(path), ...lines].join('\n');
      if (state() !== this.#lastWriteKey) {
        editFile(path, (text) => replaceManagedHostsLines(text, lines), {
          createIfMissing: lines.length > 0,
          encoding: 'latin1',
        });
        this.#lastWriteKey = state();
      }
    } catch (error) {
      if (lines.length > 0 || errorCode(error) !== 'ENOENT') throw error;
    }
    return true;
  }
}
