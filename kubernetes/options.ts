/**
 * `--kubernetes`: the environment variables of the original's manifest. Most become options of the
 * router; the others concern the set-up of the node (kubernetes/node/).
 * Source: docs/reference/kubernetes.md 4, 5.
 */
import { ConfigError } from '../core/errors.js';
import { parseHostCidr } from '../core/host-cidr.js';
import { type Cidr, formatCidr, networkOf } from '../core/ip.js';
import { flag, type Setting, type Settings } from '../core/option-spec.js';
import { canParse } from '../core/text.js';
import type { IpamConfig } from '../workloads/addresses/options.js';

export const kubernetesOptions = {
  kubernetes: flag('set up this node of a Kubernetes cluster, as its environment variables say'),
};

export type Environment = Readonly<Record<string, string | undefined>>;

export interface PasswordSecret {
  readonly namespace: string;
  readonly name: string;
  readonly key: string;
}

export interface KubernetesConfig {
  readonly nodeName: string;
  /** Address of the bridge with prefix; null: allocated. */
  readonly exposeCidr: string | null;
  readonly hairpin: boolean;
  /** Secret with the password of the mesh; null: only the environment can provide it. */
  readonly passwordSecret: PasswordSecret | null;
  /** The peers are the nodes of the cluster; false: they are given. */
  readonly followsNodes: boolean;
  /** The cluster has another network; ours is for the pods that ask for it. */
  readonly isSecond: boolean;
}

/** By option: the variable that sets it, and the value without that. */
export const VARIABLES = {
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

/** Unlike the usual range, it meets that of hardly any cluster. Source: RFC 2544. */
const SECOND_RANGE = '198.18.0.0/16';
const isSecond = (env: Environment): boolean => /^(1|true)$/i.test(env['SECOND_NETWORK'] ?? '');

/** The cluster has its own names and containers, and the set-up of the node exposes its address. */
const FIXED = {
  'take-over': 'true',
  'no-dns': 'true',
  'no-expose': 'true',
  'docker-api': '',
} as const;

/** Hosts outside look up pods. Nobody asks this node, so that no rules lead to its name server. */
const SECOND = {
  'no-dns': 'false',
  'dns-listen-address': '127.0.0.1:6787',
} as const;

const words = (text = ''): string[] => text.split(/\s+/).filter((word) => word !== '');

/**
 * @param given on the command line, which takes precedence.
 * @param parseArguments The router's command-line parser, which is applied to EXTRA_ARGS.
 * @returns the same with what the variables say. Without KUBE_PEERS, the router calls the peers of
 *   its last run; if it is set but empty, this is the first node of a mesh.
 */
export function withManifest(
  given: Settings,
  env: Environment,
  parseArguments: (argv: readonly string[]) => Settings,
): Settings {
  const extra = parseArguments(words(env['EXTRA_ARGS']));
  const variables = Object.entries(VARIABLES).map(([option, [field, usual]]): Setting => {
    const fallback = option === 'ipalloc-range' && isSecond(env) ? SECOND_RANGE : usual;
    return { option, value: env[field] || fallback, field };
  });
  const root = variables.find(({ option }) => option === 'host-root')?.value;
  const fixed = { ...FIXED, ...(isSecond(env) ? SECOND : {}), 'proc-path': `${root}/proc` };
  const settings = Object.entries(fixed).map(([option, value]): Setting => {
    return { option, value, field: '--kubernetes' };
  });
  // The cluster runs without one, whatever this host has in its files.
  if (env['WEAVE_PASSWORD'] === '') {
    settings.push({ option: 'password-file', value: '', field: 'WEAVE_PASSWORD' });
  }
  const peers = [...extra.peers, ...given.peers, ...words(env['KUBE_PEERS'])];
  if (env['KUBE_PEERS'] === undefined && peers.length === 0) {
    settings.push({ option: 'resume', value: 'true', field: 'KUBE_PEERS' });
  }
  return {
    settings: [...settings, ...variables, ...extra.settings, ...given.settings],
    peers,
    errors: [...extra.errors, ...given.errors],
    unknownFlag: extra.unknownFlag ?? given.unknownFlag,
  };
}

/** @param errors what is wrong is added, with the name of the variable. */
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
  // With another network the bridge could take the traffic for other machines beside this node.
  const expected = 'an address of IPALLOC_RANGE with its length, like 10.32.0.1/12';
  const cidr = check('WEAVE_EXPOSE_IP', expected, (text) => {
    if (text === '' || !canParse(parseHostCidr)(text)) return text === '';
    return subnet === null || networkText(parseHostCidr(text)) === subnet;
  });
  check('SECOND_NETWORK', '0 or 1', isOptional(/^([01]|true|false)$/i));
  return {
    nodeName: check('HOSTNAME', 'the name of the node', (text) => /^.{1,253}$/.test(text)),
    exposeCidr: cidr || null,
    hairpin: !/^(0|false)$/i.test(
      check('HAIRPIN_MODE', 'true or false', isOptional(/^([01]|true|false)$/i)),
    ),
    passwordSecret: secret === '' ? null : { namespace, name, key },
    followsNodes: env['KUBE_PEERS'] === undefined,
    isSecond: isSecond(env),
  };
}
