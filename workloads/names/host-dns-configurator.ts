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
import { runAgainAfter } from '../../lib/core/io/deadlines.ts';
import { editFile } from '../../lib/core/io/edit-file.ts';
import { findHostRootForNetns, resolveHostPath } from '../../lib/core/io/netns-resolv-conf.ts';
import { cidrContains, networkOf, parseIp } from '../../lib/core/ip.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import type { HostDnsNameEntry } from './dns-report.ts';
import type { HostDnsNameRegistrar } from './host-name-registrar.ts';
import type { NameContext, NameServer } from './name-server.ts';
import { SplitDns, systemdResolved } from './split-dns.ts';

/** How often to look whether another program has rewritten /etc/hosts. */
const HOSTS_FILE_CHECK_MS = 10_000;
/** The delay after /etc/hosts could not be written. */
const HOSTS_FILE_RETRY_MS = 500;
/** How often to look whether systemd-resolved has started, or has lost the settings. */
const SPLIT_DNS_CHECK_MS = 2_000;

export class HostDnsConfigurator {
  readonly #context: NameContext;
  readonly #hostsFile: HostsFile | null;
  readonly #splitDns: SplitDns | null;
  readonly #stops: (() => unknown)[] = [];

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
    const follow = (name: string, run: () => void): void => {
      const follower = env.scheduler.follow(name, run);
      this.#stops.push(() => follower.stop());
    };
    follow(HOSTS_FILE, () => this.#updateHostsFile(hostNames));
    const splitDns = this.#splitDns;
    if (splitDns !== null) {
      const check = (): void => {
        const address = server.addressForHostResolver();
        if (address !== null) void splitDns.check(address);
      };
      follow('split DNS', check);
      this.#stops.push(env.scheduler.every(SPLIT_DNS_CHECK_MS, 'split DNS', check));
    }
    scope.add("the host's resolver", () => {
      this.#stop();
      return splitDns?.settled();
    });
  }

  /**
   * Removes the overlay's names from /etc/hosts and from systemd-resolved. Call this when the
   * router is stopping and will not restart, because the overlay then becomes unreachable.
   */
  withdraw(): void {
    void this.#splitDns?.withdraw();
    this.#stop();
    this.#hostsFile?.write([]);
  }

  #stop(): void {
    for (const stop of this.#stops.splice(0)) stop();
  }

  #updateHostsFile(hostNames: HostDnsNameRegistrar | null): void {
    // Remove any entries that the router added before it restarted with `--no-expose`.
    const lines = hostNames === null ? [] : this.#listLines(hostNames.list());
    if (this.#hostsFile === null || lines === null) return;
    const { clock } = this.#context.env;
    if (!this.#hostsFile.write(lines)) runAgainAfter(clock, HOSTS_FILE_RETRY_MS);
    else if (hostNames !== null) runAgainAfter(clock, HOSTS_FILE_CHECK_MS);
  }

  /**
   * Returns null until this host has registered its own DNS name. Shortly after a restart, the list
   * of hosts is still incomplete.
   */
  #listLines(hosts: readonly HostDnsNameEntry[]): string[] | null {
    const exposed = this.#context.host.exposedCidrs().map(networkOf);
    const isNamed = hosts.some(({ peer }) => peer === this.#context.localPeer);
    if (exposed.length > 0 && !isNamed) return null;
    return hosts
      .filter(({ address }) => exposed.some((network) => cidrContains(network, parseIp(address))))
      .map(({ address, hostname }) => formatHostsLine(address, hostname));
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
