/**
 * Table of the daemon's options: parser, default, help text and environment variable of each, and
 * the original's options that this version does not support.
 * Source: docs/reference/cli.md 6, 7.
 */

import {
  DEFAULT_CONFIG_PATH,
  DEFAULT_DB_PREFIX,
  DEFAULT_HTTP_ADDRESS,
  DEFAULT_PASSWORD_PATH,
  DEFAULT_SOCKET_PATH,
  DEFAULT_STATUS_ADDRESS,
} from '../../api/defaults.js';
import { toMachineIp } from '../../core/host-cidr.js';
import { familyOf, isIpv6, isLinkLocal } from '../../core/ip.js';
import { DEFAULT_CONNECTION_LIMIT, DEFAULT_EAGER } from '../../core/limits.js';
import { isGroupMac, type Mac } from '../../core/mac.js';
import {
  absolutePath,
  anything,
  flag,
  integer,
  listenAddress,
  listOf,
  type OptionSpec,
  oneOf,
  parseSourceNetwork,
  path,
  socketPath,
  text,
  type ValuesOf,
  value,
} from '../../core/option-spec.js';
import { type PeerName, parsePeerName } from '../../core/peer-name.js';
import { BASE_PORT } from '../../core/ports.js';
import { dockerOptions } from '../../docker/options.js';
import { DATA_PATH_PARTS } from '../../fastdp/io/offloads.js';
import { portSecurityOptions, procPathOptions } from '../../host/options.js';
import { kubernetesOptions } from '../../kubernetes/options.js';
import { CIPHERS } from '../../mesh/peer/negotiate-cipher.js';
import { networkPolicyOptions } from '../../policy/network-policy/options.js';
import { ipamOptions } from '../../workloads/addresses/options.js';
import { dnsOptions } from '../../workloads/names/options.js';
import { workloadOptions } from '../../workloads/options.js';

const trustedSubnets = listOf('networks like 10.1.0.0/16 or 2001:db8::/64', parseSourceNetwork);

const disabledParts = listOf(`any of ${DATA_PATH_PARTS.join(', ')}`, (item) =>
  DATA_PATH_PARTS.find((part) => part === item),
);

/** Best first, whatever their order was. */
const ciphers = text(`one or more of ${CIPHERS.join(', ')} separated by commas`, (value) => {
  const given = value.split(',').map((name) => name.trim());
  const known = CIPHERS.filter((cipher) => given.includes(cipher));
  const isKnown = given.every((name) => name === '' || known.some((cipher) => cipher === name));
  return isKnown && known.length > 0 ? known : undefined;
});

/** One of each family at most. */
const localAddresses = text(
  'an IPv4 address, an IPv6 address (not link-local), or both with a comma',
  (value) => {
    const texts = value === '' ? [] : value.split(',');
    const addresses = texts
      .flatMap((one) => toMachineIp(one.trim()) ?? [])
      .filter((address) => !isIpv6(address) || !isLinkLocal({ address }));
    return new Set(addresses.map(familyOf)).size === texts.length ? addresses : undefined;
  },
);

/**
 * All zeros mean an unknown peer, so others refuse that one. The bridge gets it as its MAC address,
 * which must not be that of a group.
 */
const peerName = text<PeerName | null>('six hex groups like 82:00:00:00:00:01', (value) => {
  const name = value === '' ? null : parsePeerName(value);
  return name === 0 || (name !== null && isGroupMac(name as number as Mac)) ? undefined : name;
});

const nickname = text('a printable text of at most 255 bytes', (value) =>
  Buffer.byteLength(value) <= 255 && !/[\p{Cc}\u2028\u2029]/u.test(value) ? value : undefined,
);

const protocolVersion = text(
  '1, 2 or 3',
  (value) => ({ '1': 1, '2': 2, '3': 3 })[value] as 1 | 2 | 3 | undefined,
);

const general = {
  help: flag('print this help'),
  version: flag('print the version'),
  config: value(path, 'configuration file', DEFAULT_CONFIG_PATH, 'WEAVE_CONFIG'),
  'check-config': flag('check options and configuration file, then exit'),
  'print-peer-name': flag('print the peer name that this router would use, then exit'),
  'save-config': flag('store the given options in the configuration file, then exit'),
  'take-over': flag('replace the router running on this host with minimal interruption'),
};

const hosts = {
  host: value(
    localAddresses,
    'local addresses for connections with peers, one of each family (default: all)',
  ),
  // Not 65535, since the data path of the original also uses the next port.
  port: value(
    integer(1, 65534),
    'TCP port for control and UDP port for data',
    String(BASE_PORT),
    'WEAVE_PORT',
  ),
  name: value(peerName, 'peer name, written like a MAC address (default: derived from this host)'),
  nickname: value(nickname, 'name of this host in status pages (default: the host name)'),
  resume: flag('connect to the peers of the last run'),
  'no-discovery': flag('connect only to the peers given here'),
  'no-port-mapping': flag('behind NAT, ask the router for no port (NAT-PMP)'),
  discovery: value(
    oneOf(['gossip', 'multicast']),
    'how to find peers: gossip, or multicast to also find routers on the local network',
    'gossip',
    'WEAVE_DISCOVERY',
  ),
  eager: value(
    integer(0, 100_000),
    'largest network that stays a full mesh; above it, hosts connect on demand',
    String(DEFAULT_EAGER),
  ),
  'conn-limit': value(
    integer(0, 100_000),
    'maximum number of connections, 0 = unlimited; a host with no other way in is still accepted',
    String(DEFAULT_CONNECTION_LIMIT),
  ),
};

