/**
 * Defines the parser, default, help text and environment variable of each daemon option. It also
 * lists the Weave Net 2 options that are no longer supported.
 * Source: spec/weave-net-2/cli.md 6, 7.
 */

import { DATA_PATH_FEATURES } from '../../fastdp/io/offload-state-tracker.ts';
import { dockerOptions } from '../../features/docker/options.ts';
import { networkPolicyOptions } from '../../features/kubernetes/network-policy/options.ts';
import { kubernetesOptions } from '../../features/kubernetes/options.ts';
import { portSecurityOptions, procPathOptions } from '../../host/options.ts';
import {
  DEFAULT_CONFIG_PATH,
  DEFAULT_DB_PREFIX,
  DEFAULT_HTTP_ADDRESS,
  DEFAULT_PASSWORD_PATH,
  DEFAULT_SOCKET_PATH,
  DEFAULT_STATUS_ADDRESS,
} from '../../lib/api/host-resource-names.ts';
import { parseUnicastIpOrNull } from '../../lib/core/cidr-validation.ts';
import { ipFamily, isIpv6, isLinkLocal, parseIpOrNull } from '../../lib/core/ip.ts';
import {
  DEFAULT_CONNECTION_LIMIT,
  DEFAULT_FULL_MESH_LIMIT,
  MAX_LANES,
} from '../../lib/core/limits.ts';
import { isMulticastOrBroadcastMac, type Mac } from '../../lib/core/mac.ts';
import { countLanePorts, DEFAULT_MESH_PORT } from '../../lib/core/mesh-ports.ts';
import {
  absolutePathSchema,
  anyStringSchema,
  commaSeparatedListSchema,
  createOptionSchema,
  enumOptionSchema,
  filePathSchema,
  flagOption,
  integerRangeSchema,
  listenAddressSchema,
  type OptionSpec,
  type ParsedOptions,
  parseSourceNetwork,
  socketPathSchema,
  valueOption,
} from '../../lib/core/option-spec.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../lib/core/peer-name.ts';
import { toSafeNickname } from '../../lib/core/untrusted-text.ts';
import { CIPHERS } from '../../mesh/peer/negotiate-cipher.ts';
import { ipamOptions } from '../../workloads/addresses/options.ts';
import { dnsOptions } from '../../workloads/names/options.ts';
import { workloadOptions } from '../../workloads/options.ts';

const trustedSubnets = commaSeparatedListSchema(
  'networks like 10.1.0.0/16 or 2001:db8::/64',
  parseSourceNetwork,
);

/**
 * Parses the hosts of `--force-tcp` into lower case. An IP address is refused, because a user would
 * expect it to match the host at that address.
 */
const forceTcpHosts = commaSeparatedListSchema('"all", or nicknames or peer names', (item) => {
  if (parseIpOrNull(item) !== null) return undefined;
  if (item.includes(':')) return formatPeerName(parsePeerName(item));
  return toSafeNickname(item) === item ? item.toLowerCase() : undefined;
});

const disabledParts = commaSeparatedListSchema(`any of ${DATA_PATH_FEATURES.join(', ')}`, (item) =>
  DATA_PATH_FEATURES.find((part) => part === item),
);

/**
 * Parses a cipher list. The result is in the router's order of preference, regardless of the order
 * given.
 */
const ciphers = createOptionSchema(
  `one or more of ${CIPHERS.join(', ')} separated by commas`,
  (value) => {
    const given = value.split(',').map((name) => name.trim());
    const known = CIPHERS.filter((cipher) => given.includes(cipher));
    const isKnown = given.every((name) => name === '' || known.some((cipher) => cipher === name));
    return isKnown && known.length > 0 ? known : undefined;
  },
);

/**
 * Parses the value of `--host`, the local addresses on which to accept peer connections. At most
 * one IPv4 address and one IPv6 address are allowed.
 */
