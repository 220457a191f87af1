/**
 * Configures systemd-resolved to send queries for the overlay's domain to the router's DNS server,
 * so that programs on the host can resolve workloads and VMs. All other queries are unaffected.
 *
 * The domain is a routing domain (`~weave.local`) and not a search domain, because a search domain
 * would let a workload take over a short name on the LAN. The settings belong to the bridge, so
 * they disappear with it. Source: resolvectl(1), systemd-resolved.service(8).
 */

import { execFile } from 'node:child_process';
import { NODATA, NOTFOUND, Resolver } from 'node:dns/promises';
import { lstatSync, readlinkSync, statSync } from 'node:fs';
import { promisify } from 'node:util';
import type { Env } from '../../lib/core/env.ts';
import { errorText } from '../../lib/core/errors.ts';
import { parseEndpoint } from '../../lib/core/ip.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import { DOMAIN_CONFLICT } from './problems.ts';

/**
 * A symbolic link that exists while systemd-resolved is running. Its target changes whenever the
 * service starts, so reading the link detects restarts without spawning a process.
 */
const INVOCATION_LINK = '/run/systemd/units/invocation:systemd-resolved.service';
/**
 * The directory in which systemd-resolved replaces or deletes a file whenever a link's settings
 * change. The router may not read it, but can see its modification time.
 */
const LINK_SETTINGS_DIRECTORY = '/run/systemd/resolve/netif';
const RESOLVECTL_TIMEOUT_MS = 5_000;
const SOA_TIMEOUT_MS = 1_000;
const RETRY_INTERVAL_MS = 10_000;
/** How often to check whether a zone that prevents split DNS still exists. */
const ZONE_RECHECK_INTERVAL_MS = 60_000;

/** The operations that `SplitDns` performs on the host. */
export interface SystemResolver {
  /**
   * Returns a string that changes when systemd-resolved restarts, the bridge is recreated or any
   * link's settings change. Returns null if the service is not running or there is no bridge.
   */
  revision(bridge: string): string | null;
  /** Runs `resolvectl` and returns its output. Throws if it fails. */
  resolvectl(args: readonly string[]): Promise<string>;
  /** Returns whether the host's name servers have a zone for the domain, or null if they fail. */
  hasZone(domain: string): Promise<boolean | null>;
}

export const systemdResolved: SystemResolver = {
  revision(bridge) {
    try {
      // Most hosts lack the service, and an exception would cost more than the rest of the check.
      if (lstatSync(INVOCATION_LINK, { throwIfNoEntry: false }) === undefined) return null;
      return [
        readlinkSync(INVOCATION_LINK),
        statSync(`/sys/class/net/${bridge}`).ino,
        statSync(LINK_SETTINGS_DIRECTORY, { throwIfNoEntry: false })?.mtimeMs,
      ].join();
    } catch {
      return null;
    }
  },
  async resolvectl(args) {
    // Do not pass on the router's environment, which may contain the network password.
    const env = { PATH: '/usr/bin:/bin', LC_ALL: 'C' };
    const options = { env, timeout: RESOLVECTL_TIMEOUT_MS };
    return (await promisify(execFile)('resolvectl', args, options)).stdout;
  },
  hasZone: (domain) =>
    new Resolver({ timeout: SOA_TIMEOUT_MS, tries: 1 }).resolveSoa(domain).then(
      () => true,
      ({ code }: NodeJS.ErrnoException) => (code === NOTFOUND || code === NODATA ? false : null),
    ),
};

export class SplitDns {
  readonly #bridge: string;
  readonly #domain: string;
  readonly #systemResolver: SystemResolver;
  readonly #env: Pick<Env, 'clock' | 'health' | 'log'>;
  /** The configured DNS server, and the revision at which it was last set or verified. */
  #applied: { readonly server: string; readonly revision: string } | null = null;
  /** The error of the latest attempt, or null if it had none. */
  #lastError: string | null = null;
  /** Whether the host's name servers had a zone for the domain when they last answered. */
  #isDomainTaken = false;
  #retryAtMs = 0;
  #pendingUpdate: Promise<void> | null = null;
  #withdrawal: Promise<void> | null = null;