const security = {
  'password-file': value(
    anything,
    `file that holds the network password (default: ${DEFAULT_PASSWORD_PATH}, if it exists)`,
    '',
    'WEAVE_PASSWORD_FILE',
  ),
  password: value(
    anything,
    'the password itself; --password-file is safer; --password= = no encryption',
    '',
    'WEAVE_PASSWORD',
  ),
  'min-protocol-version': value(
    protocolVersion,
    'oldest protocol version to accept; 3 refuses Weave Net 2',
    '1',
    'WEAVE_MIN_PROTOCOL_VERSION',
  ),
  'max-protocol-version': value(
    protocolVersion,
    'newest protocol version to offer; 2 is that of Weave Net 2',
    '3',
  ),
  cipher: value(ciphers, 'ciphers to accept for data', CIPHERS.join(','), 'WEAVE_CIPHER'),
  'trusted-subnets': value(trustedSubnets, 'underlay networks in which data is sent unencrypted'),
  ...portSecurityOptions,
};

const kubernetes = { ...kubernetesOptions, ...networkPolicyOptions };

const operation = {
  socket: value(
    socketPath,
    'Unix socket of the control API, for root only; empty = off',
    DEFAULT_SOCKET_PATH,
    'WEAVE_SOCKET',
  ),
  'http-addr': value(
    listenAddress,
    'TCP address of the control API; empty = off',
    DEFAULT_HTTP_ADDRESS,
    'WEAVE_HTTP_ADDR',
  ),
  'http-changes': value(
    oneOf(['root', 'any']),
    'who may make changes over --http-addr: root of this host, or any user who can connect',
    'root',
    'WEAVE_HTTP_CHANGES',
  ),
  'status-addr': value(
    listenAddress,
    'address of status page and metrics, read-only; empty = off',
    DEFAULT_STATUS_ADDRESS,
    'WEAVE_STATUS_ADDR',
  ),
  'metrics-addr': value(
    listenAddress,
    'additional address that serves only /metrics',
    '',
    'WEAVE_METRICS_ADDR',
  ),
  'sample-flows': flag('sample the traffic to show who talks to whom', 'WEAVE_SAMPLE_FLOWS'),
  'log-level': value(
    oneOf(['debug', 'info', 'warning', 'error']),
    'least severe messages to log: debug, info, warning or error',
    'info',
  ),
  'log-format': value(oneOf(['text', 'json']), 'format of log lines: text or json', 'text'),
  'db-prefix': value(path, 'path and file name prefix of the stored state', DEFAULT_DB_PREFIX),
  'host-root': value(absolutePath, "where the host's root file system is mounted, in a container"),
  ...procPathOptions,
};

const dataPath = {
  'no-fastdp': flag('forward all frames in the router, none in the kernel', 'WEAVE_NO_FASTDP'),
  lanes: value(
    oneOf(['auto', '0', '1', '2', '3']),
    'additional threads for encrypted traffic, 0 to 3; auto: 1 from 8 cores, 3 from 16',
    'auto',
    'WEAVE_LANES',
  ),
  disable: value(
    disabledParts,
    `parts of the data path not to use: ${DATA_PATH_PARTS.join(', ')}`,
    '',
    'WEAVE_DISABLE',
  ),
};

/** Headings of `--help` and of the manual's tables, in their order. */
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
export type OptionValues = ValuesOf<typeof optionSpecs>;

/**
 * An option of the original that is not supported: it causes a warning, or the start is refused.
 */
export interface AbsentOption {
  readonly switch: boolean;
  /** Refuse to start, since the result would differ from what the user asked for. */
  readonly refuse: boolean;
  readonly sentence: string;
}

const warnOn = (sentence: string, names: readonly string[], isSwitch = false) =>
  names.map((name): [string, AbsentOption] => [
    name,
    { switch: isSwitch, refuse: false, sentence },
  ]);

const DISCOVERY = 'the peer discovery service no longer exists; give peers on the command line';

export const absentOptions: ReadonlyMap<string, AbsentOption> = new Map([
  ...warnOn('the option has no effect; use --ipalloc-range', ['iprange']),
  ...warnOn('the option has no effect; the kernel forwards frames without such a device', [
    'datapath',
  ]),
  ...warnOn(
    'the option has no effect; frames are read from a TAP device, without a capture buffer',
    ['bufsz'],
  ),
  ...warnOn(
    'the option has no effect; the bridge is always an ordinary one',
    ['no-bridged-fastdp'],
    true,
  ),
  ...warnOn(
    'the option has no effect; dropped frames are counted in the metrics, not logged',
    ['pkt-debug'],
    true,
  ),
  ...warnOn(
    'the option has no effect; the Docker API proxy listens on a Unix socket only',
    ['tls', 'tlsverify', 'no-detect-tls'],
    true,
  ),
  ...warnOn('the option has no effect; the Docker API proxy listens on a Unix socket only', [
    'tlscacert',
    'tlscert',
    'tlskey',
  ]),
  ...warnOn(
    "the option has no effect; 'docker inspect' shows the address below Networks",
    ['rewrite-inspect'],
    true,
  ),
  ...warnOn(
    'the option has no effect; containers of the Docker API proxy always have names and multicast',
    ['without-dns', 'no-rewrite-hosts', 'no-multicast-route'],
    true,
  ),
  ...warnOn('the option has no effect; to record a profile use node --cpu-prof', ['profile']),
  ...warnOn(DISCOVERY, ['peer-discovery-url', 'advertise-address']),
  ['token', { switch: false, refuse: true, sentence: DISCOVERY }],
  [
    'awsvpc',
    {
      switch: true,
      refuse: true,
      sentence: 'managing routes of the cloud provider is not supported; remove the option',
    },
  ],
]);
