/** Resolves a user-supplied `host[:port]` target to IP addresses for the dialer. */
import { lookup, Resolver } from 'node:dns/promises';
import { setTimeout } from 'node:timers/promises';
import { errorCode, errorText, RequestError } from '../../lib/core/errors.ts';
import {
  HOSTS_FILE,
  listManagedHostsLines,
  parseHostsLineNames,
} from '../../lib/core/etc-hosts/host-entries.ts';
import { readRegularFileOrNull } from '../../lib/core/io/edit-file.ts';
import { type Ip, isIpv6, isLinkLocal, parseIpOrNull } from '../../lib/core/ip.ts';
import { parseTargetAddress } from '../../lib/core/peer-target-address.ts';
import type { ResolvedTarget } from '../dial/configured-peers.ts';

/**
 * How long to wait for getaddrinfo, which may be busy with other names, before querying DNS
 * directly.
 */
const LOOKUP_TIMEOUT_MS = 2_000;
const SERVICES_FILE = '/etc/services';
const RESOLVER_FILE = '/etc/resolv.conf';
/** Maximum number of search domains to try. */
const MAX_DOMAINS = 6;

/** The errors of getaddrinfo and c-ares that do not say whether the name exists. */
const LOOKUP_FAILURES = new Set(['EAI_AGAIN', 'ETIMEOUT', 'ECONNREFUSED', 'ESERVFAIL', 'EREFUSED']);

/** Maximum number of addresses to use per name. */
const MAX_ADDRESSES = 16;

/** Queries DNS for the addresses of a fully qualified name. */
export type NameLookup = (name: string) => Promise<string[]>;

/**
 * Parses and resolves a target.
 * @param preferred A lookup to try before the system's resolver.
 * @throws {RequestError} With code `target-invalid`, `target-port-unknown`, `target-unresolved` (the
 *   name has no usable address) or `target-lookup-failed` (no name server gave an answer).
 */
export async function resolveTarget(
  text: string,
  preferred: NameLookup | null = null,
): Promise<ResolvedTarget> {
  const target = parseTargetAddress(text);
  const { ip, host, port } = target;
  const ips = ip === null ? await resolveHost(host, preferred) : [ip];
  return { text: target.text, ips, port: port === null ? null : resolvePort(port) };
}

async function resolveHost(host: string, preferred: NameLookup | null): Promise<readonly Ip[]> {
  const addresses = await lookUp(host, preferred).catch((error: unknown) => {
    const [first = error] = error instanceof AggregateError ? error.errors : [];
    const code = LOOKUP_FAILURES.has(errorCode(first))
      ? 'target-lookup-failed'
      : 'target-unresolved';
    throw new RequestError(code, `lookup ${host}: ${lookupText(first)}`);
  });
  const found = sortAddressesForDialling(addresses);
  if (found.length > 0) return found;
  throw new RequestError('target-unresolved', `lookup ${host}: no such host`);
}

async function lookUp(host: string, preferred: NameLookup | null): Promise<readonly string[]> {
  const name = host.toLowerCase();
  const text = readRegularFileOrNull(HOSTS_FILE) ?? '';
  const lines = text.toLowerCase().includes(name) ? text.split('\n') : [];
  const named = lines.filter((line) => parseHostsLineNames(line.toLowerCase()).includes(name));
  const overlayAddresses = listManagedHostsLines(named.join('\n')).map(addressIn);
  const given = named.map(addressIn).filter((address) => !overlayAddresses.includes(address));
  const directly = async () =>
    given.length > 0 ? given : await searchDomains(host, preferred ?? queryNameServers);
  if (overlayAddresses.length > 0) {
    // Bypass getaddrinfo, which would return the overlay address that this router added to
    // /etc/hosts.
    const outside = (await directly().catch(() => [])).filter(
      (address) => !overlayAddresses.includes(address),
    );
    if (outside.length > 0) return outside;
    throw new Error(
      "the peer's host name resolves only to an overlay address; use the peer's underlay address instead",
    );
  }
  const first = preferred === null ? [] : await directly().catch(() => []);
  if (first.length > 0) return first;
  const bySystem = lookup(host, { all: true }).then((all) => all.map(({ address }) => address));
  const found = await Promise.race([bySystem, setTimeout(LOOKUP_TIMEOUT_MS, null, { ref: false })]);
  return found ?? (await Promise.any([bySystem, directly()]));
}

