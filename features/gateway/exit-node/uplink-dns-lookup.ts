/**
 * Resolves peers' hostnames over the host's own uplink. Ordinary DNS queries go through the exit
 * node, so without this a host could never find an exit node whose address has changed.
 */

import { randomInt } from 'node:crypto';
import { encode, type Question, RECURSION_DESIRED } from 'dns-packet';
import { queryUpstream } from '../../../dns/io/query-upstream.ts';
import { listRawRecords, readRawAddress } from '../../../dns/parse-query.ts';
import { parseNameServers } from '../../../dns/resolv-conf.ts';
import type { HostDeps } from '../../../host/linux/host-deps.ts';
import { isDefaultRoute } from '../../../host/linux/link-state.ts';
import { WeaveError } from '../../../lib/core/errors.ts';
import { readRegularFileOrNull } from '../../../lib/core/io/edit-file.ts';
import { isIpv6, parseIpOrNull } from '../../../lib/core/ip.ts';
import { openMarkedUdpSocket } from '../../../lib/sys/socket-options.ts';
import { PEER_LOOKUP_MARK } from './exit-nft-tables.ts';

/** The host's resolv.conf, and the files in which local stub resolvers list their upstreams. */
const RESOLVER_FILES = [
  '/etc/resolv.conf',
  '/run/systemd/resolve/resolv.conf',
  '/run/NetworkManager/no-stub-resolv.conf',
  '/run/dnsmasq/resolv.conf',
];
const TIMEOUT_MS = 2000;
const RCODE_MASK = 0xf;
/** The response codes NOERROR and NXDOMAIN. After any other, the next resolver is asked. */
const FINAL_RCODES = [0, 3];

/**
 * Returns the IPv4 and IPv6 addresses of a name, or an empty list if it does not exist.
 * @throws {WeaveError} `upstream-unreachable` if no resolver answers.
 */
export async function lookUpOverUplink(name: string, deps: HostDeps): Promise<string[]> {
  return await askInTurn(listResolvers(deps), (resolver, type) => query(resolver, name, type));
}

/** Returns the first conclusive answer of the resolvers. */
export async function askInTurn(
  resolvers: Iterable<string>,
  ask: (resolver: string, type: 'A' | 'AAAA') => Promise<string[]>,
): Promise<string[]> {
  for (const resolver of resolvers) {
    const results = await Promise.allSettled([ask(resolver, 'A'), ask(resolver, 'AAAA')]);
    const answers = results.flatMap((result) =>
      result.status === 'fulfilled' ? [result.value] : [],
    );
    const addresses = answers.flat();
    // An empty answer says nothing about the address family whose query failed.
    if (addresses.length > 0 || answers.length === results.length) return addresses;
  }
  throw new WeaveError('upstream-unreachable', 'no resolver on the uplink answered');
}

/**
 * Returns the IPv4 resolvers in order of preference. A local stub is useless, because its own
 * queries are blocked. The default gateway comes last, for a stub whose upstreams are unknown.
 */
function listResolvers({ ip, netns }: HostDeps): Set<string> {
  const listed = RESOLVER_FILES.flatMap((path) =>
    parseNameServers(readRegularFileOrNull(path) ?? ''),
  ).flatMap((text) => parseIpOrNull(text) ?? []);
  const gateway = ip.routes(netns.host).find(isDefaultRoute)?.gateway ?? [];
  return new Set(
    [listed, gateway].flat().filter((address) => !isIpv6(address) && !address.startsWith('127.')),
  );
}

async function query(resolver: string, name: string, type: 'A' | 'AAAA'): Promise<string[]> {
  const response = await askResolver(
    resolver,
    { name, type },
    openMarkedUdpSocket(PEER_LOOKUP_MARK),
  );
  // Only the addresses are decoded, so that a record of another type cannot fail the lookup.
  const answers = listRawRecords(response)?.slice(0, response.readUInt16BE(6)) ?? [];
  return answers.flatMap((record) => readRawAddress(record) ?? []);
}

/**
 * Sends one query, and returns the response if it is conclusive.
 * @param socketFd An IPv4 UDP socket, which is closed afterwards.
 * @throws {WeaveError} `upstream-timeout` or `upstream-unreachable`.
 */
export async function askResolver(
  address: string,
  question: Question,
  socketFd: number,
): Promise<Buffer> {
  const message = encode({
    id: randomInt(0x1_0000),
    flags: RECURSION_DESIRED,
    questions: [question],
  });
  const response = await queryUpstream(message, {
    address,
    port: 53,
    transport: 'udp',
    timeoutMs: TIMEOUT_MS,
    signal: new AbortController().signal,
    socketFd,
  });
  if (FINAL_RCODES.includes(response.readUInt16BE(2) & RCODE_MASK)) return response;
  throw new WeaveError('upstream-unreachable', `${address} refused or failed the query`);
}
