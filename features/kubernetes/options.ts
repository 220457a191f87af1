/**
 * Implements the `--kubernetes` option, which reads the same environment variables as the Weave Net
 * 2 manifest. Most of the variables map to router options, and the rest configure node setup
 * (features/kubernetes/node/).
 * Source: spec/weave-net-2/kubernetes.md 4, 5.
 */

import { parseInterfaceCidr } from '../../lib/core/cidr-validation.ts';
import { ConfigError } from '../../lib/core/errors.ts';
import { type Cidr, formatCidr, networkOf } from '../../lib/core/ip.ts';
import {
  flagOption,
  type OptionValuesAndPeers,
  type OptionValueWithSource,
} from '../../lib/core/option-spec.ts';
import { createValidatorFromParser } from '../../lib/core/untrusted-text.ts';
import type { IpamConfig } from '../../workloads/addresses/options.ts';

export const kubernetesOptions = {
  kubernetes: flagOption('run as a Kubernetes node, configured by environment variables'),
};

export type Environment = Readonly<Record<string, string | undefined>>;

export interface PasswordSecret {
  readonly namespace: string;
  readonly name: string;
  readonly key: string;
}

export interface KubernetesConfig {
  readonly nodeName: string;
  /** The bridge address in CIDR notation, or null to allocate one. */
  readonly exposeCidr: string | null;
  readonly hairpin: boolean;
  /**
   * The Kubernetes Secret that holds the network password, or null if the password can only come
   * from the environment.
   */
  readonly passwordSecret: PasswordSecret | null;
  /**
   * Whether the router automatically connects to all nodes in the cluster. If false, it connects to
   * the peers in the KUBE_PEERS environment variable instead.
   */
  readonly connectsToNodes: boolean;
  /**
   * Whether Weave Net runs as a secondary pod network. If so, only pods that request it are
   * attached.
   */
  readonly isSecondNetwork: boolean;
}

/** The router's options that a node reads. */
export interface NodeConfig {
  /** The settings of the node, or null if this host is not a Kubernetes node. */
  readonly kubernetes: KubernetesConfig | null;
  readonly ipam: IpamConfig | null;
  readonly peers: readonly string[];
  readonly maxProtocolVersion: number;
  readonly dbPrefix: string;
  readonly hostRoot: string;
  readonly procPath: string;
  readonly socketPath: string | null;
}

/** Maps each router option to the environment variable that sets it and to its default value. */
export const MANIFEST_ENV_VARIABLES_BY_OPTION = {
  nickname: ['HOSTNAME', ''],
  'host-root': ['HOST_ROOT', '/host'],
  'db-prefix': ['DB_PREFIX', '/weavedb/weave-net'],
  'conn-limit': ['CONN_LIMIT', '200'],
  'ipalloc-range': ['IPALLOC_RANGE', '10.32.0.0/12'],
  'ipalloc-range6': ['IPALLOC_RANGE6', 'auto'],
  'ipalloc-init': ['IPALLOC_INIT', 'consensus'],
  'metrics-addr': ['WEAVE_METRICS_ADDR', ':6782'],
  'status-addr': ['WEAVE_STATUS_ADDR', ''],
  'expect-npc': ['EXPECT_NPC', '1'],
  'no-masq-local': ['NO_MASQ_LOCAL', '1'],
} as const;

/**
 * The default IP allocation range when Weave Net runs as a secondary pod network. These addresses
 * are reserved for benchmarking, so they rarely overlap the ranges that a cluster already uses.
 * Source: RFC 2544.
 */
const SECOND_RANGE = '198.18.0.0/16';
const isSecondNetwork = (env: Environment): boolean =>
  /^(1|true)$/i.test(env['SECOND_NETWORK'] ?? '');

/**
 * The router options that `--kubernetes` sets implicitly. DNS and Docker support are disabled
 * because Kubernetes has its own DNS and container runtime. Automatic assignment of a bridge
 * address is disabled, because node setup assigns the address.
 */
const IMPLIED_OPTIONS = {
  'take-over': 'true',
  'no-dns': 'true',
  'no-expose': 'true',
  'docker-api': '',
} as const;

/**
 * The router options that are overridden when Weave Net is a secondary pod network. DNS is enabled
 * so that pod names are published to hosts outside the cluster. No client on the node queries the
 * DNS server, so it listens only on loopback and needs no firewall rules.
 */
const SECONDARY_NETWORK_OPTIONS = {
  'no-dns': 'false',
  'dns-listen-address': '127.0.0.1:6787',
} as const;

const words = (text = ''): string[] => text.split(/\s+/).filter((word) => word !== '');

