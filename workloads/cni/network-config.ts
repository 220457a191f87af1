/**
 * Parses and validates the CNI network configuration. An unsupported field is rejected if ignoring
 * it would leave a pod exposed or unreachable. Other unknown fields are ignored, as in Weave Net 2,
 * so that they cannot prevent a node's pods from starting.
 * Source: CNI specification 1.1.0 section 1; CNI conventions; spec/weave-net-2/kubernetes.md 1.
 */
import * as z from 'zod';
import type { BandwidthLimits, RateLimit } from '../../host/linux/limit-bandwidth.ts';
import {
  CniError,
  CniErrorCode,
  type CniRequest,
  DEFAULT_CNI_VERSION,
  isThirdPartyIpam,
  SUPPORTED_CNI_VERSIONS,
} from '../../lib/api/cni-endpoint.ts';
import {
  type Cidr,
  type Ip,
  ipFamily,
  networkOf,
  parseCidr,
  parseIp,
  parseIpOrNull,
} from '../../lib/core/ip.ts';
import { isMulticastOrBroadcastMac, type Mac, parseMac } from '../../lib/core/mac.ts';
import { createValidatorFromParser, parseOrNull } from '../../lib/core/untrusted-text.ts';

/** Maximum number of routes in a CNI network configuration. */
const MAX_ROUTES = 256;
/**
 * Kubernetes has no annotation for the burst size, so runtimes send a placeholder of at least this
 * many bits. Using it would let a pod transfer hundreds of megabytes before its limit applies.
 */
const PLACEHOLDER_BURST_BITS = 2 ** 31 - 1;

/**
 * Builds a Zod schema that validates a string and converts it with `parse`. If the string is
 * invalid, Zod skips the remaining checks on the enclosing object.
 */
const parsed = <T>(parse: (text: string) => T, expected: string) =>
  z
    .string()
    .refine(createValidatorFromParser(parse), { message: expected, abort: true })
    .transform(parse);
const cidr = parsed(parseCidr, 'expected a network like 10.32.0.0/12 or fd00::/108');
const address = parsed(parseIp, 'expected an IP address');
const route = z
  .object({ dst: cidr, gw: address.optional() })
  .refine(
    ({ dst, gw }) => gw === undefined || ipFamily(dst.address) === ipFamily(gw),
    'expected a gateway of the same family as the destination',
  )
  .transform(({ dst, gw = null }): PodRoute => ({ destination: dst, gateway: gw }));
const attachment = z.object({ containerID: z.string(), ifname: z.string() });
const dns = z.record(z.string(), z.unknown());

const ipamPart = z.object({
  type: z.string().default(''),
  subnet: cidr.optional(),
  gateway: address.optional(),
  routes: z.array(route).max(MAX_ROUTES).optional(),
});

/**
 * Builds the schema of a capability argument. containerd capitalises the field names, as in
 * `IngressRate`, because plugins that are written in Go match names case-insensitively.
 */
const capability = <T extends z.ZodRawShape>(shape: T) =>
  z.preprocess((value) => {
    if (typeof value !== 'object' || value === null) return value ?? {};
    const fields = Object.entries(value).filter(([, field]) => field !== null);
    return Object.fromEntries(
      fields.map(([key, field]) => [key.charAt(0).toLowerCase() + key.slice(1), field]),
    );
  }, z.object(shape));
const bits = z.number().min(0).max(Number.MAX_SAFE_INTEGER).optional();

/**
 * The schema of the `runtimeConfig` field, in which the container runtime passes per-pod settings.
 * The CNI specification calls these settings capability arguments.
 */
const runtimeConfig = z.object({
  ips: z.array(z.string()).default([]),
  mac: z.string().optional(),
  dns: capability({
    servers: z.array(z.string()).optional(),
    searches: z.array(z.string()).optional(),
    options: z.array(z.string()).optional(),
  }).default({}),
  bandwidth: capability({
    ingressRate: bits,
    ingressBurst: bits,
    egressRate: bits,
    egressBurst: bits,
  }).default({}),
});

const schema = z.object({
  cniVersion: z.string().default(DEFAULT_CNI_VERSION),
  name: z
    .string()
    .regex(
      /^[A-Za-z0-9][A-Za-z0-9_.-]{0,100}$/,
      'expected only letters, digits, dots, dashes and underscores',
    ),
  bridge: z.string().optional(),
  mtu: z.number().int().min(0).max(65535).optional(),
  hairpinMode: z.boolean().default(true),
  ipam: ipamPart,
  dns: dns.default({}),
  runtimeConfig: runtimeConfig.default({ ips: [], dns: {}, bandwidth: {} }),
  // `args.cni` is an older convention for requesting addresses, which some runtimes still use.
  args: z
    .object({
      cni: z.object({ ips: z.array(z.string()).optional(), mac: z.string().optional() }).optional(),
    })
    .default({}),
  prevResult: z.unknown().optional(),
  // Runtimes written in Go send null for an empty list, for example after a reboot.
  'cni.dev/valid-attachments': z
    .array(attachment)
    .nullable()
    .transform((list) => list ?? [])
    .optional(),
});

