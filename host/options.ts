/**
 * Defines the command-line options of the host network and builds their configuration. The options
 * are split into several tables because `--help` lists them under different headings.
 */

import { DEFAULT_BRIDGE_NAME } from '../lib/api/host-resource-names.ts';
import { DEFAULT_MTU, MAX_NFT_COMMENT_CHARS } from '../lib/core/limits.ts';
import type { ListenAddress } from '../lib/core/listen-address.ts';
import {
  commaSeparatedListSchema,
  createOptionSchema,
  enumOptionSchema,
  filePathSchema,
  flagOption,
  integerRangeSchema,
  type ParsedOptions,
  parseSourceNetwork,
  valueOption,
} from '../lib/core/option-spec.ts';

/**
 * The parser for `--weave-bridge`, which accepts only the default bridge name. The option exists
 * because Weave Net 2's launch script always passes it. Other names are not supported, because
 * `weave reset` and the network manager configuration rely on the default.
 */
const bridgeName = createOptionSchema(
  `"${DEFAULT_BRIDGE_NAME}", the only supported bridge name`,
  (value) => (value === DEFAULT_BRIDGE_NAME ? value : undefined),
);

export const bridgeOptions = {
  'weave-bridge': valueOption(
    bridgeName,
    'accepted for compatibility with Weave Net 2; the bridge name cannot be changed',
    DEFAULT_BRIDGE_NAME,
  ),
  mtu: valueOption(
    integerRangeSchema(576, 65535, true),
    `bridge MTU; 0 keeps the MTU of an existing bridge, or uses ${DEFAULT_MTU} for a new one`,
    '0',
    'WEAVE_MTU',
  ),
};

export const ipv6RouterOptions = {
  'allow-ipv6-routers': flagOption(
    'allow workloads to send router advertisements and DHCPv6 replies; set on all hosts',
    'WEAVE_ALLOW_IPV6_ROUTERS',
  ),
};

/** Parses `NAMESPACE/POD=CIDR`. The pod's name must fit into the comment of an nftables element. */
function parsePodSource(text: string) {
  const [, pod, network] = /^([a-z0-9-]+\/[a-z0-9.-]+)=(.+)$/.exec(text) ?? [];
  if (pod === undefined || network === undefined || pod.length > MAX_NFT_COMMENT_CHARS) return;
  const range = parseSourceNetwork(network);
  return range && { pod, range };
}

export const portSecurityOptions = {
  'port-security': valueOption(
    enumOptionSchema(['pods', 'off']),
    'source address filtering for Kubernetes pods: "pods" restricts each pod to its own addresses, "off" allows any address',
    'pods',
    'WEAVE_PORT_SECURITY',
  ),
  'pod-sources': valueOption(
    commaSeparatedListSchema('entries like NAMESPACE/POD=10.8.0.0/24', parsePodSource),
    "further source ranges for Kubernetes pods that are gateways, as NAMESPACE/POD=CIDR; the overlay's own addresses are never allowed",
    '',
    'WEAVE_POD_SOURCES',
  ),
};

export const procPathOptions = {
  'proc-path': valueOption(filePathSchema, "mount point of the host's /proc", '/proc'),
};

type HostValues = ParsedOptions<
  typeof bridgeOptions &
    typeof ipv6RouterOptions &
    typeof portSecurityOptions &
    typeof procPathOptions
>;

/** The host network's options, and the API addresses that its firewall protects. */
export interface HostConfig extends Readonly<ReturnType<typeof buildHostConfig>> {
  readonly http: ListenAddress | null;
  readonly status: ListenAddress | null;
}

export function buildHostConfig(values: HostValues) {
  return {
    bridge: values['weave-bridge'],
    /** The MTU in bytes. If null, an existing bridge keeps its MTU and a new bridge gets 1376. */
    mtu: values.mtu === 0 ? null : values.mtu,
    /** Whether Kubernetes pods are restricted to their assigned source addresses. */
    portSecurity: values['port-security'] === 'pods',
    /** The further source ranges of pods, each of which is named as `NAMESPACE/NAME`. */
    podSources: Object.freeze(values['pod-sources']),
    /** Whether workloads may send router advertisements and DHCPv6 replies. */
    allowsIpv6Routers: values['allow-ipv6-routers'],
    procPath: values['proc-path'],
  };
}
