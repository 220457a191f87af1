/**
 * Checks the IPAM invariants between hosts that can reach each other:
 * - A host never allocates an address that a reachable host uses.
 * - No two hosts allocate from overlapping ranges.
 * - Both hosts report an earlier duplicate within 30 seconds, and for as long as it exists.
 *
 * Legacy peers do not check before allocating, so their duplicates only need to be reported by the
 * v3 peer.
 */
import assert from 'node:assert/strict';
import type { IpamStatus } from '../../../ipam/allocator-types.ts';
import { formatIpv4, formatIpv4Cidr, type Ipv4 } from '../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { IpamHost } from './ipam-host.ts';

const SHOWN_WITHIN_MS = 30_000;

interface Contact {
  readonly a: IpamHost;
  readonly b: IpamHost;
  /**
   * Permitted duplicate addresses and when each appeared. They either predate the connection or
   * were allocated by a legacy peer.
   */
  readonly knownDuplicates: Map<Ipv4, number>;
}

export class IpamInvariantChecker {
  readonly #contacts = new Map<string, Contact>();
  readonly #ids = new Map<IpamHost, number>();
  readonly #isLegacy: (name: PeerName) => boolean;

  constructor(isLegacy: (name: PeerName) => boolean) {
    this.#isLegacy = isLegacy;
  }

  /**
   * Updates the set of connected pairs. Call this whenever a host starts or stops, or reachability
   * changes.
   */
  update(hosts: readonly IpamHost[], nowMs: number, inContact: ReachabilityCheck): void {
    const current = new Set<string>();
    for (const [i, a] of hosts.entries()) {
      for (const b of hosts.slice(i + 1)) {
        if (!inContact(a, b)) continue;
        const key = `${this.#idOf(a)} ${this.#idOf(b)}`;
        current.add(key);
        if (this.#contacts.has(key)) continue;
        const shared = [...a.workloads.keys()].filter((address) => b.workloads.has(address));
        const knownDuplicates = new Map(shared.map((address) => [address, nowMs]));
        this.#contacts.set(key, { a, b, knownDuplicates });
      }
    }
    for (const key of this.#contacts.keys()) if (!current.has(key)) this.#contacts.delete(key);
  }

  /** Resets the tracking for a host that has restarted or resumed from a stall. */
  forget(host: IpamHost): void {
    for (const [key, { a, b }] of this.#contacts) {
      if (a === host || b === host) this.#contacts.delete(key);
    }
  }

  /** Asserts that no reachable host uses the address that `host` is allocating. */
  checkGrant(host: IpamHost, address: Ipv4, nowMs: number): void {
    for (const { a, b, knownDuplicates } of this.#contacts.values()) {
      if (a !== host && b !== host) continue;
      const other = a === host ? b : a;
      if (!other.isUp) continue;
      if (this.#isLegacy(host.name)) {
        if (other.workloads.has(address)) knownDuplicates.set(address, nowMs);
        continue;
      }
      const text = `was allocated by host${host.name} while host${other.name} uses it`;
      assert.ok(!other.workloads.has(address), `${formatIpv4(address)} ${text}`);
    }
  }

  check(nowMs: number, statusOf: (host: IpamHost) => IpamStatus): void {
    for (const contact of this.#contacts.values()) {
      const { a, b, knownDuplicates } = contact;
      if (!a.isUp || !b.isUp || a.isSuspended || b.isSuspended) continue;
      const seenByA = statusOf(a);
      const seenByB = statusOf(b);
      const legacyHosts = [a, b].filter(({ name }) => this.#isLegacy(name));
      // Hosts with different allocation ranges do not merge their rings, so skip the overlap check
      // for them.
      const isOneRange = formatIpv4Cidr(seenByA.universe) === formatIpv4Cidr(seenByB.universe);
      const isSettled = isOneRange && seenByA.pauseReason === null && seenByB.pauseReason === null;
      if (isSettled && legacyHosts.length === 0) checkRanges(a, seenByA, b, seenByB);
      for (const address of a.workloads.keys()) {
        if (!b.workloads.has(address)) continue;
        const what = `${formatIpv4(address)} is in use at host${a.name} and host${b.name}`;
        const sinceMs = knownDuplicates.get(address);
        assert.ok(sinceMs !== undefined, `${what}; the duplicate arose after they connected`);
        if (nowMs - sinceMs <= SHOWN_WITHIN_MS) continue;
        const isShownBy = (seen: IpamStatus, range: IpamHost, other: IpamHost): boolean =>
          legacyHosts.includes(range) || isShown(seen, address, other);
        assert.ok(isShownBy(seenByA, a, b), `${what}, not reported by the first host`);
        assert.ok(isShownBy(seenByB, b, a), `${what}, not reported by the second host`);
      }
    }
  }

  #idOf(host: IpamHost): number {
    return this.#ids.getOrInsert(host, this.#ids.size);
  }
}

export type ReachabilityCheck = (a: IpamHost, b: IpamHost) => boolean;

const isShown = (status: IpamStatus, address: Ipv4, other: IpamHost): boolean =>
  status.duplicates.some((d) => d.cidr.address === address && d.peer === other.name);

function checkRanges(a: IpamHost, seenByA: IpamStatus, b: IpamHost, seenByB: IpamStatus): void {
  for (const range of a.ownRanges(seenByA)) {
    for (const two of b.ownRanges(seenByB)) {
      const start = Math.max(range.start, two.start);
      const who = `host${a.name} and host${b.name}`;
      const isApart = start >= Math.min(range.end, two.end);
      assert.ok(isApart, `ranges overlap at ${formatIpv4(start as Ipv4)}: ${who}`);
    }
  }
}