  constructor(
    { bridge, domain }: { readonly bridge: string; readonly domain: string },
    system: SystemResolver,
    env: Pick<Env, 'clock' | 'health' | 'log'>,
  ) {
    this.#bridge = bridge;
    this.#domain = domain.replace(/\.$/, '');
    this.#systemResolver = system;
    this.#env = env;
    env.health.watch(() => this.#findProblem());
  }

  #findProblem(): Problem | null {
    if (this.#withdrawal !== null || this.#systemResolver.revision(this.#bridge) === null)
      return null;
    const effect = 'workload names do not resolve on this host';
    if (this.#lastError !== null) {
      const text = `${effect} because systemd-resolved could not be configured: ${this.#lastError}`;
      return OPERATION_FAILED.create('names/split DNS', text);
    }
    const text = `${effect} because its name servers already serve ${this.#domain}, and workloads cannot resolve the names in that zone`;
    const fix = `set dns-domain to an unused domain, such as weave.${this.#domain}, on all hosts`;
    return this.#isDomainTaken ? DOMAIN_CONFLICT.create('names/split DNS', text, fix) : null;
  }

  /**
   * Configures systemd-resolved if it lacks the settings, or if the server has changed. Call
   * this periodically. Failures are reported as a health warning and retried.
   * @param server The DNS server's address and port.
   */
  async check(server: string): Promise<void> {
    const { clock } = this.#env;
    if (this.#pendingUpdate !== null || this.#withdrawal !== null) return;
    const revision = this.#systemResolver.revision(this.#bridge);
    if (revision === null || clock.nowMs() < this.#retryAtMs) return;
    const wasApplied = server === this.#applied?.server;
    if (wasApplied && revision === this.#applied?.revision) return;
    // An attempt that fails halfway leaves neither the old nor the new settings.
    this.#applied = null;
    this.#pendingUpdate = this.#apply(server, wasApplied).then(
      () => {
        this.#lastError = null;
        if (this.#isDomainTaken) this.#retryAtMs = clock.nowMs() + ZONE_RECHECK_INTERVAL_MS;
        else this.#applied = { server, revision };
      },
      (error: unknown) => {
        this.#retryAtMs = clock.nowMs() + RETRY_INTERVAL_MS;
        this.#lastError = errorText(error).trim().replaceAll('\n', ': ');
      },
    );
    await this.#pendingUpdate;
    this.#pendingUpdate = null;
  }

  /** Removes the settings from systemd-resolved, and stops maintaining them. Never throws. */
  withdraw(): Promise<void> {
    this.#withdrawal ??= this.#revert();
    return this.#withdrawal;
  }

  /** Waits until any pending change to the systemd-resolved configuration has finished. */
  async settled(): Promise<void> {
    await (this.#withdrawal ?? this.#pendingUpdate);
  }

  async #hasSettings(server: string): Promise<boolean> {
    const read = (name: string) => this.#systemResolver.resolvectl([name, this.#bridge]);
    // `resolvectl` may omit the default port.
    const address = parseEndpoint(server)?.ip ?? server;
    return (
      (await read('domain')).includes(`~${this.#domain}`) && (await read('dns')).includes(address)
    );
  }

  async #apply(server: string, wasApplied: boolean): Promise<void> {
    // The router's own changes cause a new revision too, as do those for other links.
    if (wasApplied && (await this.#hasSettings(server))) return;
    const { log } = this.#env;
    const bridge = this.#bridge;
    const domain = this.#domain;
    // A lost query must not hide a zone that is known to exist.
    this.#isDomainTaken = (await this.#isServedElsewhere()) ?? this.#isDomainTaken;
    if (this.#isDomainTaken) return;
    // Set the DNS server address last, after the routing domains, so that systemd-resolved never
    // sends it queries for other domains.
    const settings = [
      ['domain', `~${domain}`],
      ['default-route', 'no'],
      ['dnssec', 'no'],
      ['dnsovertls', 'no'],
      // Disable LLMNR, or a workload could answer the host's multicast queries for short names.
      ['llmnr', 'no'],
      ['dns', server],
    ] as const;
    for (const [name, ...values] of settings) {
      await this.#systemResolver.resolvectl([name, bridge, ...values]);
    }
    log.info('configured split DNS in systemd-resolved', { domain, server });
  }

  /** Returns whether split DNS would hide an existing zone from this host, or null if unknown. */
  async #isServedElsewhere(): Promise<boolean | null> {
    // Unicast DNS has no zones under `local` (RFC 6762).
    if (/(^|\.)local$/.test(this.#domain)) return false;
    // Remove any earlier settings first, or the router's own DNS server would answer the query.
    await this.#systemResolver.resolvectl(['revert', this.#bridge]);
    return await this.#systemResolver.hasZone(this.#domain);
  }

  async #revert(): Promise<void> {
    await this.#pendingUpdate;
    if (this.#systemResolver.revision(this.#bridge) === null) return;
    await this.#systemResolver.resolvectl(['revert', this.#bridge]).catch((error: unknown) => {
      const fields = { error: errorText(error) };
      this.#env.log.warn('failed to remove the split DNS settings from systemd-resolved', fields);
    });
  }
}