const localAddresses = createOptionSchema(
  'an IPv4 address, an IPv6 address (not link-local), or both separated by a comma',
  (value) => {
    const texts = value === '' ? [] : value.split(',');
    const addresses = texts
      .flatMap((text) => parseUnicastIpOrNull(text.trim()) ?? [])
      .filter((address) => !isIpv6(address) || !isLinkLocal({ address }));
    return new Set(addresses.map(ipFamily)).size === texts.length ? addresses : undefined;
  },
);

/**
 * Parses a peer name. The all-zero name is reserved for "unknown peer". The name also becomes the
 * bridge's MAC address, so it must not be a multicast address.
 */
const peerName = createOptionSchema<PeerName | null>(
  'six hex octets, such as 82:00:00:00:00:01',
  (value) => {
    const name = value === '' ? null : parsePeerName(value);
    return name === 0 || (name !== null && isMulticastOrBroadcastMac(name as number as Mac))
      ? undefined
      : name;
  },
);

const nickname = createOptionSchema('a printable string of at most 255 bytes', (value) =>
  Buffer.byteLength(value) <= 255 && !/[\p{Cc}\u2028\u2029]/u.test(value) ? value : undefined,
);

const PROTOCOL_VERSIONS = new Map<string, 2 | 3>([
  ['2', 2],
  ['3', 3],
]);

const protocolVersion = createOptionSchema('2 or 3', (value) => PROTOCOL_VERSIONS.get(value));

/**
 * A minimum protocol version, or null if the option is not set. Weave Net 2's default of 1 is
 * accepted and means 2, which is the oldest version that this router implements.
 */
const minProtocolVersion = createOptionSchema('1, 2 or 3', (value) =>
  value === '' ? null : PROTOCOL_VERSIONS.get(value === '1' ? '2' : value),
);

const general = {
  help: flagOption('print this help'),
  version: flagOption('print the version'),
  config: valueOption(
    filePathSchema,
    'path of the configuration file',
    DEFAULT_CONFIG_PATH,
    'WEAVE_CONFIG',
  ),
  'check-config': flagOption('validate the options and the configuration file, then exit'),
  'print-peer-name': flagOption('print the peer name that this router would use, then exit'),
  'print-identity': flagOption(
    'print the identity, the settings and the membership as JSON, then exit',
  ),
  'take-over': flagOption('replace the router running on this host with minimal interruption'),
};

const hosts = {
  host: valueOption(
    localAddresses,
    'local addresses for peer connections, at most one IPv4 and one IPv6 (default: all)',
  ),
  // The highest allowed value is 65534, because kernel forwarding (fastdp) also uses the next UDP
  // port number, as in Weave Net 2.
  port: valueOption(
    integerRangeSchema(1, 65534),
    'port for peer connections (TCP for control, UDP for data)',
    String(DEFAULT_MESH_PORT),
    'WEAVE_PORT',
  ),
  name: valueOption(
    peerName,
    'peer name, in MAC address format (default: derived from the machine ID)',
  ),
  nickname: valueOption(
    nickname,
    "name of this host (default: the hostname); once it is in a certificate, only 'weave rename' changes it",
  ),
  resume: flagOption('reconnect to the peers of the previous run'),
  'no-discovery': flagOption('disable peer discovery; connect only to the given peers'),
  'no-port-mapping': flagOption('do not request a port mapping from the NAT gateway (NAT-PMP)'),
  discovery: valueOption(
    enumOptionSchema(['gossip', 'multicast']),
    'peer discovery method: gossip, or multicast to also find routers on the local network',
    'gossip',
    'WEAVE_DISCOVERY',
  ),
  eager: valueOption(
    integerRangeSchema(0, 100_000),
    'connect all hosts in a full mesh up to this many hosts; in larger networks, hosts connect on demand',
    String(DEFAULT_FULL_MESH_LIMIT),
  ),
  'conn-limit': valueOption(
    integerRangeSchema(0, 100_000),
    'maximum number of peer connections (0 = unlimited); the limit may be exceeded to keep a host from being isolated',
    String(DEFAULT_CONNECTION_LIMIT),
  ),
};

