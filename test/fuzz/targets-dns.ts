/** Fuzzes DNS queries, DNS gossip, resolv.conf parsing, and the records for rules and routes. */

import { decode, encode } from 'dns-packet';
import {
  classifyDnsQuery,
  createDnsErrorResponse,
  encodeDnsResponse,
  getMaxDnsResponseBytes,
} from '../../dns/build-response.ts';
import { nameserverGossipCodec } from '../../dns/legacy/gossip-codec.ts';
import { DnsGossipUpdate } from '../../dns/legacy/nameserver-gossip-channel.ts';
import { LocalDnsZone } from '../../dns/local-zone.ts';
import { DnsNameRegistry } from '../../dns/name-registry.ts';
import { decodeDnsNameEntries, encodeDnsNameEntries } from '../../dns/name-replicator.ts';
import { isNameServerAddress, parseNameServers } from '../../dns/resolv-conf.ts';
import { decodeRouteRecord } from '../../features/gateway/route-record.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import { parseCidr } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { SeededRandom } from '../sim/world/seeded-random.ts';
import type { FuzzTarget } from './target.ts';

const SELF = 1 as PeerName;

/** Creates a name table. `isGone` reports whether peer 11 has left the mesh. */
function newNames(isGone: () => boolean = () => false): DnsNameRegistry {
  return new DnsNameRegistry(
    { localPeer: SELF, domain: 'weave.local.' },
    {
      clock: { nowMs: () => 0, wallMs: () => 1_700_000_000_000 },
      isKnownPeer: (name) => name < (isGone() ? 11 : 12),
      warn: () => {},
    },
  );
}

function queryTarget(): FuzzTarget {
  const names = newNames();
  const add = (name: string, type: 'A' | 'AAAA' | 'CNAME' | 'SRV', data: string) =>
    names.register(name, 'c', { type, data });
  for (let i = 0; i < 40; i++) add('many.weave.local.', 'A', `10.32.0.${i}`);
  add('six.weave.local.', 'AAAA', 'fd00::6');
  add('alias.weave.local.', 'CNAME', 'many.weave.local.');
  add('circle.weave.local.', 'CNAME', 'circle.weave.local.');
  add('_http._tcp.weave.local.', 'SRV', '10 60 80 many.weave.local.');
  const random = new SeededRandom(1);
  const network = parseCidr('10.32.0.0/16');
  const zone = new LocalDnsZone(
    { domain: 'weave.local.', ttlSeconds: 1 },
    { nameTable: names.table, overlayNetworks: () => [network] },
  );
  return {
    name: 'dns-query',
    seeds: querySeeds(),
    run(input) {
      const query = Buffer.from(input);
      const verdict = classifyDnsQuery(query, zone, () => false);
      if (verdict.kind === 'drop') return;
      const isError = verdict.kind === 'forward' || verdict.isError;
      const content =
        verdict.kind === 'forward' ? createDnsErrorResponse('SERVFAIL') : verdict.content;
      for (const transport of ['udp', 'tcp'] as const) {
        const limit = getMaxDnsResponseBytes(verdict.query, transport);
        const answer = encodeDnsResponse(verdict.query, content, limit, random);
        if (answer.length > limit) throw new Error(`${answer.length} bytes for ${limit}`);
        // An error response may exceed the query's size only by an 11-byte OPT record.
        if (isError && answer.length > query.length + 11)
          throw new Error('the error response is larger than the query');
        const { id, flag_qr: isResponse } = decode(answer);
        if (id !== query.readUInt16BE(0) || !isResponse)
          throw new Error('the response does not match the query');
      }
    },
  };
}

/** Returns valid DNS queries for local and external names. */
export function querySeeds(): Uint8Array[] {
  const names = ['many', 'six', 'alias', 'circle', '_http._tcp', 'nope'].map(
    (name) => `${name}.weave.local`,
  );
  const all = [...names, 'many', '.', 'www.example', '7.0.32.10.in-addr.arpa', '6.ip6.arpa'];
  const opt = {
    type: 'OPT' as const,
    name: '.',
    udpPayloadSize: 4096,
    flags: 0,
    options: [],
    extendedRcode: 0,
    ednsVersion: 0,
    flag_do: false,
  };
  // `dns-packet` cannot encode this query, whose additional record has two compression pointers.
  const compressed = Buffer.from(
    '000101000001000000000001016101610000010001c00c00050001000000000002c00c',
    'hex',
  );
  const plain = all.flatMap((name) =>
    (['A', 'AAAA', 'SRV', 'PTR', 'NULL'] as const).map((type, i) =>
      encode({
        type: 'query',
        id: 4711,
        flags: 0x0100,
        questions: [{ name, type }],
        additionals: i % 2 === 0 ? [] : [opt],
      }),
    ),
  );
  return [...plain, compressed];
}

