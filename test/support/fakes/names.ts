/**
 * Fake DNS service for API tests. It has a real name table, but no DNS server or container engine.
 */

import { type DnsEntryFilter, DnsNameRegistry } from '../../../dns/name-registry.ts';
import type { DnsRecordData } from '../../../dns/record-data.ts';
import type { DnsStatusReport } from '../../../lib/api/status-report.ts';
import { parsePeerName } from '../../../lib/core/peer-name.ts';
import { buildDnsReport } from '../../../workloads/names/dns-report.ts';

const NOW_S = 1_795_380_805;

export class FakeNames {
  readonly names = new DnsNameRegistry(
    { localPeer: parsePeerName('82:00:00:00:00:01'), domain: 'weave.local.' },
    {
      clock: { nowMs: () => 0, wallMs: () => NOW_S * 1000 },
      isKnownPeer: () => true,
      warn: () => {},
    },
  );
  readonly server = { address: () => '127.0.0.1', addressAndPort: () => '127.0.0.1:5353' };
  readonly domain = 'weave.local.';
  /** IDs of the containers that were registered with `check-alive`. */
  readonly checked: string[] = [];

  async add(
    containerId: string,
    record: DnsRecordData,
    name: string | null,
    { checkAlive }: { readonly checkAlive: boolean },
  ): Promise<boolean> {
    if (checkAlive) this.checked.push(containerId);
    const hostname = name ?? (checkAlive ? `${containerId}.${this.domain}` : null);
    if (hostname === null || !this.names.isInLocalDomain(hostname)) return false;
    return this.names.detectChange(() => this.names.register(hostname, containerId, record));
  }

  async remove(filter: DnsEntryFilter): Promise<boolean> {
    return this.names.remove(filter).length > 0;
  }

  list() {
    return [...this.names.table.all()];
  }

  report(): DnsStatusReport {
    const counts = {
      queries: [],
      drops: {} as never,
      upstreamFailures: {} as never,
      forwarded: 0,
    };
    return buildDnsReport({
      domain: this.domain,
      ttlSeconds: 1,
      address: this.server.addressAndPort(),
      listEntries: () => [...this.list()],
      liveEntries: this.list().filter(({ tombstone }) => tombstone === 0).length,
      tombstones: 0,
      counters: {},
      server: {
        upstreams: [],
        addresses: [],
        failures: [],
        loops: [],
        silent: [],
        emptyResolvConf: null,
        counts,
      },
    });
  }

  /** Returns the local records as sorted `name data container` lines. */
  live(): string[] {
    return this.names
      .listLocalEntries()
      .map(({ hostname, data, containerId }) => `${hostname} ${data} ${containerId}`)
      .sort();
  }
}
