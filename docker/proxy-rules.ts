/**
 * What the API proxy changes of a request for a new container: its name service, its host name, and
 * the Docker networks it is connected with, which the engine then sets up before the program of the
 * container runs. Unknown fields stay as they are.
 * Source: docs/reference/docker.md 3 "Which containers", "Create".
 */

import { type Cidr, formatCidr, isIpv6, networkOf, overlaps } from '../core/ip.js';
import { toIpv4Cidr } from '../core/ipv4.js';
import { isSubnet } from '../ipam/space/range.js';
import { parseAddressArguments } from '../workloads/addresses/address-arguments.js';
import { replaceAllGo } from '../workloads/names/go-regexp.js';
import type { ContainerNaming } from '../workloads/names/options.js';

export type Json = Readonly<Record<string, unknown>>;

export interface ProxyRules {
  /** Containers without the variable WEAVE_CIDR take part. */
  readonly isDefault: boolean;
  readonly defaultSubnet: Cidr;
  /** null: names are left alone. */
  readonly dns: {
    readonly address: string;
    /** Without a final dot. */
    readonly domain: string;
    readonly naming: ContainerNaming;
  } | null;
}

/** A Docker network that a new container is connected with. */
export interface Connection {
  readonly network: string;
  /** null: the default one, which only `docker network prune` can have removed. */
  readonly subnet: string | null;
  /** null: any. */
  readonly address: string | null;
}

export interface CreatePlan {
  readonly body: Json;
  readonly connections: readonly Connection[];
  /** Addresses that no Docker network can have; attached when the container has started. */
  readonly later: readonly string[];
}

/** HOST_NAME_MAX of Linux. */
const MAX_HOST_NAME = 64;
const VARIABLE = 'WEAVE_CIDR=';
const DEFAULT_NETWORK = 'weave';
/** Without a network of its own in Docker, a container can be connected with no other. */
const NO_NETWORK = 'none';
/** Smaller ones have no addresses for workloads. */
const MAX_PREFIX = 30;

/**
 * @param name of the container, empty if the engine is to choose one.
 * @returns null if the container is left alone. @throws {WeaveError} for a wrong WEAVE_CIDR
 */
export function planCreate(body: Json, name: string, rules: ProxyRules): CreatePlan | null {
  const mode = text(object(body['HostConfig'])['NetworkMode']);
  const words = wantedAddresses(texts(body['Env']), mode, rules.isDefault);
  if (words === null) return null;
  const { connections, later } = planConnections(words, mode, rules.defaultSubnet);
  return { body: withNames(body, name, rules), connections, later };
}

/**
 * @param env of the container. @param mode its network in Docker.
 * @returns as for `weave attach`; null: the container is left alone.
 */
export function wantedAddresses(
  env: readonly string[],
  mode: string,
  isDefault: boolean,
): readonly string[] | null {
  if (!['', 'default', 'bridge', NO_NETWORK].includes(mode)) return null;
  const given = env.findLast((line) => line.startsWith(VARIABLE));
  const value = given?.slice(VARIABLE.length).trim();
  if (value === NO_NETWORK || (value === undefined && !isDefault)) return null;
  return (value ?? '').split(/\s+/).filter((word) => word !== '');
}

function planConnections(words: readonly string[], mode: string, defaultSubnet: Cidr) {
  const connections: Connection[] = [];
  const subnets: Cidr[] = [];
  const later: string[] = [];
  for (const argument of parseAddressArguments(words)) {
    const isAny = argument.kind === 'any';
    const subnet = isAny ? (argument.subnet ?? defaultSubnet) : networkOf(argument.cidr);
    const isDefault = formatCidr(subnet) === formatCidr(defaultSubnet);
    const shown = formatCidr(subnet);
    const network = isDefault ? DEFAULT_NETWORK : `weave-${shown.replace('/', '-')}`;
    // Engines ask for IPv4 addresses, which bring the others.
    const isPossible =
      !isIpv6(subnet.address) && isSubnet(toIpv4Cidr(subnet)) && subnet.prefixLength <= MAX_PREFIX;
    // Engines connect a container only with networks that don't overlap.
    const isFree = !subnets.some((other) => overlaps(subnet, other));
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

function withNames(body: Json, name: string, rules: ProxyRules): Json {
  const { dns } = rules;
  if (dns === null) return body;
  const { label, match, replacement } = dns.naming;
  const labelled = label === null ? '' : text(object(body['Labels'])[label]);
  const base = labelled === '' ? name : labelled;
  const derived = replaceAllGo(base, match, replacement);
  const isShort = derived.length + 1 + dns.domain.length <= MAX_HOST_NAME;
  const isNamed = text(body['Hostname']) === '' && derived !== '' && isShort;
  return {
    ...body,
    ...(isNamed ? { Hostname: derived, Domainname: dns.domain } : {}),
    HostConfig: withDns(object(body['HostConfig']), derived !== '', rules),
  };
}

/**
 * @param body of the request for a container. @param id the engine's default is its start.
 * @returns its full host name; null if the user gives this name an address.
 */
export function ownNameOf(body: Json, id: string): string | null {
  const host = text(body['Hostname']) || id.slice(0, 12);
  const name = [host, text(body['Domainname'])].filter((part) => part !== '').join('.');
  const given = texts(object(body['HostConfig'])['ExtraHosts']);
  const isGiven = [name, host].some((own) =>
    given.some((line) => /^[^:=]*/.exec(line)?.[0] === own),
  );
  return isGiven ? null : name;
}

/** @param hasName the search domain follows from the name of the host. */
function withDns(hostConfig: Json, hasName: boolean, { dns }: ProxyRules): Json {
  if (dns === null) return hostConfig;
  const search = texts(hostConfig['DnsSearch']);
  return {
    ...hostConfig,
    Dns: [...texts(hostConfig['Dns']), dns.address],
    DnsSearch: search.length > 0 ? search : [hasName ? '.' : dns.domain],
  };
}

const text = (value: unknown): string => (typeof value === 'string' ? value : '');
const object = (value: unknown): Json =>
  typeof value === 'object' && value !== null && !Array.isArray(value) ? (value as Json) : {};
const texts = (value: unknown): readonly string[] =>
  Array.isArray(value) ? value.filter((item) => typeof item === 'string') : [];