export interface PodRoute {
  readonly destination: Cidr;
  /** The next hop, or null to use the pod's gateway. */
  readonly gateway: Ip | null;
}

export type CniConfig = z.output<typeof schema>;

/**
 * The CNI configuration fields that Weave Net rejects as unsupported. Each value is the advice to
 * include in the error message.
 */
const UNSUPPORTED_FIELDS: Readonly<Record<string, string>> = {
  vlan: 'all pods share one Ethernet segment; use network policies to isolate them',
  'runtimeConfig.portMappings':
    'add the "portmap" plugin to the plugin list and move this capability to it',
  'runtimeConfig.ipRanges': 'use ipam.subnet instead',
  'ipam.ranges': 'use ipam.subnet instead',
};
/**
 * The top-level configuration fields that the `weave-ipam` plugin reads. An IPAM plugin receives
 * the whole network configuration, but all other fields are meant for the main CNI plugin that
 * invoked the IPAM plugin.
 */
const IPAM_FIELDS: ReadonlySet<string> = new Set([
  ...['cniVersion', 'name', 'dns', 'runtimeConfig', 'args', 'prevResult'],
  'cni.dev/valid-attachments',
]);
/** The top-level configuration fields that DEL and GC read, apart from `ipam.type`. */
const REMOVAL_FIELDS: ReadonlySet<string> = new Set([
  'cniVersion',
  'name',
  'cni.dev/valid-attachments',
]);
/**
 * Configuration fields that the CNI specification defines for the container runtime. The plugin
 * ignores them without logging a warning.
 */
const RUNTIME_FIELDS = [
  'type',
  'capabilities',
  'disableCheck',
  'disableGC',
  'loadOnlyInlinedPlugins',
];

/**
 * Parses and validates a CNI network configuration. For the `weave-ipam` plugin, only the `ipam`
 * section and the fields in IPAM_FIELDS are read, because the other fields belong to the plugin
 * that invoked it.
 * @param onIgnored Called with the name of each unknown field.
 * @throws {CniError} If the version is incompatible, a field is unsupported or the configuration is
 *   invalid.
 */
export function parseCniConfig(
  value: Readonly<Record<string, unknown>>,
  { plugin, command }: Pick<CniRequest, 'plugin' | 'command'>,
  routerBridge: string,
  onIgnored: (field: string) => void,
): CniConfig {
  const ipam = (value['ipam'] ?? {}) as Readonly<Record<string, unknown>>;
  const usesThirdPartyIpam = plugin === 'weave-net' && isThirdPartyIpam(ipam['type']);
  const entries = Object.entries(value).filter(
    ([key]) => plugin === 'weave-net' || IPAM_FIELDS.has(key),
  );
  // A third-party IPAM plugin parses the `ipam` section itself. The router only needs to know
  // whether that section lists routes.
  const part = usesThirdPartyIpam ? { type: ipam['type'], routes: ipam['routes'] && [] } : ipam;
  // DEL and GC read only the fields that identify attachments, so that a mistake in another field
  // cannot prevent a pod from being removed.
  const isRemoval = command === 'DEL' || command === 'GC';
  const fields = isRemoval ? entries.filter(([key]) => REMOVAL_FIELDS.has(key)) : entries;
  const parsed = schema.safeParse({
    ...Object.fromEntries(fields),
    ipam: isRemoval ? { type: ipam['type'] } : part,
  });
  if (!parsed.success) {
    const issues = parsed.error.issues.map(
      ({ path, message }) => `${path.join('.') || 'network configuration'}: ${message}`,
    );
    throw new CniError(CniErrorCode.invalidConfig, issues.join('; '));
  }
  const config = parsed.data;
  checkVersion(config.cniVersion);
  if (isRemoval) return config;
  const check = (fields: object, known: readonly string[], prefix: string): void => {
    for (const name of unknownFields(fields, known, prefix)) {
      const why = UNSUPPORTED_FIELDS[name];
      if (why === undefined) onIgnored(name);
      else
        throw new CniError(
          CniErrorCode.unsupportedField,
          `${name} is not supported: remove it from the network configuration`,
          why,
        );
    }
  };
  if (!usesThirdPartyIpam) check(ipam, Object.keys(ipamPart.shape), 'ipam.');
  if (plugin === 'weave-ipam') return config;
  check(value, [...Object.keys(schema.shape), ...RUNTIME_FIELDS], '');
  check(value['runtimeConfig'] ?? {}, Object.keys(runtimeConfig.shape), 'runtimeConfig.');
  if (config.bridge !== undefined && config.bridge !== routerBridge) {
    const text = `bridge: expected "${routerBridge}" (the router's bridge), got "${config.bridge}"`;
    throw new CniError(
      CniErrorCode.invalidConfig,
      text,
      'remove the bridge field from the network configuration',
    );
  }
  return config;
}