/** Returns a target that processes a DNS gossip message and checks the resulting name table. */
function gossipTarget(seeds: Uint8Array[]): FuzzTarget {
  return {
    name: 'dns-gossip-nameserver',
    seeds,
    run(input) {
      let isGone = false;
      const names = newNames(() => isGone);
      names.onBroadcast = (entries) => void new DnsGossipUpdate(entries, 0).encode();
      names.register('mine.weave.local.', 'c', { type: 'A', data: '10.0.0.1' });
      try {
        const result = names.handleGossip(nameserverGossipCodec.decode(input), 0);
        if (result === null) return;
        const news = new DnsGossipUpdate(result.relayed, 0).merge(
          new DnsGossipUpdate(result.news, 1),
        );
        for (const payload of news.encode()) nameserverGossipCodec.decode(payload);
      } catch (error) {
        if (!(error instanceof DecodeError)) throw error;
      }
      names.handleTimeout(1000);
      isGone = true;
      names.handlePeerGone(11 as PeerName, 1000);
      names.handleTimeout(20_000);
      if (names.listLocalEntries().length !== 1)
        throw new Error('a remote peer changed the local names');
      if (names.table.hasEntriesOf(11 as PeerName))
        throw new Error('a departed peer still has names');
    },
  };
}

const entry = (origin: number, data: string, tombstone = 0) => ({
  hostname: 'Web.weave.local.',
  origin: origin as PeerName,
  containerId: 'c1',
  version: 3,
  tombstone,
  data,
});

const addressSeeds = [
  nameserverGossipCodec.encode({
    timestamp: 1_700_000_000,
    entries: [
      { ...entry(11, '10.32.0.1'), type: 'A' },
      { ...entry(1, '10.32.0.2'), type: 'A' },
      { ...entry(99, '10.32.0.3', 1_699_999_000), type: 'A' },
    ],
  }),
];
/** Fuzzes the decoding of replicated DNS name records. */
const pages: FuzzTarget = {
  name: 'dns-pages',
  seeds: [
    encodeDnsNameEntries([
      { ...entry(11, 'fd00::1'), type: 'AAAA' },
      { ...entry(11, '10 60 80 web.weave.local.'), type: 'SRV', containerId: 'ab'.repeat(32) },
    ]),
    encodeDnsNameEntries([{ ...entry(1, 'web.weave.local.'), type: 'CNAME' }]),
  ],
  run(input) {
    const names = newNames();
    try {
      names.replaceEntriesOf(11 as PeerName, decodeDnsNameEntries(input, 11 as PeerName));
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
    }
    names.handleTimeout(1000);
  },
};

const resolvConf: FuzzTarget = {
  name: 'dns-resolv-conf',
  seeds: [Buffer.from('# x\noptions trust-ad ndots:5\nnameserver fe80::1%eth0\nsearch a b\n')],
  run(input) {
    const servers = parseNameServers(Buffer.from(input).toString());
    if (servers.length > 16) throw new Error('too many servers');
    servers.forEach(isNameServerAddress);
  },
};

const routeRecords: FuzzTarget = {
  name: 'routes',
  seeds: [
    Buffer.from(
      '{"addresses":["10.32.0.1"],"offers":[{"network":"192.168.1.0/24","rank":1,"site":null,"sameLan":[],"isActive":true,"nic":null,"probeTargets":[]}],"locallyRouted":[],"unreachable":[],"notAccepted":[],"isForwarding":true}',
    ),
  ],
  run(input) {
    try {
      decodeRouteRecord(input);
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
    }
  },
};

export const targets: FuzzTarget[] = [
  queryTarget(),
  gossipTarget(addressSeeds),
  pages,
  resolvConf,
  routeRecords,
];
