/**
 * Decides how the API proxy rewrites a container creation request: its DNS settings, its hostname,
 * and the Docker networks that it joins. The engine sets those networks up before the container's
 * process starts. Unknown fields are preserved.
 * Source: docs/reference/docker.md 3 "Which containers", "Create".
 */

import { type Cidr, cidrsOverlap, formatCidr, isIpv6, networkOf } from '../core/ip.js';
import { toIpv4Cidr } from '../core/ipv4.js';
import { isAlignedToPrefix } from '../ipam/space/range.js';
import { parseAddressArguments } from '../workloads/addresses/address-arguments.js';
import { replaceAllGoStyle } from '../workloads/names/go-regexp.js';
import type { ContainerNamingRules } from '../workloads/names/options.js';

export type JsonObject = Readonly<Record<string, unknown>>;

export interface ContainerRewriteOptions {
  /**
   * Whether to attach containers to the overlay even if they don't set the WEAVE_CIDR environment
   * variable.
   */
  readonly isDefault: boolean;
  readonly defaultSubnet: Cidr;
  /**
   * The DNS settings to apply, or null to leave the container's DNS settings and hostname
   * unchanged.
   */
  readonly dns: {
    readonly address: string;
    /** The DNS domain, without a trailing dot. */
    readonly domain: string;
    readonly naming: ContainerNamingRules;
  } | null;
}

/** A Docker network to which a new container is connected. */
export interface DockerNetworkAttachment {
  readonly network: string;
  /** The subnet to use if the network has to be created, or null for the default subnet. */
  readonly subnet: string | null;
  /** The address to assign, or null to allocate one. */
  readonly address: string | null;
}

export interface ContainerCreatePlan {
  readonly body: JsonObject;
  readonly connections: readonly DockerNetworkAttachment[];
  /**
   * Addresses in WEAVE_CIDR that cannot be assigned through a Docker network, such as IPv6
   * addresses. The router assigns them itself after the container has started.
   */
  readonly later: readonly string[];
}

/** The maximum length of a hostname on Linux (HOST_NAME_MAX). */
const MAX_HOST_NAME = 64;
const VARIABLE = 'WEAVE_CIDR=';
const DEFAULT_NETWORK = 'weave';
/**
 * The network mode that disables networking. Docker cannot connect such a container to any network.
 */
const NO_NETWORK = 'none';
/**
 * The maximum prefix length of a Docker network's subnet. A smaller subnet would have no usable
 * host addresses.
 */
const MAX_PREFIX = 30;

/**
 * Plans the changes to a container creation request. Returns null if the container should not be
 * attached.
 * @param name The container's name, or an empty string if the engine will generate one.
 * @throws {WeaveError} If WEAVE_CIDR is invalid.
 */
export function planContainerCreate(
  body: JsonObject,
  name: string,
  rules: ContainerRewriteOptions,
): ContainerCreatePlan | null {
  const mode = asString(asObject(body['HostConfig'])['NetworkMode']);
  const addressArgs = parseWeaveCidrVariable(asStringList(body['Env']), mode, rules.isDefault);
  if (addressArgs === null) return null;
  const { connections, later } = planConnections(addressArgs, mode, rules.defaultSubnet);
  return { body: withNames(body, name, rules), connections, later };
}

/**
 * Splits a container's WEAVE_CIDR environment variable into a list of addresses, which use the same
 * syntax as the arguments of `weave attach`. Returns null if the container should not be attached
 * to the overlay.
 * @param mode The container's Docker network mode.
 */
export function parseWeaveCidrVariable(
  env: readonly string[],
  mode: string,
  isDefault: boolean,
): readonly string[] | null {
  if (!['', 'default', 'bridge', NO_NETWORK].includes(mode)) return null;
  const given = env.findLast((line) => line.startsWith(VARIABLE));
  const value = given?.slice(VARIABLE.length).trim();
  if (value === NO_NETWORK || (value === undefined && !isDefault)) return null;
  return (value ?? '').split(/\s+/).filter((arg) => arg !== '');
}

