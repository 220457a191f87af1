/**
 * Checks the network configuration. A field is refused by its name if a pod without what it asks
 * for would be open to others or not reached. All other fields that we don't know are ignored, as by
 * the original: they must not stop the pods of a node.
 * Source: CNI specification 1.1.0 section 1; CNI conventions; docs/reference/kubernetes.md 1.
 */
import { z } from 'zod';
import {
  CniCode,
  CniError,
  type CniRequest,
  DEFAULT_VERSION,
  isForeignIpam,
  SUPPORTED_VERSIONS,
} from '../api/cni.js';
import { type Cidr, familyOf, type Ip, networkOf, parseCidr, parseIp, toIp } from '../core/ip.js';
import { isGroupMac, type Mac, parseMac } from '../core/mac.js';
import { canParse } from '../core/text.js';

/** Pods have a handful of routes. */
const MAX_ROUTES = 256;

/** What nobody has to parse again. An object with a wrong part is not checked further. */
const parsed = <T>(parse: (text: string) => T, expected: string) =>
  z.string().refine(canParse(parse), { message: expected, abort: true }).transform(parse);
const cidr = parsed(parseCidr, 'expected a network like 10.32.0.0/12 or fd00::/108');
const address = parsed(parseIp, 'expected an IP address');
const route = z
  .object({ dst: cidr, gw: address.optional() })
  .refine(
    ({ dst, gw }) => gw === undefined || familyOf(dst.address) === familyOf(gw),
    'expected a gateway of the same family as the destination',
  )
  .transform(({ dst, gw = null }): Route => ({ destination: dst, gateway: gw }));
const attachment = z.object({ containerID: z.string(), ifname: z.string() });
const dns = z.record(z.string(), z.unknown());

const ipamPart = z.object({
  type: z.string().default(''),
  subnet: cidr.optional(),
  gateway: address.optional(),
  routes: z.array(route).max(MAX_ROUTES).optional(),
});

/** What the runtime asks for, by capability. */
const runtimeConfig = z.object({
  ips: z.array(z.string()).default([]),
  mac: z.string().optional(),
  dns: z
    .object({
      servers: z.array(z.string()).optional(),
      searches: z.array(z.string()).optional(),
      options: z.array(z.string()).optional(),
    })
    .default({}),
});

const schema = z.object({
  cniVersion: z.string().default(DEFAULT_VERSION),
  name: z
    .string()
    .regex(/^[A-Za-z0-9][A-Za-z0-9_.-]{0,100}$/, 'expected letters, digits, dots, dashes'),
  bridge: z.string().optional(),
  mtu: z.number().int().min(0).max(65535).optional(),
  hairpinMode: z.boolean().default(true),
  ipam: ipamPart,
  dns: dns.default({}),
  runtimeConfig: runtimeConfig.default({ ips: [], dns: {} }),
  // An older way to ask for addresses, which some runtimes still use.
  args: z
    .object({
      cni: z.object({ ips: z.array(z.string()).optional(), mac: z.string().optional() }).optional(),
    })
    .default({}),
  prevResult: z.unknown().optional(),
  // Runtimes written in Go say null if there are none, e.g. after a boot.
  'cni.dev/valid-attachments': z
    .array(attachment)
    .nullable()
    .transform((list) => list ?? [])
    .optional(),
});

export interface Route {
  readonly destination: Cidr;
  /** null: that of the pod. */
  readonly gateway: Ip | null;
}

export type CniConfig = z.output<typeof schema>;

/** Fields of other plugins, and capabilities, that are refused, and what to do; for users. */
const REFUSED: Readonly<Record<string, string>> = {
  vlan: 'all pods share one Ethernet; network policies separate them',
  'runtimeConfig.portMappings': 'add the plugin "portmap" to the list, with this capability',
  'runtimeConfig.bandwidth': 'add the plugin "bandwidth" to the list, with this capability',
  'runtimeConfig.ipRanges': 'set ipam.subnet',
  'ipam.ranges': 'set ipam.subnet',
};
/** Of a configuration for another plugin, what concerns one that only allocates addresses. */
const IPAM_FIELDS: ReadonlySet<string> = new Set([
  ...['cniVersion', 'name', 'dns', 'runtimeConfig', 'args', 'prevResult'],
  'cni.dev/valid-attachments',
]);
/** Fields of the specification that mean nothing to a single plugin. */
const NEUTRAL = ['type', 'capabilities', 'disableCheck', 'disableGC', 'loadOnlyInlinedPlugins'];

/**
 * @param plugin `weave-ipam` gets the configuration of the plugin that it allocates addresses for,
 *   of which only `ipam` and the wishes for addresses concern it.
 * @param onIgnored gets the names of fields without effect.
 * @throws {CniError} incompatible version, unsupported field, invalid configuration
 */