/**
 * Returns the names of the fields that are not listed in `known`, each with `prefix` prepended.
 * Fields whose value is empty, zero or false are skipped.
 */
function unknownFields(fields: object, known: readonly string[], prefix: string): string[] {
  return Object.entries(fields).flatMap(([key, value]) => {
    // Skip fields that runtimes add, such as `cni.dev/attachments`, and comments such as
    // `_comment`.
    if (known.includes(key) || key.includes('/') || key.startsWith('_')) return [];
    const isEmpty = Array.isArray(value) && value.length === 0;
    const isOff = isEmpty || value === false || value === 0 || value === '' || value === null;
    return isOff ? [] : [`${prefix}${key}`];
  });
}

/**
 * Checks that the plugin supports the given version of the CNI specification.
 * @throws {CniError} With the code for an incompatible version, if the version is not supported.
 */
function checkVersion(version: string): void {
  if ((SUPPORTED_CNI_VERSIONS as readonly string[]).includes(version)) return;
  throw new CniError(
    CniErrorCode.incompatibleVersion,
    `incompatible CNI version "${version}"`,
    `set cniVersion to one of ${SUPPORTED_CNI_VERSIONS.join(', ')}`,
  );
}

export const getConfiguredSubnet = (config: CniConfig): Cidr | null =>
  config.ipam.subnet === undefined ? null : networkOf(config.ipam.subnet);

/** Returns the limits that the runtime requested through the `bandwidth` capability. */
export function getBandwidthLimits({ runtimeConfig: { bandwidth } }: CniConfig): BandwidthLimits {
  const limit = (bitsPerSecond = 0, burst = 0): RateLimit | null => {
    const burstBits = burst > 0 && burst < PLACEHOLDER_BURST_BITS ? burst : null;
    return bitsPerSecond === 0 ? null : { bitsPerSecond, burstBits };
  };
  return {
    ingress: limit(bandwidth.ingressRate, bandwidth.ingressBurst),
    egress: limit(bandwidth.egressRate, bandwidth.egressBurst),
  };
}

/**
 * A static address requested for a pod. If `prefixLength` is null, the subnet's prefix length is
 * used.
 */
export interface RequestedPodAddress {
  readonly ip: Ip;
  readonly prefixLength: number | null;
}

/** The static IP addresses and the MAC address that were requested for a pod. */
export interface RequestedPodIpsAndMac {
  /**
   * The static IP addresses requested for the pod. This is either a single address, or an IPv4
   * address together with the IPv6 address derived from it. If the list is empty, the allocator
   * chooses the address.
   */
  readonly addresses: readonly RequestedPodAddress[];
  readonly mac: Mac | null;
}

/**
 * Returns the static IP addresses and MAC address that were requested for a pod. They can be
 * specified in three places. In order of precedence, these are `runtimeConfig`, `args.cni` and the
 * `CNI_ARGS` environment variable.
 * @throws {CniError} If a value is invalid. The error names the field.
 */
export function parseRequestedIpsAndMac(
  config: CniConfig,
  { arguments: given = {} }: CniRequest,
): RequestedPodIpsAndMac {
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

function parseWantedAddress(field: string, text: string): RequestedPodAddress {
  const ip = parseIpOrNull(text);
  if (ip !== null) return { ip, prefixLength: null };
  const cidr = parseOrNull(parseCidr, text);
  if (cidr !== null) return { ip: cidr.address, prefixLength: cidr.prefixLength };
  const expected = 'expected an address like 10.32.0.5 or 10.32.0.5/12';
  throw new CniError(CniErrorCode.invalidConfig, `${field}: ${expected}, got "${text}"`);
}

function parseWantedMac(field: string, text: string): Mac {
  const mac = parseOrNull(parseMac, text);
  if (mac !== null && mac !== 0 && !isMulticastOrBroadcastMac(mac)) return mac;
  const expected = 'expected a unicast MAC address like 02:00:00:00:00:05';
  throw new CniError(CniErrorCode.invalidConfig, `${field}: ${expected}, got "${text}"`);
}

/** Returns the configuration's DNS settings, with the runtime's overrides applied. */
export function mergeDnsSettings({ dns: configured, runtimeConfig: { dns: wanted } }: CniConfig) {
  const { servers, searches, options } = wanted;
  return {
    ...configured,
    ...(servers === undefined ? {} : { nameservers: servers }),
    ...(searches === undefined ? {} : { search: searches }),
    ...(options === undefined ? {} : { options }),
  };
}