const security = {
  'password-file': valueOption(
    anyStringSchema,
    `file that contains the network password (default: ${DEFAULT_PASSWORD_PATH}, if it exists)`,
    '',
    'WEAVE_PASSWORD_FILE',
  ),
  password: valueOption(
    anyStringSchema,
    'network password (--password-file is safer); an empty value disables encryption',
    '',
    'WEAVE_PASSWORD',
  ),
  'min-protocol-version': valueOption(
    minProtocolVersion,
    'minimum protocol version to accept; 3 rejects Weave Net 2 peers (default: 3 in a new Kubernetes cluster, and elsewhere if the network was founded with a generated password; otherwise 2)',
    '',
    'WEAVE_MIN_PROTOCOL_VERSION',
  ),
  'max-protocol-version': valueOption(
    protocolVersion,
    'maximum protocol version to offer; Weave Net 2 uses version 2',
    '3',
  ),
  cipher: valueOption(
    ciphers,
    'ciphers allowed for data traffic',
    CIPHERS.join(','),
    'WEAVE_CIPHER',
  ),
  'trusted-subnets': valueOption(
    trustedSubnets,
    'underlay subnets within which traffic is sent unencrypted',
  ),
  ...portSecurityOptions,
};

const kubernetes = { ...kubernetesOptions, ...networkPolicyOptions };

const operation = {
  socket: valueOption(
    socketPathSchema,
    'root-only Unix socket for the control API; empty to disable',
    DEFAULT_SOCKET_PATH,
    'WEAVE_SOCKET',
  ),
  'http-addr': valueOption(
    listenAddressSchema,
    'TCP address of the control API; empty to disable',
    DEFAULT_HTTP_ADDRESS,
    'WEAVE_HTTP_ADDR',
  ),
  'http-changes': valueOption(
    enumOptionSchema(['root', 'any']),
    'clients allowed to make changes through the TCP control API: "root" for the local root user only, or "any" for all clients',
    'root',
    'WEAVE_HTTP_CHANGES',
  ),
  'status-addr': valueOption(
    listenAddressSchema,
    'listen address for the read-only dashboard, status and metrics; empty to disable',
    DEFAULT_STATUS_ADDRESS,
    'WEAVE_STATUS_ADDR',
  ),
  'metrics-addr': valueOption(
    listenAddressSchema,
    'additional listen address that serves only /metrics',
    '',
    'WEAVE_METRICS_ADDR',
  ),
  'metrics-allow': valueOption(
    commaSeparatedListSchema('networks like 192.0.2.7/32 or 2001:db8::/64', parseSourceNetwork),
    'networks that may use --metrics-addr and --npc-metrics-addr, besides private addresses, the overlay and the cluster (default: none in Kubernetes, otherwise all)',
    '',
    'WEAVE_METRICS_ALLOW',
  ),
  'sample-flows': flagOption('sample traffic to show the busiest flows', 'WEAVE_SAMPLE_FLOWS'),
  'log-level': valueOption(
    enumOptionSchema(['debug', 'info', 'warning', 'error']),
    'minimum log level: debug, info, warning or error',
    'info',
  ),
  'log-format': valueOption(enumOptionSchema(['text', 'json']), 'log format: text or json', 'text'),
  'db-prefix': valueOption(filePathSchema, 'path prefix for the state files', DEFAULT_DB_PREFIX),
  'host-root': valueOption(
    absolutePathSchema,
    "mount point of the host's root file system when running in a container",
  ),
  ...procPathOptions,
};