function planConnections(addressArgs: readonly string[], mode: string, defaultSubnet: Cidr) {
  const connections: DockerNetworkAttachment[] = [];
  const subnets: Cidr[] = [];
  const later: string[] = [];
  for (const argument of parseAddressArguments(addressArgs)) {
    const isAny = argument.kind === 'any';
    const subnet = isAny ? (argument.subnet ?? defaultSubnet) : networkOf(argument.cidr);
    const isDefault = formatCidr(subnet) === formatCidr(defaultSubnet);
    const shown = formatCidr(subnet);
    const network = isDefault ? DEFAULT_NETWORK : `weave-${shown.replace('/', '-')}`;
    // Only a valid IPv4 subnet can become a Docker network, because the plugin does not allocate
    // IPv6 addresses.
    const isPossible =
      !isIpv6(subnet.address) &&
      isAlignedToPrefix(toIpv4Cidr(subnet)) &&
      subnet.prefixLength <= MAX_PREFIX;
    // Docker cannot connect a container to networks with overlapping subnets.
    const isFree = !subnets.some((other) => cidrsOverlap(subnet, other));
    if (mode === NO_NETWORK || !isPossible || !isFree) {
      later.push(isAny ? `net:${shown}` : formatCidr(argument.cidr));
      continue;
    }
    const address = isAny ? null : argument.cidr.address;
    connections.push({ network, subnet: isDefault ? null : shown, address });
    subnets.push(subnet);
  }
  return { connections, later };
}

function withNames(body: JsonObject, name: string, rules: ContainerRewriteOptions): JsonObject {
  const { dns } = rules;
  if (dns === null) return body;
  const { label, match, replacement } = dns.naming;
  const labelled = label === null ? '' : asString(asObject(body['Labels'])[label]);
  const base = labelled === '' ? name : labelled;
  const derived = replaceAllGoStyle(base, match, replacement);
  const isShort = derived.length + 1 + dns.domain.length <= MAX_HOST_NAME;
  const isNamed = asString(body['Hostname']) === '' && derived !== '' && isShort;
  return {
    ...body,
    ...(isNamed ? { Hostname: derived, Domainname: dns.domain } : {}),
    HostConfig: withDns(asObject(body['HostConfig']), derived !== '', rules),
  };
}

/**
 * Returns the fully qualified hostname of a new container. If the request sets no hostname, the
 * short container ID is used, as Docker does. Returns null if the user has already defined an
 * address for that name with `--add-host`.
 */
export function getContainerFqdn(body: JsonObject, id: string): string | null {
  const host = asString(body['Hostname']) || id.slice(0, 12);
  const name = [host, asString(body['Domainname'])].filter((part) => part !== '').join('.');
  const given = asStringList(asObject(body['HostConfig'])['ExtraHosts']);
  const isGiven = [name, host].some((candidate) =>
    given.some((line) => /^[^:=]*/.exec(line)?.[0] === candidate),
  );
  return isGiven ? null : name;
}

/**
 * Adds the router's DNS server to a container's HostConfig. If the request sets no search domains,
 * an unnamed container gets the overlay's DNS domain. A named container gets no search domain,
 * because its resolver derives one from the hostname.
 */
function withDns(
  hostConfig: JsonObject,
  hasName: boolean,
  { dns }: ContainerRewriteOptions,
): JsonObject {
  if (dns === null) return hostConfig;
  const search = asStringList(hostConfig['DnsSearch']);
  return {
    ...hostConfig,
    Dns: [...asStringList(hostConfig['Dns']), dns.address],
    DnsSearch: search.length > 0 ? search : [hasName ? '.' : dns.domain],
  };
}

const asString = (value: unknown): string => (typeof value === 'string' ? value : '');
const asObject = (value: unknown): JsonObject =>
  typeof value === 'object' && value !== null && !Array.isArray(value) ? (value as JsonObject) : {};
const asStringList = (value: unknown): readonly string[] =>
  Array.isArray(value) ? value.filter((item) => typeof item === 'string') : [];
