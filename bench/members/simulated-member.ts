/** Defines the identity, addresses, names and signed records of each simulated member. */

import { createHash } from 'node:crypto';
import { encodeDnsNameEntries } from '../../dns/name-replicator.ts';
import { ByteWriter, encodeUtf8 } from '../../lib/core/bytes.ts';
import { HOST_DNS_PSEUDO_CONTAINER_ID } from '../../lib/core/containers.ts';
import { HostKey } from '../../lib/core/crypto/host-key.ts';
import { readPackageVersion } from '../../lib/core/io/package-file.ts';
import type { Ip } from '../../lib/core/ip.ts';
import { formatIpv4, type Ipv4 } from '../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { encodeNatCandidates } from '../../mesh/pair/nat-candidates.ts';
import {
  HOST_RECORD_TYPE,
  type SignedRecord,
  signRecord,
} from '../../mesh/records/signed-record.ts';

export const MEMBER_UNDERLAY = '198.18.0.0/16';
export const MEMBER_PORT = 6783;
export const ALLOCATION_CIDR = '10.32.0.0/12';
export const ALLOCATION_RANGE = { start: 0x0a20_0000 as Ipv4, end: 0x0a30_0000 } as const;
export const ADDRESSES_PER_MEMBER = 100;
export const NAMES_PER_MEMBER = 5;
/** The number of members, from the first on, whose `app` and `db` workloads have a rule. */
export const DATABASE_RULES = 49;
/**
 * The access rules of the simulated network. The first rule lets every workload named `web` reach
 * the host of the router under test.
 */
export const RULES = [
  'web [host1]:22/TCP',
  ...Array.from({ length: DATABASE_RULES }, (_, index) => `app-${index} [db-${index}]:5432/TCP`),
];
/** The index of the member that the benchmark removes. It has a `web` workload. */
export const REMOVED_MEMBER = 10;

export interface SimulatedMember {
  readonly index: number;
  readonly name: PeerName;
  readonly nickname: string;
  readonly uid: bigint;
  readonly shortId: number;
  readonly underlayIp: string;
  readonly hostKey: HostKey;
}

const VERSION = readPackageVersion(import.meta.url);

const hash = (text: string): Buffer => createHash('sha256').update(text).digest();

export function createMember(index: number): SimulatedMember {
  const seed = hash(`member ${index}`);
  return {
    index,
    // Use a high peer name. The peer with the lower name dials, so the router under test opens
    // every connection.
    name: (0x8200_0000_0000 + seed.readUIntBE(0, 5)) as PeerName,
    nickname: `member${index}`,
    uid: seed.readBigUInt64BE(8) | 1n,
    shortId: index % 4096,
    underlayIp: `198.18.${Math.floor(index / 250)}.${1 + (index % 250)}`,
    hostKey: new HostKey(seed),
  };
}

/** Returns the first address of the range that a member owns. */
export const firstAddressOf = (index: number): Ipv4 =>
  (ALLOCATION_RANGE.start + index * ADDRESSES_PER_MEMBER) as Ipv4;

/**
 * Returns the DNS names and addresses of a member's host and workloads. Every tenth member has a
 * workload named `web`.
 */
export function listNamesOf(index: number): { hostname: string; address: string }[] {
  const workloads = ['app', 'db', 'cache'].map((kind) => `${kind}-${index}`);
  const labels = [`member${index}`, ...workloads, index % 10 === 0 ? 'web' : `job-${index}`];
  return labels.map((label, offset) => ({
    hostname: `${label}.weave.local.`,
    address: formatIpv4((firstAddressOf(index) + 1 + offset) as Ipv4),
  }));
}

/** Creates and signs the records that a real router would publish for this simulated member. */
export function signRecordsOf(
  member: SimulatedMember,
  neighbours: Iterable<PeerName>,
): SignedRecord[] {
  const { name: origin, index, uid, hostKey } = member;
  const names = listNamesOf(index).map(({ hostname, address }, offset) => ({
    hostname,
    origin,
    containerId: offset === 0 ? HOST_DNS_PSEUDO_CONTAINER_ID : hash(address).toString('hex'),
    type: 'A' as const,
    data: address,
    version: 1,
    tombstone: 0,
  }));
  const roundTrips = new ByteWriter();
  for (const neighbour of neighbours) roundTrips.u48be(neighbour).u8(10);
  const facts = new ByteWriter().u48be(Math.floor(Date.now() / 1000)).bytes(encodeUtf8(VERSION));
  const endpoint = { ip: member.underlayIp as Ip, port: MEMBER_PORT };
  const endpoints = [true, false].map((isObserved) => ({ ...endpoint, isObserved }));
  const contents = [
    [HOST_RECORD_TYPE.host, new ByteWriter().u64be(uid).u8(0).finish()],
    [HOST_RECORD_TYPE.facts, facts.finish()],
    [HOST_RECORD_TYPE.names, encodeDnsNameEntries(names)],
    [HOST_RECORD_TYPE.roundTrips, roundTrips.finish()],
    [HOST_RECORD_TYPE.endpoints, encodeNatCandidates(endpoints)],
  ] as const;
  return contents.map(([recordType, content]) => {
    const record = { origin, recordType, number: 0, version: Date.now(), content };
    return { ...record, signature: signRecord(hostKey, record) };
  });
}
