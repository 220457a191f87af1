/**
 * Decides how the API proxy rewrites a container's settings: its entry point, mounts, hostname and
 * DNS servers. Unknown fields are preserved.
 * Source: docs/weave-net-2/docker.md 3 "Which containers", "Create".
 */

import { parseComposeReplica } from '../core/compose-labels.js';
import { RequestError } from '../core/errors.js';
import { toSafeWord } from '../core/untrusted-text.js';
import { parseAddressArguments } from '../workloads/addresses/address-arguments.js';
import { replaceAllGoStyle } from '../workloads/names/go-regexp.js';
import type { ContainerNamingRules } from '../workloads/names/options.js';

export type JsonObject = Readonly<Record<string, unknown>>;

export interface ContainerRewriteOptions {
  /**
   * The host directory to mount at `/w`. It contains the entry point that waits for the overlay.
   */
  readonly waitMountSource: string;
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

export const WAIT_MOUNT_POINT = '/w';
export const WAIT_ENTRY_POINT = '/w/w';

/** The maximum length of a hostname on Linux (HOST_NAME_MAX). */
const MAX_HOST_NAME = 64;
const VARIABLE = 'WEAVE_CIDR=';

/**
 * Returns whether a container creation request is for a container that should be attached.
 * @throws {WeaveError} If WEAVE_CIDR is invalid.
 */
export function shouldAttach(body: JsonObject, isDefault: boolean): boolean {
  const mode = asString(asObject(body['HostConfig'])['NetworkMode']);
  const args = parseWeaveCidrVariable(asStringList(body['Env']), mode, isDefault);
  if (args !== null) parseAddressArguments(args);
  return args !== null;
}

/**
 * Rewrites the creation request of a container that will be attached.
 * @param name The container's name, or an empty string if the engine will generate one.
 * @param image The default settings from the container's image.
 * @throws {RequestError} If the container mounts another volume at /w.
 */
export function rewriteContainerCreate(
  body: JsonObject,
  name: string,
  image: JsonObject,
  rules: ContainerRewriteOptions,
): JsonObject {
  const { entryPoint, command } = resolveCommand(body, image);
  // If there is no command, pass the request on unchanged, so that Docker reports the error.
  if (entryPoint.length + command.length === 0) return body;
  // The entry point may already be `/w/w` if the image was committed from a proxied container, or
  // if the settings were copied from one.
  const isWrapped = entryPoint[0] === WAIT_ENTRY_POINT;
  const hostConfig = asObject(body['HostConfig']);
  const taken = asStringList(hostConfig['Binds']).find(isWaitBind);
  if (!isWrapped && taken !== undefined && !taken.startsWith(`${rules.waitMountSource}:`)) {
    const text = `cannot mount ${taken} because the API proxy uses /w; choose another path, or use --net=weave`;
    throw new RequestError('mount-point-reserved', text);
  }
  // Docker would add the image's WEAVE_CIDR, with which the image could choose its addresses. An
  // empty value prevents that, and the request's own value takes precedence because it comes last.
  const mustOverride = asStringList(image['Env']).some((line) => line.startsWith(VARIABLE));
  return {
    ...body,
    ...(mustOverride && { Env: [VARIABLE, ...asStringList(body['Env'])] }),
    ...deriveHostname(body, name, rules),
    Entrypoint: isWrapped ? entryPoint : [WAIT_ENTRY_POINT, ...entryPoint],
    Cmd: command,
    HostConfig: rewriteHostConfig(hostConfig, rules, body),
  };
}

/** Returns the domain of a container's Compose project, or null if it is not in a project. */
function findProjectDomain(body: JsonObject, domain: string): string | null {
  const labels = Object.entries(asObject(body['Labels'])).map(([key, text]) => [
    key,
    asString(text),
  ]);
  const replica = parseComposeReplica(Object.fromEntries(labels));
  return replica === null ? null : `${replica.project}.${domain}`;
}

/**
 * Returns a container's default DNS search list. As in Weave Net 2, it is empty (`.`) if the user
 * chose a fully qualified hostname, which makes glibc search the hostname's domain.
 */
function listSearchDomains(body: JsonObject, domain: string): string[] {
  const projectDomain = findProjectDomain(body, domain);
  if (projectDomain !== null) return [projectDomain, domain];
  const isQualified =
    asString(body['Hostname']).includes('.') || asString(body['Domainname']) !== '';
  return [isQualified ? '.' : domain];
}

/**
 * Adds the wait program's mount, the router's DNS server and the search domains to a HostConfig.
 * @param body The container's other settings, which determine the search domains.
 */
export function rewriteHostConfig(
  hostConfig: JsonObject,
  { waitMountSource, dns }: ContainerRewriteOptions,
  body: JsonObject = {},
): JsonObject {
  const others = asStringList(hostConfig['Binds']).filter((bind) => !isWaitBind(bind));
  // The `z` option lets containers read the directory on hosts that use SELinux.
  const Binds = [...others, `${waitMountSource}:${WAIT_MOUNT_POINT}:ro,z`];
  if (dns === null) return { ...hostConfig, Binds };
  const search = asStringList(hostConfig['DnsSearch']);
  return {
    ...hostConfig,
    Binds,
    Dns: [...new Set([...asStringList(hostConfig['Dns']), dns.address])],
    DnsSearch: search.length > 0 ? search : listSearchDomains(body, dns.domain),
  };
}

const isWaitBind = (bind: string): boolean => bind.split(':')[1] === WAIT_MOUNT_POINT;

/**
 * Returns the container's effective entry point and command, using the image's defaults where
 * needed. The proxy must do this itself, because Docker ignores those defaults once the proxy
 * overrides the entry point.
 */
function resolveCommand(body: JsonObject, image: JsonObject) {
  const asArguments = (value: unknown) =>
    typeof value === 'string' ? [value] : asStringList(value);
  const given = asArguments(body['Cmd']);
  const inherits = given.length === 0 && asArguments(body['Entrypoint']).length === 0;
  const entryPoint = asArguments(body['Entrypoint'] ?? image['Entrypoint']);
  return {
    // `--entrypoint=""` clears the image's entry point.
    entryPoint: entryPoint.length === 1 && entryPoint[0] === '' ? [] : entryPoint,
    command: inherits ? asArguments(image['Cmd']) : given,
  };
}

/**
 * Converts the JSON field names that the proxy reads to their canonical case. Docker matches field
 * names case-insensitively, so clients may send them in any case.
 * @throws {RequestError} If such a field is given twice, because Docker would merge the values.
 */
export function normalizeFieldNames(body: JsonObject, isHostConfig = false): JsonObject {
  const fields = new Map<string, unknown>();
  for (const [key, value] of Object.entries(body)) {
    const name = FIELDS.find(({ pattern }) => pattern.test(key))?.name ?? key;
    if (fields.has(name)) {
      throw new RequestError('invalid-json', `invalid JSON body: ${name} is given twice`);
    }
    const isNested = name === 'HostConfig' && !isHostConfig && isJsonObject(value);
    fields.set(name, isNested ? normalizeFieldNames(value, true) : value);
  }
  return Object.fromEntries(fields);
}

/** The fields that the proxy reads. The patterns fold case by Unicode's rules, as Go does. */
const FIELDS = [
  'Image',
  'Entrypoint',
  'Cmd',
  'Env',
  'Hostname',
  'Domainname',
  'Labels',
  'HostConfig',
  'NetworkMode',
  'Binds',
  'Dns',
  'DnsSearch',
].map((name) => ({ name, pattern: new RegExp(`^${name}$`, 'iu') }));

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
  if (!['', 'default', 'bridge', 'none'].includes(mode)) return null;
  const given = env.findLast((line) => line.startsWith(VARIABLE));
  const value = given?.slice(VARIABLE.length).trim();
  if (value === 'none' || (value === undefined && !isDefault)) return null;
  // An image can set the variable, and an error about it is printed on the user's terminal.
  return (value ?? '').split(/\s+/).flatMap((arg) => toSafeWord(arg) || []);
}

function deriveHostname(
  body: JsonObject,
  name: string,
  rules: ContainerRewriteOptions,
): JsonObject {
  const { dns } = rules;
  if (dns === null) return {};
  const { label, match, replacement } = dns.naming;
  const labelled = label === null ? '' : asString(asObject(body['Labels'])[label]);
  const base = labelled === '' ? name : labelled;
  const derived = replaceAllGoStyle(base, match, replacement);
  const domain = findProjectDomain(body, dns.domain) ?? dns.domain;
  const isShort = derived.length + 1 + domain.length <= MAX_HOST_NAME;
  const isNamed = asString(body['Hostname']) === '' && derived !== '' && isShort;
  return isNamed ? { Hostname: derived, Domainname: domain } : {};
}

export const asString = (value: unknown): string => (typeof value === 'string' ? value : '');
/** Checks the prototype, because lossless-json represents numbers as objects too. */
export const isJsonObject = (value: unknown): value is JsonObject =>
  value instanceof Object && Object.getPrototypeOf(value) === Object.prototype;
export const asObject = (value: unknown): JsonObject => (isJsonObject(value) ? value : {});
const asStringList = (value: unknown): readonly string[] =>
  Array.isArray(value) ? value.filter((item) => typeof item === 'string') : [];