/**
 * Combines the router settings from the pod's environment variables with those from the command
 * line. The command line takes precedence.
 *
 * If KUBE_PEERS is unset and no other peers are given, the router reconnects to the peers that it
 * had before it restarted. If KUBE_PEERS is set to an empty string, the router starts a new mesh.
 * @param parseArguments The router's command-line parser, which is applied to EXTRA_ARGS.
 */
export function mergeManifestSettings(
  commandLine: OptionValuesAndPeers,
  env: Environment,
  parseArguments: (argv: readonly string[]) => OptionValuesAndPeers,
): OptionValuesAndPeers {
  const extra = parseArguments(words(env['EXTRA_ARGS']));
  const variables = Object.entries(MANIFEST_ENV_VARIABLES_BY_OPTION).map(
    ([option, [field, defaultValue]]): OptionValueWithSource => {
      const fallback =
        option === 'ipalloc-range' && isSecondNetwork(env) ? SECOND_RANGE : defaultValue;
      return { option, value: env[field] || fallback, field };
    },
  );
  const root = variables.find(({ option }) => option === 'host-root')?.value;
  const fixed = {
    ...IMPLIED_OPTIONS,
    ...(isSecondNetwork(env) ? SECONDARY_NETWORK_OPTIONS : {}),
    'proc-path': `${root}/proc`,
  };
  const settings = Object.entries(fixed).map(([option, value]): OptionValueWithSource => {
    return { option, value, field: '--kubernetes' };
  });
  // An empty WEAVE_PASSWORD means that the cluster is unencrypted, so ignore any password file on
  // this host.
  if (env['WEAVE_PASSWORD'] === '') {
    settings.push({ option: 'password-file', value: '', field: 'WEAVE_PASSWORD' });
  }
  const peers = [...extra.peers, ...commandLine.peers, ...words(env['KUBE_PEERS'])];
  if (env['KUBE_PEERS'] === undefined && peers.length === 0) {
    settings.push({ option: 'resume', value: 'true', field: 'KUBE_PEERS' });
  }
  return {
    settings: [...settings, ...variables, ...extra.settings, ...commandLine.settings],
    peers,
    errors: [...extra.errors, ...commandLine.errors],
    unknownFlag: extra.unknownFlag ?? commandLine.unknownFlag,
  };
}

/**
 * Builds the node configuration from environment variables. Each invalid variable adds an entry to
 * `errors`.
 */
export function buildKubernetesConfig(
  env: Environment,
  ipam: Pick<IpamConfig, 'defaultSubnet'> | null,
  errors: ConfigError[],
): KubernetesConfig {
  const check = (name: string, expected: string, isValid: (text: string) => boolean): string => {
    const text = env[name] ?? '';
    if (!isValid(text)) {
      errors.push(new ConfigError(name, `expected ${expected}, got "${text.slice(0, 100)}"`));
    }
    return text;
  };
  const isOptional = (pattern: RegExp) => (text: string) => text === '' || pattern.test(text);
  const secret = check('PASSWORD_SECRET', 'NAMESPACE/NAME/KEY', isOptional(/^[^/]+(\/[^/]+){2}$/));
  const [namespace = '', name = '', key = ''] = secret.split('/');
  const networkText = (cidr: Cidr): string => formatCidr(networkOf(cidr));
  const subnet = ipam && networkText(ipam.defaultSubnet);
  // Require the bridge address to be in the pod subnet. With any other subnet, traffic for hosts on
  // the underlay could be routed to the bridge.
  const expected = 'an address in IPALLOC_RANGE with its prefix length, such as 10.32.0.1/12';
  const cidr = check('WEAVE_EXPOSE_IP', expected, (text) => {
    if (text === '' || !createValidatorFromParser(parseInterfaceCidr)(text)) return text === '';
    // Pods use this address as their gateway, and Linux before 5.14 treats the lowest address of a
    // subnet as a broadcast address.
    return subnet === null || (text !== subnet && networkText(parseInterfaceCidr(text)) === subnet);
  });
  check('SECOND_NETWORK', '0 or 1', isOptional(/^([01]|true|false)$/i));
  return {
    nodeName: check('HOSTNAME', "this node's Kubernetes name", (text) => /^.{1,253}$/.test(text)),
    exposeCidr: cidr || null,
    hairpin: !/^(0|false)$/i.test(
      check('HAIRPIN_MODE', 'true or false', isOptional(/^([01]|true|false)$/i)),
    ),
    passwordSecret: secret === '' ? null : { namespace, name, key },
    connectsToNodes: env['KUBE_PEERS'] === undefined,
    isSecondNetwork: isSecondNetwork(env),
  };
}