export function parseConfig(
  value: Readonly<Record<string, unknown>>,
  { plugin, command }: Pick<CniRequest, 'plugin' | 'command'>,
  ourBridge: string,
  onIgnored: (field: string) => void,
): CniConfig {
  const ipam = (value['ipam'] ?? {}) as Readonly<Record<string, unknown>>;
  const isForeign = plugin === 'weave-net' && isForeignIpam(ipam['type']);
  const entries = Object.entries(value).filter(
    ([key]) => plugin === 'weave-net' || IPAM_FIELDS.has(key),
  );
  // The other plugin reads its part itself, e.g. IPv6 routes. Ours only sees whether there are any.
  const part = isForeign ? { type: ipam['type'], routes: ipam['routes'] && [] } : ipam;
  const parsed = schema.safeParse({ ...Object.fromEntries(entries), ipam: part });
  if (!parsed.success) {
    const issues = parsed.error.issues.map(
      ({ path, message }) => `${path.join('.') || 'network configuration'}: ${message}`,
    );
    throw new CniError(CniCode.invalidConfig, issues.join('; '));
  }
  const config = parsed.data;
  checkVersion(config.cniVersion);
  // What exists must always be removable.
  if (command === 'DEL' || command === 'GC') return config;
  const check = (fields: object, known: readonly string[], prefix: string): void => {
    for (const name of unknownFields(fields, known, prefix)) {
      const why = REFUSED[name];
      if (why === undefined) onIgnored(name);
      else throw new CniError(CniCode.unsupportedField, `${name} is not supported: remove it`, why);
    }
  };
  if (!isForeign) check(ipam, Object.keys(ipamPart.shape), 'ipam.');
  if (plugin === 'weave-ipam') return config;
  check(value, [...Object.keys(schema.shape), ...NEUTRAL], '');
  check(value['runtimeConfig'] ?? {}, Object.keys(runtimeConfig.shape), 'runtimeConfig.');
  if (config.bridge !== undefined && config.bridge !== ourBridge) {
    const text = `bridge: expected "${ourBridge}", the bridge of the router, got "${config.bridge}"`;
    throw new CniError(CniCode.invalidConfig, text, 'leave it out');
  }
  return config;
}

/** @returns the names of those that ask for something, with the prefix. */
function unknownFields(fields: object, known: readonly string[], prefix: string): string[] {
  return Object.entries(fields).flatMap(([key, value]) => {
    // Runtimes add fields like `cni.dev/attachments`, people comments like `_comment`.
    if (known.includes(key) || key.includes('/') || key.startsWith('_')) return [];
    const isEmpty = Array.isArray(value) && value.length === 0;
    const isOff = isEmpty || value === false || value === 0 || value === '' || value === null;
    return isOff ? [] : [`${prefix}${key}`];
  });
}

/** @throws {CniError} code 1 */
function checkVersion(version: string): void {
  if ((SUPPORTED_VERSIONS as readonly string[]).includes(version)) return;
  throw new CniError(
    CniCode.incompatibleVersion,
    `incompatible CNI version "${version}"`,
    `set cniVersion to one of ${SUPPORTED_VERSIONS.join(', ')}`,
  );
}

export const subnetOf = (config: CniConfig): Cidr | null =>
  config.ipam.subnet === undefined ? null : networkOf(config.ipam.subnet);

/** Without a prefix it gets that of the subnet. */
export interface WantedAddress {
  readonly ip: Ip;
  readonly prefixLength: number | null;
}

/** What the runtime or its user wants for a pod. */
export interface Wishes {
  /** One address, or both that belong together; none: any. */
  readonly addresses: readonly WantedAddress[];
  readonly mac: Mac | null;
}

/**
 * Of the ways to ask, the first wins: capabilities, `args.cni`, `CNI_ARGS`.
 * @throws {CniError} with the name of the field
 */
export function wishesOf(config: CniConfig, { arguments: given = {} }: CniRequest): Wishes {
  const { runtimeConfig: capabilities, args } = config;
  const ips = [
    ['runtimeConfig.ips', capabilities.ips],
    ['args.cni.ips', args.cni?.ips ?? []],
    ['IP in CNI_ARGS', given.ip === undefined ? [] : [given.ip]],
  ] as const;
  const macs = [
    ['runtimeConfig.mac', capabilities.mac],
    ['args.cni.mac', args.cni?.mac],
    ['MAC in CNI_ARGS', given.mac],
  ] as const;
  const [ipField, wanted = []] = ips.find(([, list]) => list.length > 0) ?? [''];
  const [macField, mac] = macs.find(([, text]) => text !== undefined && text !== '') ?? [''];
  return {
    addresses: wanted.map((text) => parseWantedAddress(ipField, text)),
    mac: mac === undefined ? null : parseWantedMac(macField, mac),
  };
}

function parseWantedAddress(field: string, text: string): WantedAddress {
  const ip = toIp(text);
  if (ip !== null) return { ip, prefixLength: null };
  if (canParse(parseCidr)(text)) {
    const { address, prefixLength } = parseCidr(text);
    return { ip: address, prefixLength };
  }
  const expected = 'expected an address like 10.32.0.5 or 10.32.0.5/12';
  throw new CniError(CniCode.invalidConfig, `${field}: ${expected}, got "${text}"`);
}

function parseWantedMac(field: string, text: string): Mac {
  const mac = canParse(parseMac)(text) ? parseMac(text) : null;
  if (mac !== null && mac !== 0 && !isGroupMac(mac)) return mac;
  const expected = 'expected the MAC address of one interface, like 02:00:00:00:00:05';
  throw new CniError(CniCode.invalidConfig, `${field}: ${expected}, got "${text}"`);
}

/** @returns `dns` of the configuration with what the runtime wants. */
export function dnsOf({ dns: configured, runtimeConfig: { dns: wanted } }: CniConfig) {
  const { servers, searches, options } = wanted;
  return {
    ...configured,
    ...(servers === undefined ? {} : { nameservers: servers }),
    ...(searches === undefined ? {} : { search: searches }),
    ...(options === undefined ? {} : { options }),
  };
}