const dataPath = {
  'no-fastdp': flagOption(
    'disable kernel forwarding; forward all frames in userspace',
    'WEAVE_NO_FASTDP',
  ),
  'force-tcp': valueOption(
    forceTcpHosts,
    'hosts with which to exchange traffic over TCP instead of UDP: nicknames, peer names or "all"',
    '',
    'WEAVE_FORCE_TCP',
  ),
  lanes: valueOption(
    integerRangeSchema(0, MAX_LANES),
    'experimental: number of extra threads for encrypted traffic, from 0 to 3',
    '0',
    'WEAVE_LANES',
  ),
  disable: valueOption(
    disabledParts,
    `data path features to disable: ${DATA_PATH_FEATURES.join(', ')}`,
    '',
    'WEAVE_DISABLE',
  ),
};

/** The options grouped under the headings of `--help` and the manual, in display order. */
export const optionGroups: Readonly<Record<string, Readonly<Record<string, OptionSpec>>>> = {
  General: general,
  Hosts: hosts,
  Security: security,
  Workloads: workloadOptions,
  Addresses: ipamOptions,
  Names: dnsOptions,
  Operation: operation,
  'Data path': dataPath,
  Docker: dockerOptions,
  Kubernetes: kubernetes,
};

export const optionSpecs = {
  ...general,
  ...hosts,
  ...security,
  ...workloadOptions,
  ...ipamOptions,
  ...dnsOptions,
  ...operation,
  ...dataPath,
  ...dockerOptions,
  ...kubernetes,
};

export type OptionName = keyof typeof optionSpecs;
export type RouterOptionValues = ParsedOptions<typeof optionSpecs>;

/** A Weave Net 2 option that is no longer supported. The router refuses to start with it. */
interface UnsupportedOption {
  readonly switch: boolean;
  readonly message: string;
}

const refuse = (message: string, names: readonly string[], isSwitch = false) =>
  names.map((name): [string, UnsupportedOption] => [name, { switch: isSwitch, message }]);

const DISCOVERY = 'the peer discovery service no longer exists; list the peers on the command line';
const PROXY =
  "the Docker API proxy was removed; remove the option, and use 'docker run --net=weave' or 'weave attach'";
const PROXY_SWITCHES = [
  ...['proxy', 'no-default-ipalloc', 'without-dns', 'no-rewrite-hosts', 'no-multicast-route'],
  ...['rewrite-inspect', 'tls', 'tlsverify', 'no-detect-tls'],
];
const SWARM =
  'the managed plugin for Swarm was removed; remove the option, and use Compose with the weavemesh driver';

/** Returns an option's prefix on the command line. Only Weave Net 2's `-H` has a single dash. */
export const dashesOf = (option: string): string => (option === 'H' ? '-' : '--');

export const unsupportedOptions: ReadonlyMap<string, UnsupportedOption> = new Map([
  ...refuse('the option was renamed; use --ipalloc-range', ['iprange']),
  ...refuse('kernel forwarding no longer uses Open vSwitch; remove the option', ['datapath']),
  ...refuse('frames are read without a capture buffer; remove the option', ['bufsz']),
  ...refuse('a Linux bridge is always used; remove the option', ['no-bridged-fastdp'], true),
  ...refuse("frames are not logged; use 'tcpdump -i weave'", ['pkt-debug'], true),
  ...refuse("there is no built-in profiler; use 'node --cpu-prof'", ['profile']),
  ...refuse(DISCOVERY, ['token', 'peer-discovery-url', 'advertise-address']),
  ...refuse('managing AWS VPC routes is not supported; remove the option', ['awsvpc'], true),
  ...refuse(PROXY, PROXY_SWITCHES, true),
  ...refuse(PROXY, ['H', 'tlscacert', 'tlscert', 'tlskey']),
  ...refuse(SWARM, ['plugin-v2', 'plugin-v2-multicast'], true),
]);

/**
 * Returns the maximum number of lanes that the port settings allow. Each lane needs its own UDP
 * port, which is derived from `--port`. The derived port must not be the DNS server's port and must
 * not exceed 65535.
 */
export function countAvailableLanes(values: RouterOptionValues): number {
  const taken = values['no-dns'] ? null : values['dns-listen-address'].port;
  return countLanePorts(values.port, taken);
}