const addressIn = (line: string): string => line.trim().split(/\s/)[0] ?? '';

/** Looks up a name with and without each search domain. Source: resolv.conf(5). */
async function searchDomains(host: string, query: NameLookup): Promise<string[]> {
  const lists = (readRegularFileOrNull(RESOLVER_FILE) ?? '').match(
    /(?<=^(search|domain)[ \t]).*/gm,
  );
  const domains = lists?.at(-1)?.match(/\S+/g)?.slice(0, MAX_DOMAINS) ?? [];
  const longer = domains.map((domain) => `${host}.${domain}`);
  let failure: unknown;
  for (const name of host.includes('.') ? [host, ...longer] : [...longer, host]) {
    try {
      const found = await query(name);
      if (found.length > 0) return found;
    } catch (error) {
      failure = error;
    }
  }
  throw failure;
}

/**
 * Queries the DNS servers directly, bypassing getaddrinfo. Node.js runs only two getaddrinfo calls
 * at a time, so two unanswered lookups would block all others.
 */
async function queryNameServers(name: string): Promise<string[]> {
  const resolver = new Resolver({ timeout: LOOKUP_TIMEOUT_MS, tries: 2 });
  const answers = await Promise.allSettled([resolver.resolve6(name), resolver.resolve4(name)]);
  const found = answers.flatMap((answer) => (answer.status === 'fulfilled' ? answer.value : []));
  if (found.length > 0) return found;
  throw answers.find((answer) => answer.status === 'rejected')?.reason;
}

/**
 * Interleaves IPv6 and IPv4 addresses, IPv6 first (RFC 8305). Addresses are sorted, because
 * resolvers return them in varying order. Link-local IPv6 addresses are dropped, because they are
 * ambiguous without an interface.
 */
export function sortAddressesForDialling(addresses: readonly string[]): readonly Ip[] {
  const found = new Set(addresses.map(parseIpOrNull).filter((ip) => ip !== null));
  const usable = [...found].filter((ip) => !isIpv6(ip) || !isLinkLocal({ address: ip })).sort();
  const ipv6 = usable.filter(isIpv6);
  const ipv4 = usable.filter((ip) => !isIpv6(ip));
  const turns = Array.from({ length: Math.max(ipv6.length, ipv4.length) }, (_, i) => i);
  return turns
    .flatMap((i) => [ipv6[i], ipv4[i]])
    .filter((ip) => ip !== undefined)
    .slice(0, MAX_ADDRESSES);
}

function lookupText(error: unknown): string {
  const code = errorCode(error);
  if (code === 'ENOTFOUND' || code === 'ENODATA') return 'no such host';
  if (code === 'EAI_AGAIN') return 'temporary failure in name resolution';
  return errorText(error);
}

/** Parses a port number, or looks up a TCP service name in /etc/services. */
function resolvePort(port: string): number {
  if (/^\d+$/.test(port)) return Number(port);
  const table = readRegularFileOrNull(SERVICES_FILE) ?? '';
  for (const line of table.split('\n')) {
    const [name, value, ...aliases] = line.replace(/#.*/, '').trim().split(/\s+/);
    const [number, protocol] = (value ?? '').split('/');
    if (protocol === 'tcp' && [name, ...aliases].includes(port)) return Number(number);
  }
  throw new RequestError('target-port-unknown', `lookup tcp/${port}: unknown port`);
}
